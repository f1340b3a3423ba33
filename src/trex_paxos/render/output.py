"""Limits the size of a template's output while it is produced, so that a faulty template cannot
use up the memory of a process that has other work."""

from __future__ import annotations

import io
from collections.abc import Iterable
from typing import Final

from trex_paxos.render.options import RenderError

OUTPUT_BYTES_MAX: Final = 64 << 20
"""This allows over 600 bytes for each member of the largest possible cluster."""


def check_size(size: int) -> None:
    """Raise :class:`RenderError` if ``size`` bytes or characters are too many."""
    if size > OUTPUT_BYTES_MAX:
        raise RenderError(
            f"the output exceeds the limit of {OUTPUT_BYTES_MAX >> 20} MiB. Check the template's "
            "loops, or split it into several files"
        )


def collect(pieces: Iterable[str]) -> str:
    """Join the ``pieces`` that a template prints, and stop as soon as they exceed the limit."""
    text, size = io.StringIO(), 0
    for piece in pieces:
        size += text.write(piece)
        if size > OUTPUT_BYTES_MAX:
            break
    check_size(size)
    return text.getvalue()


class Captured(list[str]):
    """The pieces that a macro, or a block such as ``{% set %}``, has printed."""

    _size = 0

    def append(self, piece: str) -> None:
        """As for a list, up to the limit."""
        self.extend((piece,))

    def extend(self, pieces: Iterable[str]) -> None:
        """As for a list, up to the limit."""
        start = len(self)
        self += pieces
        self._size += sum(map(len, self[start:]))
        check_size(self._size)


def check_product(left: object, right: object) -> None:
    """Raise :class:`RenderError` if ``left * right`` would be a string above the limit."""
    for text, times in ((left, right), (right, left)):
        if isinstance(text, str) and isinstance(times, int):
            check_size(len(text) * times)
