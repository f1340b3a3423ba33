"""A simulated voter that can be dormant, and a client that outlives its session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from tests.simulator.administered import AdministeredVoter
from tests.simulator.client import RETRY_TICKS
from tests.simulator.disk import Disk
from tests.simulator.replica import Replica
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.dormancy import shown
from trex_paxos.core.eras import is_dormant
from trex_paxos.core.generations import Address, Search, former_voters
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.paxos.state import Event, Receive, State, Tick, contiguous
from trex_paxos.core.seed import Seed, SeedTail
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.stream.freshness import NEVER
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    Identity,
    decode_catchup,
    decode_reply,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    AskOther,
    CatchupEntries,
    CatchupRequest,
    Kind,
    Outcome,
    OutcomeStatus,
    Seat,
    SnapshotOffer,
    Status,
    StreamPart,
    StreamRun,
    StreamTip,
    Submit,
)

if TYPE_CHECKING:
    from tests.simulator.world import World

LOOK_TICKS = 20
"""Stands for the second after which a voter counts as silent, and the next looks are due."""


def salvage_of(disk: Disk) -> Seed:
    """What ``trex-voter salvage`` would save of this disk."""
    found, replica, who = disk.copy().recover(), Replica("a salvage", None), disk.identity
    if found.snapshot is not None:
        replica.restore(found.snapshot)
    for run in found.fixed:
        list(replica.apply(run))
    state = found.state
    tail = SeedTail(
        who.cluster_id, "", who.sender, who.incarnation, state.last_accepted, state.accepted
    )
    return Seed(f"voter {who.sender}", decode_snapshot(replica.snapshot(state.chain)), tail)


class DormantVoter(AdministeredVoter):
    """As the server's loop, it keeps still while its era is dormant, and looks for recoveries."""

    def _forget(self) -> None:
        super()._forget()
        self._heard: dict[int, int] = {}
        self._search = Search(Seat(self.address, 0, b"", f"10.0.0.{self.address}", 1, 2, 3))

    def _cluster_file(self) -> ClusterConfig:
        """It lists all voters, whoever votes now."""
        voters = (VoterEntry(n, f"10.0.0.{n}", 1, 2, 3, "") for n in self.world.voter_ids)
        return replace(super()._cluster_file(), voters=tuple(voters))

    @property
    def is_dormant(self) -> bool:
        """By the product's rule."""
        return is_dormant(self.state.eras)

    @property
    def seat(self) -> Seat:
        """What it announces."""
        return self._seats.me

    def status(self) -> Status:
        """What an operator's command sees."""
        state = self.state
        complete = state.fixed + len(
            contiguous(state.accepted, state.fixed + 1, state.last_accepted)
        )
        rivals = self._search.rivals
        return shown(replace(self._status(0), eras=state.eras, complete=complete, rivals=rivals))

    def step(self, event: Event) -> None:
        """Also notes who is heard, and when a dormancy ends."""
        was_dormant = self.is_dormant
        super().step(event)
        if not self.up:
            return
        if was_dormant != self.is_dormant:
            self._role_changed(self.state)
        tick = self.state.tick
        if isinstance(event, Receive):
            self._heard[event.sender] = tick
        elif isinstance(event, Tick) and tick % LOOK_TICKS == 0:
            others = (voter for voter in self.world.voter_ids if voter != self.address)
            silent = [voter for voter in others if not self._hears(voter)]
            former = former_voters(self.replica.machine.state)
            now_s = tick / LOOK_TICKS
            for address in self._search.due(self.state, now_s, self._seats.all, former, silent, 0):
                self._look_at(address)

    def _hears(self, voter: int) -> bool:
        """Real voters also greet those with a seat, whatever generation they have."""
        other = self.world.voters[voter]
        if other.up and (ours := self.state.eras) and (theirs := other.state.eras):
            greets = self.address in theirs.now.voters and ours.now.has(voter, other.incarnation)
            if greets and (voter, self.address) not in self.world.network.cut:
                return True
        return self._heard.get(voter, 0) > self.state.tick - LOOK_TICKS

    def _look_at(self, address: Address) -> None:
        def found(reply: bytes | None, _: object) -> None:
            frames = FrameBuffer(self.world.cluster_id, Channel.CATCHUP).feed(reply or b"")
            answer = decode_catchup(frames[0].body) if frames else None
            end = answer if isinstance(answer, CatchupEntries) else None
            if self._search.found(self.state, self.state.tick / LOOK_TICKS, address, end):
                self._catch_up(address.id, self.state.fixed + 1)

        request = frame(self.identity, Channel.CATCHUP, encode_body(CatchupRequest("", 1 << 60)))
        self.world.call(self, self.world.voters[address.id], request, found, found, self.life)

    def _serve_entries(self, first: int) -> CatchupEntries | SnapshotOffer | AskOther:
        answer = super()._serve_entries(first)
        if not isinstance(answer, CatchupEntries):
            return answer
        age_ms = NEVER if self.state.leader == NO_BALLOT else 0
        return replace(answer, age_ms=age_ms, is_dormant=self.is_dormant)

    def _role_changed(self, before: State) -> None:
        if self.is_dormant:
            self.leadership = None
        else:
            super()._role_changed(before)

    def on_read(self, _: object, __: object) -> None:
        """No reads: those of a replaced majority are stale, which the design accepts."""

    def _multicast(self, message: StreamRun | StreamPart | StreamTip) -> None:
        if not self.is_dormant:
            super()._multicast(message)

    def serve(self, data: bytes) -> bytes | None:
        """While it is dormant, its archive serves only the voters that an admin is adding."""
        (request,) = FrameBuffer(self.world.cluster_id, Channel.CATCHUP).feed(data)
        if self.is_dormant and request.sender not in self.reconfiguration.invited:
            return frame(self.identity, Channel.CATCHUP, encode_body(AskOther(0, "dormant")))
        return super().serve(data)


class Writer:
    """A client with one command in flight. Like those of 0.14.0, it believes any voter."""

    up = True
    paused_until = 0

    def __init__(self, world: World, address: int, tick_us: int) -> None:
        self.world, self.address, self.tick_us = world, address, tick_us
        self.answered = 0
        self.stopping = False
        self._target = world.voter_ids[0]
        self._session = self._sequence = self._requests = self._due_us = 0
        self._pending: Submit | None = None
        world.push(tick_us, self, self.on_time, None, None)

    def __str__(self) -> str:
        return f"client {self.address}"

    @property
    def unanswered(self) -> list[Submit]:
        """What is in flight."""
        return [self._pending] if self._pending else []

    def on_time(self, _: object, __: object) -> None:
        """Send the next command, or repeat the last one at any voter."""
        world = self.world
        world.push(self.tick_us, self, self.on_time, None, None)
        if self._pending is None and not self.stopping:
            self._pending = self._next()
        elif self._pending is None or world.now < self._due_us:
            return
        elif world.now >= self._due_us + self.tick_us or world.random() < 0.5:
            self._target = world.rng.choice(world.voter_ids)
        self._due_us = world.now + RETRY_TICKS * self.tick_us
        data = frame(Identity(world.cluster_id), Channel.CLIENT, encode_body(self._pending))
        voter = world.voters[self._target]
        world.network.connection(self.address, voter, data, lambda d, _: voter.on_submits(d, self))

    def _next(self) -> Submit:
        self._requests += 1
        if not self._session:
            return Submit(self._requests, Kind.OPEN, 0, 0, 0, b"")
        self._sequence += 1
        command = encode_command(ConfigPut(f"k{self._requests % 8}", f"{self} {self._requests}"))
        numbers = (self._session, self._sequence, self._sequence)
        return Submit(self._requests, Kind.COMMAND, *numbers, command)

    def on_reply(self, data: bytes, _: object) -> None:
        """A reply of a voter."""
        world = self.world
        for part in FrameBuffer(world.cluster_id, Channel.CLIENT).feed(data):
            reply, asked = decode_reply(part.body), self._pending
            if asked is None or reply.id != asked.id:
                continue
            if not isinstance(reply, Outcome):
                self._due_us = world.now
                continue
            world.observer.require_established(self, reply.slot)
            self._pending = None
            if asked.kind == Kind.OPEN:
                self._session, self._sequence = reply.slot, 0
            elif reply.status == OutcomeStatus.APPLIED:
                world.observer.on_answer(
                    self, (self._session, self._sequence), reply.slot, reply.body
                )
                world.counts["commands_answered"] += 1
                self.answered += 1
            elif reply.status == OutcomeStatus.SESSION_EXPIRED:
                world.counts["sessions_ended"] += 1
                self._session = 0
            else:
                world.fail(f"{self} gets status {reply.status}: its session has outlived a command")
