"""A leader whose turns are long and whose input waits, and the holder of one lease.

The other worlds hand each request to the leader as it arrives. Here a renewal passes a socket and
an inbox, as in the product, and can get stuck in each.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.simulator.options import Options
from tests.simulator.process import holder_of
from tests.simulator.voter import Voter
from tests.simulator.world import World
from trex_paxos.core.metadata.commands import LeaseGrant, encode_command
from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.wire.messages import ClientReply, Kind, Outcome, Renew, Submit
from trex_paxos.voters.server.leadership import Leadership

ELECTION_TICKS = 500
"""Longer than any pause here: a new leader would give the lease its full time again."""


class BusyVoter(Voter):
    """A voter that polls its sockets after every second tick, and may take long for each turn."""

    def _forget(self) -> None:
        super()._forget()
        self.socket: list[tuple[Holder, Renew]] = []
        self.inbox: list[tuple[Holder, Renew]] = []
        self.turn_us = 0
        self.inbox_stuck_until = 0
        """Until then, other requests are ahead in the inbox."""
        self.unread: set[object] = set()
        """The callers from which it does not read."""

    def on_tick(self, life: int, _: object) -> None:
        """One turn. The timer comes before the sockets."""
        super().on_tick(life, None)
        if self.state.tick % 2 == 0:
            self.inbox += [each for each in self.socket if each[0] not in self.unread]
            self.socket = [each for each in self.socket if each[0] in self.unread]
        while self.inbox and self.world.now >= self.inbox_stuck_until:
            self._take_read(*self.inbox.pop(0))
        self.paused_until = self.world.now + self.turn_us

    def _expired_leases(self, leadership: Leadership, role: Leader) -> tuple[int, ...]:
        return leadership.expired_leases(role, self.inbox, lambda _since_s: self.unread)


class Holder:
    """A world with a leader, and a client that has been granted a lease of ``ttl_ms`` there."""

    open = True
    holder = holder_of("holder", "writer")

    def __init__(self, seed: int, voters: int, ttl_ms: int) -> None:
        options = Options(
            voters=voters,
            clients=0,
            listeners=0,
            heartbeat_ticks=8,
            election_ticks_min=ELECTION_TICKS,
            election_ticks_max=ELECTION_TICKS + 50,
        )
        self.world = World(seed, options, voter_type=BusyVoter)
        self.replies: list[ClientReply] = []
        self.sent = 0
        self.run_until(lambda: self.world.leader() is not None)
        leader = self.world.leader()
        assert isinstance(leader, BusyVoter)
        self.leader = leader
        self.wait(300_000)
        session = self._commit(Submit(1, Kind.OPEN, 0, 0, 0, b""))
        grant = encode_command(LeaseGrant(ttl_ms))
        self.lease = self._commit(Submit(2, Kind.COMMAND, session, 1, 1, grant))
        self.run_until(lambda: leader.leadership.leases is not None)

    def reply(self, message: ClientReply) -> None:
        """Part of ``leadership.Caller``."""
        self.replies.append(message)

    def _commit(self, submit: Submit) -> int:
        self.sent += 1
        self.leader._submit([(self, submit)])
        self.await_answer()
        outcome = self.replies[-1]
        assert isinstance(outcome, Outcome), outcome
        return outcome.slot

    def send_renewal(self) -> None:
        """Put a renewal into the leader's socket."""
        self.sent += 1
        self.leader.socket.append((self, Renew(self.sent, (self.lease,))))

    def await_answer(self) -> None:
        """Run until all requests are answered."""
        self.run_until(lambda: len(self.replies) == self.sent)

    @property
    def has_lease(self) -> bool:
        """Whether the lease exists at the leader."""
        return self.lease in self.leader.replica.lease_times_ms()

    def wait(self, time_us: float) -> None:
        """Let ``time_us`` pass."""
        over: list[None] = []
        self.world.push(max(0, int(time_us)), None, lambda _a, _b: over.append(None), None, None)
        self.run_until(lambda: bool(over))

    def run_until(self, holds: Callable[[], bool]) -> None:
        """Run the world until ``holds()``."""
        deadline = self.world.now + 120_000_000
        while not holds():
            assert self.world.now < deadline, "it did not happen in two minutes"
            self.world.turn()
