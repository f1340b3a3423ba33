"""Answers the queries made at this engine, both linearizable and local (guarantees P5 and P11 in
``__init__``).

For a linearizable query, the engine asks the leader which slot the query must see
(``paxos.reads``), and runs it on the local state machine once that slot is applied. Requests are
numbered in order, so one reply also covers all earlier queries. A local query does not involve the
leader.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

import msgspec

from trex_paxos.core.engine.messages import RETRY_TICKS, AskRead, Outbox, ReadSlot
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.saved import saved_state
from trex_paxos.core.machine import Machine, QueryFailed, message_of
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.request_errors import Failed, Unavailable, with_cause
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot

NO_LOCAL_READS: Final = (
    "This voter cannot answer local queries, because it has not applied the cluster's first slot, "
    "or has no vote. Its state machine may not have the cluster's state. Retry, and see "
    "status().why_no_leader"
)


class Ask(Enum):
    """A query that is not for the machine's ``query``."""

    SAVED_STATE = auto()
    NOTHING = auto()


class Query(msgspec.Struct, frozen=True, gc=False):
    """A caller's query, which must see the slot ``at_least``."""

    question: bytes | Ask
    is_local: bool = False
    at_least: int = 0

    @property
    def is_linearizable_read(self) -> bool:
        """True if the caller relies on the result being that of the whole cluster."""
        return isinstance(self.question, bytes) and not self.is_local


class Queries:
    """Asks the leader about queries, and answers them from ``replica``.

    A waiting query is in one of ``_unconfirmed``, ``_confirmed`` and ``_early``, and passes them in
    that order.
    """

    def __init__(
        self,
        cluster_id: bytes,
        replica: MachineReplica[Machine],
        requests: Requests,
        outbox: Outbox,
        is_voting: Callable[[], bool],
    ) -> None:
        self._cluster_id = cluster_id
        self._replica = replica
        self._requests = requests
        self._outbox = outbox
        self._is_voting = is_voting
        self._unconfirmed: OrderedDict[int, Query] = OrderedDict()
        self._confirmed: OrderedDict[int, tuple[int, Query]] = OrderedDict()
        """The queries that wait only for a slot, each with that slot."""
        self._early: dict[int, Query] = {}
        """The queries that wait for ``at_least``. It may never come, so they hold up no other."""
        self._early_slot = 0
        """The applied slot at which those were last tried."""
        self._asked = AskRead(NO_BALLOT, 0)
        self._asked_tick = 0

    def add(self, request: int, query: Query) -> None:
        """Take a new query."""
        if query.is_local:
            self._try(request, query)
        else:
            self._unconfirmed[request] = query

    def take_linearizable_reads(self) -> list[int]:
        """Forget the waiting linearizable reads, and return their requests."""
        confirmed = {request: query for request, (_, query) in self._confirmed.items()}
        waiting = self._early | confirmed | self._unconfirmed
        reads = [request for request, query in waiting.items() if query.is_linearizable_read]
        for request in reads:
            for stage in (self._early, self._confirmed, self._unconfirmed):
                stage.pop(request, None)
        return reads

    def give_up(self, request: int) -> None:
        """Forget the query of ``request``, if there is one."""
        self._unconfirmed.pop(request, None)
        self._confirmed.pop(request, None)
        if (query := self._early.pop(request, None)) is not None:
            reason = (
                f"The query needs slot {query.at_least}, but this voter has applied only slot "
                f"{self._replica.applied}. Retry, or ask another voter"
            )
            self._requests.answer(request, error=Unavailable(reason))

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
        if self._early and self._early_slot != self._replica.applied:
            self._early_slot = self._replica.applied
            early, self._early = self._early, {}
            for request, query in early.items():
                self._try(request, query)
        while self._confirmed:
            request, (slot, query) = next(iter(self._confirmed.items()))
            if slot > self._replica.applied:
                return
            del self._confirmed[request]
            self._try(request, query)

    def _try(self, request: int, query: Query) -> None:
        """Answer a query that needs nothing from the leader, or let it wait for its slot."""
        if query.is_local and (self._replica.genesis is None or not self._is_voting()):  # P11
            self._requests.answer(request, error=Unavailable(NO_LOCAL_READS))
        elif query.at_least > self._replica.applied:
            self._early[request] = query
        else:
            try:
                self._requests.answer(request, self._result(query.question))
            except QueryFailed as error:
                cause = error.__cause__ or error
                failed = Failed("failed", str(error), message=message_of(cause))
                self._requests.answer(request, error=with_cause(failed, cause))

    def _result(self, question: bytes | Ask) -> bytes:
        if isinstance(question, bytes):
            return self._replica.query(question)
        return self._saved_state() if question is Ask.SAVED_STATE else b""

    def _saved_state(self) -> bytes:
        replica = self._replica
        try:
            return saved_state(self._cluster_id, replica.applied, replica.capture().machine)
        except Exception as error:
            raise QueryFailed(type(error).__name__) from error
