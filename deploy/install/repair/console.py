"""What the operator sees: progress, refusals, and the list of remaining tasks."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, NamedTuple, TextIO

_SHORT_ID_DIGITS: Final = 8

tasks: Final[list[str]] = []
"""What the operator must still do. It is printed last, even after a failure."""


class RepairError(Exception):
    """The command cannot continue. The text says why, and what to do."""


def say(text: str, file: TextIO | None = None) -> None:
    """Print a line. Control characters are replaced, because servers supply some of the text."""
    shown = "".join(each if each.isprintable() or each == "\n" else "?" for each in text)
    print(shown, file=file, flush=True)


def to_do(task: str) -> None:
    """Add a task to the final list."""
    if task not in tasks:
        tasks.append(task)


def short(cluster_id: str) -> str:
    """The part of a cluster's id that messages and confirmations use."""
    return cluster_id[:_SHORT_ID_DIGITS]


class Refusal(NamedTuple):
    """A reason to stop, which the operator can overrule. ``kind`` is one word that names it."""

    kind: str
    text: str


def _confirmed_kinds(cluster_id: str) -> list[str]:
    named, *kinds = os.environ.get("ANYWAY", "").split("_")
    return kinds if named == short(cluster_id) else []


def confirmation(cluster_id: str, *kinds: str) -> str:
    """The words that overrule refusals of these ``kinds``, and those that are overruled already.
    They name the cluster, so a line from the shell's history does not apply to another one."""
    words = dict.fromkeys((short(cluster_id), *_confirmed_kinds(cluster_id), *kinds))
    return f"ANYWAY={'_'.join(words)}"


def is_confirmed(cluster_id: str, kind: str) -> bool:
    """True if the operator has overruled this kind of refusal for this cluster."""
    return kind in _confirmed_kinds(cluster_id)


_overruled: Final[set[Refusal]] = set()


def refuse_unless_confirmed(cluster_id: str, refusals: Sequence[Refusal]) -> None:
    """Stop unless all ``refusals`` are overruled. All are shown, with one confirmation."""
    if not all(is_confirmed(cluster_id, each.kind) for each in refusals):
        words = confirmation(cluster_id, *(each.kind for each in refusals))
        advice = f"To continue anyway, put {words} before the command, on the same line."
        raise RepairError("\n".join([*(each.text for each in refusals), advice]))
    for refusal in refusals:
        if refusal not in _overruled:
            _overruled.add(refusal)
            say(f"You have overruled this: {refusal.text}")
