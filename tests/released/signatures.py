"""Whether the calls that a released signature allows still work.

A signature is written as ``(key, value=, *, lease=)``, where ``=`` marks a default.
"""

from __future__ import annotations

from typing import NamedTuple


class Signature(NamedTuple):
    positional: list[str]
    names: set[str]
    required: set[str]


def _parse(text: str) -> Signature:
    words = [word for word in text.strip("()").split(", ") if word]
    stars = [number for number, word in enumerate(words) if word.startswith("*")]
    before_stars = words[: min(stars, default=len(words))]
    return Signature(
        positional=[word.rstrip("=") for word in before_stars],
        names={word.rstrip("=") for word in words} - {"*"},
        required={word for word in words if word.isidentifier()},
    )


def allows(today: str, released: str) -> bool:
    """Whether each parameter has kept its name and position, and none has become required."""
    new, old = _parse(today), _parse(released)
    return (
        new.positional[: len(old.positional)] == old.positional
        and new.names >= old.names
        and new.required <= old.required
    )
