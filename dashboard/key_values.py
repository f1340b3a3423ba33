"""Formats a configuration key's value for the screen, as plain text, indented JSON or hexadecimal
bytes.
"""

from __future__ import annotations

from typing import Final

import msgspec
from rich.cells import chop_cells

from trex_paxos.health.fmt import delimited, one_line, visible

SHOWN_MAX: Final = 65_536
"""Only this many characters of a text value, or bytes of a binary value, are shown."""
INDENTED_MAX: Final = 4 * SHOWN_MAX
"""JSON is shown unindented if indenting would make it longer than this."""
_PRINTABLE: Final = bytes(each if 32 <= each < 127 else ord(".") for each in range(256))


class ValueLines(msgspec.Struct, frozen=True):
    """A value ready for the screen. ``form`` says how the value is shown."""

    form: str
    lines: tuple[str, ...]


def value_lines(value: str | bytes, width: int) -> ValueLines:
    """The start of ``value``, up to SHOWN_MAX, in lines of ``width`` columns, safe to print."""
    if isinstance(value, bytes):
        return ValueLines("not text, in hex", _hex_lines(value[:SHOWN_MAX], width))
    if not value:
        return ValueLines("empty", ())
    indented = _indented(value)
    if indented is not None:
        return ValueLines("JSON, indented", folded(indented, width))
    return ValueLines("text", folded(delimited(value)[:SHOWN_MAX], width))


def folded(text: str, width: int) -> tuple[str, ...]:
    """Split ``text`` at line breaks and after ``width`` columns, with control characters escaped.

    Unlike wrapping at words, this keeps every space.
    """
    lines: list[str] = []
    for line in map(visible, text.split("\n")):
        if not line.isascii():
            lines += chop_cells(line, width)
        elif len(line) > width:
            lines += [line[at : at + width] for at in range(0, len(line), width)]
        else:
            lines.append(line)
    return tuple(lines)


def key_lines(key: str, width: int, lines_max: int) -> tuple[str, ...]:
    """``key`` in at most ``lines_max`` lines. The beginning of a longer key is left out."""
    lines = folded(one_line(delimited(key)), width - 1)
    if len(lines) <= lines_max:
        return lines
    return ("…" + lines[-lines_max], *lines[len(lines) - lines_max + 1 :])


def _indented(text: str) -> str | None:
    """A JSON object or array, indented; None for other text. Only white space changes: numbers,
    escapes and repeated names stay as they were written."""
    if len(text) > SHOWN_MAX or not text.lstrip().startswith(("{", "[")):
        return None
    try:
        indented = msgspec.json.format(text, indent=2)
    except msgspec.DecodeError, RecursionError:
        return None
    return indented if len(indented) <= INDENTED_MAX else None


def _hex_lines(data: bytes, width: int) -> tuple[str, ...]:
    """Lines of an offset, bytes in hex, and the same bytes in ASCII."""
    step = next((each for each in (16, 8) if 6 + 4 * each <= width), 4)
    text = data.translate(_PRINTABLE).decode()
    return tuple(
        f"{at:04x} {data[at : at + step].hex(' '):{3 * step}} {text[at : at + step]}"
        for at in range(0, len(data), step)
    )
