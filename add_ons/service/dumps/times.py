"""Converts times with a zone to text for a dump, and back for a load.

A time that has only an offset is plain ISO 8601. Anything more follows in brackets, as in RFC 9557:
``[Asia/Tokyo]`` for a ``ZoneInfo``, ``[name=JST]`` for a named offset, and ``[class=TzInfo]`` for
pydantic's class of offsets.
"""

from __future__ import annotations

import datetime as dt
import re
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from trex_paxos.service.values.zones import (
    MICROSECOND,
    AnyTime,
    StoredZone,
    decode_zone,
    split_zoned,
    zone_of,
)

OF_PYDANTIC: Final = "[class=TzInfo]"
_MORE_THAN_MSGSPEC: Final = re.compile(r"(\]|[+-]\d\d:\d\d:[\d.]+)$")
"""The end of a time that has brackets, or an offset with seconds."""


class ZonedText:
    """The text for the extension of a ``ZonedTime``."""

    def __init__(self, data: bytes) -> None:
        local, stored = split_zoned(data)
        zone, self.brackets = _shown_zone(stored)
        self.iso: Final = local.replace(tzinfo=zone).isoformat()
        self.fold: Final = local.fold


@lru_cache(maxsize=1024)
def _shown_zone(data: bytes) -> tuple[dt.tzinfo, str]:
    """A stored zone, and the brackets for a time in that zone. Cached, since zones repeat."""
    stored = decode_zone(data)
    if stored.sort == "TzInfo":  # a dump needs no pydantic
        return zone_of(replace(stored, sort="timezone")), OF_PYDANTIC
    if stored.sort == "ZoneInfo":
        return zone_of(stored), f"[{stored.name}]"
    if stored.name is None:
        return zone_of(stored), ""
    return zone_of(stored), f"[name={stored.name}]"


def has_unusual_zone(text: str) -> bool:
    """True if a time has brackets, or an offset with seconds. msgspec reads all other times."""
    return bool(_MORE_THAN_MSGSPEC.search(text))


def time_in(text: str, *, fold: int = 0) -> AnyTime:
    """The time, or date and time, that an ISO 8601 text stands for. A zone may follow in brackets.

    Raises ``ValueError`` if the text is invalid, or if its offset contradicts its zone.
    """
    iso, bracket, rest = text.partition("[")
    cls = dt.datetime if "T" in iso else dt.time
    given = cls.fromisoformat(iso).replace(fold=fold)
    if not bracket:
        return given

    offset = given.utcoffset()
    stored = _zone_in(bracket + rest, offset)
    value = given.replace(tzinfo=zone_of(stored))
    # Somebody may have edited the date, and overlooked that the new date is in summer time.
    if offset is not None and offset != value.utcoffset():
        name = rest.removesuffix("]")
        raise ValueError(f"{name} has another offset at that time. Leave the offset out")
    return value


def _zone_in(brackets: str, offset: dt.timedelta | None) -> StoredZone:
    """The zone named by the brackets after a time. All but a ``ZoneInfo`` need ``offset``.

    Raises ``ValueError`` if a needed offset is None, or if the brackets have an unknown form.
    """
    name = brackets.removeprefix("[").removesuffix("]")
    if "=" not in name:
        return StoredZone("ZoneInfo", name=name)
    if offset is not None:
        offset_us = offset // MICROSECOND
        if brackets == OF_PYDANTIC:
            return StoredZone("TzInfo", offset_us)
        if name.startswith("name="):
            return StoredZone("timezone", offset_us, name.removeprefix("name="))
    raise ValueError("write a zone as [Asia/Tokyo], or as +09:00[name=JST]")
