"""The bytes of a service's state in a snapshot, and the proof that they bring it back.

The bytes are pieces (``metadata.encoding``), each a MessagePack array of an attribute's name, its
encoded value, and the names of the fields within its type. A large dict, list or set takes several
pieces. Each piece is quick to check, encode and decode, so a thread that does it leaves the
interpreter to the voter's loop in between.
"""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import chain, groupby, islice
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.calls import SERVICES_LEVEL
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.codec import Codec
from trex_paxos.service.comparing.own_snapshots import own_chunks
from trex_paxos.service.comparing.rows import database_chunks
from trex_paxos.service.context import with_room
from trex_paxos.service.databases import load_pages, settings_of, size_of, why_lost
from trex_paxos.service.definition import Service
from trex_paxos.service.sqlite_pages import scrubbing
from trex_paxos.service.values.containers import COLLECTIONS, DICTS
from trex_paxos.service.values.factories import same_factory
from trex_paxos.service.values.kinds import Unfaithful, Walk
from trex_paxos.service.values.packing import encode_unsorted, field_names, ranked

PIECE_ITEMS: Final = 1000
"""Maximum number of an attribute's items in one piece."""
SAMPLE_ITEMS: Final = 32
"""Number of a collection's items from which its size is estimated."""

Loaded: TypeAlias = dict[str, Any] | bytes
"""A decoded state: the values by attribute, or the bytes for a class's own ``restore``."""

_LAYOUT: Final = ""
"""The name in the first piece of a moving bucket, which holds its layout."""
_CUT: Final = (*DICTS, list, set, frozenset, deque)
_piece: Final = msgspec.msgpack.Decoder(tuple[str, bytes, frozenset[str]])


class _MisreadError(StateError):
    """A state could be decoded, but with another meaning."""


class _Part(NamedTuple):
    """A part of an attribute that no command can change any more. Of a large set it is a run of
    packed items, which are yet to be sorted."""

    name: str
    data: bytes | tuple[Any, ...]


# --- writing --------------------------------------------------------------------------------


def captured(
    service: Service, instance: object, defer: Callable[[Iterator[Any]], Iterator[Any]]
) -> Iterator[bytes]:
    """The chunks of the state, for any thread to read. Reading them raises ``StateUnwritable``
    unless they bring back the same state. The instance may change once the iterator that ``defer``
    gets has been read."""
    try:
        if service.has_own_snapshot:
            return _checked_own(service, _own_snapshot(service, instance))
        return _pieces(service, defer(_all_parts(service, instance)))
    except StateUnwritable as error:
        return _failing(error)


def of_bucket(service: Service, instance: object, level: int) -> Iterator[bytes]:
    """As :func:`captured`, for a frozen bucket of a group at the feature level ``level``."""
    if service.has_own_snapshot:
        yield _own_snapshot(service, instance)  # the group that receives it tries it
        return
    if level >= SERVICES_LEVEL:
        yield piece_of(encode_unsorted((_LAYOUT, service.layout.data, ())))
    yield from _pieces(service, _all_parts(service, instance), is_below_6=level < SERVICES_LEVEL)


def why_not_restorable(service: Service, instance: object) -> str:
    """Why a snapshot would not bring ``instance`` back as it is; "" if it would."""
    return _why_not(partial(captured, service, instance, iter))


def faults_of(service: Service, instance: object, names: list[str]) -> list[str]:
    """As :func:`why_not_restorable`, with one reason for each of these attributes that has any."""

    def why(some: list[str]) -> str:
        return _why_not(lambda: _pieces(service, _parts(service, instance, some)))

    faults = [why([name]) for name in names]
    return list(filter(None, faults if any(faults) else [why(names)]))  # two may share an object


def _why_not(chunks: Callable[[], Iterator[bytes]]) -> str:
    try:
        deque(chunks(), 0)
    except StateUnwritable as error:
        return str(error)
    return ""


def parts_of(service: Service, instance: object) -> Iterator[tuple[str, bytes]]:
    """The encoded parts of a sound state, each with the name of its attribute."""
    for name, data in _sorted(_parts(service, instance, service.attributes)):
        yield name, data if service.attributes[name] else b"".join(filter(None, scrubbing(data)))


def why_unannotated(service: Service, instance: object) -> list[str]:
    """One message for each attribute that is no part of the state."""
    slots = (getattr(base, "__slots__", ()) for base in service.cls.__mro__)
    names = chain(getattr(instance, "__dict__", ()), *([s] if type(s) is str else s for s in slots))
    return [
        f"{service.cls.__name__}.{name} has no annotation, so a snapshot would lose it. Give its "
        f"type in the body of the class, as in `{name}: dict[str, int]`"
        for name in (() if service.has_own_snapshot else names)
        if name not in service.attributes and not name.startswith("__")
    ]


def _own_snapshot(service: Service, instance: Any) -> bytes:  # noqa: ANN401
    try:
        own = instance.snapshot()
        return b"".join([own] if isinstance(own, bytes | bytearray | memoryview) else own)
    except Exception as error:
        raise _unwritable(service, "snapshot", "cannot be written", error) from error


def _all_parts(service: Service, instance: object) -> Iterator[_Part]:
    if faults := why_unannotated(service, instance):
        raise StateUnwritable(faults[0])
    return _parts(service, instance, service.attributes)


def _parts(service: Service, instance: object, names: Collection[str]) -> Iterator[_Part]:
    """Take the databases now, since they belong to this thread. The rest is left to the reader."""
    images = {}
    for name in names:
        if service.attributes[name] is None:
            images[name] = _image(service, name, getattr(instance, name, None))

    def parts() -> Iterator[_Part]:
        walk = Walk(is_state=True)
        for name in names:
            try:
                if name in images:
                    yield _Part(name, images[name])
                else:
                    yield from _packed(service, instance, name, walk)
            except Unfaithful as fault:
                raise StateUnwritable(_told(service, instance, name, fault)) from None
            except Exception as error:
                raise _unwritable(service, name, "cannot be written", error) from error

    return parts()


def _packed(service: Service, instance: object, name: str, walk: Walk) -> Iterator[_Part]:
    codec, value = service.attributes[name], getattr(instance, name)
    assert codec is not None, "a database is not packed"
    cls: Any = type(value)
    # It may be bound to the instance, as in defaultdict(self.new_row).
    is_own = cls is defaultdict and name in service.pristine.factories
    if is_own:
        factory, selves = service.pristine.factories[name], (instance, service.pristine.instance)
        is_own = same_factory(value.default_factory, factory, selves)
    is_large = cls in _CUT and len(value) > PIECE_ITEMS
    if not is_own and (not is_large or "typed dict" in (it.sort for it in codec.kind.forms())):
        yield _Part(name, encode_unsorted(*codec.kind.pack([value], walk)))
        return
    if cls is not frozenset:
        walk.note([value])
    new: Callable[[Iterable[Any]], Any] = cls
    if cls is defaultdict:
        new = partial(defaultdict, factory if is_own else value.default_factory)
    elif cls in DICTS:
        new = lambda pairs: cls(dict(pairs))  # noqa: E731 - a Counter would count the pairs
    elif cls is deque:
        new = partial(deque, maxlen=value.maxlen)
    # Copies, because a query may add a key to a defaultdict for a moment.
    items = zip(list(value), list(value.values()), strict=True) if cls in DICTS else iter(value)
    for at in range(0, len(value) or 1, PIECE_ITEMS):
        try:
            (packed,) = codec.kind.pack([new(islice(items, PIECE_ITEMS))], walk)
        except Unfaithful as fault:
            if cls in (list, deque) and fault.path:
                index, _, rest = fault.path[1:].partition("]")
                fault.path = f"[{at + int(index)}]{rest}"
            raise
        yield _Part(name, packed if cls in (set, frozenset) else encode_unsorted(packed))


def _told(service: Service, instance: object, name: str, fault: Unfaithful) -> str:
    """The message for a fault within the attribute ``name``."""
    title = service.cls.__name__
    here = f"{title}.{name}{fault.path}"
    if fault.shared is None:
        return f"{here} {fault.fault}"
    walk, there = Walk(is_state=True), "another part of the state"
    walk.note([fault.shared])
    for other in (each for each, codec in service.attributes.items() if codec):
        try:
            deque(_packed(service, instance, other, walk), 0)
        except Unfaithful as first:
            there = f"{title}.{other}{first.path}"
            break
    return (
        f"{here} is the same object as {there}, and they would come back as two. Keep it in one "
        "place and its key in the other, or store a copy"
    )


def _image(service: Service, name: str, database: Any) -> bytes:  # noqa: ANN401 - of sqlite3
    """The bytes of a SQLite database; none for an empty one, which cannot be serialised."""
    path = f"{service.cls.__name__}.{name}"
    try:
        why = why_lost(path, settings_of(database), service.pristine.settings[name])
        image = bytearray(database.serialize() if size_of(database) else b"")
    except Exception as error:
        raise _unwritable(service, name, "cannot be written", error) from error
    if why:
        raise StateUnwritable(why)
    if image:
        image[24:28], image[92:100] = bytes(4), bytes(8)  # change counters, and SQLite's version
    return bytes(image)


def _pieces(
    service: Service, parts: Iterator[_Part], *, is_below_6: bool = False
) -> Iterator[bytes]:
    """Decode each part once, and yield its piece. An empty chunk is a chance for the reader to
    pause: a part may be large, so there is one after each copy of it."""
    for name, data in _sorted(parts):
        yield b""
        codec = service.attributes[name]
        try:
            if codec and data:
                value = codec.decode(data)
                if is_below_6 and not codec.kind.is_plain:
                    _check_below_6(codec, value, data)
            for each in (data or None,) if codec else scrubbing(data):
                yield b""
                if each is not None:
                    body = encode_unsorted((name, each, codec.fields if codec else ()))
                    yield b""
                    piece = piece_of(body)
                    yield from [piece] if codec else database_chunks(data, piece)
        except Exception as error:
            fault = f"is not of the type {codec.name}" if codec else "is damaged"
            if isinstance(error, StateUnwritable):
                raise StateUnwritable(f"{service.cls.__name__}.{name} {error}") from error
            raise _unwritable(service, name, fault, error) from error


def _sorted(parts: Iterator[_Part]) -> Iterator[tuple[str, bytes]]:
    """``parts``, with the runs of each large set merged. Empty data is only a chance to pause."""
    for name, group in groupby(parts, key=lambda part: part.name):
        runs = []
        for _, data in group:
            if not isinstance(data, bytes):
                runs.append(ranked(data))
            yield name, data if isinstance(data, bytes) else b""
        merged = heapq.merge(*runs, key=lambda each: each.rank)
        while items := [each.value for each in islice(merged, PIECE_ITEMS)]:
            yield name, encode_unsorted(items)


def _check_below_6(codec: Codec, value: object, data: bytes) -> None:
    try:
        (packed,) = codec.kind.pack([codec.decode_below_6(data)], Walk(is_state=False))
        is_same = encode_unsorted(packed) == codec.encode(value)
    except ValueError:
        is_same = False
    if not is_same:
        raise StateUnwritable(
            "would change in a move below feature level 6. Run `trex upgrade raise` for each group"
        )


def _checked_own(service: Service, data: bytes) -> Iterator[bytes]:
    try:
        restored(service, data)
    except Exception as error:
        raise _unwritable(service, "restore", "cannot load the snapshot", error) from error
    yield from own_chunks(service.cls, data)


def _unwritable(service: Service, name: str, fault: str, error: Exception) -> StateUnwritable:
    return StateUnwritable(
        f"{service.cls.__name__}.{name} {fault}: {type(error).__name__}: {error}"
    )


def _failing(error: StateUnwritable) -> Iterator[bytes]:
    yield b""
    raise error


# --- reading --------------------------------------------------------------------------------


def decoded(service: Service, data: bytes, *, is_newer: bool, is_below_6: bool = False) -> Loaded:
    """Decode a state, in any thread. Raises ``StateError``. If a
    newer version of the class wrote it, attributes and fields that this one lacks are ignored:
    nothing has changed them yet. A bucket in the log may be one that ``is_below_6``."""
    if service.has_own_snapshot:
        return data
    parts: dict[str, list[Any]] = {}
    name = "?"
    try:
        for piece in pieces_in(data):
            name, part, fields = _piece.decode(piece)
            if name == _LAYOUT and is_below_6:
                raise _MisreadError(
                    "it is of feature level 6. Run `trex upgrade raise` for this group"
                )
            if name == _LAYOUT:
                check_layout(service, part, is_newer=is_newer)
            elif name in service.attributes:
                codec = service.attributes[name]
                if codec and not is_newer and (lost := fields.difference(codec.fields)):
                    raise LookupError(f"its type has no field {min(lost)!r} any more")
                decode = codec and (codec.decode_below_6 if is_below_6 else codec.decode)
                parts.setdefault(name, []).append(with_room(decode, part) if decode else part)
            elif not is_newer:
                raise LookupError("the class has no such attribute")
        return {name: _joined(values) for name, values in parts.items()}
    except (MemoryError, _MisreadError):
        raise
    except Exception as error:
        raise StateError(
            f"{service.cls.__name__}.{name} cannot be loaded from the snapshot: {error}. A new "
            "version of the class must keep its attributes, fields and types"
        ) from error


def check_layout(service: Service, layout: bytes, *, is_newer: bool) -> None:
    """Raise ``StateError`` if this class would misread a state that was written with ``layout``."""
    title = service.cls.__name__
    try:
        faults = service.layout.faults(title, layout, is_newer=is_newer)
    except (ValueError, LookupError, TypeError, RecursionError) as error:
        raise StateError(f"the layout of the snapshot is damaged: {error!r}") from error
    if faults:
        raise _MisreadError(
            f"this version of {title} would change the meaning of stored data: "
            f"{'; '.join(faults)}. To change a type, add a new field, and fill it by a command"
        )


def restored(service: Service, loaded: Loaded) -> Any:  # noqa: ANN401 - of the user's class
    """A new instance with a decoded state. What that lacks stays as ``__init__`` made it."""
    return filled(service, service.cls(), loaded)


def filled(service: Service, instance: Any, loaded: Loaded) -> Any:  # noqa: ANN401
    """As :func:`restored`, for an ``instance`` that has just been made."""
    if isinstance(loaded, bytes):
        instance.restore(loaded)
        return instance
    for name, value in loaded.items():
        if service.attributes[name] is not None:
            if type(value) is type(made := getattr(instance, name, None)) is defaultdict:
                value.default_factory = made.default_factory  # it may be bound to the instance
            setattr(instance, name, value)
        elif value:  # into this connection, so that its pragmas and functions stay
            load_pages(getattr(instance, name), value)
    return instance


def _joined(values: list[Any]) -> object:
    whole = values[0]
    if len(values) == 1:
        return whole
    if not isinstance(whole, dict | list | set | deque):
        return type(whole)(chain.from_iterable(values))
    add = whole.extend if isinstance(whole, list | deque) else whole.update
    for part in values[1:]:
        add(part)
    return whole


# --- sizes ----------------------------------------------------------------------------------


def estimated_bytes(service: Service, instance: Any) -> int:  # noqa: ANN401
    """About the size of the encoded state, from samples of its collections."""
    if service.has_own_snapshot:
        return len(_own_snapshot(service, instance))
    values = ((getattr(instance, name), codec) for name, codec in service.attributes.items())
    return sum(_estimate(value) if codec else size_of(value) for value, codec in values)


def items_in(service: Service, instance: object) -> list[object]:
    """The items of an instance's large collections. They outlast it in this list, so that it is
    freed quickly."""
    items: list[object] = []
    for name in service.attributes:
        value = getattr(instance, name, None)
        if isinstance(value, _CUT) and len(value) > PIECE_ITEMS:
            items += value
            items += value.values() if isinstance(value, dict) else ()
    return items


def _estimate(value: object) -> int:
    if not isinstance(value, (dict, *COLLECTIONS)):
        try:
            return len(encode_unsorted(value))
        except TypeError:  # msgspec alone does not know it
            fields = field_names(value)
            if not fields and type(value).__str__ is object.__str__:
                raise
            return sum(len(it) + _estimate(getattr(value, it)) for it in fields) or len(str(value))
    if not value:
        return 1
    sample = list(islice(value.items() if isinstance(value, dict) else value, SAMPLE_ITEMS))
    return sum(map(_estimate, sample)) * len(value) // len(sample)
