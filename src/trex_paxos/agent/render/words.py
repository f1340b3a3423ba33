"""Restricts what a template can do with text that comes from a member.

A *plain word* (``_WORD``) has only ASCII letters, digits and a few punctuation marks, and reaches
the template as a string. Other text becomes :class:`UnsafeText`, which a template can compare,
search and split, but cannot print.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import total_ordering
from typing import Final

from trex_paxos.agent.render.origins import Origin, Text, Traced, with_origin

NO_WORD: Final = "is not one word of ASCII letters, digits and _/.:@+-"
_WORD: Final = re.compile(r"[A-Za-z0-9_/]([A-Za-z0-9_/.:@+-]{0,254}[A-Za-z0-9_/])?")


def guarded(text: str, origin: Origin) -> str | UnsafeText:
    """A member's ``text`` as a template gets it."""
    if not text or _WORD.fullmatch(text):
        return with_origin(Text(text), origin)
    return UnsafeText(text, origin)


@total_ordering
class UnsafeText(Traced):
    """Text that is no plain word, such as ``a,b``. A template can compare it, search it, and split
    it into words. Any other use leaves the member out. This is no subclass of ``str``, so no filter
    can reach the characters."""

    def __init__(self, text: str, origin: Origin) -> None:
        self._text = text
        self._origin = origin

    def __eq__(self, other: object) -> bool:
        return self._text == other

    def __lt__(self, other: str) -> bool:
        return self._text < other

    def __hash__(self) -> int:
        return hash(self._text)

    def __len__(self) -> int:
        return len(self._text)

    def __contains__(self, part: str) -> bool:
        return part in self._text

    def startswith(self, start: str) -> bool:
        """As for a string."""
        return self._text.startswith(start)

    def endswith(self, end: str) -> bool:
        """As for a string."""
        return self._text.endswith(end)

    def split(self, sep: str | None = None, maxsplit: int = -1) -> list[str | UnsafeText]:
        """As for a string."""
        return [guarded(part, self._origin) for part in self._text.split(sep, maxsplit)]

    def strip(self, chars: str | None = None) -> str | UnsafeText:
        """As for a string."""
        return guarded(self._text.strip(chars), self._origin)

    def lower(self) -> str | UnsafeText:
        """As for a string."""
        return guarded(self._text.lower(), self._origin)

    def _refuse(self, *_: object) -> str:
        self._origin.refuse(NO_WORD)
        return ""

    # For an unknown method, Jinja2 tries __getitem__.
    __str__ = __repr__ = __format__ = __getitem__ = __add__ = __radd__ = _refuse

    def __iter__(self) -> Iterator[str]:
        return iter(self._refuse())

    def __float__(self) -> float:
        self._origin.refuse(NO_WORD)  # else the filters `int` and `float` would give 0
        return 0.0


def _as_text(value: object) -> str | UnsafeText:
    return value if isinstance(value, str | UnsafeText) else str(value)


FILTERS: Final[dict[str, Callable[..., object]]] = {
    "lower": lambda value: _as_text(value).lower(),
    "trim": lambda value, chars=None: _as_text(value).strip(chars),
}
"""Filters that often come before a comparison. Jinja2's own would leave the member out."""
