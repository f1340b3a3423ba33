"""Attributes that have no annotation, such as those that a ``__post_init__`` adds to the fields.

Such attributes are kept if they hold plain values. Each value is written with the name of its
class. In a state the attributes may hold locks and loggers, too.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping
from decimal import Decimal
from itertools import chain
from typing import Any, Final
from uuid import UUID

import msgspec

from trex_paxos.service.values.hashes import check_hashes
from trex_paxos.service.values.kinds import ScalarKind, Unfaithful, ValueKind, Walk, with_article
from trex_paxos.service.values.locks import LocalKind, LockKind, LoggerKind, local_kind
from trex_paxos.service.values.packing import (
    DEPTH_MAX,
    IS_STATE,
    decode_as,
    decode_state_as,
    encode_unsorted,
)

_SINGLE: Final = (type(None), bool, int, float, str, bytes, Decimal, UUID)
SCALARS: Final = {
    cls.__name__: (ScalarKind(cls, [cls], cls.__name__), msgspec.msgpack.Decoder(cls))
    for cls in (*_SINGLE, dt.datetime, dt.date, dt.time, dt.timedelta)
}
"""The kind and the decoder for each class of single values, by the name of the class."""
CONTAINERS: Final[dict[str, Any]] = {
    cls.__name__: cls for cls in (tuple, list, set, frozenset, dict)
}
LOCALS: Final = {kind.name: kind for kind in (LockKind(), LoggerKind())}
_named: Final = msgspec.msgpack.Decoder(tuple[str, list[bytes]])
"""Decodes a pair of a class name and a list of encoded values.

The list has the single value, the items of a container, or the alternating keys and values of a
dict.
"""
_EXTENSION_STARTS: Final = frozenset((0xC7, 0xC8, 0xC9, *range(0xD4, 0xD9)))
"""The first bytes of MessagePack's extensions."""


def encode_attributes(attributes: Mapping[str, object], walk: Walk) -> dict[str, bytes]:
    """Encode the values of attributes that have no annotation, each with the name of its class.

    Raises :class:`Unfaithful` for a value that would not come back unchanged, such as an object of
    the user's class.
    """
    encoded = {}
    for name, value in attributes.items():
        try:
            encoded[name] = _encoded(value, walk, DEPTH_MAX)
        except Unfaithful as fault:
            fault.move(0, f".{name}")
            raise
    return encoded


def decode_attributes(encoded: Mapping[str, bytes]) -> dict[str, object]:
    """The inverse of :func:`encode_attributes`. Raises ``ValueError`` for damaged data."""
    try:
        return {name: _decoded(data, DEPTH_MAX) for name, data in encoded.items()}
    except (LookupError, TypeError) as error:
        raise ValueError(f"an attribute is damaged: {error!r}") from error


def _encoded(value: Any, walk: Walk, depth: int) -> bytes:  # noqa: ANN401
    """Encode one value with the name of its class. Containers may be nested ``depth`` deep.

    Raises :class:`Unfaithful` for a deeper nesting, or for a class that needs an annotation.
    """
    cls = type(value)
    name = cls.__name__
    # A user's class may have the same name as one of ours, so the class is compared, too.
    if name in SCALARS:
        scalar, _ = SCALARS[name]
        if cls in scalar.classes:
            return _encoded_single(scalar, value, walk)
    is_container = CONTAINERS.get(name) is cls
    if walk.is_state and not is_container and (local := local_kind(cls)):
        return _encoded_local(local, value, walk)
    if not is_container or not depth:
        raise Unfaithful(
            0,
            f"is no field, and holds {with_article(cls)}, so it would be lost. Make it a field "
            "with an annotation, or a property",
        )
    if cls in (list, set, dict):
        walk.note([value])
    inner = list(chain.from_iterable(value.items())) if cls is dict else value
    items = [_encoded(item, walk, depth - 1) for item in inner]
    if cls in (set, frozenset):  # their order differs between replicas
        items.sort()
    return encode_unsorted((name, items))


def _encoded_single(kind: ValueKind, value: object, walk: Walk) -> bytes:
    (wire,) = kind.pack([value], walk)
    return encode_unsorted((kind.name, [encode_unsorted(wire)]))


def _encoded_local(kind: LocalKind, value: object, walk: Walk) -> bytes:
    if not walk.keeps_more:
        raise Unfaithful(0, f"is no field, and holds a {kind.name}, which needs feature level 7")
    walk.has_kept_more = True
    return _encoded_single(kind, value, walk)


def _decoded(data: bytes, depth: int) -> object:
    """The inverse of :func:`_encoded`. An argument may hold less than a state."""
    name, encoded = _named.decode(data)
    if name in SCALARS:
        _, decoder = SCALARS[name]
        single = encoded[0]
        if IS_STATE.get():
            return decode_state_as(decoder, single)
        if single[0] in _EXTENSION_STARTS:
            return decode_as(decoder, single)
        return decoder.decode(single)
    if name in LOCALS and IS_STATE.get():
        _, text_decoder = SCALARS["str"]
        text = text_decoder.decode(encoded[0])
        return LOCALS[name].unpack([text])[0]

    if not depth:
        raise ValueError(f"an attribute is nested more than {DEPTH_MAX} deep")
    cls = CONTAINERS[name]
    items = [_decoded(item, depth - 1) for item in encoded]
    if cls is dict:
        keys, values = items[::2], items[1::2]
        check_hashes(keys)
        return dict(zip(keys, values, strict=True))
    if cls in (set, frozenset):
        check_hashes(items)
    return cls(items)
