"""A simulated voter that also runs the shipped checks of a change of voters.

The operators of ``operator`` propose any change, to test safety. Here the leader may refuse one.
"""

from __future__ import annotations

from tests.simulator.process import cluster_of, holder_of
from tests.simulator.voter import REAL_TICK_MS, Voter
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.paxos.state import Event, Receive, Record, Tick
from trex_paxos.core.wire.messages import ClientReply, Seat
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.server.admin.reconfiguration import Reconfiguration
from trex_paxos.voters.server.stalls import StallWatch


class Admin:
    """A ``Caller`` that keeps the reply to its one request."""

    open = True
    holder = holder_of("admin", "admin")
    told: ClientReply | None = None

    def reply(self, message: ClientReply) -> None:
        """Part of ``Caller``."""
        self.told = message


class AdministeredVoter(Voter):
    """As the server's loop, it takes an admin's requests in ``reconfiguration``. And as the
    server's journal, it takes further writes while a sync is running."""

    def _forget(self) -> None:
        super()._forget()
        self._queued: list[Record] = []

    def _flush(self) -> None:
        if not self.up:
            return
        is_idle = self.writes_synced == self.writes_begun
        if is_idle and self._queued:
            self.gate.hurry()  # the disk gets the state too, which must not be ahead of the records
        self.gate.write(self._queue)
        if is_idle:
            records, self._queued = self._queued, []
            self._store(records)
        for send in self.gate.release(self.writes_synced):
            self._send(send)

    def _queue(self, records: list[Record]) -> int:
        self._queued += records
        return self.writes_begun + bool(self._queued)

    def start(self) -> None:
        """Recover from the disk and run."""
        super().start()
        me, cluster = self.address, self._cluster_file()
        keys = {voter: bytes([voter]) * 32 for voter in self.world.voter_ids}
        seat = Seat(me, self.incarnation, keys[me], f"10.0.0.{me}", 1, 2, 3)
        self._seats = AddressBook(cluster, seat, self.state.eras)
        self._stalls = StallWatch(REAL_TICK_MS, me)
        self.reconfiguration = Reconfiguration(
            self.config,
            cluster,
            self._seats,
            keys.copy,
            self._is_up,
            self._refuse,
            self._stalls,
            self.successors,
        )

    def _cluster_file(self) -> ClusterConfig:
        return cluster_of(self.world)

    def _is_up(self, voter: int) -> bool:
        return self.world.voters[voter].up

    def step(self, event: Event) -> None:
        """After each tick, the requests go on."""
        super().step(event)
        if isinstance(event, Receive):
            self._stalls.heard(event.sender, event.message)
        elif isinstance(event, Tick):
            self._stalls.tick(self.state, self.gate.oldest_write, self.is_sending)
            if self.reconfiguration.waiting:
                self._seats.use(self.state.eras)
                if wanted := self.reconfiguration.go_on(self.state):
                    super().step(wanted)
