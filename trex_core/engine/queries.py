"""The linearizable queries that were made at this engine (P5).

The leader names a slot that the queries must see (``paxos.reads``). They run on the local machine
once that slot is applied. Requests are numbered in order, so a reply covers all earlier queries.
The query None asks for a saved state.
"""

from __future__ import annotations

from collections import OrderedDict

from trex_paxos.core.engine.messages import RETRY_TICKS, AskRead, Outbox, ReadSlot
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.saved import saved_state
from trex_paxos.core.machine import Machine, QueryFailed, message_of
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.request_errors import Failed, with_cause
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot


class Queries:
    """Asks the leader about queries, and answers them from ``replica``."""

    def __init__(
        self,
        cluster_id: bytes,
        replica: MachineReplica[Machine],
        requests: Requests,
        outbox: Outbox,
    ) -> None:
        self._cluster_id = cluster_id
        self._replica = replica
        self._requests = requests
        self._outbox = outbox
        self._unconfirmed: OrderedDict[int, bytes | None] = OrderedDict()
        self._confirmed: OrderedDict[int, tuple[int, bytes | None]] = OrderedDict()
        """The queries that wait only for a slot, each with that slot."""
        self._asked = AskRead(NO_BALLOT, 0)
        self._asked_tick = 0

    def add(self, request: int, query: bytes | None) -> None:
        """Take a new query."""
        self._unconfirmed[request] = query

    def give_up(self, request: int) -> None:
        """Forget the query of ``request``, if there is one."""
        self._unconfirmed.pop(request, None)
        self._confirmed.pop(request, None)

    def send(self, leader: Ballot, tick: int) -> None:
        """Ask for the read slot after a change of ``leader``, a new query or a timeout. Request
        and reply are a few bytes for any number of queries, so retries need no back-off."""
        if not self._unconfirmed:
            return
        asked = AskRead(leader, next(reversed(self._unconfirmed)))
        if asked != self._asked or tick >= self._asked_tick + RETRY_TICKS:
            self._asked, self._asked_tick = asked, tick
            self._outbox.send(leader.voter, asked)

    def confirm(self, reply: ReadSlot) -> None:
        """Take a reply. It says nothing about queries that were made after its request."""
        while self._unconfirmed and next(iter(self._unconfirmed)) <= reply.request:
            request, query = self._unconfirmed.popitem(last=False)
            self._confirmed[request] = reply.slot, query

    def answer(self) -> None:
        """Run the queries whose slot is applied."""
        while self._confirmed:
            request, (slot, query) = next(iter(self._confirmed.items()))
            if slot > self._replica.applied:
                return
            del self._confirmed[request]
            try:
                result = self._saved_state() if query is None else self._replica.query(query)
                self._requests.answer(request, result)
            except QueryFailed as error:
                cause = error.__cause__ or error
                failed = Failed("failed", str(error), message=message_of(cause))
                self._requests.answer(request, error=with_cause(failed, cause))

    def _saved_state(self) -> bytes:
        replica = self._replica
        try:
            return saved_state(self._cluster_id, replica.applied, replica.capture().machine)
        except Exception as error:
            raise QueryFailed(type(error).__name__) from error
