"""A simulated voter as listeners see it: the shipped publisher, and a model of its archive."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from tests.simulator.crowd.network import HOP_MS, Meter, Port
from trex_paxos.core.stream.tip_schedule import LEADER_TIP_MS, VOTER_TIP_MS
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.crypto import SIGNATURE_BYTES
from trex_paxos.core.wire.frames import HEADER_BYTES, TAG_BYTES, decode_stream
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    SNAPSHOT_SLOTS,
    RepairRequest,
    SnapshotChunk,
    VoterDigest,
)
from trex_paxos.listeners.source.upstream import Upstream
from trex_paxos.runtime.net.fanout import NAMED_MAX, referral
from trex_paxos.voters.archive import overflow, server, stream_relay
from trex_paxos.voters.archive.answers import SNAPSHOT_CHUNK_BYTES
from trex_paxos.voters.archive.rate_limit import CHUNK_BYTES_MAX, Bandwidth, Pace
from trex_paxos.voters.net import frame_server
from trex_paxos.voters.server.publisher import PUMP_AGAIN_S, Publisher

FIRST_LEADER = 1
SEALED_BYTES = HEADER_BYTES + TAG_BYTES
REQUEST_BYTES = 100
ANSWER_BYTES = 330
"""An answer of an archive without its values: the frame, a chain and two signed tips."""
ANSWER_MS = 1.0


class Unsigned:
    """A signer whose signatures have the right length, and cost nothing."""

    mark = 0

    def tip(self, *_: object) -> bytes:
        return bytes(SIGNATURE_BYTES)

    words = tip


class Voter:
    """Voter ``id`` and its archive, on one machine with one meter."""

    up = fed = True
    depth = 0

    def __init__(self, crowd, id: int) -> None:  # noqa: A002
        self.crowd, self.clock, self.id = crowd, crowd.clock, id
        self.instance = id
        self.place = Upstream(id, "voter", id)
        self.path = (id,)
        self.meter = Meter(self.clock)
        self.count = self.meter.add
        stream = crowd.stream
        self.publisher = Publisher(
            self._send,
            self.count,
            stream.repair_bytes_per_s_max,
            stream.burst_datagrams,
            Unsigned(),
            id,
        )
        self.port = Port(
            self.clock,
            self,
            frame_server.GREETINGS_PER_S,
            frame_server.GREETINGS_BURST,
            server.BACKLOG,
        )
        self.followers: dict[object, None] = {}
        """Also those of the overflow."""
        self.passed_on = TokenBucket(stream_relay.UP_PER_S_MAX, stream_relay.UP_PER_S_MAX)
        self._open: dict[object, Pace] = {}
        self._resting: dict[object, float] = {}
        self._bandwidth = Bandwidth()
        self._pumping = False
        self._beat_ms = 0.0
        """When the next heartbeat is due."""
        self.is_isolated = False
        """True if the machine reaches all listeners, but no other voter or archive."""
        self.lost_ms: float | None = None
        """When the voter lost touch with a majority; None while the voter is in touch."""

    @property
    def age_ms(self) -> int:
        return 0 if self.lost_ms is None else int(self.clock.now - self.lost_ms)

    def carries(self, sender: Voter) -> bool:
        """True if this voter's archive forwards the datagrams of ``sender``."""
        return sender is self or not (self.is_isolated or sender.is_isolated)

    def die(self) -> None:
        """The machine dies, so nothing closes its connections."""
        self.up = self.fed = False
        for follower in self.followers:
            follower.feed(False)
        self.followers.clear()
        self._open.clear()
        self._resting.clear()

    # --- the stream -------------------------------------------------------------------------

    def _send(self, body: bytes) -> None:
        self.count("bytes_out", (SEALED_BYTES + len(body)) * self.crowd.multicast)
        self.crowd.send(self.id, decode_stream(body), SEALED_BYTES + len(body))

    def begin_beats(self) -> None:
        """Send a heartbeat now, and go on at the pace of the voter's role."""
        self._beat(self._beat_ms)

    def _beat(self, due_ms: float) -> None:
        if due_ms != self._beat_ms:
            return
        leading, tip = self is self.crowd.leader, self.publisher.tip_slot
        role = "leader" if leading else "follower"
        now_ms = int(self.clock.now)
        digest = VoterDigest(role, NO_BALLOT, tip, tip, tip, 0, 0, 0, "1")
        digest = replace(digest, quorum_age_ms=self.age_ms, age_ms=self.age_ms, clock_ms=now_ms)
        if self.up:
            self.publisher.tip(
                NO_BALLOT, leading, digest, lambda most: self.crowd.roster.digest(now_ms, most)
            )
        self._beat_ms = self.clock.now + (LEADER_TIP_MS if leading else VOTER_TIP_MS)
        self.clock.at(self._beat_ms, self._beat, self._beat_ms)

    def repair(self, request: RepairRequest) -> None:
        if self.up and self is not self.crowd.leader:
            self.publisher.request(request, self.clock.now / 1000)
            if not self._pumping:
                self.pump()

    def pump(self) -> None:
        self._pumping = self.publisher.pump(self.clock.now / 1000)
        if self._pumping:
            self.clock.after(PUMP_AGAIN_S * 1000, self.pump)

    # --- the archive ------------------------------------------------------------------------

    @property
    def accepts(self) -> bool:
        return self.up

    @property
    def usual_followers(self) -> list:
        return [each for each in self.followers if not each.is_in_overflow]

    @property
    def overflow(self) -> int:
        return len(self.followers) - len(self.usual_followers)

    def has_room(self, client) -> bool:
        usual = self.usual_followers
        return len(usual) < stream_relay.FOLLOWERS_MAX or client in usual

    def has_room_in_overflow(self) -> bool:
        return self.overflow < overflow.OVERFLOW_MAX

    def relays(self) -> tuple[str, ...]:
        chance = self.crowd.chance

        def reported() -> list[str]:
            able = () if self.crowd.multicast else self.crowd.roster.relays(int(self.clock.now))
            return chance.sample(able, min(NAMED_MAX, len(able)))

        return referral([each.helps for each in self.usual_followers], reported, chance)

    def admit(self, client) -> bool:
        """As ``ArchiveServer.admit``, for clients that share one certificate."""
        if len(self._open) >= server.CONNECTIONS_MAX:
            rests, since = next(iter(self._resting.items()), (None, self.clock.now))
            if self.clock.now - since < server.REST_S * 1000:
                self.count("refused")
                return False
            self.release(rests)
        self._open[client] = Pace(self._bandwidth)
        return True

    def holds(self, client) -> bool:
        return client in self._open

    def release(self, client) -> None:
        self._open.pop(client, None)
        self._resting.pop(client, None)

    def catch_up(self, client, first: int, answered: Callable[[object], None]) -> None:
        """Answer with entries, or with the slot of the snapshot that the client has downloaded."""
        tip = self.publisher.tip_slot
        snapshot = tip // SNAPSHOT_SLOTS * SNAPSHOT_SLOTS
        self.count("catchups")
        if first == 1 and snapshot:
            self._download(client, snapshot, 0, answered)
            return
        answer = replace(self.crowd.entries(first, tip, CHUNK_BYTES_MAX), age_ms=self.age_ms)
        self._answer(client, answer, sum(map(len, answer.values)), lambda: answered(answer))

    def _download(self, client, slot: int, offset: int, answered: Callable[[object], None]) -> None:
        size = min(SNAPSHOT_CHUNK_BYTES, self.crowd.options.snapshot_bytes - offset)
        if size <= 0:
            answered(slot)
            return
        chunk = SnapshotChunk(slot, offset, b"")
        self._answer(
            client, chunk, size, lambda: self._download(client, slot, offset + size, answered)
        )

    def _answer(self, client, answer, size: int, arrived: Callable[[], None]) -> None:
        def sent() -> None:
            self.count("bytes_out", ANSWER_BYTES + size)
            if client in self._open:
                self._resting[client] = self.clock.now
            arrived()

        self._resting.pop(client, None)
        self.count("bytes_in", REQUEST_BYTES)
        wait_s = self._open[client].wait_s(answer, ANSWER_BYTES + size, self.clock.now / 1000)
        self.clock.after(wait_s * 1000 + ANSWER_MS + 2 * HOP_MS, sent)
