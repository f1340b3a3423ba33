"""The zones of dates and times in a state, from feature level 7 on.

msgspec writes a ``datetime`` with a zone as a moment in UTC. A :class:`ZonedTime` has its local
time and ``fold``, in the bytes that pickle uses for them, and after these its zone.
"""

from __future__ import annotations

import datetime as dt
import importlib
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeAlias
from zoneinfo import ZoneInfo

import msgspec

AnyTime: TypeAlias = dt.datetime | dt.time

ZONED_CODES: Final = {dt.datetime: 3, dt.time: 4}
"""Their extensions of MessagePack."""
_CLASSES: Final[dict[int, tuple[Any, int]]] = {3: (dt.datetime, 10), 4: (dt.time, 6)}
"""The class for each extension, and the length of its local time."""
_MICROSECOND: Final = dt.timedelta(microseconds=1)


class StoredZone(msgspec.Struct, array_like=True):
    """A zone by the name of its class. ``name`` is the key of a ``ZoneInfo``."""

    sort: str
    offset_us: int = 0
    name: str | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
decode_zone: Final = msgspec.msgpack.Decoder(StoredZone).decode


class ZonedTime:
    """The wire form of a time with its zone. Unlike an extension, it can be the key of a dict."""

    __slots__ = ("extension",)

    def __init__(self, value: AnyTime, zone: bytes) -> None:
        local: bytes = value.__reduce_ex__(4)[1][0]  # type: ignore[assignment]
        self.extension: Final = msgspec.msgpack.Ext(ZONED_CODES[type(value)], local + zone)


def encode_zone(zone: Any) -> bytes:  # noqa: ANN401 - of any class
    """The bytes of a zone. None of them if it would not come back as it is."""
    cls = type(zone)
    if cls is dt.timezone:
        offset, *name = zone.__getinitargs__()  # tzname() would invent a name
        return _encode(StoredZone("timezone", offset // _MICROSECOND, *name))
    if cls.__name__ == "TzInfo" and cls.__module__.startswith("pydantic_core"):
        return _encode(StoredZone("TzInfo", zone.utcoffset(None) // _MICROSECOND))
    if cls is ZoneInfo and zone.key:
        with suppress(LookupError, ValueError):
            if ZoneInfo(zone.key) is zone:  # else it may have other rules, read from a file
                return _encode(StoredZone("ZoneInfo", name=zone.key))
    return b""


def zone_of(stored: StoredZone) -> dt.tzinfo:
    """The zone itself. Raises ``ValueError``."""
    offset = stored.offset_us * _MICROSECOND
    if stored.sort == "timezone":
        return dt.timezone(offset) if stored.name is None else dt.timezone(offset, stored.name)
    try:
        if stored.sort == "ZoneInfo":
            return ZoneInfo(stored.name or "")
        pydantic_core = importlib.import_module("pydantic_core")
    except (LookupError, OSError):
        raise ValueError(
            f"the zone {stored.name!r} is unknown on this machine. Check its name, or install the "
            "package tzdata"
        ) from None
    except ImportError:
        raise ValueError("a time has a zone of pydantic. Install pydantic") from None
    zone: dt.tzinfo = pydantic_core.TzInfo(offset.total_seconds())
    return zone


@lru_cache(maxsize=1024)
def _zone_in(data: bytes) -> dt.tzinfo:
    return zone_of(decode_zone(data))


def decode_zoned(
    code: int, data: bytes, zone_in: Callable[[bytes], dt.tzinfo] = _zone_in
) -> AnyTime:
    """The time that the extension of a :class:`ZonedTime` stands for."""
    cls, length = _CLASSES[code]
    value: AnyTime = cls(data[:length], zone_in(data[length:]))
    return value
