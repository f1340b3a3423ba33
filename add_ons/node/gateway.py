"""``Gateway`` and ``open_gateway``: writing and reading a user's data store, for asyncio."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final, TypeVar

from trex_paxos.core.metadata.commands import Member, Reason
from trex_paxos.core.request_errors import Rejected
from trex_paxos.listeners.listener import Listener, open_listener, replica_of
from trex_paxos.node.peers import Peer, awaited
from trex_paxos.node.position import RingPosition
from trex_paxos.node.requests import CALL_S, read_request, with_tasks, write_request
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ClusterSource

T = TypeVar("T")

START_S: Final = 60.0
"""Default seconds that a node or a gateway waits at startup for a majority of the voters."""


class Gateway:
    """Writes and reads the keys of a store. Created by :func:`open_gateway`. Each :class:`Node` is
    also a gateway. Use a gateway only on the event loop that opened it. The program may use the
    attribute ``listener``.

    While the listener has diverged from the voters, each method raises :class:`NotCurrent`."""

    def __init__(self, position: RingPosition) -> None:
        self.name: Final = position.name
        self.listener: Final[Listener] = position.listener
        self._position = position

    def writers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that must get a write of ``key``, as far as this process knows."""
        return self._position.sound_view().writers(key)

    def readers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that have every acknowledged write of ``key``, as far as this process knows."""
        return self._position.sound_view().readers(key)

    async def write(
        self,
        key: str | bytes,
        send: Callable[[Peer], Awaitable[object]],
        *,
        deadline_s: float = CALL_S,
        version_of: Callable[[Peer], Awaitable[str | bytes | int | None]] | None = None,
    ) -> tuple[Member, ...]:
        """Write ``key``. Once the write may be acknowledged, return the nodes that have stored it.

        First, ``version_of`` is called for each live owner, and must return the version of ``key``
        that this owner has stored, or None. Then ``send`` is called for each owner, and must return
        only once that owner has stored the write. Both functions must carry the :class:`Peer`'s
        stamps. A function that raises is called again, until that owner is taken out of the writes.
        Raises :class:`NotAcknowledged` at the deadline, and if the listener diverges after the
        first ``send``."""
        request = write_request(self._position, key, send, version_of, deadline_s, awaited)
        members: tuple[Member, ...] = await with_tasks(request)
        return members

    async def read(
        self,
        key: str | bytes,
        ask: Callable[[Peer], Awaitable[T]],
        *,
        deadline_s: float = CALL_S,
    ) -> T:
        """Call ``ask`` for a current owner of ``key``, and return the result. If that owner fails,
        is slow, or is not sure of still being current, ``ask`` is called for the others too.
        ``ask`` must carry the :class:`Peer`'s stamps, and must raise if the owner refuses. Raises
        :class:`NotCurrent` at the deadline."""
        result: T = await with_tasks(read_request(self._position, key, ask, deadline_s, awaited))
        return result


@in_own_task
async def open_gateway(
    ring: str = "",
    *,
    name: str = "gateway",
    confirm_reads: bool = False,
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    deadline_s: float = START_S,
) -> AsyncIterator[Gateway]:
    """Write and read the store on the default ring, or on the named ``ring``, without being a node
    of the store. A gateway needs only a listener, which has the name ``name``, and nobody waits for
    a gateway. With ``confirm_reads``, no read relies on an owner's clock.

    ``cluster`` and ``credentials`` are as for :func:`open_listener`. The start waits ``deadline_s``
    for the voters. Raises ``DeadlineError``, ``NoRingError``, and Rejected (invalid) if the ring's
    members are not nodes."""
    async with open_listener(cluster, credentials, name=name) as listener:
        await listener.wait_ready(deadline_s)
        listener.plans_of(ring)  # raises for an unknown name
        known = ring if ring in listener.rings else ""
        await replica_of(listener).nodes.used_rings.build(known)
        position = RingPosition(listener, known, confirms_reads=confirm_reads)
        if position.view.layout.ring.members and not position.view.nodes:
            raise Rejected(
                Reason.INVALID,
                f"The members of the ring {known or 'default'!r} are not nodes of a store, so it "
                "is not known who has the data. Name another ring; `trex ring list` shows them",
            )
        with position.following():
            yield Gateway(position)
