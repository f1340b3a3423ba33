"""Tracks whether the low-level client (:class:`Driver`) can reach the cluster, and chooses the
error to raise when a call gets no response."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from trex_paxos.client.driver.connection_state import StateRecord
from trex_paxos.client.driver.deadlines import loop_time
from trex_paxos.client.driver.failures import FAILURES
from trex_paxos.client.driver.fleet import Fleet
from trex_paxos.core.request_errors import (
    NoQuorum,
    TrexError,
    Unauthorized,
    Unavailable,
    late_at_leader,
    permanent,
)
from trex_paxos.core.wire.messages import (
    AppliedWait,
    ClientRequest,
    LeaseQuery,
    LevelQuery,
    ListenerQuery,
    Query,
    SessionQuery,
    StatusRequest,
)
from trex_paxos.runtime.aio.forks import why_not_here

_READS: Final = (
    AppliedWait,
    LeaseQuery,
    LevelQuery,
    ListenerQuery,
    Query,
    SessionQuery,
    StatusRequest,
)
"""Requests that change nothing."""
_HASTY_S: Final = 0.9
"""A request that waited no longer than this for a working leader had too short a deadline, as the
last one of a wait for a lock may have. That does not count as a failure in the metrics."""


@dataclass(slots=True, eq=False)
class Contact:
    """What the parts of one driver have last seen of the cluster. Times are those of the loop."""

    states: StateRecord
    why_invalid: Callable[[], str] = str
    """Returns why the client's own certificate is not valid now; "" for a valid certificate."""
    is_outside: bool = False
    """True if the client's certificate is of another authority."""
    is_formed: Callable[[], bool] = lambda: True
    """Returns False as long as no voter has reported the result of the cluster's first election."""
    has_leader: bool = False
    """True if the driver is working with a leader now."""
    answered_at: float = -1.0
    """When a voter last answered."""
    trouble: str = "not connected yet"
    """The last obstacle, for error messages."""
    turned_away: tuple[float, str] = (-1.0, "")
    """When a voter last reported that this client's certificate was revoked, and the voter's
    message.
    """
    round_trip_s: float = 0.0
    """The time that a voter needed to answer, on the newest connection."""
    look_at: float = 0.0
    """When to ask for a status again; 0 before the first status."""
    uncertain: bool = False
    """True if a request may take effect although the caller was cancelled."""
    fleet: Fleet = field(default_factory=Fleet)
    closed: bool = False
    """True if the driver is closed."""
    process: int = field(default_factory=os.getpid)
    """The process that created the driver."""

    def check_process(self, *, begun: bool = False) -> None:
        """Raises Unavailable in a process that was forked after the driver was created. Raises
        TrexError instead if the request was ``begun`` before the fork, and so may take effect."""
        if why := why_not_here("client", self.process):
            raise permanent((TrexError if begun else Unavailable)(why))

    def cancelled(self, request: ClientRequest) -> None:
        """Record that ``request`` may have been sent, and that the caller was cancelled. Unless the
        request only reads, this sets ``uncertain``."""
        self.uncertain |= not isinstance(request, _READS)

    def timed_out(self, since: float) -> None:
        """Record that a request which has waited from ``since`` got no response."""
        if not self.closed and (not self.has_leader or loop_time() - since > _HASTY_S):
            FAILURES.add()

    def not_done(self, since: float) -> TrexError:
        """The error for a request that has waited from ``since`` and surely was not proposed:
        Unauthorized if a voter refused the certificate in that time, NoQuorum if a voter was
        reachable, otherwise Unavailable.
        """
        self.timed_out(since)
        waited_s = loop_time() - since
        if self.closed:
            return permanent(Unavailable("the client was closed before this request was sent"))
        refused_at, why = self.turned_away
        if refused_at >= since:
            return revoked(why, is_outside=self.is_outside)
        if self.has_leader:
            return late_at_leader(
                f"not done in {waited_s:.1f} s: {self.trouble}. The request definitely was not "
                "proposed. Retry it, or use a longer deadline. `trex status` shows what is "
                "delaying the leader"
            )
        if why := self.why_invalid():
            return Unavailable(why)
        if self.answered_at >= since and not self.is_formed():
            return NoQuorum(
                f"not done in {waited_s:.1f} s: {self.trouble}. The request definitely was not "
                "proposed. No voter has reported an election yet. The first election of a new or "
                "restored cluster needs all voters, and `trex-voter format --new-cluster` on one "
                "of them. If the cluster has lost its disks instead, see docs/recovery.md. "
                "`trex status` shows the state of each voter"
            )
        if self.answered_at >= since:
            return NoQuorum(
                f"not done in {waited_s:.1f} s: {self.trouble}. The request definitely was not "
                "proposed. Retry it when a majority of the voters is running, and this machine "
                "can reach their leader (see `trex status`)"
            )
        return Unavailable(
            f"no voter could be reached in {waited_s:.1f} s: {self.trouble}. Check that the "
            "voters are running, and that `host`, `client_port` and `cluster_id` in the cluster "
            "file are correct"
        )


def revoked(why: str, *, is_outside: bool = False) -> Unauthorized:
    """The error for a client whose certificate was revoked, or is of another authority and admitted
    by no rule. ``why`` is the voter's message."""
    if is_outside:
        return Unauthorized(why)
    return Unauthorized(f"{why}. An admin can issue a new one: `trex cert issue`")


def too_late(left_s: float) -> Unavailable:
    """The error for a request whose deadline has passed before it could be sent."""
    return Unavailable(
        f"the deadline ({left_s:g} s) passed before the request was sent. Nothing was proposed. "
        "Use a longer deadline"
    )
