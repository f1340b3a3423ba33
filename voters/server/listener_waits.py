"""Holds requests that are waiting until certain listeners have applied a slot.

A voter learns each listener's progress from its reports. Many clients often wait for the same
thing. For example, after a planned change to a ring, every node that lost ranges does. So identical
requests are grouped, and each group is indexed under one listener that is still behind. The voter
looks for the next such listener only when that one catches up. No work is done per tick or per
slot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Final, TypeAlias

from trex_paxos.core.stream.roster import AppliedSlots, Roster
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import Answer, AppliedWait, LeaseHolder, ListenerReport
from trex_paxos.voters.server.callers import Caller

WAITS_MAX: Final = 1024
"""Maximum number of waiting requests at one voter. Further requests are answered at once."""
WAIT_MS_MAX: Final = 10_000
"""Maximum time that one request waits, in milliseconds."""
KNOWN_S: Final = 1.0
"""How long the listeners' applied slots are cached outside the roster, in seconds."""

_Asked: TypeAlias = tuple[int, tuple[str, ...], tuple[LeaseHolder, ...]]
"""A slot, the names of listeners, and the holders of their members' leases."""


@dataclass(slots=True, eq=False)
class _Group:
    """The requests that wait for the same slot and the same listeners."""

    asked: _Asked
    behind: list[tuple[str, LeaseHolder]]
    """The listeners that may still be behind."""
    last: str = ""
    """The name of one listener in ``behind`` that is known to be behind."""
    waits: dict[tuple[Caller, int], asyncio.TimerHandle] = field(default_factory=dict)


class ListenerWaits:
    """The pending ``AppliedWait`` requests of one voter. ``answered`` is called after replies are
    queued outside :meth:`take`, so that the voter can send them."""

    def __init__(self, roster: Roster, answered: Callable[[], None]) -> None:
        self._roster = roster
        self._answered = answered
        self._loop = asyncio.get_running_loop()
        self._groups: dict[_Asked, _Group] = {}
        self._waited_for: dict[str, set[_Group]] = {}
        """Groups by the name of their ``last``."""
        self._count = 0
        self._applied: AppliedSlots | None = None
        """Applied slots by listener: a copy of the roster at most KNOWN_S old, plus later
        reports."""
        self._bodies: dict[_Group, bytes] = {}
        """The encoded reply for each group, valid until the next report."""

    def __len__(self) -> int:
        return self._count

    def take(self, caller: Caller, request: AppliedWait) -> None:
        """Reply once the named listeners have applied the requested slot, or the request's time is
        up. The reply names the listeners that are still behind. If WAITS_MAX requests wait already,
        reply at once.
        """
        asked = (request.slot, request.names, request.holders)
        group = self._groups.get(asked)
        if group is None:
            holders = chain(request.holders, repeat(LeaseHolder()))  # the field is optional
            group = _Group(asked, list(zip(request.names, holders, strict=False)))
            self._drop_caught_up(group)
        if not group.behind or request.wait_ms <= 0 or self._count >= WAITS_MAX:
            self._answer(group, caller, request.id)
            return
        if asked not in self._groups:
            self._groups[asked] = group
            self._wait_for_last(group)
        self._count += 1
        within_s = min(request.wait_ms, WAIT_MS_MAX) / 1000
        group.waits[caller, request.id] = self._loop.call_later(
            within_s, self._time_out, group, caller, request.id
        )

    def heard(self, report: ListenerReport) -> None:
        """Process a listener's report, and answer the requests that the report completes."""
        if not self._groups and self._applied is None:
            return
        self._known().heard(report)
        self._bodies.clear()
        for group in tuple(self._waited_for.get(report.name, ())):
            self._leave(group)
            self._drop_caught_up(group)
            if group.behind:
                self._wait_for_last(group)
                continue
            del self._groups[group.asked]
            for (caller, number), timer in group.waits.items():
                timer.cancel()
                self._answer(group, caller, number)
            self._count -= len(group.waits)
            self._answered()

    def _time_out(self, group: _Group, caller: Caller, number: int) -> None:
        """Answer the request with the id ``number``, which has timed out, with the listeners that
        are still behind.
        """
        del group.waits[caller, number]
        self._count -= 1
        self._answer(group, caller, number)
        self._answered()
        if not group.waits:
            self._leave(group)
            del self._groups[group.asked]

    def _known(self) -> AppliedSlots:
        if self._applied is None:
            self._applied = self._roster.applied()
            self._loop.call_later(KNOWN_S, self._forget)
        return self._applied

    def _forget(self) -> None:
        self._applied = None
        self._bodies.clear()

    def _drop_caught_up(self, group: _Group) -> None:
        """Remove listeners from the end of ``behind`` until the last listener has not applied the
        slot yet.
        """
        applied, slot, behind = self._known(), group.asked[0], group.behind
        while behind and applied.of(*behind[-1]) >= slot:
            behind.pop()

    def _wait_for_last(self, group: _Group) -> None:
        group.last, _ = group.behind[-1]
        self._waited_for.setdefault(group.last, set()).add(group)

    def _leave(self, group: _Group) -> None:
        self._waited_for[group.last].remove(group)
        if not self._waited_for[group.last]:
            del self._waited_for[group.last]

    def _answer(self, group: _Group, caller: Caller, number: int) -> None:
        applied, slot = self._known(), group.asked[0]
        if group not in self._bodies:
            behind = tuple(name for name, holder in group.behind if applied.of(name, holder) < slot)
            self._bodies[group] = encode_body(behind)
        caller.reply(Answer(number, slot, self._bodies[group]))
