"""Detects connection surges at a voter's client port, so that they do not cause leases to expire.

When many clients reconnect together, they queue for TLS handshakes, and a client in that queue
cannot renew its lease. So during a large surge, the leader postpones the expiry of leases. A small
surge has that effect only shortly after an election. This module does no I/O: callers pass in the
time.

The code and the rules use these terms:

- A *crowd* is a small surge: at least CROWD connections are waiting for a handshake.
- A *fleet* is FLEET clients or more.
- A *late holder* is a client in a fleet that renews its lease late. Several of them suggest that
  more clients are still trying to reconnect.
- A *turn* is one iteration of the voter's loop. It spends a limited time on each queue of requests.

These are the voter's rules. The client's rules are in ``client.driver.fleet``, and
docs/internals/protocol.md explains both under "Fleets".

- FL6. In a fleet, renewals wait for the next regular heartbeat round (``Leadership.next_round``).
- FL7. No lease ends while a fleet waits to connect, or while its late holders are still coming
  back. A lease gains at most a minute.
- FL8. While a fleet waits to connect, the status says ``is_crowded``, and `trex status` lets no
  voter stop.
- FL9. Renewals wait behind no status request, and a turn's time for both grows with the fleet.
  While the fleet waits to connect or comes back late, so does the time for any other queue, and a
  turn ends fewer leases.

FL7 and FL8 each have a time limit, because anybody can open connections, even without a
certificate. Otherwise, a steady flood of connections could keep a dead client's lease alive
indefinitely.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from trex_paxos.runtime.net.waiting_line import CROWD

CROWDED_S: Final = 10.0
"""Seconds after a crowd of connections during which the last clients may still be on their way to a
first renewal. A client whose attempt has failed pauses for up to 8 s.
"""
RECONNECT_S_MAX: Final = 60.0
"""A leader puts off the end of a lease by at most this many seconds because of crowds. Reconnecting
4,096 lease holders takes about 22 s of one core.
"""
REPORT_S_MAX: Final = 120.0
"""For at most this many seconds in a row, the status reports a fleet that waits."""
REPORT_LAG_S: Final = 1.0
"""The report outlasts FL7 by this time, in which the leader ends the overdue leases. A join that
asked in between would take a dead holder's lease for a living one."""
LATE_HOLDERS: Final = 16
"""If this many connections renew late within CROWDED_S, more holders are probably on their way."""
ASKERS: Final = 32
ASKERS_S: Final = 5.0
"""Clients are few unless ASKERS of them have asked for a status in ASKERS_S. That is longer than
the patience, after which each client of a silent leader asks again (FL4)."""


class _Witnesses:
    """Whether ``count`` different witnesses were seen within ``span_s``."""

    def __init__(self, count: int, span_s: float) -> None:
        self._count = count
        self._span_s = span_s
        self._seen_s: dict[int, float] = {}
        """When each of the latest witnesses was last seen, oldest first."""

    def suffice_with(self, witness: int, now_s: float) -> bool:
        """Record ``witness``. True if there are enough now."""
        self._seen_s.pop(witness, None)
        self._seen_s[witness] = now_s
        if len(self._seen_s) > self._count:
            del self._seen_s[next(iter(self._seen_s))]
        oldest_s = next(iter(self._seen_s.values()))
        return len(self._seen_s) == self._count and now_s < oldest_s + self._span_s


class Crowds:
    """When many connections have waited. CROWD of them are a crowd, and ``fleet`` are a fleet.

    Further connections move only the end of a period. The time limits count from its start, or from
    the election, so a steady flood cannot keep a dead holder's lease for ever.
    """

    def __init__(self, fleet: int, has_fleet: Callable[[], bool]) -> None:
        """``has_fleet`` says whether the voter's clients, waiting or not, are a fleet."""
        self._fleet = fleet
        self._has_fleet = has_fleet
        self._late_holders = _Witnesses(LATE_HOLDERS, CROWDED_S)
        self._askers = _Witnesses(ASKERS, ASKERS_S)
        self._crowd_until_s = self._late_until_s = -math.inf
        self._fleet_since_s = self._fleet_until_s = -math.inf
        """The latest period in which a fleet has waited, with gaps of less than CROWDED_S plus
        REPORT_LAG_S."""

    def note(self, waiting: int, now_s: float) -> None:
        """Record that ``waiting`` connections wait for their handshake."""
        if waiting >= CROWD:
            self._crowd_until_s = now_s + CROWDED_S
        if waiting >= self._fleet:
            # A new period restarts the time limits. So it begins only after the last one's report
            # has ended, or a flood in bursts could keep `is_crowded` true for ever.
            if now_s >= self._fleet_until_s + REPORT_LAG_S:
                self._fleet_since_s = now_s
            self._fleet_until_s = now_s + CROWDED_S

    def note_late(self, connection: int, now_s: float) -> None:
        """Record a late renewal on ``connection``, which is one witness however many leases it
        renews. Counting leases would let one slow program keep every dead holder's lock, and
        counting certificates would miss a fleet that shares one."""
        if self._has_fleet() and self._late_holders.suffice_with(connection, now_s):
            self._late_until_s = now_s + CROWDED_S

    def has_late_holders(self, now_s: float) -> bool:
        """True if late holders are still coming back (FL7). The others may wait where this voter
        cannot see them, such as at a follower."""
        return now_s < self._late_until_s

    def is_fleet_arriving(self, now_s: float) -> bool:
        """True while a fleet waits to connect, or its late holders come back (FL9)."""
        return now_s < max(self._fleet_until_s, self._late_until_s)

    def is_one_of_few(self, asker: int, now_s: float) -> bool:
        """Record that the connection ``asker`` asks for a status. True if few others have (FL4)."""
        return not self._askers.suffice_with(asker, now_s)

    def keeps_leases(self, now_s: float, leads_since_s: float) -> bool:
        """True if the holders of expired leases may be waiting (FL7).

        All clients must come to a new leader, so there a small crowd counts. Later it does not:
        twenty workers that start together would delay the end of every dead holder's lock."""
        if self.has_late_holders(now_s):
            return True
        if now_s < min(self._crowd_until_s, leads_since_s + RECONNECT_S_MAX):
            return True
        return now_s < min(self._fleet_until_s, self._fleet_since_s + RECONNECT_S_MAX)

    def is_reported(self, now_s: float) -> bool:
        """The value of ``Status.is_crowded`` (FL8)."""
        return now_s < min(self._fleet_until_s + REPORT_LAG_S, self._fleet_since_s + REPORT_S_MAX)
