"""Attributes that have no annotation, such as those that a ``__post_init__`` adds to the fields.

They are kept if they hold plain values. Each value is written with the name of its class. In a
state they may hold locks and loggers, too.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

from trex_paxos.service.values.hashes import check_hashes
from trex_paxos.service.values.kinds import ScalarKind, Unfaithful, Walk, with_article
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
CONTAINERS: Final[dict[str, Any]] = {
    cls.__name__: cls for cls in (tuple, list, set, frozenset, dict)
}
LOCALS: Final = {kind.name: kind for kind in (LockKind(), LoggerKind())}
_named: Final = msgspec.msgpack.Decoder(tuple[str, list[bytes]])


def encode_attributes(attributes: Mapping[str, object], walk: Walk) -> dict[str, bytes]:
    """Encode each value. Raises :class:`Unfaithful`."""
    encoded = {}
    for name, value in attributes.items():
        try:
            encoded[name] = _encoded(value, walk, DEPTH_MAX)
        except Unfaithful as fault:
            fault.move(0, f".{name}")
            raise
    return encoded


def decode_attributes(encoded: Mapping[str, bytes]) -> dict[str, object]:
    """The inverse of :func:`encode_attributes`. Raises ``ValueError``."""
    try:
        return {name: _decoded(data, DEPTH_MAX) for name, data in encoded.items()}
    except (LookupError, TypeError) as error:
        raise ValueError(f"an attribute is damaged: {error!r}") from error


def _encoded(value: Any, walk: Walk, depth: int) -> bytes:  # noqa: ANN401
    cls = type(value)
    if cls.__name__ in SCALARS and cls in (scalar := SCALARS[cls.__name__][0]).classes:
        return encode_unsorted((cls.__name__, [encode_unsorted(*scalar.pack([value], walk))]))
    is_container = CONTAINERS.get(cls.__name__) is cls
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
    inner = [each for pair in value.items() for each in pair] if cls is dict else value
    items = [_encoded(each, walk, depth - 1) for each in inner]
    return encode_unsorted((cls.__name__, sorted(items) if cls in (set, frozenset) else items))


def _encoded_local(kind: LocalKind, value: object, walk: Walk) -> bytes:
    if not walk.keeps_more:
        raise Unfaithful(0, f"is no field, and holds a {kind.name}, which needs feature level 7")
    walk.has_kept_more = True
    return encode_unsorted((kind.name, [encode_unsorted(*kind.pack([value], walk))]))


def _decoded(data: bytes, depth: int) -> object:
    name, encoded = _named.decode(data)
    if name in SCALARS:
        decoder = SCALARS[name][1]
        if IS_STATE.get():
            return decode_state_as(decoder, encoded[0])
        is_extension = encoded[0][0] in (0xC7, 0xC8, 0xC9, *range(0xD4, 0xD9))
        return decode_as(decoder, encoded[0]) if is_extension else decoder.decode(encoded[0])
    if name in LOCALS and IS_STATE.get():
        return LOCALS[name].unpack([SCALARS["str"][1].decode(encoded[0])])[0]
    if not depth:
        raise ValueError(f"an attribute is nested more than {DEPTH_MAX} deep")
    cls, items = CONTAINERS[name], [_decoded(each, depth - 1) for each in encoded]
    if cls in (set, frozenset, dict):
        check_hashes(items[::2] if cls is dict else items)
    return dict(zip(items[::2], items[1::2], strict=True)) if cls is dict else cls(items)
