"""Lets a program that uses threads, and not asyncio, embed a voter.

The voter runs on an event loop in a separate thread. It runs until it is closed, even if the
program drops every reference to it. It does not prevent the program from exiting, and is closed at
exit.

If the program forks, the voter stays in the parent process. The child can still use the inherited
object to open clients, and to see whether the voter is running.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
)
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Final, TypeVar, Unpack, overload

from trex_paxos.add_ons import load_add_on
from trex_paxos.client.blocking import BlockingClient, connect_blocking
from trex_paxos.client.blocking_driver import BlockingDriver, open_driver_blocking
from trex_paxos.core.machine import Machine
from trex_paxos.core.wire.messages import Status
from trex_paxos.runtime.aio.daemon_threads import DaemonExecutor
from trex_paxos.runtime.aio.forks import EndNotice
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import (
    Closable,
    LoopThread,
)
from trex_paxos.runtime.http.binding import HttpOptions
from trex_paxos.runtime.identity.cluster_file import ClusterSource
from trex_paxos.voters.config import VoterFailedError
from trex_paxos.voters.own_clients import ClientOptions, DriverOptions
from trex_paxos.voters.server.startup import open_voter
from trex_paxos.voters.server.voter import Voter

T = TypeVar("T")
_Client = TypeVar("_Client", bound=AbstractContextManager[Any])


@asynccontextmanager
async def _reporting(
    opener: Callable[[], AbstractAsyncContextManager[Voter]], end: EndNotice
) -> AsyncIterator[Voter]:
    try:
        async with opener() as voter:
            try:
                yield voter
            finally:
                if voter.failure is not None:  # at once: closing may wait for a broken disk
                    end.send(str(voter.failure))
    except BaseException as error:
        end.send(str(error) or repr(error))
        raise
    end.send("")


class BlockingVoter(Closable):
    """A running voter. Created by :func:`open_voter_blocking`. Any thread may call the methods."""

    def __init__(self, opener: Callable[[], AbstractAsyncContextManager[Voter]]) -> None:
        check_threads()
        # Not uvloop: to start the archive, uvloop would replace the program's handler of SIGCHLD,
        # which servers such as gunicorn depend on.
        loop = asyncio.SelectorEventLoop()
        loop.set_default_executor(DaemonExecutor("trex-voter-work"))
        self._end: Final = EndNotice()
        self._thread: Final = LoopThread("voter", partial(_reporting, opener, self._end), loop)
        self._voter: Final = self._thread.value
        self._clients: Final[weakref.WeakKeyDictionary[AbstractContextManager[Any], None]] = (
            weakref.WeakKeyDictionary()
        )

    def close(self) -> None:
        """Close the clients that were opened through this voter, hand over leadership, and stop.

        In a forked child, this closes only that child's connections.

        If the voter has stopped itself, the first call raises :class:`VoterFailedError`.
        """
        with ExitStack() as stack:
            stack.callback(self._thread.close)
            for reference in self._clients.keyrefs():
                if (client := reference()) is not None:
                    stack.push(client)

    @property
    def failure(self) -> VoterFailedError | None:
        """Why the voter has stopped itself, for example a failed disk; otherwise None. In a forked
        child this also reports that the voter's process has ended.
        """
        why = self._end.read()
        reported = VoterFailedError(f"the voter has stopped: {why}") if why else None
        return self._voter.failure or reported

    def wait(self, deadline_s: float | None = None) -> bool:
        """Block until the voter is closed. Returns True, or False after ``deadline_s`` seconds.

        Raises :class:`VoterFailedError` if the voter has stopped itself.
        """
        if not self._thread.inherited:
            return self._thread.wait(deadline_s)
        has_ended = self._end.read(deadline_s) is not None
        if (failure := self.failure) is not None:
            raise failure
        return has_ended

    def status(self) -> Status:
        """Return this voter's view of itself and the cluster.

        Raises :class:`VoterFailedError` if the voter has stopped itself, and :class:`Unavailable`
        if it is closed. A forked child requests the status over a client connection, so it can also
        get a client's errors.
        """

        async def ask() -> Status:
            return self._voter.status()

        if (failure := self.failure) is not None:
            raise failure
        if self._thread.inherited and self._end.read() is None:
            return self._asker.status(self._voter.config.voter)
        return self._thread.run(ask)

    @cached_property
    def _asker(self) -> BlockingDriver:
        return self.open_driver()

    def connect(self, **options: Unpack[ClientOptions]) -> BlockingClient:
        """As :func:`trex_paxos.connect_blocking`, with the credentials of this voter."""
        return self._own(connect_blocking(*self._voter.access, **options))

    @overload
    def connect_service(self, **options: Unpack[ClientOptions]) -> Any: ...  # noqa: ANN401

    @overload
    def connect_service(
        self, service: type[T], **options: Unpack[ClientOptions]
    ) -> AbstractContextManager[T]: ...

    def connect_service(self, service: type | None = None, **options: Unpack[ClientOptions]) -> Any:
        """As :func:`trex_paxos.connect_service_blocking`, with the credentials of this voter, and
        by default for the voter's service class. Pass the class so that a type checker knows the
        proxy's type.
        """
        service = service or self._voter.service_class()
        connect = load_add_on("service.proxies").connect_service_blocking
        return self._own(connect(service, *self._voter.access, **options))

    def open_driver(self, **options: Unpack[DriverOptions]) -> BlockingDriver:
        """As :func:`trex_paxos.open_driver_blocking`, with the credentials of this voter."""
        return self._own(open_driver_blocking(*self._voter.access, **options))

    def _own(self, client: _Client) -> _Client:
        self._clients[client] = None
        return client


def open_voter_blocking(
    cluster: ClusterSource = None,
    voter_id: int = 0,
    directory: Path | str | None = None,
    machine: Machine | None = None,
    *,
    credentials: Path | str | None = None,
    journal_directory: Path | str | None = None,
    web: HttpOptions | None = None,
    service: type | None = None,
    accept_new_results: bool = False,
    accept_edited_commands: bool = False,
) -> BlockingVoter:
    """Run one of a cluster's voters inside your program, in a background thread.

    The call returns once the voter takes part in the cluster, without waiting for a leader. Use the
    voter in a ``with`` statement, call ``close()``, or let it run until the program exits. The
    arguments, and the errors on opening, are those of :func:`open_voter`. For example:

        with open_voter_blocking("cluster.toml", voter_id=1) as voter:
            client = voter.connect(deadline_s=10)
            client.put("flags/dark-mode", "on")
            assert voter.failure is None

    If the voter stops itself, for example after a disk error, your code is not interrupted. So
    check ``voter.failure`` in your health check.

    The voter does not keep the program alive. A SIGTERM that the program does not handle has the
    effect of a crash: leadership is not handed over, and the other voters must elect a leader.

    The voter's thread calls ``machine``, and creates and calls the instance of ``service``. A
    ``machine`` that uses SQLite must therefore open it with ``check_same_thread=False``.
    """
    return BlockingVoter(
        partial(
            open_voter,
            cluster,
            voter_id,
            directory,
            machine,
            service=service,
            credentials=credentials,
            journal_directory=journal_directory,
            web=web,
            accept_new_results=accept_new_results,
            accept_edited_commands=accept_edited_commands,
        )
    )
