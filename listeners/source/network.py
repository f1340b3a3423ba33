"""What a listener needs of a network: the stream, the archives, and others to help.

``receiver`` has the real one; a recording can be played to a listener by another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Protocol, TypeAlias, runtime_checkable

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.wire.messages import (
    ListenerReport,
    RepairRequest,
    SnapshotOffer,
    StreamMessage,
)
from trex_paxos.listeners.source.catchup import CatchupAnswer, CatchupConnection
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.net.sockets import AddressError

Heard: TypeAlias = tuple[int, StreamMessage]
"""(voter id of the sender, 0 for a listener's repair request or report; the message)"""


class SourceError(OSError):
    """The multicast group cannot be joined; the message says what to check."""

    def __str__(self) -> str:
        return self.strerror or super().__str__()


class NotYetSourceError(SourceError, AddressError):
    """It cannot be joined now, but may be later: its interface is missing."""


class Stream(Protocol):
    """What is multicast, heard and said; used from one task: ``await wait(...)``, then ``take()``
    until it has no more. What it yields is decoded, sane and, of fixed slots and heartbeats, a
    voter's word; requests and reports are anybody's."""

    @property
    def instance(self) -> int:
        """By which others know this listener, until it ends; above VOTER_ID_MAX."""
        ...

    @property
    def helps(self) -> str:
        """The ``address:port`` where it serves catch-up to others; "" if it does not."""
        ...

    async def wait(self, until_s: float | None) -> None:
        """Wait until there is something to take, :meth:`wake` was called, or the loop's clock
        shows ``until_s``. Gives way to the loop once at least."""
        ...

    def take(self) -> Heard | None:
        """The next message; None when there is none now."""
        ...

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        ...

    def done(self, slot: int) -> None:
        """Everything up to ``slot`` was delivered; a hint, to forget what is no longer needed."""
        ...

    def begin(self, slot: int, chain: bytes) -> None:
        """All up to ``slot``, where the chain is ``chain``, is held already; a hint, to notice
        what contradicts it."""
        ...

    def delivered(self, run: FixedRun) -> None:
        """``run`` was delivered; a hint, to help others with it."""
        ...

    def request(self, wanted: RepairRequest) -> None:
        """Ask the group for a repair. Best effort; never raises."""
        ...

    def report(self, report: ListenerReport) -> None:
        """Tell the group. Best effort; never raises. One's own reports are not taken."""
        ...

    def close(self) -> None:
        """Neither hear nor say anything from now on. Again: does nothing."""
        ...


class Archives(Protocol):
    """Whoever serves catch-up, asked one thing at a time. Errors are :class:`CatchupError`; an
    answer that contradicts what is proven raises ``ContradictionError``."""

    async def entries(self, helper: int, first: int) -> CatchupAnswer:
        """Ask ``helper`` (the archive of a voter, or above VOTER_ID_MAX a listener) for fixed
        entries from slot ``first``."""
        ...

    async def snapshot(self, offer: SnapshotOffer, voters: Sequence[int]) -> bytes:
        """The offered snapshot, whole, from whichever of ``voters`` has it."""
        ...

    async def aclose(self) -> None:
        """End the conversation."""
        ...


class Network(Protocol):
    """Where a listener's bytes come from. Each method is called once, on the listener's loop, in
    this order; ``counters`` are the listener's, to count in, ``revoked`` says which certificates
    are no longer good."""

    def stream(self, counters: Counter[str]) -> Stream:
        """Raises :class:`SourceError`."""
        ...

    def archives(self, counters: Counter[str], revoked: Revoked) -> Archives:
        """The other half."""
        ...

    async def help(self, revoked: Revoked) -> None:
        """Serve other listeners until cancelled, or not at all."""
        ...


@runtime_checkable
class Explained(Protocol):
    """A stream that can say how it comes."""

    @property
    def way(self) -> str:
        """How the stream reaches this listener now, and why so; for people."""
        ...


@runtime_checkable
class Newest(Protocol):
    """Archives that can be asked for the newest state instead of all that led to it."""

    async def newest(self, voter: int, first: int) -> CatchupAnswer:
        """Ask ``voter`` for its newest snapshot beyond slot ``first``; for entries from ``first``
        if it has none."""
        ...


@runtime_checkable
class Signed(Protocol):
    """A network whose bytes are only as good as who signed them: it is told who votes."""

    def use(self, voters: Voters) -> None:
        """``voters`` are heard, asked and believed from the next slot on. Called after the other
        methods, on the listener's loop, each time the log says so."""
        ...


@runtime_checkable
class Asked(Protocol):
    """A network whose voters can be asked beside catch-up, each on a connection of its own."""

    def conversation(self, counters: Counter[str], revoked: Revoked) -> CatchupConnection:
        """A new one, which connects when asked something."""
        ...


@runtime_checkable
class Remembering(Protocol):
    """A network whose archives can also be asked for the past, beside the other conversation."""

    def past(self, counters: Counter[str], revoked: Revoked) -> Archives:
        """Archives that are asked for history: they answer everybody else first, however far back
        it is, and offer the oldest snapshot, not the newest. Called after the other methods."""
        ...
