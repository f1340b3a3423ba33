"""Opens the agent's listener with an on-disk store, if the configuration sets ``store``.

A problem with the store never stops the listener, which then follows the log in memory.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.agent.parts import LOG
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.listeners.listener import Listener, replica_for, replica_of
from trex_paxos.listeners.options import ListenerOptions
from trex_paxos.listeners.replica import EVIDENCE_FILE
from trex_paxos.listeners.source.network import SourceError
from trex_paxos.listeners.sql.queries import SqlUnavailableError
from trex_paxos.listeners.store.backfill import HISTORY_FILE
from trex_paxos.listeners.store.file import StoreError
from trex_paxos.listeners.store.optional import OptionalStore
from trex_paxos.listeners.store.stalls import StallWatch
from trex_paxos.runtime.aio.disk_calls import why_stalled
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.output.logs import log_event


class AgentStore:
    """The store in ``folder``, which keeps ``history``. Any thread may read the properties."""

    def __init__(self, folder: Path, history: int | str) -> None:
        self.folder: Final = folder
        self._options = ListenerOptions(history=history)
        self._stalls = StallWatch(folder)
        self._optional = OptionalStore((HISTORY_FILE, EVIDENCE_FILE), self._has_reached_voters)
        self._listener: Listener | None = None

    @property
    def old_files(self) -> list[str]:
        """The stores of other clusters that have been set aside."""
        return [str(each) for each in self._optional.old]

    @property
    def is_stalled(self) -> bool:
        """True if the store's disk does not answer."""
        storage = replica_of(self._listener).storage if self._listener else None
        return (storage.store.stalls if storage else self._stalls).is_stalled

    def _has_reached_voters(self) -> bool:
        listener = self._listener
        return listener is not None and listener.ready

    @asynccontextmanager
    async def listening(
        self, cluster: ClusterConfig, credentials: Path, *, name: str
    ) -> AsyncIterator[Listener]:
        """As ``open_listener``, and serves SQL. If the store cannot be opened, the listener follows
        in memory. It does not try again: it could take the store from a listener that restarts."""
        opening = partial(replica_for, cluster, credentials, name=name, options=self._options)
        self._listener, folder = None, self.folder
        async with AsyncExitStack() as stack:
            try:
                await self._check_disk()
                with_store = opening(directory=folder, optional=self._optional)
                listener = Listener(name, folder, await stack.enter_async_context(with_store))
            except SourceError:
                raise
            except (StoreError, OSError) as error:
                listener = Listener(name, None, await stack.enter_async_context(opening()))
                _give_up(listener, error, "the agent keeps its copy of the state only in memory")
            await stack.enter_async_context(listener.running())
            self._listener = listener
            async with anyio.create_task_group() as tasks:
                try:
                    if listener.directory:
                        await tasks.start(listener.serve_sql)
                except (SqlUnavailableError, PermissionError) as error:
                    _give_up(listener, error, "the agent does not serve SQL")
                yield listener
                tasks.cancel_scope.cancel()

    async def _check_disk(self) -> None:
        """Raise if the disk hangs, because opening the store would then wait for ever."""
        with closing(Workers("trex-store")) as thread:
            await self._stalls.finish(thread, self._stalls.write_probe)
        if self._stalls.is_stalled:
            raise StoreError(why_stalled(self.folder))


def _give_up(listener: Listener, error: Exception, effect: str) -> None:
    why = f"{str(error).removesuffix('.')}. Until `trex agent reload`, {effect}"
    replica_of(listener).store_trouble = why
    log_event(LOG, logging.WARNING, "listener.store.refused", {"why": why})
