"""Defines :class:`Finding`, the result of a health rule: what was found, how severe it is, and what
to do about it. ``trex status``, ``trex doctor`` and the dashboard all display findings.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.health.codes import Code
from trex_paxos.health.fmt import count, one_line

Level: TypeAlias = Literal["ok", "note", "warn", "bad"]
LEVELS: Final[tuple[Level, ...]] = ("ok", "note", "warn", "bad")
"""In order of severity. "note": worth knowing; "warn": the cluster has less reserve; "bad":
something does not work."""
SIGNS: Final[dict[Level, str]] = {"ok": "✓", "note": "·", "warn": "!", "bad": "✗"}
"""The symbol of each level, so that no meaning depends on colour alone."""
HERE: Final = "here"
"""The subject of a finding about this machine."""
NAMES_SHOWN: Final = 5
"""Maximum number of names in one finding."""


class Finding(msgspec.Struct, frozen=True):
    """One result of a rule of health: a line of ``trex doctor``, or an entry of the dashboard."""

    check: str
    """The heading under which the doctor lists the finding: "voters", "disk room", …"""
    level: Level
    subject: str
    """What the finding is about: "cluster", "voter 3", "listener cache-17" or "here"."""
    words: str
    """What was found. This continues the subject, unless that is "cluster" or "here"."""
    advice: str
    """What to do; "" if nothing."""
    code: Code
    """Programs tell findings apart by this, never by words."""
    short: str = ""
    """A short form of ``words`` for the verdict; "" if there is none."""


def well(check: str, subject: str, words: str) -> Finding:
    """The doctor's line for ``check``, if no rule finds anything under that heading."""
    return Finding(check, "ok", subject, words, "", Code.WELL)


def unchecked(check: str, subject: str, words: str, advice: str = "") -> Finding:
    """The doctor's note that evidence is missing."""
    return Finding(check, "note", subject, words, advice, Code.UNCHECKED)


def some_of(names: Sequence[str], total: int) -> str:
    """``names``, and how many of ``total`` are left out: "a, b and 7 more"."""
    more = f" and {count(total - len(names))} more" if total > len(names) else ""
    return one_line(", ".join(names)) + more


def first_of(ids: Sequence[str]) -> str:
    """The first few of ``ids``, and how many more there are."""
    return some_of(ids[:NAMES_SHOWN], len(ids))


def subject_has(subject: str) -> str:
    """The start of a sentence about ``subject``. The tools prefix every subject except "here"."""
    return "this machine has" if subject == HERE else "has"


def subject_of(ring: str) -> str:
    """The subject of a finding on ``ring``."""
    return f"ring {ring}" if ring else "default ring"
