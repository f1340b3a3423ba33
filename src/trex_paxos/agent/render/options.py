"""The options and errors of one rendered file. This module does not import Jinja2."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from trex_paxos.runtime.system.paths import exists

BLIND_CHECK: Final = (
    "--check does not mention $TREX_FILE, which is the path of the new file. Checking the old file "
    'instead would let invalid text in, and then reject the correction. Pass "$TREX_FILE" to the '
    "command. If the command cannot take a file, move it to the beginning of --then, as in `nginx "
    "-t && nginx -s reload`"
)
WRITE_ANYWAY: Final = ". If it may be empty, use --allow-empty"
RESTORED: Final = (
    "The cluster was restored from a backup, and no member is back yet. Start their agents or "
    "other lease holders, or remove the members with `trex members leave`"
)


class RenderError(Exception):
    """The file or its program is not up to date. The text says why."""


class IdleRingError(RenderError):
    """A ring of the template is empty, because none of its members is meant to be serving."""


class RestoredRingsError(RenderError):
    """The file is kept in spite of ``allow_empty``, because all its rings wait for their members
    after a restore. ``is_current`` says that it lacks no other change."""

    def __init__(self, *, is_current: bool) -> None:
        super().__init__(
            "the file was left unchanged, because none of its rings has a member in service. "
            f"{RESTORED}"
        )
        self.is_current = is_current


def as_keys(message: str) -> str:
    """``message`` with the keys of the agent's file in place of flags."""
    message = message.replace("--allow-empty", "`allow_empty = true`")
    return re.sub(r"--(\w+)", r"`\1`", message)


@dataclass(frozen=True)
class FileOptions:
    """The flags of ``trex render``, or a file's keys in the agent."""

    template: Path
    to: Path
    check: str | None = None
    then: str | None = None
    allow_empty: bool = False
    var: Mapping[str, str] = field(default_factory=dict)
    pause_s: float = 0.0
    deadline_s: float = 30.0
    folder: Path | None = None
    """Where the commands run."""
    spell: Callable[[str], str] = str
    """Writes the flags in a message as the operator knows them."""

    def why_unusable(self) -> str:
        """What is wrong with these options; empty if nothing is. Raises ``OSError``."""
        for flag, command in (("--check", self.check), ("--then", self.then)):
            if command is not None and not command.strip():
                return self.spell(f"{flag} is empty. Specify a command, or omit {flag}")
        if exists(self.to) and exists(self.template) and self.to.samefile(self.template):
            return self.spell("--to is the template itself. Choose a different output file")
        return ""

    @property
    def has_blind_check(self) -> bool:
        """True if nothing shows that the check reads the new file."""
        return self.check is not None and "TREX_FILE" not in self.check


@dataclass
class ThenTrial:
    """The trial of a file's ``then`` after a careful reload. It lasts until ``then`` has passed."""

    must_run: bool = False
    """True if ``then`` is new, and must run even if the file stays the same."""
    state: Literal["waiting", "failed", "passed"] = "waiting"
