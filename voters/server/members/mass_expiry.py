"""One line in the leader's log when the leases of many members run out together."""

from __future__ import annotations

import logging
from collections import deque
from typing import Final

from trex_paxos.voters.logs import log

WINDOW_S: Final = 60.0
"""Members that are lost within this time are counted together."""
SETTLE_S: Final = 4.0
"""The line waits this long for further members: their last renewals were not at the same time."""
FEW: Final = 3
"""So many lost members are a mass expiry if they are a third of all members."""
MANY: Final = 10
"""So many lost members always are a mass expiry."""
NAMED_MAX: Final = 5


class MassExpiryLog:
    """The members that one leader has lost lately."""

    def __init__(self) -> None:
        self._lost: deque[tuple[float, str]] = deque()
        self._members = 0
        """The most members that the cluster had at any of these losses."""
        self._mass_since_s: float | None = None
        self._is_logged = False

    def add(self, now_s: float, ids: list[str], members: int) -> None:
        """Note that the leases of ``ids`` have run out, of ``members`` members in all."""
        self._members = max(members, self._members if self._lost else 0)
        self._lost.extend((now_s, member_id) for member_id in ids)

    def each_second(self, now_s: float) -> None:
        """Log a mass expiry, unless it is logged already."""
        while self._lost and self._lost[0][0] < now_s - WINDOW_S:
            self._lost.popleft()
        ids = {member_id for _, member_id in self._lost}
        if len(ids) < min(MANY, max(FEW, self._members / 3)):
            self._mass_since_s, self._is_logged = None, False
        elif self._mass_since_s is None:
            self._mass_since_s = now_s
        elif not self._is_logged and now_s >= self._mass_since_s + SETTLE_S:
            self._is_logged = True
            log(
                logging.WARNING,
                "voter.members.expired",
                lost=len(ids),
                members=self._members,
                some=", ".join(sorted(ids)[:NAMED_MAX]),
                advice="Check whether their machines run, and whether they reach the voters",
            )
