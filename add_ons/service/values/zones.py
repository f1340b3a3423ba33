"""The zones of dates and times in a state, from feature level 7 on.

msgspec writes a ``datetime`` with a zone as a moment in UTC. A :class:`ZonedTime` has three parts:
a length, that many bytes as pickle has them for the local time and ``fold``, and the zone.
"""

from __future__ import annotations

import datetime as dt
import importlib
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeAlias
from zoneinfo import ZoneInfo

import msgspec

AnyTime: TypeAlias = dt.datetime | dt.time

ZONED_CODE: Final = 3
"""The code of the MessagePack extension for a :class:`ZonedTime`."""
_CLASSES: Final[dict[int, Any]] = {10: dt.datetime, 6: dt.time}
"""The class of a time, by the length of the encoded local time."""
MICROSECOND: Final = dt.timedelta(microseconds=1)


class StoredZone(msgspec.Struct, array_like=True):
    """A stored time zone.

    ``sort`` is the name of the zone's class, and ``name`` is the key of a ``ZoneInfo`` or the name
    of a ``timezone``.
    """

    sort: str
    offset_us: int = 0
    name: str | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
decode_zone: Final = msgspec.msgpack.Decoder(StoredZone).decode


class ZonedTime(bytes):
    """The wire form of a time with a zone. Unlike an extension object, this can be a dict's key."""

    __slots__ = ()


def zoned(value: AnyTime, zone: bytes) -> ZonedTime:
    """The wire form of a time. ``zone`` is from :func:`encode_zone`."""
    # The first argument that pickle would pass to the class. From protocol 4 on, it includes fold.
    local: bytes = value.__reduce_ex__(4)[1][0]  # type: ignore[assignment]
    return ZonedTime(b"%c%b%b" % (len(local), local, zone))


def encode_zone(zone: Any) -> bytes:  # noqa: ANN401 - of any class
    """The bytes of a zone, or b"" if the zone would not be decoded unchanged."""
    cls = type(zone)
    if cls is dt.timezone:
        return _encoded_offset("timezone", *zone.__getinitargs__())  # tzname() invents a name
    if cls.__name__ == "TzInfo" and cls.__module__.startswith("pydantic_core"):
        return _encoded_offset("TzInfo", zone.utcoffset(None))
    if cls is ZoneInfo and zone.key:
        with suppress(LookupError, ValueError):
            if ZoneInfo(zone.key) is zone:  # else the zone may have other rules, from a file
                return _encode(StoredZone("ZoneInfo", name=zone.key))
    return b""


@lru_cache(maxsize=1024)
def _encoded_offset(sort: str, offset: dt.timedelta, name: str | None = None) -> bytes:
    """Encode a zone with a constant offset.

    Cached, because each time that was parsed from a text has a separate zone object.
    """
    return _encode(StoredZone(sort, offset // MICROSECOND, name))


def zone_of(stored: StoredZone) -> dt.tzinfo:
    """The ``tzinfo`` for a stored zone.

    Raises ``ValueError`` if this machine lacks the zone, or lacks pydantic for a zone of pydantic.
    """
    offset = stored.offset_us * MICROSECOND
    if stored.sort == "timezone":
        if stored.name is None:
            return dt.timezone(offset)
        return dt.timezone(offset, stored.name)
    try:
        if stored.sort == "ZoneInfo":
            return ZoneInfo(stored.name or "")
        pydantic_core = importlib.import_module("pydantic_core")
    except LookupError, OSError:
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


def decode_zoned(data: bytes) -> AnyTime:
    """The time that the bytes of a :class:`ZonedTime` stand for."""
    length = data[0]
    end = 1 + length
    value: AnyTime = _CLASSES[length](data[1:end], _zone_in(data[end:]))
    return value


def split_zoned(data: bytes) -> tuple[AnyTime, bytes]:
    """As :func:`decode_zoned`, but return the local time and the still encoded zone."""
    length = data[0]
    end = 1 + length
    return _CLASSES[length](data[1:end]), data[end:]
