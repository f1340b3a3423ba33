"""Dispatch of client requests other than commands: reads, status and administration.

Commands have their own queue, from which the voter's loop proposes them.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Final

from trex_paxos.core.access.reading import levels_within, status_within
from trex_paxos.core.paxos.state import Candidate, Leader, State
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    FLEET,
    Answer,
    AppliedWait,
    Await,
    AwaitEnd,
    ClientRequest,
    HandOverRequest,
    KeysRequest,
    LeaseQuery,
    LevelQuery,
    LevelRequest,
    ListenerQuery,
    Query,
    RefusalReason,
    RelayRequest,
    Renew,
    RevokeRequest,
    SessionQuery,
    SnapshotNow,
    Status,
    StatusRequest,
    Submit,
    VoterRequest,
)
from trex_paxos.voters.net.clients import ClientConnection, ClientServer, Inbox
from trex_paxos.voters.server.admin.administration import Administration
from trex_paxos.voters.server.admission import KeyGiver
from trex_paxos.voters.server.callers import Caller, Refuse
from trex_paxos.voters.server.leadership import Leadership, Reply, answer_query
from trex_paxos.voters.server.listener_pages import ListenerPages
from trex_paxos.voters.server.listener_waits import ListenerWaits
from trex_paxos.voters.server.missed_rights import MAY_HAVE_MISSED, MissedRights
from trex_paxos.voters.server.read_queue import READS_MAX, Read
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.sliced.ring_reads import RingReads

ANSWERS_S_PER_TURN: Final = 0.005
"""Time, in seconds, that one turn may spend on each queue of requests. The rest
waits for the next turn, so that a series of large replies cannot delay votes."""
ANSWERS_BYTES_PER_TURN: Final = 4 << 20
"""Bytes of replies that one turn may produce for each queue of requests. All replies of one turn
are in memory at the same time.
"""
STRETCH_MAX: Final = 10
"""In a large fleet, a queue gets up to this many times ANSWERS_S_PER_TURN."""
SHARED_STRETCH: Final = 18
"""How many times ANSWERS_S_PER_TURN all queues that are not urgent may gain in one turn. With the
three urgent ones, a turn's answers then take at most 0.27 s. That must stay far below an election
timeout, since no heartbeat leaves meanwhile."""


class Budgets:
    """The time and bytes for each queue's replies in one turn (FL9).

    Between two turns, the event loop serves all sockets and handshakes that are ready. A crowd thus
    leaves a few turns a second, and the usual time would answer fewer requests than arrive. Their
    clients would ask and connect again, and so keep the turns rare for good.

    A budget is a function. Call it after each reply: it returns True once the budget is used up."""

    def __init__(self, clients: ClientServer) -> None:
        self._clients = clients
        self._shared_s = 0.0
        """What is left of SHARED_STRETCH in this turn."""

    def begin_turn(self) -> None:
        """Call this before the first budget of each turn."""
        self._shared_s = SHARED_STRETCH * ANSWERS_S_PER_TURN

    def urgent(self) -> Callable[[], bool]:
        """Start a budget for renewals or statuses."""
        return self._lasting(self._stretch() * ANSWERS_S_PER_TURN)

    def usual(self) -> Callable[[], bool]:
        """Start a budget for any other queue. It is stretched only while a fleet arrives. At other
        times the turns are frequent, and longer ones would let a flood of reads delay commits."""
        stretch = self._stretch()
        if stretch == 1 or not self._clients.crowds.is_fleet_arriving(self._clients.loop.time()):
            return self._lasting(ANSWERS_S_PER_TURN)
        gain_s = (stretch - 1) * ANSWERS_S_PER_TURN
        # At most half of what is left, so that the later queues of this turn gain too.
        has_lasted = self._lasting(ANSWERS_S_PER_TURN + min(gain_s, self._shared_s / 2))
        shared_until_s = time.monotonic() + self._shared_s

        def is_used_up() -> bool:
            self._shared_s = max(0.0, shared_until_s - time.monotonic())
            return has_lasted()

        return is_used_up

    def _stretch(self) -> int:
        return min(max(1, self._clients.clients // FLEET), STRETCH_MAX)

    def _lasting(self, time_s: float) -> Callable[[], bool]:
        clients = self._clients
        until_s = time.monotonic() + time_s
        bytes_max = clients.reply_bytes + ANSWERS_BYTES_PER_TURN
        return lambda: time.monotonic() >= until_s or clients.reply_bytes >= bytes_max


class RequestDispatcher:
    """Answers the requests of ``clients``, or passes them to the object that will answer."""

    def __init__(
        self,
        clients: ClientServer,
        replica: Replica,
        *,
        admin: Administration,
        listener_pages: ListenerPages,
        listener_waits: ListenerWaits,
        status: Callable[[ClientConnection, StatusRequest], Status],
        refuse: Refuse,
        missed: MissedRights,
        revoke: Callable[[ClientConnection, RevokeRequest], None],
        keys: KeyGiver,
        relay: Callable[[ClientConnection, RelayRequest], None],
    ) -> None:
        self.deferred_reads: deque[tuple[Caller, Read]] = deque()
        """Reads that arrived during an election, or were left over when a leadership ended."""
        self.snapshot_requests: list[Reply] = []
        """The callbacks of requests for a snapshot, until the turn has applied what is
        committed.
        """
        self.ring_reads: Final = RingReads(replica, refuse)
        self.budgets: Final = Budgets(clients)
        self._clients = clients
        self._snapshots_due: tuple[int, int] | None = None
        """How many of ``snapshot_requests`` wait for which slot to be applied."""
        self._replica = replica
        self._handovers = admin.handover_requests
        self._reconfiguration = admin.reconfiguration
        self._levels = admin.levels
        self._listener_pages = listener_pages
        self._listener_waits = listener_waits
        self._status = status
        self._refuse = refuse
        self._missed = missed
        self._revoke = revoke
        self._keys = keys
        self._relay = relay

    def dispatch(  # noqa: C901 - one case for each kind of request
        self, inbox: Inbox[ClientRequest], state: State, leadership: Leadership | None
    ) -> bool:
        """Handle the requests in ``inbox``. Returns True if the inbox's budget for this turn was
        used up, so that another turn is needed.
        """
        if inbox in (self._clients.renewals, self._clients.urgent):
            used_up = self.budgets.urgent()
        else:
            used_up = self.budgets.usual()
        while inbox:
            client, request = inbox.take()
            if not client.open:
                continue
            match request:
                case StatusRequest():
                    client.reply(status_within(client.holder.grant, self._status(client, request)))
                case Query(linearizable=False) if self._missed.is_possible():
                    self._refuse(client, request.id, RefusalReason.NO_QUORUM, MAY_HAVE_MISSED)
                case Query(linearizable=False):
                    answer_query(self._replica, client, request, self._refuse, self.ring_reads)
                case KeysRequest(stream=False):
                    slot, leader = self._replica.applied, state.leader.voter
                    client.reply(self._keys.public(request, slot, leader))
                case (
                    Query()
                    | SessionQuery()
                    | Renew()
                    | LeaseQuery()
                    | Await()
                    | AwaitEnd()
                    | KeysRequest()
                ):
                    self._take_read(state, leadership, client, request)
                case HandOverRequest():
                    self._handovers.take(state, client, request, self._reply_to(client, request.id))
                case SnapshotNow():
                    self.snapshot_requests.append(self._reply_to(client, request.id))
                case VoterRequest():
                    self._reconfiguration.take(client, request)
                case LevelQuery() | ListenerQuery():
                    self._list_listeners(client, request)
                case LevelRequest():
                    self._levels.take(client, request)
                case AppliedWait():
                    self._listener_waits.take(client, request)
                case RevokeRequest():
                    self._revoke(client, request)
                case RelayRequest():
                    self._relay(client, request)
                case Submit():
                    raise AssertionError("commands have their own queue")
            if used_up():
                return True
        return False

    def _list_listeners(
        self, client: ClientConnection, request: LevelQuery | ListenerQuery
    ) -> None:
        if isinstance(request, LevelQuery):
            body = encode_body(levels_within(client.holder.grant, self._levels.view()))
        else:
            body = encode_body(self._listener_pages.page(client.holder.grant, request))
        client.reply(Answer(request.id, self._replica.applied, body))

    def retry_reads(self, state: State, leadership: Leadership | None) -> bool:
        """Handle ``deferred_reads`` again, after the election has ended. Returns True if this
        turn's budget was used up, so that another turn is needed.
        """
        used_up = self.budgets.usual()
        for _ in range(len(self.deferred_reads)):
            self._take_read(state, leadership, *self.deferred_reads.popleft())
            if used_up():
                return True
        return False

    def take_snapshot_requests(self, fixed: int) -> list[Reply]:
        """Remove and return the ``snapshot_requests`` that are due. A request is due once the
        replica has applied all slots that were ``fixed`` (committed) at the first call after the
        request's arrival.
        """
        count, slot = self._snapshots_due or (len(self.snapshot_requests), fixed)
        if self._replica.applied < slot:
            self._snapshots_due = count, slot
            return []
        self._snapshots_due = None
        waiting, self.snapshot_requests = (
            self.snapshot_requests[:count],
            self.snapshot_requests[count:],
        )
        return waiting

    def _take_read(
        self, state: State, leadership: Leadership | None, caller: Caller, request: Read
    ) -> None:
        role = state.role
        if isinstance(role, Candidate) and len(self.deferred_reads) < READS_MAX:
            self.deferred_reads.append((caller, request))
        elif leadership is None or not isinstance(role, Leader):
            if not isinstance(request, AwaitEnd):  # only a leader has watches to cancel
                self._refuse(caller, request.id, RefusalReason.NOT_LEADER)
        else:
            leadership.take_read(state, role, caller, request)

    def _reply_to(self, caller: Caller, request_id: int) -> Reply:
        def reply(done: bool, detail: str) -> None:
            if done:
                caller.reply(Answer(request_id, self._replica.applied, encode_body(detail)))
            else:
                self._refuse(caller, request_id, RefusalReason.MALFORMED, detail)

        return reply
