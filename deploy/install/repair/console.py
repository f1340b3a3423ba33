"""What the operator sees: progress, refusals, and the list of remaining tasks."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, TextIO

CONFIRMATION_DIGITS: Final = 8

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


def confirmation(cluster_id: str) -> str:
    """The words that overrule a refusal. They name the cluster, and a restore changes the cluster's
    id, so a line from the shell's history cannot restore twice."""
    return f"ANYWAY={cluster_id[:CONFIRMATION_DIGITS]}"


def is_confirmed(cluster_id: str) -> bool:
    """True if the operator has overruled the refusals for this cluster."""
    return f"ANYWAY={os.environ.get('ANYWAY')}" == confirmation(cluster_id)


def refuse_unless_confirmed(cluster_id: str, reasons: Sequence[str]) -> None:
    """Stop if there are ``reasons``. All are shown together, since one confirmation covers all."""
    if reasons and not is_confirmed(cluster_id):
        advice = f"To continue anyway, put {confirmation(cluster_id)} before the command."
        raise RepairError("\n".join([*reasons, advice]))
    for reason in reasons:
        say(f"You have overruled this: {reason}")
