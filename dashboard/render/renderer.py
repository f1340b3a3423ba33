"""Decides when the file is written, and tries again what has failed."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NoReturn

import anyio

from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.dashboard.render.target import TargetFile
from trex_paxos.dashboard.render.template import Facts, FileTemplate, RenderError
from trex_paxos.runtime.logs import log_event

LOG: Final = logging.getLogger("trex.render")
QUIET_S: Final = 0.3
"""A burst of changes is over after such a pause."""
WAIT_S_MAX: Final = 0.8
"""The longest wait for that pause. A member that stops must be out of the file while it lingers."""
ARRIVAL_WAIT_S_MAX: Final = 3.0
"""The same if members only join or come up. No request fails while those wait."""
RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 30.0


class Burst:
    """The changes that are not in the file yet. They are to be written at ``due_s``."""

    def __init__(self) -> None:
        self.due_s = self._latest_s = math.inf

    def add(self, change: Change, now_s: float) -> None:
        """Count a change that has come at ``now_s``."""
        wait_s = ARRIVAL_WAIT_S_MAX if _is_arrival(change) else WAIT_S_MAX
        self._latest_s = min(self._latest_s, now_s + wait_s)
        self.due_s = min(self._latest_s, now_s + QUIET_S)


def _is_arrival(change: Change) -> bool:
    old, new = change.old, change.new
    if not isinstance(new, Member):
        return False
    return not isinstance(old, Member) or (old.state != "up" and new.state == "up")


class Renderer:
    """Keeps ``target`` up to date with what a source reports."""

    def __init__(self, template: FileTemplate, target: TargetFile) -> None:
        self._template = template
        self._target = target
        self._facts: Callable[[], Facts] | None = None
        self._burst = Burst()
        self._next_s = 0.0
        """When the next turn is due, even without a change."""
        self._woken = asyncio.Event()
        self._troubles: dict[str, str] = {}

    def begin(self, facts: Callable[[], Facts]) -> None:
        """The whole state is known and confirmed. From now on, ``facts`` gives the newest state."""
        self._facts, self._next_s = facts, 0.0
        self._woken.set()

    def changed(self, changes: Iterable[Change]) -> None:
        """The state has got these changes."""
        for change in filter(self._template.depends_on, changes):
            self._burst.add(change, anyio.current_time())
            self._woken.set()

    def is_cut_off(self, why: str) -> None:
        """The source cannot follow the cluster, or with "" can do so again."""
        if not why and self._troubles.get("render.cluster.lost"):
            self._log(logging.INFO, "render.cluster.found")
        self._report("render.cluster.lost", why)

    async def write(self, facts: Facts) -> None:
        """Bring the file up to date. Raises :class:`RenderError` and ``OSError``."""
        known = self._template.left_out
        try:
            text = self._template.text(facts)
        finally:
            for member, why in sorted(self._template.left_out.items() - known.items()):
                self._log(logging.WARNING, "render.member.omitted", member=member, why=why)
        if await self._target.write(text):
            self._log(logging.INFO, "render.file.written", slot=facts.slot)

    async def reload(self) -> None:
        """Run ``--then`` if it is owed. Raises :class:`RenderError` and ``OSError``."""
        if await self._target.reload():
            self._log(logging.INFO, "render.then.succeeded")

    async def run(self) -> NoReturn:
        """Write and reload whenever that is due."""
        retry_s = RETRY_S_MIN
        while True:
            while (due_s := min(self._next_s, self._burst.due_s)) > anyio.current_time():
                self._woken.clear()
                with anyio.CancelScope(deadline=due_s):
                    await self._woken.wait()
            self._burst, self._next_s = Burst(), math.inf
            if await self._turn():
                retry_s = RETRY_S_MIN
            else:
                self._next_s = min(self._next_s, anyio.current_time() + retry_s)
                retry_s = min(2 * retry_s, RETRY_S_MAX)

    async def _turn(self) -> bool:
        """True if nothing has failed."""
        why_kept = why_owed = ""
        try:
            if self._facts is not None:
                await self.write(self._facts())
        except RenderError as error:
            why_kept = str(error)
        except OSError as error:
            why_kept = why_unwritten(self._target.path, error)
        self._report("render.file.kept", why_kept)
        try:
            await self.reload()  # also after a failure: the last good file may still need that
        except (RenderError, OSError) as error:
            why_owed = str(error)
        self._report("render.then.failed", why_owed)
        return not (why_kept or why_owed)

    def _report(self, event: str, why: str) -> None:
        """Log a trouble once, however long it lasts. "" ends the trouble."""
        if why and why != self._troubles.get(event):
            self._log(logging.ERROR, event, why=why)
        self._troubles[event] = why

    def _log(self, level: int, event: str, **fields: object) -> None:
        log_event(LOG, level, event, {"file": str(self._target.path), **fields})


def why_unwritten(path: Path, error: OSError) -> str:
    """The message for an error of the file system."""
    why = f"{path} cannot be written: {error.strerror or error}"
    if error.errno in (errno.EACCES, errno.EPERM):
        why += ". Run as a user who has the file's owner and group, and may write to its folder"
    return why
