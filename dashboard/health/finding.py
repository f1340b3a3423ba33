"""The result of a health check, as all tools show it."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

Level: TypeAlias = Literal["ok", "note", "warn", "bad"]
LEVELS: Final[tuple[Level, ...]] = ("ok", "note", "warn", "bad")
"""In order of severity. "note": worth knowing; "warn": the cluster has less reserve; "bad":
something does not work."""
SIGNS: Final[dict[Level, str]] = {"ok": "✓", "note": "·", "warn": "!", "bad": "✗"}
"""The symbol of each level, so that no meaning depends on colour alone."""


class Finding(msgspec.Struct, frozen=True):
    """One result of a health check: a line of ``trex doctor``, or an entry of the dashboard."""

    check: str
    """The heading under which the doctor lists the finding: "voters", "disk room", …"""
    level: Level
    subject: str
    """What the finding is about: "cluster", "voter 3", "listener cache-17" or "here"."""
    words: str
    """What was found."""
    advice: str = ""
    """What to do; "" if nothing."""
    code: str = ""
    """A stable name, such as "voter_silent"; "" for the doctor's own lines."""
    short: str = ""
    """A short form of ``words`` for the verdict; "" if there is none."""
