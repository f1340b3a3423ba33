"""The learner, which puts a lossy stream of committed slots in order, and requests missing slots.

The learner is pure: events carry the time as ``now_ms``, and randomness comes from a hash of (seed,
name, ...). It delivers slots in order, exactly once and without gaps, and each run of slots
continues the hash chain of the previous run.

Repair follows RFC 5401. When it sees a gap, the learner waits for a truncated exponential back-off
that is sized for a large group, and suppresses its request if another listener sends the same one.
Each request names one *helper* that should answer it: first a voter (the leader only if there is no
other), then an up-to-date listener.

The learner switches to catching up over TCP after REPAIR_ROUNDS_MAX unanswered rounds, when it is
far behind, when the stream is silent, or when a voter reports that it left a missing slot out of
the stream. It tries one voter after another until one succeeds. Once all voters have failed, it
also asks listeners between those attempts, for one response each. A listener cannot forge data,
because voters sign it, but only a voter is trusted to be fast.

A *stale* source counts as silent (rule A4 in ``freshness``). The learner therefore polls while the
stream comes only from voters without a majority, and moves on to the next voter after a stale
response.

If there are too many listeners to connect at the same time (a *crowd*, see ``turns``), a learner
that has been up to date waits for its turn before it asks a voter. Meanwhile it continues to
request repairs, and asks the listener that it follows by unicast.
"""

from __future__ import annotations

import hashlib
import math
from bisect import bisect_right
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.stream.turns import OVERRUN_MS, OVERRUN_TURNS_MS, QUEUED_MS, turns_ms
from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    AskOther,
    CatchupEntries,
    RepairRequest,
    StreamRun,
    StreamTip,
)

REPAIR_ROUNDS_MAX: Final = 2
"""Rounds of multicast repair for one gap before TCP; a suppressed round counts."""
CROWD_ROUNDS_MAX: Final = 8
"""Rounds of repair for one gap when listeners are too many to connect at once (``turns``). The
rounds continue during the catch-up.
"""
REPAIR_SLOTS_MAX: Final = 256
"""Maximum number of slots in one repair request."""
CATCHUP_BACKOFF_DOUBLINGS_MAX: Final = 5
HELPERS_MAX: Final = 8
"""Maximum number of listeners remembered as helpers; the most recently reported are kept."""
HELPER_MS: Final = 10_000
"""Milliseconds after a listener's report during which that listener may be asked for help."""
STAND_IN_MS: Final = 60_000
"""For this long, a voter that has answered after others had failed is asked first. Then the learner
tries its own voter again: otherwise a rolling restart would gather all listeners at one voter."""

_replace = msgspec.structs.replace


class LearnerConfig(msgspec.Struct, frozen=True):
    """A learner's settings. ``name`` and ``seed`` feed the hash for the back-off.

    ``backoff_ms_max`` is T and ``group_size`` the assumed size of the multicast group of RFC 5401
    (too large is safe, too small is not). ``repair_wait_ms`` is the wait for a repair,
    ``silence_ms`` the silence after which TCP replaces the stream, and ``retry_ms`` the first pause
    after a failed catch-up (later pauses double). ``upstream`` is the voter or listener that the
    learner follows by unicast, or 0. A quiet stream may be silent for ``silence_ms`` plus two of
    the leader's pauses.
    """

    name: str
    voters: tuple[int, ...]
    seed: int = 0
    backoff_ms_max: int = 10
    group_size: int = 1000
    repair_wait_ms: int = 40
    silence_ms: int = 1000
    retry_ms: int = 50
    buffer_slots_max: int = 8192
    buffer_bytes_max: int = 8 << 20
    far_behind_slots: int = 2000
    upstream: int = 0


class EarlyRun(msgspec.Struct, frozen=True, gc=False):
    """Consecutive slots from ``first`` that arrived early, and the hash chain before them."""

    first: int
    chain_before: bytes
    values: tuple[bytes, ...]

    @property
    def last(self) -> int:
        """The last slot of the run."""
        return self.first + len(self.values) - 1


class Gap(msgspec.Struct, frozen=True, gc=False):
    """A gap: slots up to ``last`` are missing. The next step is due at ``due_ms``. ``rounds``
    counts the repair requests sent or suppressed so far; the latest round began at ``round_ms``."""

    last: int
    due_ms: int
    rounds: int
    round_ms: int = 0


class CatchingUp(msgspec.Struct, frozen=True, gc=False):
    """A catch-up in progress.

    ``helper`` is the node that was asked at ``due_ms``, or 0 if the next node is to be asked at
    that time. No voter is asked before ``turn_ms``.
    """

    helper: int
    due_ms: int
    attempt: int
    turn_ms: int = 0


class Heard(msgspec.Struct, frozen=True, gc=False):
    """The time and content of the latest stream message from ``voter``. ``boot`` is the boot number
    in the voter's newest heartbeat, and ``heartbeat_tip`` is the newest committed slot in that
    heartbeat.
    """

    voter: int
    at_ms: int
    leading: bool
    tip: int
    boot: int = 0
    heartbeat_tip: int = 0


class Helper(msgspec.Struct, frozen=True, gc=False):
    """A listener that last reported at ``at_ms`` that it is up to date and serves others."""

    instance: int
    at_ms: int


class LearnerState(msgspec.Struct, frozen=True):
    """A learner's state.

    The learner has delivered up to ``slot``, where the chain is ``chain``. ``tip`` is the highest
    slot known to be committed.
    """

    slot: int
    chain: bytes
    tip: int = 0
    buffer: tuple[EarlyRun, ...] = ()
    gap: Gap | None = None
    catching: CatchingUp | None = None
    heard: tuple[Heard, ...] = ()
    heard_ms: int = -1
    """The time of the latest stream message or catch-up answer; -1 before the first event."""
    helpers: tuple[Helper, ...] = ()
    """Listeners that serve others, the most recently reported last."""
    buffer_slots: int = 0
    buffer_bytes: int = 0
    """Total size of the values in ``buffer``.

    The total is stored because summing thousands of runs takes longer than the time between two
    datagrams.
    """
    left_out: int = 0
    """The highest slot that a voter has left out of the stream."""
    crowd: int = 0
    """The number of listeners that the leader knows."""
    settled: bool = False
    """True if the learner has received the stream and been up to date at some time
    since starting.
    """
    overrun_ms: int = 0
    """The time over which a learner that is not yet ``settled`` spreads catch-ups, because archives
    were overrun. The time halves with each catch-up.
    """
    failures: int = 0
    """Requests that have failed since the last answer, although their voters were on the stream."""
    pause_ms: int = 0
    """The pause between heartbeats that the leader has announced; 0 after a slot or a silence."""
    stand_in: int = 0
    """The voter that is asked first until ``stand_in_until_ms``."""
    stand_in_until_ms: int = 0
    was_prompt: bool = False
    """True if the latest catch-up answer came promptly, with no sign of overrun archives."""


class StreamIn(msgspec.Struct, frozen=True, gc=False):
    """A stream message from voter ``sender``, or a listener's repair if ``sender`` is 0."""

    sender: int
    message: StreamRun | StreamTip
    now_ms: int
    is_stale: bool = False
    """True if the stream has brought no recent confirmation."""


class RepairHeard(msgspec.Struct, frozen=True, gc=False):
    """Another listener asked for a repair."""

    request: RepairRequest
    now_ms: int


class HelperHeard(msgspec.Struct, frozen=True, gc=False):
    """The listener ``instance`` has reported.

    ``able`` is True if that listener serves others and is up to date.
    """

    instance: int
    able: bool
    now_ms: int


class CatchupIn(msgspec.Struct, frozen=True, gc=False):
    """A catch-up answer from ``helper``, which is a voter's archive or a listener."""

    helper: int
    message: CatchupEntries | AskOther
    now_ms: int
    is_stale: bool = False
    """True if the answer is from a voter that has had no recent confirmation."""


class HelperFailed(msgspec.Struct, frozen=True, gc=False):
    """The catch-up request to ``helper`` failed or timed out."""

    helper: int
    now_ms: int


class Installed(msgspec.Struct, frozen=True, gc=False):
    """A snapshot at ``slot`` replaced the state; ``chain`` is the chain there."""

    slot: int
    chain: bytes
    now_ms: int


class Unfed(msgspec.Struct, frozen=True, gc=False):
    """The listener has lost the stream by unicast, and finds no new source at once."""

    now_ms: int


class TimeIs(msgspec.Struct, frozen=True, gc=False):
    """A clock event: the start, or a requested wake-up."""

    now_ms: int


LearnerEvent: TypeAlias = (
    StreamIn | RepairHeard | HelperHeard | CatchupIn | HelperFailed | Installed | Unfed | TimeIs
)


class CatchupFrom(msgspec.Struct, frozen=True, gc=False):
    """An effect: ask ``helper`` (a voter's archive, or above VOTER_ID_MAX a listener) for entries
    from ``first``. The caller must always respond with CatchupIn, HelperFailed or Installed. At
    most one request is outstanding."""

    helper: int
    first: int


class LearnEffects(msgspec.Struct, frozen=True, gc=False):
    """What the caller must do: ``deliver`` these runs in order, multicast ``requests``, start
    ``catchup``, send TimeIs at ``wake_ms`` (unless None), and increment each of ``counters``."""

    deliver: tuple[FixedRun, ...] = ()
    requests: tuple[RepairRequest, ...] = ()
    catchup: tuple[CatchupFrom, ...] = ()
    wake_ms: int | None = None
    counters: tuple[str, ...] = ()


def first_state(cluster_id: bytes, slot: int = 0, chain: bytes | None = None) -> LearnerState:
    """The state of a learner that has delivered up to ``slot``, by default nothing. ``chain`` is
    the hash chain at ``slot``; None for the start of the chain.
    """
    return LearnerState(slot=slot, chain=chain if chain is not None else chain_start(cluster_id))


def learn(
    config: LearnerConfig, state: LearnerState, event: LearnerEvent
) -> tuple[LearnerState, LearnEffects]:
    """Process one event; return the next state and the effects. Pure and total."""
    turn = _LearnerTurn(config, state, event.now_ms)
    match event:
        case StreamIn(sender=sender, message=message):
            turn.on_stream(sender, message, is_stale=event.is_stale)
        case RepairHeard(request=request):
            turn.on_repair_heard(request)
        case HelperHeard(instance=instance, able=able):
            turn.on_helper_heard(instance, able)
        case CatchupIn(helper=helper, message=message):
            turn.on_catchup(helper, message, is_stale=event.is_stale)
        case HelperFailed(helper=helper):
            turn.on_catchup_failed(helper)
        case Installed(slot=slot, chain=chain):
            turn.on_installed(slot, chain)
        case Unfed():
            # A4: the leader's pause no longer explains the silence, so the polls begin earlier.
            turn.set(pause_ms=0)
        case TimeIs():  # pragma: no branch - there is no other event
            pass
    turn.after()
    return turn.state, LearnEffects(
        tuple(turn.deliver),
        tuple(turn.requests),
        tuple(turn.catchup),
        turn.wake_ms(),
        tuple(turn.counters),
    )


def repair_backoff_ms(config: LearnerConfig, *what: object) -> int:
    """The random wait before a request, RFC 5401 §3.2.2: truncated exponential over 0..T for a
    group of R: ``T / L * ln(1 + u * (e^L - 1))`` with ``L = ln(R) + 1``.

    ``u`` is drawn from a hash of ``config`` and ``what``, so equal arguments give equal waits.
    """
    spread = math.log(config.group_size) + 1.0
    uniform = _hash(config, *what) / 2**64
    wait = config.backoff_ms_max / spread * math.log1p(uniform * math.expm1(spread))
    return int(wait)


def _hash(config: LearnerConfig, *what: object) -> int:
    text = ":".join(map(str, (config.seed, config.name, *what))).encode()
    return int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "big")


class _LearnerTurn:
    """The working state while one event is processed."""

    __slots__ = ("catchup", "config", "counters", "deliver", "now", "requests", "source", "state")

    def __init__(self, config: LearnerConfig, state: LearnerState, now_ms: int) -> None:
        self.config = config
        self.state = state
        self.now = now_ms
        self.source = "stream"
        self.deliver: list[FixedRun] = []
        self.requests: list[RepairRequest] = []
        self.catchup: list[CatchupFrom] = []
        self.counters: list[str] = []

    def set(self, **changes: Any) -> None:  # noqa: ANN401 - fields of the state
        self.state = _replace(self.state, **changes)

    # --- input ------------------------------------------------------------------------------

    def on_stream(self, sender: int, message: StreamRun | StreamTip, *, is_stale: bool) -> None:
        if sender == 0 and isinstance(message, StreamRun) and message.repair:
            # A listener's repair is no evidence of which voters are alive or leading.
            self.source = "repair"
            self.set(tip=max(self.state.tip, message.tip_slot))
            self.take(message.first, message.chain_before, message.values)
            return
        if sender not in self.config.voters:
            self.counters.append("stranger")
            return
        known = next((h for h in self.state.heard if h.voter == sender), None)
        boot, heartbeat_tip = (known.boot, known.heartbeat_tip) if known is not None else (0, 0)
        if isinstance(message, StreamTip):
            # A new disk counts boots from 1 again. Giving the disk a vote takes a slot, so the new
            # disk's tip is newer.
            if message.digest.boot < boot and message.tip_slot <= heartbeat_tip:
                self.counters.append("earlier_boot")  # a replay must not hide a silence
                return
            leading, boot, heartbeat_tip = message.leading, message.digest.boot, message.tip_slot
            if leading and message.digest.listeners.known != self.state.crowd:
                self.set(crowd=message.digest.listeners.known)
            if leading and message.digest.pause_ms != self.state.pause_ms:
                self.set(pause_ms=message.digest.pause_ms)
            if self.state.left_out < message.digest.left_out <= message.tip_slot:
                self.set(left_out=message.digest.left_out)
        elif message.repair:  # a repair does not show which voter leads
            leading = known is not None and known.leading
        else:
            leading = True
            if self.state.pause_ms:
                self.set(pause_ms=0)
        if is_stale:
            self.set(pause_ms=0)  # the learner has already waited for longer than the pause
        heard = Heard(sender, self.now, leading, message.tip_slot, boot, heartbeat_tip)
        if leading:
            others = tuple(
                _replace(h, leading=False) if h.leading else h
                for h in self.state.heard
                if h.voter != sender
            )
        else:
            others = tuple(h for h in self.state.heard if h.voter != sender)
        self.set(
            heard=tuple(sorted((*others, heard), key=lambda h: h.voter)),
            heard_ms=self.state.heard_ms if is_stale else self.now,  # A4
            tip=max(self.state.tip, message.tip_slot),
        )
        if isinstance(message, StreamRun):
            if message.repair:
                self.source = "repair"
            self.take(message.first, message.chain_before, message.values)
        elif message.tip_slot == self.state.slot and message.tip_chain != self.state.chain:
            self.counters.append("chain_mismatch")

    def take(self, first: int, chain_before: bytes, values: tuple[bytes, ...]) -> bool:
        """Deliver ``values``, the slots from ``first``, if they continue the hash chain, or buffer
        them if they are early. ``chain_before`` is the chain at ``first - 1``. Returns False on a
        chain mismatch, or if ``first`` is below 1. Duplicates, and early values that do not fit the
        buffer, are dropped with the result True.
        """
        if not values:
            return True
        if first < 1:  # slots start at 1, so no voter sent this
            self.counters.append("malformed")
            return False
        last = first + len(values) - 1
        if last <= self.state.slot:
            self.counters.append("duplicate")
            return True
        if first > self.state.slot + 1:
            self.keep(EarlyRun(first, chain_before, values))
            return True
        if not self.extend(first, chain_before, values):
            return False
        self.take_kept()
        return True

    def take_kept(self) -> None:
        """Deliver the buffered slots that now continue the hash chain."""
        held, taken = self.state.buffer, 0
        while taken < len(held) and (piece := held[taken]).first <= self.state.slot + 1:
            taken += 1
            self.count_kept(piece, -1)
            if piece.last > self.state.slot:
                self.extend(piece.first, piece.chain_before, piece.values)
        if taken:
            self.set(buffer=held[taken:])

    def count_kept(self, piece: EarlyRun, sign: int) -> None:
        self.set(
            buffer_slots=self.state.buffer_slots + sign * len(piece.values),
            buffer_bytes=self.state.buffer_bytes + sign * sum(map(len, piece.values)),
        )

    def extend(self, first: int, chain_before: bytes, values: tuple[bytes, ...]) -> bool:
        chains = chain_run(chain_before, first, values)
        skip = self.state.slot + 1 - first
        if (chains[skip - 1] if skip else chain_before) != self.state.chain:
            self.counters.append("chain_mismatch")
            return False
        run = FixedRun(self.state.slot + 1, self.state.chain, values[skip:], chains[skip:])
        self.deliver.append(run)
        self.set(slot=run.last, chain=run.chains[-1], tip=max(self.state.tip, run.last))
        return True

    def keep(self, piece: EarlyRun) -> None:
        held = self.state.buffer
        at = bisect_right(held, piece.first, key=lambda each: each.first)
        if at and piece.last <= held[at - 1].last:
            self.counters.append("duplicate")
            return
        slots = self.state.buffer_slots + len(piece.values)
        size = self.state.buffer_bytes + sum(map(len, piece.values)) if len(held) > 64 else 0
        if slots > self.config.buffer_slots_max or size > self.config.buffer_bytes_max:
            self.counters.append("buffer_full")
            return
        self.set(buffer=(*held[:at], piece, *held[at:]))
        self.count_kept(piece, 1)

    def on_repair_heard(self, request: RepairRequest) -> None:
        gap = self.state.gap
        if gap is None or request.listener == self.config.name:
            return
        if gap.rounds >= self.rounds_max():
            return  # TCP is next: repeated requests of others must not postpone it for ever
        if gap.rounds and self.now - gap.round_ms < self.config.repair_wait_ms // 2:
            return  # several listeners have asked in the same round
        if (
            request.first <= self.state.slot + 1
            and min(gap.last, self.asked_last()) <= request.last
        ):
            self.begin_round(gap, "repair_suppressed")

    def on_helper_heard(self, instance: int, able: bool) -> None:
        others = tuple(h for h in self.state.helpers if h.instance != instance)
        if able:
            others = (*others[-(HELPERS_MAX - 1) :], Helper(instance, self.now))
        self.set(helpers=others)

    def on_catchup(
        self, helper: int, message: CatchupEntries | AskOther, *, is_stale: bool
    ) -> None:
        catching = self.state.catching
        if catching is None or catching.helper != helper:
            return
        if isinstance(message, AskOther):
            self.on_catchup_failed(helper)
            return
        self.source = "catchup"
        before = self.state.slot
        self.time_answer(catching)
        self.set(tip=max(self.state.tip, message.tip.slot))
        if not is_stale:
            self.set(heard_ms=self.now)
        if not self.take(message.first, message.chain_before, message.values):
            self.on_catchup_failed(helper)
        elif is_stale and self.state.slot >= message.tip.slot:
            self.on_catchup_failed(helper)  # A4: other voters may have gone on
        elif self.state.slot >= self.state.tip:
            self.set(catching=None)
            if catching.attempt and helper <= VOTER_ID_MAX:
                self.set(stand_in=helper, stand_in_until_ms=self.now + STAND_IN_MS)
        elif self.state.slot == before:
            self.on_catchup_failed(helper)  # it has no newer slots
        elif helper <= VOTER_ID_MAX:
            self.ask(helper, 0)
        else:
            self.voters_turn()

    def time_answer(self, answered: CatchingUp) -> None:
        """After a slow answer to a catch-up request, spread later requests over a longer time: too
        many listeners may be connecting at once.

        Without a stream there is no other sign. A single slow answer may be a coincidence, and so
        counts less. After a prompt answer it does not count: one process has probably hung, and a
        long pause would let the copy grow old.
        """
        is_slow = self.now - answered.due_ms >= QUEUED_MS
        if is_slow and not self.state.heard and not self.state.was_prompt:
            again = self.state.overrun_ms > 0
            self.set(overrun_ms=OVERRUN_TURNS_MS if again else OVERRUN_TURNS_MS // 3)
        self.set(was_prompt=not is_slow and not self.state.overrun_ms)

    def voters_turn(self) -> None:
        """Continue the catch-up with a voter after one answer from a listener, which may be slow on
        purpose.
        """
        catching = self.state.catching
        assert catching is not None, "a listener was asked"
        self.set(catching=CatchingUp(0, self.now, catching.attempt + 1, catching.turn_ms))

    def on_catchup_failed(self, helper: int) -> None:
        catching = self.state.catching
        if catching is None or catching.helper != helper:
            return
        wait = self.config.retry_ms << min(catching.attempt, CATCHUP_BACKOFF_DOUBLINGS_MAX)
        turn_ms = catching.turn_ms
        if helper <= VOTER_ID_MAX:
            overrun_ms = 0
            if self.is_on_stream(helper):
                overrun_ms = self.overrun_ms(catching)
                self.set(failures=self.state.failures + 1)
            self.set(overrun_ms=max(self.state.overrun_ms, overrun_ms))
            turn_ms = self.turn_ms(max(self.retry_turns_ms(), overrun_ms))
        self.set(catching=CatchingUp(0, self.now + wait, catching.attempt + 1, turn_ms))

    def is_on_stream(self, voter: int) -> bool:
        """True if ``voter`` was heard lately.

        Failures of a silent voter are no sign of too many listeners: a machine that is off lets
        requests time out just as an overrun archive does.
        """
        since_ms = self.now - 3 * self.config.silence_ms
        return any(h.voter == voter and h.at_ms > since_ms for h in self.state.heard)

    def overrun_ms(self, failed: CatchingUp) -> int:
        """The time over which starting listeners spread their next catch-up requests, after the
        request ``failed``; 0 if they need not. One slow failure is no sign of too many listeners:
        that voter may just have started or stopped.
        """
        if self.state.settled or self.now - failed.due_ms < OVERRUN_MS:
            return 0
        return OVERRUN_TURNS_MS * min(self.state.failures, 3) // 3

    def turns_ms(self) -> int:
        """The time over which listeners spread their catch-up requests, if they are too many to
        connect at once; otherwise 0. Also 0 if this learner follows a voter by unicast.
        """
        return 0 if self.follows_archive() else turns_ms(self.state.crowd, len(self.config.voters))

    def retry_turns_ms(self) -> int:
        """The same after a request has failed.

        While the stream is stale (A4), all listeners may ask again and again. A turn comes after
        half of its time on average, so only twice the time keeps the archives at TURNS_PER_S.
        """
        is_stale = self.is_silent() and any(map(self.is_on_stream, self.config.voters))
        return self.turns_ms() * (2 if is_stale else 1)

    def follows_archive(self) -> bool:
        """True if this learner follows a voter's archive by unicast.

        Such followers need not wait before a catch-up: they are few, and all other listeners wait
        for them.
        """
        return 0 < self.config.upstream <= VOTER_ID_MAX

    def turn_ms(self, within_ms: int) -> int:
        """A random time within the next ``within_ms``."""
        return self.now + _hash(self.config, "turn", self.now) % (within_ms + 1)

    def on_installed(self, slot: int, chain: bytes) -> None:
        self.source = "catchup"
        catching, knows_tip = self.state.catching, self.state.tip > 0
        helper = catching.helper if catching else 0
        if catching and helper:
            self.time_answer(catching)
        if slot > self.state.slot:
            self.set(slot=slot, chain=chain, tip=max(self.state.tip, slot))
            self.set(heard_ms=self.now)
            self.take_kept()
        if knows_tip and self.state.slot >= self.state.tip:
            self.set(catching=None)
        elif 0 < helper <= VOTER_ID_MAX:
            self.ask(helper, 0)
        elif helper:
            self.voters_turn()

    # --- what is missing --------------------------------------------------------------------

    def after(self) -> None:
        """After each event: close, open or advance the gap and the catch-up."""
        state = self.state
        if state.heard_ms < 0:
            self.set(heard_ms=self.now)
        gap = state.gap
        if gap is not None and state.slot >= gap.last:
            if gap.rounds or self.source != "stream":  # else a datagram was merely in flight
                if not gap.rounds:
                    self.counters.append("gap_opened")
                self.counters.append(f"gap_closed_by_{self.source}")
            self.set(gap=None)
        if not state.settled and state.heard and state.slot >= state.tip > 0:
            self.set(settled=True)
        if state.pause_ms and self.is_silent():
            self.set(pause_ms=0)  # without a stream, poll the voters as often as ever
        catching = self.state.catching
        if catching is None:
            if self.is_silent() or self.far_behind() or self.repair_failed():
                turn_ms = self.turn_ms(self.turns_ms() if state.settled else state.overrun_ms)
                self.set(overrun_ms=state.overrun_ms // 2)
                self.tend_catchup(CatchingUp(0, self.now, 0, turn_ms))
        elif catching.helper == 0:
            if state.slot >= state.tip and not self.is_silent():
                self.set(catching=None)
            else:
                self.tend_catchup(catching)
        if self.repairs():
            self.tend_gap()

    def tend_catchup(self, waiting: CatchingUp) -> None:
        self.set(catching=waiting)
        if self.now < waiting.due_ms:
            return
        if self.now >= waiting.turn_ms or self.follows_archive():
            self.ask(self.next_helper(waiting.attempt), waiting.attempt)
        elif self.config.upstream > VOTER_ID_MAX and not self.is_silent():
            self.ask(self.config.upstream, waiting.attempt, waiting.turn_ms)

    def repair_failed(self) -> bool:
        """True if the rounds of repair that come before a catch-up are over."""
        gap = self.state.gap
        return gap is not None and gap.rounds >= REPAIR_ROUNDS_MAX and self.now >= gap.due_ms

    def rounds_max(self) -> int:
        return CROWD_ROUNDS_MAX if self.turns_ms() else REPAIR_ROUNDS_MAX

    def repairs(self) -> bool:
        """True if the learner may request repairs.

        Listeners that are too many to connect at once request repairs during a catch-up too,
        because one multicast repair serves them all.
        """
        if self.state.catching is None:
            return True
        gap = self.state.gap
        has_rounds = gap is None or gap.rounds < CROWD_ROUNDS_MAX
        return has_rounds and self.turns_ms() > 0 and not self.far_behind()

    def silent_from_ms(self) -> int:
        """When the stream counts as silent if nothing arrives. One heartbeat may always be lost."""
        return self.state.heard_ms + self.config.silence_ms + 2 * self.state.pause_ms

    def is_silent(self) -> bool:
        return self.now >= self.silent_from_ms()

    def far_behind(self) -> bool:
        """True if repairs cannot close the gap: too many slots are missing, or a missing value is
        too large for the stream.
        """
        state = self.state
        return state.tip - state.slot > self.config.far_behind_slots or state.slot < state.left_out

    def tend_gap(self) -> None:
        state, config = self.state, self.config
        if state.slot >= state.tip:
            return
        last = state.buffer[0].first - 1 if state.buffer else state.tip
        gap = state.gap
        if gap is None:
            wait = repair_backoff_ms(config, state.slot, 0)
            self.set(gap=Gap(last, self.now + wait, 0))
            return
        if self.now < gap.due_ms:
            return
        self.requests.append(
            RepairRequest(
                config.name, self.responder(gap.rounds), state.slot + 1, self.asked_last()
            )
        )
        self.begin_round(gap, "repair_requested")

    def begin_round(self, gap: Gap, counter: str) -> None:
        """Begin a round of repair for ``gap``: wait for the repair, and then for a new back-off.
        ``counter`` names the metric to increment.

        A request that was left out, because another listener has sent it, gets a back-off too.
        Otherwise all listeners that heard the same request would send their next request at the
        same moment.
        """
        if not gap.rounds:
            self.counters.append("gap_opened")
        self.counters.append(counter)
        backoff_ms = repair_backoff_ms(self.config, self.state.slot, gap.rounds + 1)
        due_ms = self.now + self.config.repair_wait_ms + backoff_ms
        self.set(gap=Gap(gap.last, due_ms, gap.rounds + 1, self.now))

    def asked_last(self) -> int:
        """The last slot to request: the end of the gap, within the limit of one request."""
        state = self.state
        hole = state.buffer[0].first - 1 if state.buffer else state.tip
        return min(hole, state.slot + REPAIR_SLOTS_MAX)

    def responder(self, round_: int) -> int:
        """The id of the node to ask in round ``round_`` of a repair: a recently active voter that
        has the slots and does not lead. In the next round, a listener or another voter.
        """
        state, config = self.state, self.config
        helper = self.helper(round_) if round_ % 2 else 0
        if helper:
            return helper
        leaders = {h.voter for h in state.heard if h.leading}
        fresh = [
            h.voter
            for h in state.heard
            if not h.leading and self.now - h.at_ms < 3 * config.silence_ms and h.tip > state.slot
        ]
        choices = fresh or [v for v in config.voters if v not in leaders] or list(config.voters)
        return choices[(_hash(config, state.slot) + round_) % len(choices)]

    def helper(self, turn: int) -> int:
        """The instance id of a listener that has recently offered help; 0 if there is none.
        ``turn`` chooses among several.
        """
        fresh = [h.instance for h in self.state.helpers if self.now - h.at_ms < HELPER_MS]
        if not fresh:
            return 0
        return fresh[(_hash(self.config, self.state.slot) + turn) % len(fresh)]

    def next_helper(self, attempt: int) -> int:
        """The id of the node to ask for catch-up after ``attempt`` earlier attempts: each voter in
        turn and, once all were tried, a listener before each voter.
        """
        voters = self.config.voters
        more = attempt - len(voters)
        if more >= 0 and (helper := self.helper(more // 2)):
            if more % 2 == 0:
                return helper
            attempt = len(voters) + more // 2  # else every other one of an even number is left out
        first = _hash(self.config, "catchup")
        if self.now < self.state.stand_in_until_ms and self.state.stand_in in voters:
            first = voters.index(self.state.stand_in)
        return voters[(first + attempt) % len(voters)]

    def ask(self, helper: int, attempt: int, turn_ms: int = 0) -> None:
        self.set(catching=CatchingUp(helper, self.now, attempt, turn_ms))
        if not attempt:
            self.set(failures=0)
        self.catchup.append(CatchupFrom(helper, self.state.slot + 1))

    def wake_ms(self) -> int:
        """The next wake-up: the earliest deadline of the gap, the catch-up and the silence."""
        state = self.state
        catching = state.catching
        if catching is None:
            wake = self.silent_from_ms()
        elif catching.helper:
            wake = self.now + self.config.silence_ms
        else:
            wake = catching.due_ms if self.now < catching.due_ms else catching.turn_ms
        if state.gap is not None and self.repairs():
            wake = min(wake, state.gap.due_ms)
        return max(self.now + 1, wake)
