"""A voter and its archive: the shipped Paxos, age and tip schedule, without disks or signatures."""

from __future__ import annotations

from functools import partial

from tests.simulator.staleness.network import Followers, LocalClock, Process, is_detail
from trex_paxos.core.paxos import state as paxos
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.stream.freshness import Freshness
from trex_paxos.core.stream.tip_schedule import Standing, TipSchedule
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    AskOther,
    CatchupEntries,
    Heartbeat,
    SignedTip,
    StreamRun,
    StreamTip,
    VoterDigest,
)
from trex_paxos.runtime.net.fanout import AskedOtherError
from trex_paxos.voters.server.voter_age import VoterAge

BOOT = 1
ANSWER_SLOTS_MAX = 32
"""Small, so that a catch-up takes several answers."""


class Voter(Process):
    def __init__(self, world, voter_id):
        super().__init__(world, LocalClock(world.clock))
        self.id = voter_id
        self.timing = world.timing
        self.config = paxos.Config(
            voter=voter_id,
            voters=world.voter_ids,
            incarnation=voter_id,
            boot=BOOT,
            seed=world.seed,
            heartbeat_ticks=self.timing.heartbeat_ticks,
            election_ticks_min=self.timing.election_ticks_min,
            election_ticks_max=self.timing.election_ticks_max,
        )
        self.side = 0
        """Voters and their archives reach each other only on the same side of a cut."""
        self.archive = Archive(self)
        self.format()
        self.after(world.clock.chance.random() / 10, self._tick)
        self.after(world.clock.chance.random(), self._tell_archive)

    def format(self):
        self.state = paxos.first_state(self.world.cluster_id)
        self.gate = VoteGate(self.config, self.state)
        self.values = []
        self.chains = [self.state.chain]
        self.age = VoterAge(self.config, self.timing.tick_ms)
        self.tips = TipSchedule()
        self.archive.freshness = Freshness()

    @property
    def is_leading(self):
        return isinstance(self.state.role, paxos.Leader)

    def fold(self, event):
        before = self.state
        effects = self.gate.step(event)
        self.state = self.gate.state
        self.gate.write(lambda _records: 0)
        if type(before.role) is not type(self.state.role) or before.leader != self.state.leader:
            self.tips.role_changed()
        for run in effects.fixed:
            self._commit(run)
        for send in (*effects.sends, *self.gate.release(0)):
            self._send(self.world.voters[send.to], send.message)
        for catchup in effects.catchups:
            self._catch_up(self.world.voters[catchup.voter], catchup.first)

    def _tick(self):
        self.after(self.timing.tick_ms / 1000, self._tick)
        self.age.before_tick(self.state, self.state.fixed, self.local.now_ms)
        self.fold(paxos.Tick())
        if self.local.now_ms >= self.tips.due_ms:
            self._publish(self._tip())

    def _tell_archive(self):
        self.after(1, self._tell_archive)
        if self.age.confirmed is not None:
            self.archive.deliver(partial(self.archive.freshness.confirm, *self.age.confirmed))

    def _send(self, other, message):
        if isinstance(message, Heartbeat):
            message = self.age.stamped(message, self.local.now_ms)
        receive = partial(other.receive, self.id, message)
        if other is self:
            self.deliver(receive)
        elif other.side == self.side:
            other.deliver_datagram(receive)

    def receive(self, sender, message):
        if isinstance(message, Heartbeat):
            self.age.hear(message)
        self.fold(paxos.Receive(sender, incarnation=sender, boot=BOOT, message=message))

    def _catch_up(self, other, first):
        event = paxos.CatchupFailed(other.id)
        if other.side == self.side and not (other.archive.hangs or other.archive.is_dead):
            found = other.archive.entries(first)
            event = paxos.Learn(other.id, first, found.chain_before, found.values, found.tip.slot)
        self.deliver(partial(self.fold, event))

    def _commit(self, run):
        self.values += run.values
        self.chains += run.chains
        self.world.judge.committed(run.last)
        if self.is_leading:
            ballot, chain = self.state.leader, run.chains[-1]
            self._publish(
                StreamRun(ballot, run.first, run.chain_before, run.values, run.last, chain)
            )

    def _tip(self):
        state, now_ms = self.state, self.local.now_ms
        has_leader = isinstance(state.role, paxos.Leader | paxos.Follower)
        standing = Standing(self.is_leading, state.leader if has_leader else NO_BALLOT, state.fixed)
        is_for_all = self.tips.take(now_ms, standing, is_quiet=True)
        heard_tick = state.role.quorum_tick if self.is_leading else state.heard_tick
        quorum_age_ms = (state.tick - heard_tick) * self.timing.tick_ms
        digest = VoterDigest(
            role=type(state.role).__name__.lower(),
            promised=state.promised,
            last_accepted=state.last_accepted,
            fixed=state.fixed,
            applied=state.fixed,
            journal_bytes=0,
            free_bytes=0,
            fsync_us=0,
            version="",
            boot=BOOT,
            incarnation=self.id,
            quorum_age_ms=-1 if state.leader == NO_BALLOT else quorum_age_ms,
            pause_ms=self.tips.pause_ms,
            is_detail=not is_for_all,
            age_ms=self.age.age_ms(now_ms),
            clock_ms=now_ms,
        )
        return StreamTip(state.leader, self.is_leading, state.fixed, state.chain, digest)

    def _publish(self, message):
        self.archive.deliver_datagram(partial(self.archive.forward_own, message))
        if not is_detail(message):
            for listener in self.world.listeners:
                if listener.way == "multicast":
                    listener.deliver_datagram(partial(listener.hear_multicast, self.id, message))


class Archive(Process):
    """Answers polls from its voter's log, and forwards the stream of the archives in reach."""

    def __init__(self, voter):
        super().__init__(voter.world, voter.local)
        self.voter = voter
        self.is_dead = False
        self.freshness = Freshness()
        self.followers = Followers(self.world.clock)

    def kill(self):
        self.is_dead = True
        self.followers.dismiss()

    def resume(self):
        if self.is_dead:
            self.is_dead, self.freshness = False, Freshness()
        super().resume()

    def forward_own(self, message):
        if self.is_dead:
            return
        self.followers.carry(self.voter.id, message)
        for other in self.world.voters.values():
            if other is not self.voter and other.side == self.voter.side:
                archive = other.archive
                archive.deliver(partial(archive.followers.carry, self.voter.id, message))

    def entries(self, first):
        """The answer to a poll, or the error."""
        if self.is_dead:
            return ConnectionError("refused")
        voter, slot = self.voter, self.voter.state.fixed
        self.freshness.reached(slot)
        tip = SignedTip(slot, voter.state.chain, NO_BALLOT, voter.id, b"")
        return CatchupEntries(
            first,
            chain_before=voter.chains[min(first - 1, slot)],
            values=tuple(voter.values[first - 1 : first - 1 + ANSWER_SLOTS_MAX]),
            end=tip,
            tip=tip,
            age_ms=self.freshness.age_ms(self.local.now_ms),
        )

    def accept(self, feed):
        """The path of ``feed`` to the voters, or the error."""
        way = feed.listener.way
        if self.is_dead or way == "polling":
            return ConnectionError("refused")
        if way == "relayed":
            relays = [each for each in self.world.relays if each.path == (each.id, self.voter.id)]
            addresses = tuple(f"127.0.0.1:{each.port}" for each in relays)
            return AskedOtherError(AskOther(0, "full", addresses))
        self.followers.add(feed)
        return (self.voter.id,)
