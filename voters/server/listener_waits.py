"""Who waits until which listeners have applied a slot.

A voter knows it from the reports of the listeners. Many wait for the same at once: after a plan of
the ring, every node that lost ranges. Those who ask the same are kept together, under one listener
that is behind. Only when it has got there is the next one looked for; nothing is done in a tick, or
for a slot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import Answer, AppliedWait, ListenerReport
from trex_paxos.voters.server.leadership import Caller

WAITS_MAX: Final = 1024
"""Most that wait at one voter; further ones are answered at once."""
WAIT_MS_MAX: Final = 10_000
"""Longest that one request waits, in milliseconds."""
KNOWN_S: Final = 1.0
"""How long the slots of all listeners are remembered beside the roster, in seconds."""

_Asked: TypeAlias = tuple[int, tuple[str, ...]]
"""A slot, and the names of listeners."""


@dataclass(slots=True, eq=False)
class _Group:
    """All who ask the same."""

    asked: _Asked
    behind: list[str]
    """Who may be behind."""
    last: str = ""
    """One of them that surely is."""
    waits: dict[tuple[Caller, int], asyncio.TimerHandle] = field(default_factory=dict)


class ListenerWaits:
    """Requests that wait at one voter. ``answered`` is called after replies that were not given in
    :meth:`take`."""

    def __init__(self, roster: Roster, answered: Callable[[], None]) -> None:
        self._roster = roster
        self._answered = answered
        self._loop = asyncio.get_running_loop()
        self._groups: dict[_Asked, _Group] = {}
        self._waited_for: dict[str, set[_Group]] = {}
        """Groups by the name of their ``last``."""
        self._count = 0
        self._applied: dict[str, int] | None = None
        """What the roster said less than KNOWN_S ago, and each report since."""
        self._bodies: dict[_Group, bytes] = {}
        """The answer to each group, as long as no report comes."""

    def __len__(self) -> int:
        return self._count

    def take(self, caller: Caller, request: AppliedWait) -> None:
        """Answer a request, or have it wait."""
        asked = (request.slot, request.names)
        group = self._groups.get(asked)
        if group is None:
            group = _Group(asked, list(request.names))
            self._look(group)
        if not group.behind or request.wait_ms <= 0 or self._count >= WAITS_MAX:
            self._answer(group, caller, request.id)
            return
        if asked not in self._groups:
            self._groups[asked] = group
            self._wait_for_last(group)
        self._count += 1
        within_s = min(request.wait_ms, WAIT_MS_MAX) / 1000
        group.waits[caller, request.id] = self._loop.call_later(
            within_s, self._over, group, caller, request.id
        )

    def heard(self, report: ListenerReport) -> None:
        """A listener has reported."""
        if not self._groups and self._applied is None:
            return
        self._known()[report.name] = report.applied
        self._bodies.clear()
        for group in tuple(self._waited_for.get(report.name, ())):
            self._leave(group)
            self._look(group)
            if group.behind:
                self._wait_for_last(group)
                continue
            del self._groups[group.asked]
            for (caller, number), timer in group.waits.items():
                timer.cancel()
                self._answer(group, caller, number)
            self._count -= len(group.waits)
            self._answered()

    def _over(self, group: _Group, caller: Caller, number: int) -> None:
        """One of them has waited long enough."""
        del group.waits[caller, number]
        self._count -= 1
        self._answer(group, caller, number)
        self._answered()
        if not group.waits:
            self._leave(group)
            del self._groups[group.asked]

    def _known(self) -> dict[str, int]:
        if self._applied is None:
            self._applied = self._roster.applied()
            self._loop.call_later(KNOWN_S, self._forget)
        return self._applied

    def _forget(self) -> None:
        self._applied = None
        self._bodies.clear()

    def _look(self, group: _Group) -> None:
        """Drop the last names of ``behind`` as long as these are there."""
        applied, slot, behind = self._known(), group.asked[0], group.behind
        while behind and applied.get(behind[-1], -1) >= slot:
            behind.pop()

    def _wait_for_last(self, group: _Group) -> None:
        group.last = group.behind[-1]
        self._waited_for.setdefault(group.last, set()).add(group)

    def _leave(self, group: _Group) -> None:
        self._waited_for[group.last].remove(group)
        if not self._waited_for[group.last]:
            del self._waited_for[group.last]

    def _answer(self, group: _Group, caller: Caller, number: int) -> None:
        applied, slot = self._known(), group.asked[0]
        if group not in self._bodies:
            behind = tuple(name for name in group.behind if applied.get(name, -1) < slot)
            self._bodies[group] = encode_body(behind)
        caller.reply(Answer(number, slot, self._bodies[group]))
