"""Keeps thousands of clients from overwhelming the voters by reconnecting at the same time.

A TLS handshake costs a voter as much as dozens of lease renewals. If thousands of clients connect
together, their leases expire while they wait. So when a voter has many clients, they avoid
handshakes. Those that renew leases open connections in advance, and all wait longer before they
give up on a leader that may only be busy.

The code and the rules use these terms:

- A *fleet* is 256 or more clients of one voter.
- A *crowd* is a surge of clients that are queuing for a handshake.
- A voter or a connection is *silent* while the client is waiting for a response and gets none.
- *Patience* is how long a client waits for a silent leader. If there are signs that the leader is
  only busy, the client *stays* connected to it for longer.
- A connection *leads nowhere* if it looks open but no longer reaches the voter, for example because
  a proxy has lost its own connection to that voter.

The rules are (see also docs/internals/protocol.md, "Fleets"):

- FL1. Silence closes no connection: the search for the leader also asks on the silent one. This is
  the only rule that applies outside a fleet.
- FL2. A client that renews leases keeps a connection to every voter (``spares``). It closes one
  that leads nowhere, so that a new connection takes its place. In a crowd, any client keeps the
  connections that it has.
- FL3. Patience with a silent leader grows with the fleet. It ends early if the client reaches a
  follower, but not the leader's machine.
- FL4. A busy leader is not a lost one. The client stays while the leader's machine acknowledges
  its bytes, or has it in its queue, and a follower still names that leader. A proxy acknowledges
  bytes too, so the stay is short in a small fleet, and ends if few other clients wait.
- FL5. When a leader has gone, clients that only watch let the others go first.

The voter's rules are in ``voters.net.crowds``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

from trex_paxos.client.driver.deadlines import Span, loop_time
from trex_paxos.core.wire.messages import FLEET, Status

CLIENT_S: Final = 0.001
"""About the time that a leader needs for a client that comes back on an open connection."""
PATIENCE_S_MAX: Final = 3.0
"""Leaves time for a new connection, since TCP may repeat a lost request only after 6 s."""
DEADLINE_SHARE: Final = 0.6
"""The part of a call's deadline that patience may take. The rest is for the next leader."""
LEASE_SHARE: Final = DEADLINE_SHARE / 2
"""The same for a lease: a renewal has half of the time to live, before the lease lapses."""
BUSY_S_MAX: Final = 20.0
"""The longest stay by FL4, in a fleet that has the longest patience."""
LINGER_S: Final = 60.0
"""How long a fleet's rules outlast their reason. Spares are costly to open, so a client must not
drop them between two locks, or because a new leader has met few clients so far."""
RENEWALS_MIN: Final = 2
"""Spares begin after this many renewals, so that a short job costs no further handshake."""


class Fleet:
    """One driver's view of the fleet. All times are those of the event loop.

    The view only delays or hurries requests. No lease counts longer because of it, so a wrong
    number of clients can cost time, but never safety."""

    def __init__(self) -> None:
        self.calls: Callable[[], Iterable[Span]] = tuple
        """Returns the times of the driver's calls that wait for the leader."""
        self.crowded_at = -math.inf
        """When a voter last showed that it runs, but has too many clients to serve this one."""
        self._clients = 0
        self._few_wait_at = -math.inf
        """When the latest status of a follower came, if it said that few clients ask for one."""
        self._large_until = -math.inf
        self._shortest_lease_s = math.inf
        self._leases_until = -math.inf
        self._renewals = 0
        """The lease keeper's renewals since it last had no lease for LINGER_S."""

    def hear(self, status: Status) -> None:
        """Take the status of any voter."""
        now, leads = loop_time(), status.role == "leader"
        # A new leader may not have met all its clients, and a follower sees only their spares.
        least = self._clients // 2 if leads else self._clients
        self._clients = max(status.clients, least)
        # The threshold is lower for staying a fleet, so that a number near FLEET does not switch
        # the rules on and off. Only a leader's low number ends them, since a follower's is partial.
        if status.clients >= (FLEET // 2 if self.is_large else FLEET):
            self._large_until = math.inf
        elif leads:
            self._large_until = min(self._large_until, now + LINGER_S)
        if status.is_crowded:
            self.crowded_at = now
        if not leads:
            self._few_wait_at = now if status.has_few_askers else -math.inf

    def note_leases(self, shortest_s: float) -> None:
        """Take the shortest time to live of the lease keeper's leases; infinity if it has none."""
        now = loop_time()
        # After LINGER_S without a lease, the next one may be a short job's (see RENEWALS_MIN).
        if now >= self._leases_until:
            self._renewals = 0
        self._shortest_lease_s = shortest_s
        if shortest_s < math.inf:
            self._leases_until = math.inf
        else:
            self._leases_until = min(self._leases_until, now + LINGER_S)

    @property
    def has_leases(self) -> bool:
        """True if the lease keeper renews any lease."""
        return self._shortest_lease_s < math.inf

    def note_renewal(self) -> None:
        """Count an answered renewal of the lease keeper."""
        self._renewals += 1

    @property
    def is_large(self) -> bool:
        """True if FL2 to FL5 apply."""
        return loop_time() < self._large_until

    @property
    def wants_spares(self) -> bool:
        """True if the driver keeps a connection to every voter (FL2)."""
        renews = self._renewals >= RENEWALS_MIN and loop_time() < self._leases_until
        return renews and self.is_large

    @property
    def keeps_spares(self) -> bool:
        """True if the driver keeps the connections that its search has opened (FL2). In a crowd it
        does so before it has a lease: the followers would otherwise make each handshake twice."""
        return self.wants_spares or (self.is_large and loop_time() < self.crowded_at + LINGER_S)

    def patience_s(self) -> float:
        """How long the other clients may keep the leader busy; 0 outside a fleet (FL3)."""
        if not self.is_large:
            return 0.0
        deadline_s = min((call.ends - call.began for call in self.calls()), default=math.inf)
        return min(
            self._clients * CLIENT_S,
            PATIENCE_S_MAX,
            LEASE_SHARE * self._shortest_lease_s,
            DEADLINE_SHARE * deadline_s,
        )

    def explains_silence(self, since: float) -> bool:
        """True if the other clients may have kept a voter silent ``since`` that time (FL4)."""
        # Each client of a busy leader asks a follower. If few do, this client's connection
        # probably leads nowhere. And if it does lead to the voter, so few handshakes do no harm.
        if not self.is_large or self._few_wait_at > since:
            return False
        share = min(1.0, self._clients * CLIENT_S / PATIENCE_S_MAX)
        return loop_time() - since < share * BUSY_S_MAX

    def hold_back_s(self) -> float:
        """How long a client that only watches may put off its search (FL5). A watch fails if its
        deadline comes while there is no leader, so only a part of its remaining time counts."""
        ends = min((call.ends for call in self.calls()), default=math.inf)
        return min(self.patience_s(), DEADLINE_SHARE * (ends - loop_time()))
