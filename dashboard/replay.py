"""Replay of a recording, as a feed for the dashboard.

A replay runs a real listener whose network is the recording, so the state, the ring and the SQL
tables are as they were at the time of recording. The file format is in ``recording``.
"""

from __future__ import annotations

import hashlib
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Final

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.snapshot import SnapshotError, decode_snapshot, read_header
from trex_paxos.core.stream.freshness import NEVER
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    NO_BALLOT,
    VOTER_ID_MAX,
    ListenerReport,
    RepairRequest,
    SnapshotOffer,
    StreamRun,
    StreamTip,
)
from trex_paxos.dashboard.feed import EventInbox, Feed, following
from trex_paxos.dashboard.recording import (
    EndFrame,
    EventFrame,
    Frame,
    Recording,
    RecordingError,
    ReportFrame,
    RunFrame,
    SnapshotFrame,
    TipFrame,
)
from trex_paxos.dashboard.state.past import PastAwaited
from trex_paxos.dashboard.state.view import Did, Event
from trex_paxos.health.evidence.heard import Clock, Opened
from trex_paxos.listeners.listener import Listener, ListenerStoppedError, open_listener
from trex_paxos.listeners.options import ListenerOptions
from trex_paxos.listeners.replica import STORE_FILE
from trex_paxos.listeners.source.catchup import CatchupAnswer
from trex_paxos.listeners.source.network import Heard
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.store.database import Store
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.system.paths import exists

GRID_MS: Final = 250
"""A replay groups delivered slots into events at multiples of this recorded time."""
TICK_S: Final = 0.05
"""The interval at which a running replay advances, in seconds."""
STEP_S_MAX: Final = 0.5
"""The longest step of a replay, in seconds. A replay that cannot keep up slows down."""
FRAMES_MAX: Final = 512
"""Maximum number of frames handed to the replaying listener at once."""
JUMP_DEADLINE_S: Final = 120.0
"""Time limit for installing a recorded snapshot, in seconds."""
SPEED_MAX: Final = 1_000.0


class _Tape:
    """A listener's network that is fed from a recording: the player puts messages in, and the
    listener takes them out. ``now_ms`` is the time of the last message taken."""

    def __init__(self, inbox: Callable[[Event], None], now_ms: int) -> None:
        self.now_ms = now_ms
        self.closed = False
        self._add_event = inbox
        self._queue: deque[tuple[int, Heard | Event]] = deque()
        self._idle = anyio.Event()
        self._waker = Waker()
        self._offer: tuple[SnapshotOffer, bytes] | None = None
        self._offered = anyio.Event()

    # -- the player's side --

    def put(self, at_ms: int, what: Heard | Event) -> None:
        """Queue a message or event that was recorded at ``at_ms``."""
        self._queue.append((at_ms, what))

    async def settle(self, at_ms: int) -> None:
        """Wait until everything queued is applied, then advance the time to ``at_ms``. Raises
        :class:`ListenerStoppedError` if the listener has stopped."""
        if not self.closed and self._queue:
            self._idle = anyio.Event()
            self.wake()
            await self._idle.wait()
        if self.closed:
            raise ListenerStoppedError("the listener of the replay has stopped")
        self.now_ms = max(self.now_ms, at_ms)

    def offer(self, slot: int, chain: bytes, data: bytes) -> None:
        """Make the listener start a catch-up, and answer that request with the snapshot ``data`` of
        ``slot``. ``chain`` is the log's hash at that slot."""
        digest = hashlib.blake2b(data, digest_size=32).digest()
        self._offer = SnapshotOffer(slot, chain, len(data), digest), data
        self._offered.set()
        # A run from beyond the gap, which is never delivered but makes the listener catch up.
        piece = StreamRun(NO_BALLOT, slot, bytes(CHAIN_BYTES), (b"",), slot, chain)
        self.put(self.now_ms, (self.voter, piece))

    voter = 1
    """Any voter of the cluster."""
    instance = VOTER_ID_MAX + 1
    helps = ""

    def withdraw(self) -> None:
        """Stop offering the recorded snapshot, once the listener has installed it."""
        self._offer = None
        self._offered = anyio.Event()

    # -- the listener's side: Network, Stream, Archives --

    def stream(self, counters: Counter[str]) -> _Tape:
        """Return the tape itself, which stands in for the voters' stream in a replay."""
        del counters
        return self

    def archives(self, counters: Counter[str], revoked: Revoked) -> _Tape:
        """Return the tape itself, which stands in for the voters' catch-up servers in a replay."""
        del counters, revoked
        return self

    async def help(self, revoked: Revoked) -> None:
        """Do nothing: a replay serves no other listener."""

    async def wait(self, until_s: float | None) -> None:
        """Wait until a message is queued, :meth:`wake` is called, or ``until_s`` is reached."""
        if not (self._waker.woken or self._queue):
            self._idle.set()
        await self._waker.wait(until_s, is_ready=bool(self._queue))

    def take(self) -> Heard | None:
        """The next message; None if none is queued. Any recorded events before that message go to
        the inbox."""
        while self._queue:
            at_ms, what = self._queue.popleft()
            self.now_ms = max(self.now_ms, at_ms)
            if isinstance(what, tuple):
                return what
            self._add_event(what)
        return None

    def wake(self) -> None:
        """End the current or the next wait."""
        self._waker.wake()

    def done(self, slot: int) -> None:
        """Ignore the hint that slots up to ``slot`` were delivered. Recorded slots are already
        verified, so the tape keeps no data for verifying them."""

    def begin(self, slot: int, chain: bytes) -> None:
        """Ignore the log's hash ``chain`` at the listener's starting ``slot``. The hash serves to
        detect contradictions, and a recording has none."""

    def delivered(self, run: FixedRun) -> None:
        """Do nothing: a replay serves no other listener."""

    def request(self, wanted: RepairRequest) -> None:
        """Do nothing: repaired slots are already in the recording."""

    def report(self, report: ListenerReport) -> None:
        """Do nothing: a replay sends no reports."""

    def close(self) -> None:
        """Note that the listener has stopped."""
        self.closed = True
        self._idle.set()

    async def entries(self, helper: int, first: int) -> CatchupAnswer:
        """Answer a catch-up request: wait for a recorded snapshot at slot ``first`` or later, and
        return an offer of that snapshot. Log entries arrive only by the stream."""
        del helper
        while self._offer is None or self._offer[0].slot < first:
            await self._offered.wait()
        return self._offer[0]

    async def snapshot(self, offer: SnapshotOffer, voters: Sequence[int]) -> bytes:
        """The recorded snapshot."""
        del offer, voters
        assert self._offer is not None
        return self._offer[1]

    async def aclose(self) -> None:
        """Nothing to close."""


class _Replay:
    """The feed that plays a recording at an adjustable speed."""

    def __init__(
        self,
        recording: Recording,
        frames: Iterator[Frame],
        listener: Listener,
        tape: _Tape,
        inbox: EventInbox,
    ) -> None:
        self.cluster = recording.header.cluster
        self.source = recording.path.name
        self.listener = listener
        self._recording = recording
        self._tape = tape
        self._inbox = inbox
        self._frames = frames
        self._next = next(frames, None)
        self._reached_ms = 0
        self._delivered = listener.applied
        self._speed = 0.0
        self._over = False
        self._speed_changed = anyio.Event()
        self._since_s = 0.0

    @property
    def speed(self) -> float:
        """The speed as a multiple of real time."""
        return self._speed

    @speed.setter
    def speed(self, value: float) -> None:
        if not self._over:
            self._speed = min(max(0.0, value), SPEED_MAX)
            self._speed_changed.set()

    @property
    def progress(self) -> tuple[int, int]:
        """The time played and the length of the recording, in milliseconds."""
        return self._reached_ms, self._recording.duration_ms

    def take(self) -> tuple[Event, ...]:
        """The events since the last call."""
        self._inbox.look(self.listener)
        return (*self._inbox.take(), Clock(self._tape.now_ms))

    async def run(self) -> None:
        """Play at :attr:`speed` until the recording ends. An error stops the replay and becomes a
        ``Trouble`` event."""
        self._since_s = anyio.current_time()
        try:
            while not self._over:
                if self._speed <= 0:
                    await self._wait_for_speed()
                    self._since_s = anyio.current_time()
                    continue
                with anyio.move_on_after(TICK_S):
                    await self._wait_for_speed()
                now_s = anyio.current_time()
                step_ms = min(now_s - self._since_s, STEP_S_MAX) * 1000 * self._speed
                self._since_s = now_s
                await self.play(self._reached_ms + max(1, round(step_ms)))
        except (RecordingError, SnapshotError, ListenerStoppedError, TimeoutError) as error:
            self._over, self._speed = True, 0.0
            self._inbox.trouble("replay", str(error))

    async def _wait_for_speed(self) -> None:
        """Wait until the speed is changed."""
        await self._speed_changed.wait()
        self._speed_changed = anyio.Event()

    async def play(self, to_ms: int) -> None:
        """Play up to ``to_ms`` without delay, and return once everything is applied.

        Raises :class:`RecordingError` if the recording is inconsistent.
        """
        to_ms = min(to_ms, self._recording.duration_ms)
        grid_ms = (self._reached_ms // GRID_MS + 1) * GRID_MS
        waiting = 0
        while self._next is not None and self._next.at_ms <= to_ms:
            frame = self._next
            while frame.at_ms >= grid_ms:
                await self._settle(grid_ms)
                grid_ms += GRID_MS
                waiting = 0
            await self._put(frame)
            self._next = next(self._frames, None)
            waiting += 1
            if waiting >= FRAMES_MAX:
                await self._tape.settle(self._start_ms + frame.at_ms)
                waiting = 0
        await self._settle(to_ms)
        if to_ms >= self._recording.duration_ms and not self._over:
            self._over, self._speed = True, 0.0
            words = "the recording ends here"
            if self._recording.cut_off:
                words += ": it was cut off while it was recorded"
            self._inbox.add(Did(self._tape.now_ms, not self._recording.cut_off, words))

    @property
    def _start_ms(self) -> int:
        return self._recording.header.started_ms

    async def _settle(self, at_ms: int) -> None:
        """Wait until everything before ``at_ms`` is applied, and queue the resulting events. Raises
        :class:`RecordingError` if the listener could not apply a recorded slot."""
        await self._tape.settle(self._start_ms + at_ms)
        if self.listener.applied < self._delivered:
            raise RecordingError(
                f"{self._recording.path} is inconsistent: slot {self.listener.applied + 1} does "
                "not follow from the one before"
            )
        self._inbox.look(self.listener)
        self._inbox.add(Clock(self._tape.now_ms))  # so that silence is noticed at the recorded time
        self._reached_ms = at_ms

    async def _put(self, frame: Frame) -> None:
        at_ms = self._start_ms + frame.at_ms
        tape = self._tape
        match frame:
            case RunFrame(first=first, chain_before=chain, values=values):
                # Only delivered slots were recorded, so the last one counts as the newest commit.
                last = first + len(values) - 1
                tape.put(at_ms, (tape.voter, StreamRun(NO_BALLOT, first, chain, values, last, b"")))
                self._delivered = max(self._delivered, last)
            case TipFrame(voter=voter, tip=tip):
                tape.put(at_ms, (voter, _with_age(tip)))
            case ReportFrame(report=report):
                tape.put(at_ms, (0, report))
            case EventFrame(event=event):
                if isinstance(event, PastAwaited):  # the recorded past ends here
                    await tape.settle(at_ms)
                    self._inbox.members.begin(self.listener)
                    self._inbox.look(self.listener)
                # Use the frame's time, as for all other frames. That time is later than the event's
                # own, and a multiple of GRID_MS may lie between the two.
                tape.put(at_ms, msgspec.structs.replace(event, at_ms=at_ms))
            case SnapshotFrame(from_slot=from_slot, slot=slot, data=data):
                if from_slot >= 0:
                    await tape.settle(at_ms)
                    _, chain = read_header(data)
                    tape.offer(slot, chain, data)
                    tape.wake()
                    await self.listener.wait_applied(slot, JUMP_DEADLINE_S)
                    tape.withdraw()
                    self._delivered = slot
            case EndFrame():
                pass


def _with_age(tip: StreamTip) -> StreamTip:
    """``tip`` with an age, without which it would confirm nothing. In recordings of 0.5.0 and
    older, a voter reports only its last contact with a majority, and not if it votes alone."""
    digest = tip.digest
    if digest.age_ms is not None:
        return tip
    if tip.leading:
        age_ms = 0 if len(digest.heard_ms) == 1 else max(0, digest.quorum_age_ms)
    else:
        age_ms = digest.quorum_age_ms if digest.role == "follower" else NEVER
    return msgspec.structs.replace(tip, digest=msgspec.structs.replace(digest, age_ms=age_ms))


@asynccontextmanager
async def open_replay(
    recording: Path, *, directory: Path, speed: float = 1.0, at_ms: int = 0
) -> AsyncIterator[Feed]:
    """Play a recording.

    The part up to ``at_ms`` (milliseconds from the start) is applied and stored before the feed is
    yielded. The rest plays at ``speed``. ``directory`` must not hold a listener's DuckDB file yet.

    Raises :class:`~dashboard.recording.RecordingError` if the recording cannot be read, and
    ``ConfigError`` and ``StoreError`` like :func:`~dashboard.feed.open_feed`.
    """
    read = await anyio.to_thread.run_sync(Recording, recording)
    header = read.header
    if exists(directory / STORE_FILE):
        raise ConfigError(
            f"{directory} holds the store of a listener: a replay needs a directory of its own"
        )
    await anyio.to_thread.run_sync(_prepare, read, directory)
    tape: _Tape
    inbox = EventInbox(lambda: tape.now_ms)
    tape = _Tape(inbox.add, header.started_ms)
    tape.voter = header.cluster.voter_ids[0]
    inbox.add(Opened.of(header.started_ms, header.cluster, recording.name))
    opened = open_listener(
        header.cluster,
        None,
        name=header.listener,
        directory=directory,
        seed=0,
        network=tape,
        observer=inbox,
        options=ListenerOptions(learner=LearnerConfig("", (), far_behind_slots=0)),
    )
    with closing(read.frames()) as frames:
        async with following(opened, inbox) as (listener, tasks):
            feed = _Replay(read, frames, listener, tape, inbox)
            try:
                await feed.play(at_ms)
            except (SnapshotError, ListenerStoppedError, TimeoutError) as error:
                raise RecordingError(f"{recording} cannot be played: {error}") from error
            if listener.applied:
                await listener.wait_stored(listener.applied, JUMP_DEADLINE_S)
            feed.speed = speed
            tasks.start_soon(feed.run)
            yield feed


def _prepare(recording: Recording, directory: Path) -> None:
    """Create in ``directory`` the DuckDB file that the recorded listener started with. Does nothing
    if that listener started empty. Raises :class:`RecordingError` if the recorded state is damaged.
    """
    with closing(recording.frames()) as frames:
        first = next((each for each in frames if isinstance(each, SnapshotFrame | RunFrame)), None)
    if not isinstance(first, SnapshotFrame) or first.from_slot >= 0:
        return
    header = recording.header
    try:
        held = decode_snapshot(first.data)
        metadata = state_from(held.machine)
    except (SnapshotError, ValueError, msgspec.MsgspecError) as error:
        raise RecordingError(f"{recording.path} is damaged: its first state: {error}") from error
    store = Store.open(directory / STORE_FILE, header.cluster.cluster_id_bytes, header.listener)
    try:
        store.reset(held.slot, held.chain, held.genesis, held.sessions, metadata, held.eras)
    finally:
        store.close()
