"""The patterns with which trust rules match the names in certificates from an external CA.

A pattern is a host name or a SPIFFE URI, in which one whole label or segment may be ``*``::

    *.web.example.com                       fits web-1.web.example.com
    spiffe://example.com/ns/shop/sa/*       fits spiffe://example.com/ns/shop/sa/cart
"""

from __future__ import annotations

import re
from typing import Final

SPIFFE: Final = "spiffe://"
PATTERN_CHARS_MAX: Final = 512
_LABEL: Final = re.compile(r"[a-z0-9_-]{1,63}")
_SEGMENT: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,200}")


def plain_name(name: str) -> str:
    """The form in which ``name`` is compared: a host name in lower case, and a URI as it is."""
    # Some other letters become ASCII in lower case, such as the sign for kelvin.
    return name.lower() if name.isascii() and "://" not in name else name


def why_no_pattern(pattern: str) -> str:
    """Why ``pattern`` is no valid pattern; "" if it is valid."""
    if len(pattern) > PATTERN_CHARS_MAX:
        return f"a pattern may have at most {PATTERN_CHARS_MAX} characters"
    if pattern.count("*") > 1:
        return f"the pattern {pattern!r} has more than one *. Write one rule for each"
    if pattern.startswith(SPIFFE):
        domain, *segments = pattern.removeprefix(SPIFFE).split("/")
        is_valid = bool(segments) and all(map(_LABEL.fullmatch, domain.split(".")))
        is_valid = is_valid and all(each == "*" or _SEGMENT.fullmatch(each) for each in segments)
    else:
        is_valid = all(each == "*" or _LABEL.fullmatch(each) for each in pattern.split("."))
    if is_valid:
        return ""
    return (
        f"the pattern {pattern!r} is neither a host name in lower case nor a SPIFFE URI. A * "
        "stands for one whole part, as in *.web.example.com or spiffe://example.com/web/*"
    )


def starred_part(pattern: str, name: str) -> str | None:
    """What stands in ``name`` in place of the ``*`` of ``pattern``; "" if the pattern has no ``*``.
    None if the name does not fit. The part may still be unusable: see :func:`is_usable_part`."""
    before, star, after = pattern.partition("*")
    if not star:
        return "" if name == pattern else None
    if len(name) <= len(before + after) or not (name.startswith(before) and name.endswith(after)):
        return None
    part = name[len(before) : len(name) - len(after)]
    separator = "/" if pattern.startswith(SPIFFE) else "."
    return None if separator in part else part


def is_usable_part(pattern: str, part: str) -> bool:
    """True if ``part``, a result of :func:`starred_part`, is an ordinary label or segment. A
    wildcard is none, and neither is a text with a slash or a control character."""
    kind = _SEGMENT if pattern.startswith(SPIFFE) else _LABEL
    return not part or kind.fullmatch(part) is not None


def fits(pattern: str, name: str) -> bool:
    """True if a holder with only the name ``name`` can be admitted under ``pattern``."""
    part = starred_part(pattern, plain_name(name))
    return part is not None and is_usable_part(pattern, part)
