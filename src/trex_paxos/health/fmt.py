"""Formatting of values for display: ages, sizes, counts, times of day, escaped text and JSON."""

from __future__ import annotations

import base64
import json
import re
import time
from collections.abc import Mapping
from typing import Final

import msgspec

from trex_paxos.core.eras import JUMP_SLOTS
from trex_paxos.core.metadata.commands import BytesEntry, ConfigEntry, Lease

_MINUTE_MS: Final = 60_000
_HOUR_MS: Final = 60 * _MINUTE_MS
_DAY_MS: Final = 24 * _HOUR_MS


def age(ms: int) -> str:
    """A length of time, in at most six characters: "80 ms", "1.2 s", "48 s", "12 min", "3.5 h"."""
    ms = max(0, ms)
    if ms < 1_000:
        return f"{ms} ms"
    if ms < 10_000:
        return f"{ms / 1_000:.1f} s"
    if ms < 2 * _MINUTE_MS:
        return f"{ms // 1_000} s"
    if ms < 2 * _HOUR_MS:
        return f"{ms // _MINUTE_MS} min"
    if ms < 2 * _DAY_MS:
        return f"{ms / _HOUR_MS:.1f} h"
    return f"{ms // _DAY_MS} d"


def micros(us: int) -> str:
    """A time measured in microseconds: "850 µs", "1.65 ms", "37 ms", "1.2 s"; "-" for 0."""
    if us <= 0:
        return "-"
    if us < 1_000:
        return f"{us} µs"
    if us < 10_000:
        return f"{us / 1_000:.2f} ms"
    if us < 1_000_000:
        return f"{us // 1_000} ms"
    return f"{us / 1_000_000:.1f} s"


def version_order(version: str) -> str:
    """A key that sorts "1.9.0" before "1.10.0". It takes any text that a process may report."""
    return re.sub("[0-9]+", lambda number: number[0].zfill(10), version)


def count(number: int) -> str:
    """A count with separators: "12,486"."""
    return f"{number:,}"


def size(number: int) -> str:
    """Bytes in binary units: "712 B", "16.0 MiB"."""
    amount = float(number)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if amount < 1024 or unit == "TiB":
            return f"{number} B" if unit == "B" else f"{amount:.1f} {unit}"
        amount /= 1024
    raise AssertionError("the loop ends at TiB")


def not_text(value: bytes) -> str:
    """The placeholder for a binary value: "(8 bytes, not text)"."""
    return f"({plural(len(value), 'byte')}, not text)"


def day(at_ms: int) -> str:
    """A local date: "2027-01-31"."""
    return time.strftime("%Y-%m-%d", time.localtime(at_ms / 1000))


def moment(at_ms: int, *, millis: bool = False) -> str:
    """A local time of day: "15:04:05", or "15:04:05.123"."""
    text = time.strftime("%H:%M:%S", time.localtime(at_ms / 1000))
    return f"{text}.{at_ms % 1000:03d}" if millis else text


def plural(number: int, noun: str, nouns: str = "") -> str:
    """A count with its noun: "1 voter", "2 voters". Pass ``nouns`` for an irregular plural."""
    return f"{number:,} {noun if number == 1 else nouns or noun + 's'}"


def behind(slots: int) -> str:
    """The difference of two slots in words: "12 slots behind". Across a recovery, which skips
    slots, that number would mean nothing."""
    if slots >= JUMP_SLOTS:
        return "behind a recovery or restore"
    return f"{plural(slots, 'slot')} behind"


_MARKDOWN: Final = str.maketrans({each: f"\\{each}" for each in "\\`*_{}[]<>()#+-.!|~&:@/=$^\"'"})


def visible(text: str) -> str:
    """Escape the control characters in ``text``, except for line breaks."""
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() or each == "\n" else repr(each)[1:-1] for each in text
    )


def one_line(text: str) -> str:
    """Escape the control characters in ``text``, line breaks too."""
    return visible(text).replace("\n", "\\n")


def delimited(text: str) -> str:
    """A key, name or value, in quotes if it begins or ends with a space, which nobody would see."""
    return f'"{text}"' if text.startswith(" ") or text.endswith(" ") else text


def pairs(values: Mapping[str, object], separator: str = " ") -> str:
    """Names with their values: "zone=a rack=7"."""
    return separator.join(
        f"{delimited(str(name))}={delimited(str(value))}" for name, value in values.items()
    )


def written_by(writer: str | None, caller: str | None) -> str:
    """The end of a line that names the writer: ", by 'etcd' for 'ann'"; "" if that is unknown.
    ``writer`` is the client that sent the write. ``caller`` is the user on whose behalf that client
    wrote, if any."""
    return (f", by {writer!r}" if writer else "") + (f" for {caller!r}" if caller else "")


def json_line(value: object, *, for_terminal: bool) -> str:
    """``value`` as JSON on one line. JSON escapes only the ASCII control characters below the
    space; ``for_terminal`` escapes all other unprintable characters too.
    """
    text = msgspec.json.encode(value, enc_hook=str).decode()
    if not for_terminal or text.isprintable():
        return text
    return "".join(each if each.isprintable() else json.dumps(each)[1:-1] for each in text)


def as_markdown(text: str) -> str:
    """Escape ``text`` so that Markdown shows the text literally, on one line."""
    return one_line(text).translate(_MARKDOWN)


def entry_row(entry: ConfigEntry, as_json: bool) -> dict[str, object]:
    """A configuration key as a row of output. A binary value appears in base64 in JSON, and only as
    a length in a table. A lease appears only in JSON, because a table's rows must have the same
    columns.
    """
    row: dict[str, object] = {"key": entry.key, "value": entry.value, "slot": entry.slot}
    if entry.lease and as_json:
        row["lease"] = entry.lease
    if isinstance(entry, BytesEntry):
        if as_json:
            row["value_base64"] = base64.b64encode(entry.raw).decode()
        else:
            row["value"] = not_text(entry.raw)
    return row


def plain(value: object) -> object:
    """Convert ``value`` for JSON output. Structs become objects. Bytes and incarnations become
    hexadecimal, except for the values of configuration keys, which use base64."""
    match value:
        case ConfigEntry():
            return entry_row(value, as_json=True)
        case Lease():
            return {"ttl_ms": value.ttl_ms, "granted_slot": value.granted_slot}
        case msgspec.Struct():
            fields = {name: getattr(value, name) for name in value.__struct_fields__}
            if "incarnation" in fields:
                fields["incarnation"] = f"{fields['incarnation']:016x}"
            return {name: plain(inner) for name, inner in fields.items()}
        case bytes():
            return value.hex()
        case tuple():
            return [plain(inner) for inner in value]
        case _:
            return value
