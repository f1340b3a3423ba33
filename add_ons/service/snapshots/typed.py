"""The typed form of a state: each attribute is encoded according to the annotation.

A large dict, list or set takes several pieces. Packing refuses what the annotation does not
describe. The verification decides whether the rest is restored unchanged.
"""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, groupby, islice
from typing import Any, Final, NamedTuple

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.context import with_room
from trex_paxos.service.definition.databases import load_pages
from trex_paxos.service.definition.service import Service, why_unannotated
from trex_paxos.service.snapshots.changes.record import MisreadError, example_for, way_on
from trex_paxos.service.snapshots.pieces import database_pieces, piece, unwritable
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.containers import DICTS
from trex_paxos.service.values.factories import same_factory
from trex_paxos.service.values.kinds import Unfaithful, Walk
from trex_paxos.service.values.objects import set_stored
from trex_paxos.service.values.packing import encode_unsorted, ranked

PIECE_ITEMS: Final = 1000
"""Maximum number of an attribute's items in one piece."""
LARGE: Final = (*DICTS, list, set, frozenset, deque)
"""The classes of the attributes that may take several pieces."""


class TypedPart(NamedTuple):
    """A part of an attribute, copied so that no command can change it any more.

    For a large set, ``data`` is a run of packed items, which are yet to be sorted.
    """

    name: str
    data: bytes | tuple[Any, ...]


# --- writing --------------------------------------------------------------------------------


def parts_of(
    service: Service,
    instance: object,
    images: Mapping[str, bytes],
    walk: Walk,
    names: Collection[str] | None = None,
) -> Iterator[TypedPart]:
    """The parts of the attributes ``names``, or of the whole state if ``names`` is None.

    ``images`` are the serialised databases, by attribute. Raises ``StateUnwritable`` if an
    attribute has no annotation, or would not come back unchanged.
    """
    if names is None:
        names = service.attributes
        known = (*names, *service.initial.ignored.difference(images))
        if faults := why_unannotated(instance, known):
            raise StateUnwritable(faults[0])
    for name in names:
        try:
            if name in images:
                yield TypedPart(name, images[name])
            else:
                yield from _packed(service, instance, name, walk)
        except Unfaithful as fault:
            raise StateUnwritable(_told(service, instance, name, fault, walk)) from None
        except Exception as error:
            raise unwritable(service, name, "cannot be written", error) from error


def _packed(service: Service, instance: object, name: str, walk: Walk) -> Iterator[TypedPart]:
    codec, value = service.attributes[name], getattr(instance, name)
    assert codec is not None, "a database is not packed"
    cls: Any = type(value)
    # The default_factory may be bound to the instance, as in defaultdict(self.new_row).
    is_own = cls is defaultdict and name in service.initial.factories
    if is_own:
        factory, selves = service.initial.factories[name], (instance, service.initial.instance)
        is_own = same_factory(value.default_factory, factory, selves)
    is_large = cls in LARGE and len(value) > PIECE_ITEMS
    if not is_own and (not is_large or "typed dict" in (it.sort for it in codec.kind.forms())):
        yield TypedPart(name, encode_unsorted(*codec.kind.pack([value], walk)))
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
        data = encode_unsorted(packed)  # also for a set, so that a fault names the attribute
        yield TypedPart(name, packed if cls in (set, frozenset) else data)


def _told(service: Service, instance: object, name: str, fault: Unfaithful, failed: Walk) -> str:
    """The message for a fault within the attribute ``name``.

    If the fault is a shared object, the message also names the object's other place. ``failed`` is
    the walk that met the fault.
    """
    title = service.cls.__name__
    here = f"{title}.{name}{fault.path}"
    if fault.shared is None:
        return f"{here} {fault.fault}"
    walk, there = Walk(is_state=True, keeps_more=failed.keeps_more), "another part of the state"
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


def pieces_of(
    service: Service, parts: Iterable[TypedPart], *, is_below_6: bool = False
) -> Iterator[bytes]:
    """Encode each part of an attribute as a piece of the stored state.

    ``is_below_6`` is for a bucket that moves below feature level 6. Raises ``StateUnwritable`` if a
    database is damaged, or if such a bucket has a value that needs level 6.
    """
    for name, data in in_order(parts):
        if (codec := service.attributes[name]) is None:
            yield from database_pieces(service, name, data)
        else:
            if is_below_6 and not codec.kind.is_plain:
                _check_below_6(f"{service.cls.__name__}.{name}", codec, data)
            yield piece(name, data, codec.fields)


def in_order(parts: Iterable[TypedPart]) -> Iterator[tuple[str, bytes]]:
    """The attribute's name and the bytes of each part. A large set is sorted across its parts."""
    for name, group in groupby(parts, key=lambda part: part.name):
        runs = []
        for _, data in group:
            if isinstance(data, bytes):
                yield name, data
            else:
                runs.append(ranked(data))
        merged = heapq.merge(*runs, key=lambda each: each.rank)
        while items := [each.value for each in islice(merged, PIECE_ITEMS)]:
            yield name, encode_unsorted(items)


def _check_below_6(path: str, codec: Codec, data: bytes) -> None:
    try:
        (packed,) = codec.kind.pack([codec.decode_below_6(data)], Walk(is_state=False))
        is_same = encode_unsorted(packed) == codec.encode(codec.decode(data))
    except ValueError:
        is_same = False
    if not is_same:
        raise StateUnwritable(
            f"{path} would change in a move below feature level 6. Run `trex upgrade raise` for "
            "each group"
        )


# --- reading --------------------------------------------------------------------------------


class UnfitError(StateError):
    """The attribute ``name`` of a stored state cannot be decoded."""

    def __init__(self, service: Service, name: str, cause: Exception) -> None:
        title = service.cls.__name__
        advice = way_on(title, f'old.attributes["{name}"] = ...; return old')
        if name not in service.attributes:
            advice = way_on(title, f'old.rename("{name}", "new_name"); return old')
        if service.asks_for_objects and name not in service.attributes:
            advice = (
                "The snapshot has the typed form. Keep the annotations until each voter has "
                "written a snapshot with `state_form`"
            )
        text = f"{cause}" if isinstance(cause, MisreadError) else f"{cause}. {advice}"
        super().__init__(f"{title}.{name} cannot be loaded from the snapshot: {text}")
        self.name: Final = name


class TypedState:
    """The decoded attributes of a state.

    If a newer version of the class wrote the state, attributes and fields that this version lacks
    are ignored: nothing has changed them yet. ``is_below_6`` is for a bucket that was logged below
    feature level 6.
    """

    def __init__(self, service: Service, *, is_newer: bool, is_below_6: bool = False) -> None:
        self.service: Final = service
        self.is_newer: Final = is_newer
        self._is_below_6 = is_below_6
        self._parts: dict[str, list[Any]] = {}
        self.dropped: Final[set[str]] = set()
        """The stored attributes that this class ignores."""

    def add(self, name: str, data: memoryview, fields: frozenset[str]) -> None:
        """Decode ``data``, the next piece of the attribute ``name``.

        ``fields`` are the names of the fields in the stored type. Raises :class:`UnfitError` if the
        piece does not fit the class. An unknown attribute is dropped instead if the writer was
        newer, or if the attribute is in ``not_state``.
        """
        service = self.service
        try:
            if codec := service.attributes.get(name):
                if not self.is_newer and (lost := fields.difference(codec.fields)):
                    raise LookupError(f"its type has no field {min(lost)!r} any more")
                decode = codec.decode_below_6 if self._is_below_6 else codec.decode_state
                value = with_room(decode, data)
                self._parts.setdefault(name, []).append(value)
            elif name in service.initial.databases:
                self._parts[name] = [bytes(data)]
            elif not self.is_newer and name not in service.not_state:
                raise LookupError("the class has no such attribute")
            else:
                self.dropped.add(name)
        except MemoryError:
            raise
        except Exception as error:
            raise UnfitError(service, name, error) from error

    def values(self) -> dict[str, Any]:
        """The value of each attribute, after the last piece.

        A database's value is the serialised image.
        """
        parts, self._parts = self._parts, {}
        return {name: joined(each) for name, each in parts.items()}


def fill(service: Service, instance: object, values: Mapping[str, Any]) -> None:
    """Set ``values`` on a newly created ``instance``. Other attributes stay unchanged.

    Raises ``StateError`` if an attribute cannot be set, such as a property without a setter.
    """
    for name, value in values.items():
        made: Any = getattr(instance, name, None)
        if name in service.initial.databases:
            if value:  # into the existing connection, to keep the pragmas and functions
                load_pages(made, value)
            continue
        if type(value) is type(made) is defaultdict:
            value.default_factory = made.default_factory  # may be bound to the instance
        if name in service.initial.held and type(value) is type(made):
            class_info_of(type(made)).transplant(value, made)
            continue
        try:
            set_stored(instance, name, value)
        except AttributeError as error:  # a property without a setter
            title = service.cls.__name__
            raise StateError(
                f"{title}.{name} is stored, but cannot be set: {error}. Annotate the attribute "
                f"that holds its value. {way_on(title, example_for([name], [f'_{name}']))}"
            ) from error


def joined(values: list[Any]) -> object:
    """The value of an attribute, joined from the ``values`` of the attribute's pieces."""
    whole = values[0]
    if len(values) == 1:
        return whole
    if not isinstance(whole, dict | list | set | deque):
        return type(whole)(chain.from_iterable(values))
    add = whole.extend if isinstance(whole, list | deque) else whole.update
    for part in values[1:]:
        add(part)
    return whole
