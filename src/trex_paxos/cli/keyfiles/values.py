"""The exception and the value types that all parsers of configuration files share."""

from __future__ import annotations

from typing import Any, Final

EXPANDED_CHARS_MAX: Final = 64 << 20
"""The maximum number of characters that expanding a file's aliases or variables may add."""


class FileFaultError(ValueError):
    """A file cannot be read as configuration keys. The message gives the reason and a remedy."""


class Table(tuple[tuple[str, Any], ...]):
    """The names and values of a table, in order. A name may occur twice."""

    __slots__ = ()


class Bare(str):
    """Text that stood in the file without quotes, and so may be a number or a truth value."""

    __slots__ = ()
