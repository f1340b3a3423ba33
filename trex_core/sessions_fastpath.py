"""A fast path for client sessions, which avoids building a new immutable value for each slot.

:func:`sessions.deliver` defines the behaviour. A replica rarely reads the sessions, and nearly
every slot holds the next command of an open session that is far from any limit. Such a command just
updates a mutable copy of the session. All other values go through :func:`sessions.deliver`, and so
does the result of a command that is near a limit. tests/core/test_sessions_fastpath.py compares the
two paths.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Final

from trex_paxos.core import sessions as rules
from trex_paxos.core.sessions import Apply, Delivered, Result, Session, Sessions
from trex_paxos.core.wire.messages import SESSION_RESULTS_MAX, Kind, Value

_COMMAND: Final = Kind.COMMAND


@dataclass(slots=True)
class _Totals:
    """Totals of the results kept for all sessions of one owner."""

    results: int
    result_bytes: int


@dataclass(slots=True)
class _Working:
    """A mutable :class:`Session`. A dataclass is faster to update than a Struct."""

    next: int
    unanswered: int
    results: deque[Result]
    used_slot: int
    result_bytes: int
    owner: bytes
    totals: _Totals


class Delivery:
    """The sessions of one replica, starting from ``sessions``. Passes commands to ``apply``."""

    def __init__(self, sessions: Sessions, apply: Apply) -> None:
        self._sessions = sessions
        self._apply = apply
        self._working: dict[int, _Working] = {}
        self._totals: dict[bytes, _Totals] = {}
        self._before: Session | None = None
        """The session of the last value that left the fast path, before that value was
        delivered.
        """

    @property
    def sessions(self) -> Sessions:
        """The current sessions, as an immutable value."""
        for name, each in self._working.items():
            results = tuple(each.results)
            session = Session(
                each.next, each.unanswered, results, each.used_slot, each.result_bytes, each.owner
            )
            self._sessions = rules.replaced(self._sessions, name, session)
        self._working.clear()
        self._totals.clear()
        return self._sessions

    def why_not_owner(self, session: int, owner: bytes) -> str:
        """Like :func:`sessions.why_not_owner`. The fast path never changes a session's owner."""
        return rules.why_not_owner(self._sessions, session, owner)

    def sender_of(self, slot: int, value: Value) -> bytes:
        """The owner of the session in which ``value`` was just delivered; b"" if there is no such
        session, or for the leader's session.
        """
        match value.kind:
            case Kind.COMMAND | Kind.SKIP:
                session = self._sessions.open.get(value.session)
            case Kind.OPEN:
                session = self._sessions.open[slot]
            case Kind.CLOSE:
                session = self._before
            case _:
                session = None
        return b"" if session is None or session.owner == rules.LEADER else session.owner

    def deliver(self, slot: int, value: Value) -> Delivered | None:
        """As :func:`sessions.deliver`."""
        session = self._working.get(value.session) or self._work_on(value.session)
        sequence = value.sequence
        if session is None or sequence != session.next or value.kind != _COMMAND:
            return self._by_definition(slot, value, self._apply)
        status, body = self._apply(slot, value.command)
        results, totals, grown = session.results, session.totals, len(body)
        kept = len(results)
        if (
            kept >= SESSION_RESULTS_MAX
            or totals.results >= rules.OWNER_RESULTS_MAX
            or session.result_bytes + grown > rules.SESSION_RESULT_BYTES_MAX
            or totals.result_bytes + grown > rules.OWNER_RESULT_BYTES_MAX
        ):
            return self._by_definition(slot, value, _applied_already(status, body))
        unanswered = value.unanswered
        if unanswered > session.unanswered:
            session.unanswered = unanswered if unanswered < sequence else sequence  # noqa: FURB136 - quicker
            while len(results) > sequence - session.unanswered:
                grown -= len(results.popleft()[2])
        results.append((slot, status, body))
        session.next = sequence + 1
        session.used_slot = slot
        if grown or len(results) != kept:  # usually one result replaces another
            session.result_bytes += grown
            totals.result_bytes += grown
            totals.results += len(results) - kept
        return Delivered(slot, status, body)

    def _by_definition(self, slot: int, value: Value, apply: Apply) -> Delivered | None:
        self._before = self._sessions.open.get(value.session)
        self._sessions, delivered = rules.deliver(self.sessions, slot, value, apply)
        return delivered

    def _work_on(self, name: int) -> _Working | None:
        found = self._sessions.open.get(name)
        if found is None:
            return None
        owned = self._sessions.owners[found.owner]
        totals = self._totals.setdefault(found.owner, _Totals(owned.results, owned.result_bytes))
        self._working[name] = working = _Working(
            found.next, found.unanswered, deque(found.results), found.used_slot,
            found.result_bytes, found.owner, totals,
        )  # fmt: skip
        return working


def _applied_already(status: int, body: bytes) -> Apply:
    return lambda _slot, _command: (status, body)
