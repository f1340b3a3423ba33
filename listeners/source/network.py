"""Defines the interfaces through which a listener uses the network: to receive the stream, to fetch
missed slots, and to serve other listeners.

``receiver`` implements them with real sockets. A different implementation could, for example, play
a recording to a listener.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Protocol, TypeAlias

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import (
    ListenerReport,
    RepairRequest,
    SnapshotOffer,
    StreamMessage,
)
from trex_paxos.listeners.source.catchup import CatchupAnswer
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.runtime.net.sockets import AddressError

Heard: TypeAlias = tuple[int, StreamMessage]
"""The sender's voter id (0 for a listener's repair request or report), and the message."""


class SourceError(OSError, BaseTrexError):
    """The multicast group cannot be joined. The message explains what to check."""

    def __str__(self) -> str:
        return self.strerror or super().__str__()


class NotYetSourceError(SourceError, AddressError):
    """The multicast group cannot be joined now, but may be joined later: the network interface is
    missing."""


class Stream(Protocol):
    """Receives and sends stream messages. Use a stream from one task: ``await wait(...)``, then
    ``take()`` until that returns None. Messages are decoded and validated. Committed slots and
    heartbeats are authenticated as a voter's; repair requests and reports may come from any node.
    """

    @property
    def instance(self) -> int:
        """The id by which other nodes know this listener during this run; above VOTER_ID_MAX."""
        ...

    @property
    def helps(self) -> str:
        """The ``address:port`` at which this listener serves catch-up; "" if the listener serves
        none.
        """
        ...

    async def wait(self, until_s: float | None) -> None:
        """Wait until there is something to take, :meth:`wake` is called, or the loop's clock
        reaches ``until_s``. Yields to the loop at least once."""
        ...

    def take(self) -> Heard | None:
        """The next message; None when there is none now."""
        ...

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        ...

    def done(self, slot: int) -> None:
        """Hint that everything up to ``slot`` was delivered, so data about it can be discarded."""
        ...

    def begin(self, slot: int, chain: bytes) -> None:
        """Hint that the listener already has everything up to ``slot``, where the log's running
        hash is ``chain``, so contradictions can be detected."""
        ...

    def delivered(self, run: FixedRun) -> None:
        """Hint that the consecutive slots of ``run`` were delivered, so they can be served to other
        listeners."""
        ...

    def request(self, wanted: RepairRequest) -> None:
        """Ask the multicast group to send missed slots again. Best effort; never raises."""
        ...

    def report(self, report: ListenerReport) -> None:
        """Send a report to the multicast group. Best effort; never raises. :meth:`take` does not
        return the listener's own reports."""
        ...

    def close(self) -> None:
        """Stop receiving and sending. Idempotent."""
        ...


class Archives(Protocol):
    """A client of the nodes that serve catch-up, with one request at a time. Failures raise
    :class:`CatchupError`; an answer that contradicts what is proven raises
    ``ContradictionError``."""

    async def entries(self, helper: int, first: int) -> CatchupAnswer:
        """Ask ``helper`` (the archive of a voter, or above VOTER_ID_MAX a listener) for committed
        entries from slot ``first``."""
        ...

    async def snapshot(self, offer: SnapshotOffer, voters: Sequence[int]) -> bytes:
        """Download the whole offered snapshot from any of ``voters`` that has the snapshot."""
        ...

    async def aclose(self) -> None:
        """Close the connection."""
        ...


class Network(Protocol):
    """The source of a listener's data. Each method is called once, on the listener's loop, in the
    order given here. ``counters`` are the listener's counters; ``revoked`` returns the serials of
    revoked certificates."""

    def stream(self, counters: Counter[str]) -> Stream:
        """Open the stream. Raises :class:`SourceError` if it cannot be received."""
        ...

    def archives(self, counters: Counter[str], revoked: Revoked) -> Archives:
        """Create the catch-up client, which refuses the certificates whose serials ``revoked``
        returns."""
        ...

    async def help(self, revoked: Revoked) -> None:
        """Serve other listeners until cancelled, except those whose certificates' serials
        ``revoked`` returns. An implementation may serve none."""
        ...
