"""Keeps one rendered file up to date inside a process that has other work, such as the agent.

An error in rendering the file never stops that process.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn

import anyio

from trex_paxos.agent.render.compiling import check_names
from trex_paxos.agent.render.options import BLIND_CHECK, FileOptions, RenderError, ThenTrial
from trex_paxos.agent.render.renderer import LOG, NOT_YET, Renderer, why_unwritten
from trex_paxos.agent.render.sources import ListenerSource, follow
from trex_paxos.agent.render.target import TargetFile, on_disk
from trex_paxos.agent.render.template import load_template
from trex_paxos.agent.render.turns import SharedCommand
from trex_paxos.core.monitoring.problems import Undone
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.processes.process import only

if TYPE_CHECKING:
    from trex_paxos.listeners.listener import Listener

RESTART_S: Final = 5.0


def check_file(options: FileOptions) -> None:
    """Raise :class:`RenderError` for a fault that shows without a cluster. Writes nothing."""
    check_names(options.template)
    _check_options(options)


def _check_options(options: FileOptions) -> None:
    try:
        if why := options.why_unusable():
            raise RenderError(why)
    except OSError as error:
        raise RenderError(why_unwritten(options.to, error)) from error
    if options.has_blind_check:
        raise RenderError(options.spell(BLIND_CHECK))


class KeptFile:
    """Keeps the file of ``options`` up to date while :meth:`run` runs. It takes turns with the
    files that get the same ``commands``."""

    def __init__(
        self,
        options: FileOptions,
        commands: dict[str, SharedCommand] | None = None,
        trial: ThenTrial | None = None,
    ) -> None:
        self._commands = commands
        self._trial = trial
        self.options: Final = options
        self.source: str | None = None
        """The text of the template in use."""
        self._renderer: Renderer | None = None
        self._why_stopped = NOT_YET

    @property
    def error(self) -> str:
        """Why the file or its program is not up to date; empty if the last try has succeeded."""
        return self._renderer.error if self._renderer else self._why_stopped

    @property
    def is_pending(self) -> bool:
        """True if the first try, or that for a change, has not ended yet."""
        return self._renderer.is_pending if self._renderer else self._why_stopped == NOT_YET

    def undone(self, table: str) -> Iterable[Undone]:
        """See :meth:`Renderer.undone`."""
        return self._renderer.undone(table) if self._renderer else [Undone(Fault.STALE_FILE, table)]

    async def run(self, listener: Listener) -> NoReturn:
        """Follow ``listener``. A cancellation kills a running command, and ``then`` stays owed."""
        while True:
            try:
                await self._follow(listener)
            except OSError as error:
                self._stopped(why_unwritten(self.options.to, error))
            except Exception as error:  # noqa: BLE001 - the process also holds members
                cause = only(error) if isinstance(error, ExceptionGroup) else error
                self._stopped(str(cause) or repr(cause))
            await anyio.sleep(RESTART_S)

    async def _follow(self, listener: Listener) -> None:
        options = self.options
        template = await call_in_thread(partial(load_template, options))
        self.source = template.source
        await call_in_thread(partial(_check_options, options))
        with closing(await on_disk(partial(TargetFile, options, self._commands))) as target:
            self._renderer = Renderer(template, target, options.pause_s, self._trial)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._renderer.run)
                await follow(ListenerSource(listener), self._renderer)

    def _stopped(self, why: str) -> None:
        if why != self._why_stopped:
            fields: dict[str, object] = {"file": str(self.options.to), "why": why}
            log_event(LOG, logging.ERROR, "render.file.kept", fields)
        self._renderer, self._why_stopped = None, why
