"""The interface through which engines exchange messages, an in-memory implementation of it, and the
tasks that send and receive."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, Protocol

import anyio

from trex_paxos.core.machine import message_of
from trex_paxos.engine.logs import LOG
from trex_paxos.runtime.output.logs import log_event

QUEUED_MAX: Final = 256
"""Maximum number of messages that wait for one voter. Beyond it, the oldest are dropped."""
QUEUED_BYTES_MAX: Final = 16 << 20
SEND_S_MAX: Final = 10.0
"""A send that takes longer is cancelled, so that a dead connection does not last for ever."""
RECEIVE_RETRY_S: Final = 0.05
"""The pause after a receive has raised."""
RECEIVES_PER_PASS: Final = 64
CAUSES_MAX: Final = 4
"""Maximum number of log entries for one outage of one voter."""


class EngineNetwork(Protocol):
    """The interface through which one voter exchanges messages with the other voters.

    Use :class:`TcpNetwork`, or write your own class. It must authenticate and encrypt messages,
    because the engine does neither. It may lose, duplicate, delay and reorder them. Exceptions from
    ``send`` and ``receive`` are logged, and do not stop the voter.

    Two optional methods make it faster, by sparing each message a task switch and a queue:

    - ``send_now(voter, data)`` sends a message without waiting, and returns True. If it returns
      False, the engine passes the message to ``send``.
    - ``deliver_to(deliver)`` is called at startup. From then on, the network may call
      ``deliver(data)`` in the event loop for each message that arrives.

    If either method is async, or has other parameters, the engine logs that and ignores it.
    """

    async def send(self, voter: int, data: bytes) -> None:
        """Send one message to ``voter``. For each voter, one call runs at a time. A call is
        cancelled after 10 s."""

    async def receive(self) -> bytes:
        """Wait for the next message from any voter, and return it whole."""


class ManagedNetwork(AbstractAsyncContextManager[object]):
    """A shipped network, which ``open_engine`` opens and closes. A user's network is never entered,
    since its owner may do that."""

    voter: int
    warnings: tuple[str, ...] = ()
    """Mistakes in its addresses, for the voter's status. Known once it is open."""


class Mailbox:
    """A bounded queue of messages. It keeps a repeated message only once."""

    def __init__(self) -> None:
        self._messages: dict[bytes, None] = {}
        self._bytes = 0
        self._filled = asyncio.Event()
        self.is_idle = False
        """True while the queue is empty and its reader waits, so a message may bypass it."""
        self.failure = ""
        """Why the last message could not be sent, or ""."""

    def put(self, data: bytes) -> None:
        """Add a message, and drop the oldest ones if there are too many."""
        if data in self._messages:
            return
        self._messages[data] = None
        self._bytes += len(data)
        while len(self._messages) > QUEUED_MAX or self._bytes > QUEUED_BYTES_MAX:
            self._pop()
        self.is_idle = False
        self._filled.set()

    async def get(self) -> bytes:
        """Wait for a message, and remove the oldest."""
        while not self._messages:
            self.is_idle = True
            self._filled.clear()
            await self._filled.wait()
        return self._pop()

    def _pop(self) -> bytes:
        data = next(iter(self._messages))
        del self._messages[data]
        self._bytes -= len(data)
        return data


class MemoryNetwork:
    """A network that connects engines within one process, for experiments and tests.

    Create one for the whole cluster, and give each voter its own :meth:`endpoint`. For example:

        network = MemoryNetwork()
        endpoints = {voter: network.endpoint(voter) for voter in (1, 2, 3)}
    """

    def __init__(self) -> None:
        self._mailboxes: dict[int, tuple[asyncio.AbstractEventLoop, Mailbox]] = {}

    def endpoint(self, voter: int) -> EngineNetwork:
        """The network to pass to :func:`open_engine` for ``voter``."""
        return _Endpoint(self._mailboxes, voter)


class _Endpoint:
    def __init__(
        self, mailboxes: dict[int, tuple[asyncio.AbstractEventLoop, Mailbox]], voter: int
    ) -> None:
        self._mailboxes = mailboxes
        self._voter = voter

    async def send(self, voter: int, data: bytes) -> None:
        here = asyncio.get_running_loop()
        loop, mailbox = self._mailboxes.setdefault(voter, (here, Mailbox()))
        if loop is here:
            mailbox.put(data)
            return
        with suppress(RuntimeError):  # that voter's loop has ended
            loop.call_soon_threadsafe(mailbox.put, data)

    async def receive(self) -> bytes:
        here = asyncio.get_running_loop()
        if self._voter not in self._mailboxes or self._mailboxes[self._voter][0] is not here:
            self._mailboxes[self._voter] = here, Mailbox()
        return await self._mailboxes[self._voter][1].get()


async def send_all(network: EngineNetwork, voter: int, mailbox: Mailbox) -> None:
    """Send the messages of ``mailbox`` to ``voter``, until cancelled. A failed one is lost."""
    logged: set[str] = set()
    """The causes logged since the last success. The cause may change, such as to a wrong key."""
    while True:
        data = await mailbox.get()
        try:
            async with asyncio.timeout(SEND_S_MAX):
                await network.send(voter, data)
            logged.clear()
            mailbox.failure = ""
        except (Exception, asyncio.CancelledError) as error:
            if _is_cancelled(error):
                raise
            mailbox.failure = message_of(error) or type(error).__name__
            if repr(error) not in logged and len(logged) < CAUSES_MAX:
                logged.add(repr(error))
                fields = {"to": voter, "why": repr(error)}
                log_event(LOG, logging.WARNING, "engine.send.failed", fields)
            await anyio.lowlevel.checkpoint()


async def receive_all(network: EngineNetwork, deliver: Callable[[bytes], None]) -> None:
    """Pass each message of ``network`` to ``deliver``, until cancelled."""
    is_failing = False
    while True:
        for _ in range(RECEIVES_PER_PASS):
            try:
                data = await network.receive()
            except (Exception, asyncio.CancelledError) as error:
                if _is_cancelled(error):
                    raise
                if not is_failing:
                    log_event(LOG, logging.WARNING, "engine.receive.failed", {"why": repr(error)})
                is_failing = True
                await anyio.sleep(RECEIVE_RETRY_S)
            else:
                is_failing = False
                deliver(data)
        await anyio.lowlevel.checkpoint()  # a network that always has a message never waits


def _is_cancelled(error: BaseException) -> bool:
    """True if this task was cancelled, and not just something that the network awaited."""
    task = asyncio.current_task()
    return isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0
