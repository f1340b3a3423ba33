"""The state of a service's instance, and its bytes in a snapshot.

The bytes are pieces (``metadata.encoding``), each a MessagePack array of an attribute's name, its
encoded value, and the names of the fields within its type. A large dict, list or set takes several
pieces. Decoding one piece is quick, so a thread that decodes a state leaves the interpreter to the
voter's loop in between.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.codec import Codec, encode_unsorted, ranked
from trex_paxos.service.context import with_room
from trex_paxos.service.definition import Service
from trex_paxos.service.marks import ServiceError
from trex_paxos.service.sqlite_pages import scrubbing

PIECE_ITEMS: Final = 1000
"""Maximum number of an attribute's items in one piece."""
SAMPLE_ITEMS: Final = 32
"""Number of a collection's items from which its size is estimated."""

Loaded: TypeAlias = dict[str, Any] | bytes
"""A decoded state: the values by attribute, or the bytes for a class's own ``restore``."""

_piece: Final = msgspec.msgpack.Decoder(tuple[str, bytes, frozenset[str]])


def new_instance(service: Service) -> Any:  # noqa: ANN401 - of the user's class
    """An instance with the state before the first command. Raises :class:`ServiceError`."""
    title = service.cls.__name__
    try:
        instance = service.cls()
    except Exception as error:
        raise ServiceError(
            f"{title}() raised {type(error).__name__}: {error}. A replica makes its instance "
            "without arguments"
        ) from error
    if why := _why_unannotated(service, instance):
        raise ServiceError(why)
    for name, codec in service.attributes.items():
        if not hasattr(instance, name):
            raise ServiceError(f"{title}.{name} has no value. Set it in __init__")
        value = getattr(instance, name)
        if value is getattr(service.cls, name, None) and (codec is None or not value.__hash__):
            raise ServiceError(f"all instances share {title}.{name}. Set it in __init__")
        if codec is None and value.execute("pragma database_list").fetchone()[2]:
            raise ServiceError(f'{title}.{name} is a file. Use sqlite3.connect(":memory:")')
    if not service.has_own_snapshot and (why := why_not_restorable(service, instance)):
        raise ServiceError(f"after __init__, {why}")
    return instance


def why_not_restorable(service: Service, instance: object) -> str:
    """Why a snapshot would not bring ``instance`` back as it is; "" if it would."""
    try:
        for _ in captured(service, instance):
            pass
    except StateUnwritable as error:
        return str(error)
    return ""


def check_separate(service: Service, one: object, other: object) -> None:
    """Raise :class:`ServiceError` if two new instances share an attribute that can change."""
    for name, codec in service.attributes.items():
        value = getattr(one, name)
        if value is getattr(other, name) and (codec is None or not value.__hash__):
            raise ServiceError(
                f"all instances share {service.cls.__name__}.{name}, but each bucket needs its "
                "own. Make a new one in __init__"
            )


def captured(
    service: Service,
    instance: Any,  # noqa: ANN401
    *,
    is_frozen: bool = False,
    defer: Callable[[Iterator[bytes]], Iterable[bytes]] = list,
) -> Iterator[bytes]:
    """Encode the state now. The chunks may be read later, in any thread. Reading them also decodes
    them, and raises ``StateUnwritable`` if they could not be made or could not be loaded. A state
    that ``is_frozen`` never changes, so it is encoded only as the chunks are read. ``defer`` gets
    the parts of each large collection before they are encoded."""
    parts: dict[str, Iterable[bytes]] = {}
    name = "snapshot"
    try:
        if service.has_own_snapshot:
            own = instance.snapshot()
            chunks = [own] if isinstance(own, bytes | bytearray | memoryview) else own
            data = b"".join(chunks)  # the group that receives a frozen state tries it
            return iter([data]) if is_frozen else _checked_own(service, data)
        if why := _why_unannotated(service, instance):
            return _failing(StateUnwritable(why))
        for name, codec in service.attributes.items():
            value = getattr(instance, name)
            encoded = map(encode_unsorted, _cut(value)) if codec else iter([_image(value)])
            parts[name] = encoded if is_frozen else (defer if _is_large(value) else list)(encoded)
    except Exception as error:  # noqa: BLE001 - whatever the user's objects raise
        return _failing(_unwritable(service, name, "cannot be written", error))
    return _checked(service, parts)


def decoded(service: Service, data: bytes, *, is_newer: bool) -> Loaded:
    """Decode a state, in any thread. Raises ``StateError``. If a newer version of the class wrote
    it, attributes and fields that this one lacks are ignored: nothing has changed them yet."""
    if service.has_own_snapshot:
        return data
    parts: dict[str, list[Any]] = {}
    name = "?"
    try:
        for piece in pieces_in(data):
            name, part, fields = _piece.decode(piece)
            if name in service.attributes:
                codec = service.attributes[name]
                if codec and not is_newer and (lost := fields.difference(codec.fields)):
                    raise LookupError(f"its type has no field {min(lost)!r} any more")
                parts.setdefault(name, []).append(_decode(codec, part) if codec else part)
            elif not is_newer:
                raise LookupError("the class has no such attribute")
        return {name: _joined(values) for name, values in parts.items()}
    except MemoryError:
        raise
    except Exception as error:
        raise StateError(
            f"{service.cls.__name__}.{name} cannot be loaded from the snapshot: {error}. A new "
            "version of the class must keep its attributes, fields and types"
        ) from error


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
            setattr(instance, name, value)
        elif value:  # into this connection, so that its pragmas and functions stay
            getattr(instance, name).commit()
            getattr(instance, name).deserialize(value)
    return instance


def estimated_bytes(service: Service, instance: Any) -> int:  # noqa: ANN401
    """About the size of the encoded state, from samples of its collections."""
    if service.has_own_snapshot:
        own = instance.snapshot()
        return len(own) if isinstance(own, bytes | bytearray | memoryview) else sum(map(len, own))
    pages = "select page_count * page_size from pragma_page_count, pragma_page_size"
    values = ((getattr(instance, name), codec) for name, codec in service.attributes.items())
    return sum(
        _estimate(value) if codec else value.execute(pages).fetchone()[0] for value, codec in values
    )


def items_in(service: Service, instance: object) -> list[object]:
    """The items of an instance's large collections. They outlast it in this list, so that it is
    freed quickly."""
    items: list[object] = []
    for name in service.attributes:
        value = getattr(instance, name, None)
        if isinstance(value, dict | list | set | frozenset) and len(value) > PIECE_ITEMS:
            items += value
            items += value.values() if isinstance(value, dict) else ()
    return items


def _estimate(value: object) -> int:
    if not isinstance(value, dict | list | set | frozenset | tuple) or not value:
        return len(encode_unsorted(value))
    sample = list(islice(value.items() if isinstance(value, dict) else value, SAMPLE_ITEMS))
    return sum(map(_estimate, sample)) * len(value) // len(sample)


def _decode(codec: Codec, part: bytes) -> object:
    return with_room(lambda: codec.decode(part))


def _why_unannotated(service: Service, instance: object) -> str:
    slots = (getattr(base, "__slots__", ()) for base in service.cls.__mro__)
    names = chain(getattr(instance, "__dict__", ()), *([s] if type(s) is str else s for s in slots))
    for name in () if service.has_own_snapshot else names:
        if name not in service.attributes and not name.startswith("__"):
            return (
                f"{service.cls.__name__}.{name} has no annotation, so a snapshot would lose it. "
                f"Give its type in the body of the class, as in `{name}: dict[str, int]`"
            )
    return ""


def _is_large(value: object) -> bool:
    return isinstance(value, dict | list | set | frozenset) and len(value) > PIECE_ITEMS


def _cut(value: Any) -> Iterable[object]:  # noqa: ANN401
    """A large collection as several small ones."""
    if not _is_large(value):
        return (value,)
    kind, items = (dict, iter(value.items())) if isinstance(value, dict) else (list, iter(value))
    return (kind(islice(items, PIECE_ITEMS)) for _ in range(0, len(value), PIECE_ITEMS))


def _joined(values: list[Any]) -> object:
    whole = values[0]
    if len(values) == 1:
        return whole
    if not isinstance(whole, dict | list | set):
        return type(whole)(chain.from_iterable(values))
    add = whole.extend if isinstance(whole, list) else whole.update
    for part in values[1:]:
        add(part)
    return whole


def _image(database: Any) -> bytes:  # noqa: ANN401 - sqlite3 is imported only by those who use it
    """The bytes of a SQLite database; none for an empty one, which cannot be serialised."""
    if not database.execute("pragma page_count").fetchone()[0]:
        return b""
    image = bytearray(database.serialize())
    image[24:28], image[92:100] = bytes(4), bytes(8)  # change counters, and SQLite's version
    return bytes(image)


def _checked(service: Service, parts: dict[str, Iterable[bytes]]) -> Iterator[bytes]:
    for name, encoded in parts.items():
        codec = service.attributes[name]
        try:
            for part in _sorted(codec, encoded) if codec else scrubbing(*encoded):
                yield b""  # a part may be large, so the reader can pause after each copy of it
                if part is not None:
                    body = encode_unsorted((name, part, codec.fields if codec else ()))
                    yield b""
                    yield piece_of(body)
        except Exception as error:
            fault = f"is not of the type {codec.name}" if codec else "is damaged"
            raise _unwritable(service, name, fault, error) from error


def _sorted(codec: Codec, encoded: Iterable[bytes]) -> Iterator[bytes | None]:
    """Decode each part once, and yield the parts with their sets sorted. None is only a chance for
    the reader to pause."""
    runs: list[Any] = []
    for part in encoded:
        yield None
        value = codec.decode(part)
        if isinstance(value, set | frozenset) and (runs or len(value) == PIECE_ITEMS):
            runs.append(ranked(value))
        else:
            yield codec.encode(value) if codec.has_sets else part
    merged = heapq.merge(*runs, key=lambda each: each.rank)
    while items := [each.value for each in islice(merged, PIECE_ITEMS)]:
        yield encode_unsorted(items)


def _checked_own(service: Service, data: bytes) -> Iterator[bytes]:
    try:
        restored(service, data)
    except Exception as error:
        raise _unwritable(service, "restore", "cannot load the snapshot", error) from error
    yield data


def _unwritable(service: Service, name: str, fault: str, error: Exception) -> StateUnwritable:
    return StateUnwritable(
        f"{service.cls.__name__}.{name} {fault}: {type(error).__name__}: {error}"
    )


def _failing(error: StateUnwritable) -> Iterator[bytes]:
    yield b""
    raise error
