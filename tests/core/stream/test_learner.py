"""The learner: order, uniqueness, repair, suppression, catch-up, and no endless waits."""

from __future__ import annotations

import itertools
import random
from collections import Counter

import msgspec
import pytest
from msgspec.structs import replace

from trex_paxos.core.chain import chain_run, chain_start
from trex_paxos.core.stream import learner
from trex_paxos.core.stream.learner import (
    REPAIR_ROUNDS_MAX,
    CatchupIn,
    HelperFailed,
    HelperHeard,
    Installed,
    LearnerConfig,
    RepairHeard,
    StreamIn,
    TimeIs,
    learn,
)
from trex_paxos.core.stream.turns import OVERRUN_MS, OVERRUN_TURNS_MS, QUEUED_MS, turns_ms
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    VOTER_ID_MAX,
    AskOther,
    CatchupEntries,
    ListenerDigest,
    RepairRequest,
    SignedTip,
    StreamRun,
    StreamTip,
    VoterDigest,
)

CLUSTER = b"c" * 16
CONFIG = LearnerConfig(name="one", voters=(1, 2, 3))
VALUES = tuple(b"\x97\x01value-%d" % n for n in range(1, 3001))
CHAINS = (chain_start(CLUSTER), *chain_run(chain_start(CLUSTER), 1, VALUES))
DIGEST = VoterDigest("leader", NO_BALLOT, 0, 0, 0, 0, 0, 0, "1")


def run(first: int, last: int, *, repair: bool = False, tip: int | None = None) -> StreamRun:
    tip = last if tip is None else tip
    values = VALUES[first - 1 : last]
    return StreamRun(NO_BALLOT, first, CHAINS[first - 1], values, tip, CHAINS[tip], repair)


def tip(slot: int, *, leading: bool = True) -> StreamTip:
    return StreamTip(NO_BALLOT, leading, slot, CHAINS[slot], DIGEST)


def entries(first: int, last: int, tip_slot: int) -> CatchupEntries:
    values = VALUES[first - 1 : last]
    return CatchupEntries(first, CHAINS[first - 1], values, signed(last), signed(tip_slot))


def signed(slot: int) -> SignedTip:
    return SignedTip(slot, CHAINS[slot], NO_BALLOT, 1, b"")


class Driven:
    """A learner driven by hand; remembers what it delivered, asked and counted."""

    def __init__(self, config: LearnerConfig = CONFIG, slot: int = 0) -> None:
        self.config = config
        self.state = learner.first_state(CLUSTER, slot, CHAINS[slot])
        self.start = slot
        self.delivered: list[bytes] = []
        self.requests: list[RepairRequest] = []
        self.catchup: list[learner.CatchupFrom] = []
        self.counters: dict[str, int] = {}
        self.wake_ms: int | None = None

    def take(self, event: learner.LearnerEvent) -> learner.LearnEffects:
        self.state, effects = learn(self.config, self.state, event)
        for piece in effects.deliver:
            assert piece.first == self.start + len(self.delivered) + 1, "in order, without a gap"
            self.delivered.extend(piece.values)
        self.requests.extend(effects.requests)
        self.catchup.extend(effects.catchup)
        for name in effects.counters:
            self.counters[name] = self.counters.get(name, 0) + 1
        self.wake_ms = effects.wake_ms
        return effects


def test_runs_in_order_are_delivered_at_once() -> None:
    one = Driven()
    one.take(StreamIn(1, run(1, 5), 0))
    one.take(StreamIn(1, run(6, 6), 1))
    assert tuple(one.delivered) == VALUES[:6]
    assert not one.requests and not one.catchup


def test_a_repeat_or_overlap_is_delivered_once() -> None:
    one = Driven()
    for first, last in ((1, 5), (1, 5), (3, 8), (8, 8)):
        one.take(StreamIn(1, run(first, last), 0))
    assert tuple(one.delivered) == VALUES[:8]
    assert one.counters["duplicate"] == 2


def test_an_early_run_waits_and_follows_the_one_it_needs() -> None:
    one = Driven()
    one.take(StreamIn(1, run(4, 6), 0))
    one.take(StreamIn(1, run(9, 9), 0))
    assert not one.delivered
    one.take(StreamIn(1, run(1, 3), 0))
    assert tuple(one.delivered) == VALUES[:6]
    one.take(StreamIn(1, run(7, 8), 0))
    assert tuple(one.delivered) == VALUES[:9]


def test_a_gap_asks_a_voter_that_does_not_lead_then_another_then_tcp() -> None:
    one = Driven()
    now = 0
    one.take(StreamIn(1, run(1, 1), now))
    for voter in (2, 3):
        one.take(StreamIn(voter, tip(5, leading=False), now))
    one.take(StreamIn(1, run(4, 5), now))
    while not one.catchup:
        assert one.wake_ms is not None and one.wake_ms > now and now < 500
        now = one.wake_ms
        one.take(TimeIs(now))
    assert [(r.first, r.last) for r in one.requests] == [(2, 3), (2, 3)]
    assert {r.responder for r in one.requests} == {2, 3}
    assert one.catchup[0].first == 2


def test_a_repair_closes_the_gap_and_is_counted_as_one() -> None:
    one = Driven()
    one.take(StreamIn(1, run(3, 4), 0))
    one.take(StreamIn(2, run(1, 2, repair=True, tip=4), 5))
    assert tuple(one.delivered) == VALUES[:4]
    assert one.counters["gap_opened"] == one.counters["gap_closed_by_repair"] == 1


def test_a_lost_last_datagram_is_noticed_by_the_heartbeat() -> None:
    one = Driven()
    one.take(StreamIn(1, run(1, 1), 0))
    one.take(StreamIn(1, tip(2), 100))
    one.take(TimeIs(100 + CONFIG.backoff_ms_max))
    assert [(r.first, r.last) for r in one.requests] == [(2, 2)]


def test_hearing_anothers_request_suppresses_ones_own() -> None:
    one = Driven()
    one.take(StreamIn(1, run(3, 3), 0))
    one.take(RepairHeard(RepairRequest("two", 2, 1, 2), 1))
    one.take(TimeIs(CONFIG.backoff_ms_max + 1))
    assert not one.requests
    assert one.counters["repair_suppressed"] == 1
    one.take(StreamIn(2, run(1, 2, repair=True), 12))
    assert tuple(one.delivered) == VALUES[:3]


def test_who_asks_again_and_again_puts_the_catch_up_off_by_two_rounds_only() -> None:
    one = Driven()
    one.take(StreamIn(1, run(3, 3), 0))
    for now in range(1, 1000):  # one every millisecond, of a listener that wants no repair
        one.take(RepairHeard(RepairRequest("two", 2, 1, 2), now))
        one.take(StreamIn(1, tip(3), now))  # the stream is not silent
        if one.catchup:
            break
    assert one.catchup and now <= 2 * CONFIG.repair_wait_ms + CONFIG.backoff_ms_max
    assert one.counters["repair_suppressed"] == REPAIR_ROUNDS_MAX


def test_far_behind_or_cold_goes_to_tcp_in_chunks_and_back_to_the_stream() -> None:
    one = Driven()
    one.take(StreamIn(1, tip(2900), 0))
    assert [asked.first for asked in one.catchup] == [1]
    voter = one.catchup[0].helper
    one.take(StreamIn(1, run(2901, 2902), 1))
    one.take(CatchupIn(voter, entries(1, 1500, 2902), 2))
    assert one.catchup[-1] == learner.CatchupFrom(voter, 1501)
    one.take(CatchupIn(voter, entries(1501, 2900, 2902), 3))
    assert tuple(one.delivered) == VALUES[:2902]
    assert one.state.catching is None
    one.take(StreamIn(1, run(2903, 2903), 4))
    assert len(one.delivered) == 2903


@pytest.mark.parametrize("answer", ["failed", "ask other", "nothing newer"])
def test_whatever_a_voter_answers_another_is_asked(answer: str) -> None:
    one = Driven()
    one.take(StreamIn(1, tip(2900), 0))
    asked = [one.catchup[0].helper]
    now = 0
    while len(set(asked)) < 3:
        match answer:
            case "failed":
                one.take(HelperFailed(asked[-1], now))
            case "ask other":
                one.take(CatchupIn(asked[-1], AskOther(0, "no"), now))
            case _:
                one.take(CatchupIn(asked[-1], entries(1, 0, 0), now))
        assert one.wake_ms is not None
        assert len(asked) < 9, "one that knows no more is asked for ever"
        now = one.wake_ms
        one.take(TimeIs(now))
        assert len(one.catchup) == len(asked) + 1, "asks again when it said it would"
        asked.append(one.catchup[-1].helper)


def test_a_quiet_stream_may_be_silent_for_two_pauses_longer_but_not_after_a_slot():
    one = Driven()
    slow = msgspec.structs.replace(DIGEST, pause_ms=960)
    for now_ms in (0, 960):
        one.take(StreamIn(1, msgspec.structs.replace(tip(0), digest=slow), now_ms))
    assert one.wake_ms == 960 + CONFIG.silence_ms + 2 * 960
    one.take(StreamIn(1, run(1, 1), 1_000))
    assert one.wake_ms == 1_000 + CONFIG.silence_ms
    one.take(StreamIn(1, msgspec.structs.replace(tip(1), digest=slow), 1_500))
    one.take(TimeIs(one.wake_ms))
    assert one.catchup and one.state.pause_ms == 0


@pytest.mark.parametrize("unfed_ms", [0, 500, 999, 1_000, 2_000])
def test_a_listener_without_a_feed_polls_without_waiting_for_the_leaders_pauses(unfed_ms):
    one = Driven()
    slow = msgspec.structs.replace(DIGEST, pause_ms=960)
    one.take(StreamIn(1, msgspec.structs.replace(tip(0), digest=slow), 0))
    one.take(learner.Unfed(unfed_ms))
    if unfed_ms < CONFIG.silence_ms:
        assert not one.catchup and one.wake_ms == CONFIG.silence_ms
        one.take(TimeIs(one.wake_ms))
    assert len(one.catchup) == 1


def test_a_silent_stream_is_replaced_by_tcp() -> None:
    one = Driven()
    one.take(TimeIs(0))
    assert one.wake_ms == CONFIG.silence_ms
    one.take(TimeIs(CONFIG.silence_ms))
    assert len(one.catchup) == 1
    one.take(CatchupIn(one.catchup[0].helper, entries(1, 0, 0), CONFIG.silence_ms + 5))
    assert one.state.catching is None
    one.take(TimeIs(2 * CONFIG.silence_ms + 5))
    assert len(one.catchup) == 2


def test_heartbeats_recorded_before_a_voter_restarted_do_not_hide_a_silence() -> None:
    one = Driven()
    old, new = (replace(tip(1), digest=replace(DIGEST, boot=boot)) for boot in (1, 2))
    one.take(StreamIn(1, run(1, 1), 0))
    one.take(StreamIn(1, new, 0))
    for now in range(0, 2 * CONFIG.silence_ms, 50):
        one.take(StreamIn(1, old, now))
    assert one.catchup and one.catchup[0].first == 2
    assert one.counters["earlier_boot"] == 40


def test_a_new_disk_is_heard_although_its_boot_number_is_lower() -> None:
    one = Driven()
    one.take(StreamIn(1, run(1, 1), 0))
    one.take(StreamIn(1, replace(tip(1), digest=replace(DIGEST, boot=7)), 0))
    one.take(StreamIn(1, run(2, 3), 0))  # the new disk leads, and its slots come before its tip
    for now in range(0, 2 * CONFIG.silence_ms, 50):
        one.take(StreamIn(1, replace(tip(3), digest=replace(DIGEST, boot=2)), now))
    assert not one.catchup, "the stream was never silent"
    assert "earlier_boot" not in one.counters


def test_a_snapshot_jump_continues_where_it_ends() -> None:
    one = Driven()
    one.take(StreamIn(1, tip(2900), 0))
    voter = one.catchup[0].helper
    state, effects = learn(one.config, one.state, Installed(2500, CHAINS[2500], 9))
    assert effects.catchup == (learner.CatchupFrom(voter, 2501),)
    assert state.slot == 2500


def test_what_came_early_is_delivered_when_a_snapshot_brings_the_slots_before_it() -> None:
    one = Driven()
    for first in (2491, 2501, 2511):
        one.take(StreamIn(1, run(first, first + 9), 0))
    assert not one.delivered
    state, effects = learn(one.config, one.state, Installed(2495, CHAINS[2495], 9))
    slots = [(piece.first, piece.last) for piece in effects.deliver]
    assert slots == [(2496, 2500), (2501, 2510), (2511, 2520)]
    assert (state.slot, state.chain, state.buffer) == (2520, CHAINS[2520], ())
    assert state.catching is None
    assert not effects.catchup, "nobody is asked for what is here"


def test_a_run_that_does_not_continue_the_chain_is_dropped_and_counted() -> None:
    one = Driven()
    one.take(StreamIn(1, run(1, 2), 0))
    forged = StreamRun(NO_BALLOT, 3, b"x" * 32, (b"\x97\x01evil",), 3, CHAINS[3])
    one.take(StreamIn(2, forged, 1))
    assert tuple(one.delivered) == VALUES[:2]
    assert one.counters["chain_mismatch"] == 1
    one.take(StreamIn(1, run(3, 3), 2))
    assert tuple(one.delivered) == VALUES[:3]


def test_the_buffer_is_bounded() -> None:
    config = LearnerConfig(name="small", voters=(1, 2, 3), buffer_slots_max=10)
    one = Driven(config)
    for first in range(3, 60, 2):
        one.take(StreamIn(1, run(first, first), 0))
    assert one.counters.get("buffer_full", 0) > 0
    assert sum(len(p.values) for p in one.state.buffer) <= 10


def test_a_stranger_is_not_listened_to() -> None:
    one = Driven()
    before = one.state
    one.take(StreamIn(9, run(1, 2), 0))
    assert one.counters == {"stranger": 1} and not one.delivered
    assert one.state.slot == before.slot and one.state.heard == before.heard


def test_a_tip_of_another_chain_is_counted() -> None:
    one = Driven()
    one.take(StreamIn(1, run(1, 2), 0))
    one.take(StreamIn(2, StreamTip(NO_BALLOT, False, 2, b"x" * 32, DIGEST), 1))
    assert one.counters["chain_mismatch"] == 1 and one.state.chain == CHAINS[2]


@pytest.mark.parametrize(
    ("first", "last", "suppressed"), [(1, 9, 1), (2, 2, 1), (3, 9, 0), (2, 1, 0)]
)
def test_only_a_request_for_all_of_ones_gap_suppresses_ones_own(first, last, suppressed) -> None:
    one = Driven()
    one.take(RepairHeard(RepairRequest("two", 2, 1, 2), 0))  # no gap yet
    one.take(StreamIn(1, run(1, 1), 0))
    one.take(StreamIn(1, run(3, 3), 0))
    one.take(RepairHeard(RepairRequest(CONFIG.name, 2, 2, 2), 1))  # its own
    assert "repair_suppressed" not in one.counters
    one.take(RepairHeard(RepairRequest("two", 2, first, last), 1))
    assert one.counters.get("repair_suppressed", 0) == suppressed


def test_only_the_voter_asked_is_heard_in_a_catch_up() -> None:
    one = Driven()
    one.take(CatchupIn(1, entries(1, 2, 2), 0))  # nobody was asked
    one.take(StreamIn(1, tip(2900), 0))
    asked = one.catchup[0].helper
    other = next(voter for voter in CONFIG.voters if voter != asked)
    before = one.state
    one.take(CatchupIn(other, entries(1, 1500, 2900), 1))
    one.take(HelperFailed(other, 2))
    assert not one.delivered and one.state.catching == before.catching


def test_a_catch_up_of_another_chain_is_asked_for_elsewhere() -> None:
    one = Driven()
    one.take(StreamIn(1, tip(2900), 0))
    asked = one.catchup[0].helper
    forged = CatchupEntries(1, b"x" * 32, VALUES[:5], signed(5), signed(2900))
    one.take(CatchupIn(asked, forged, 1))
    assert not one.delivered and one.state.catching.helper == 0
    assert one.wake_ms is not None
    one.take(TimeIs(one.wake_ms))
    assert one.catchup[-1].helper != asked


def test_a_snapshot_of_what_is_known_changes_nothing() -> None:
    one = Driven(slot=10)
    one.take(StreamIn(1, tip(10), 0))
    one.take(Installed(7, CHAINS[7], 1))
    assert (one.state.slot, one.state.chain) == (10, CHAINS[10])
    one.take(StreamIn(1, tip(20), 2))
    one.take(Installed(12, CHAINS[12], 3))
    assert one.state.slot == 12 and not one.catchup, "it caught up with nobody"


def test_a_stream_that_speaks_again_ends_a_catch_up_that_waits() -> None:
    one = Driven()
    one.take(TimeIs(0))
    one.take(TimeIs(CONFIG.silence_ms))
    asked = one.catchup[0].helper
    one.take(StreamIn(1, run(1, 1), CONFIG.silence_ms + 1))
    assert one.state.catching.helper == asked, "who was asked will answer"
    one.take(HelperFailed(asked, CONFIG.silence_ms + 2))
    assert one.state.catching is None and len(one.catchup) == 1


def test_backoff_is_short_for_few_of_many() -> None:
    """RFC 5401: of 1,000 listeners that miss the same datagram only a few ask in the first ms."""
    waits = [
        learner.repair_backoff_ms(LearnerConfig(name=f"n{i}", voters=(1,)), 7, 0)
        for i in range(1000)
    ]
    early = sum(wait <= min(waits) + 1 for wait in waits)
    assert max(waits) <= CONFIG.backoff_ms_max
    assert 1 <= early <= 12


@pytest.mark.parametrize("seed", range(40))
def test_random_loss_duplication_and_reorder_converge(seed: int) -> None:
    """Streams, repairs and TCP answers are lost; nothing is delivered twice, early or never."""
    chance = random.Random(seed)
    one = Driven(LearnerConfig(name=f"r{seed}", voters=(1, 2, 3), seed=seed))
    loss = chance.choice((0.05, 0.3, 0.7))
    pending: list[tuple[int, StreamRun | StreamTip]] = []
    sent, asked = 0, 0
    for now in range(6000):
        if sent < 600:
            last = min(600, sent + chance.randint(1, 4))
            pending.append((1, run(sent + 1, last)))
            sent = last
        elif chance.random() < 0.2:
            pending.append((1, tip(sent)))
        if pending and chance.random() < 0.8:
            sender, message = pending.pop(chance.randrange(min(4, len(pending))))
            if chance.random() >= loss:
                one.take(StreamIn(sender, message, now))
            if chance.random() < 0.1:
                pending.append((sender, message))
        for request in one.requests:
            assert request.responder != 1 or not one.state.heard, "the leader is not asked"
            if chance.random() >= loss:
                last = min(request.last, sent)
                repair = run(request.first, last, repair=True, tip=sent)
                pending.append((request.responder, repair))
        one.requests.clear()
        if len(one.catchup) > asked:
            asked = len(one.catchup)
            ask = one.catchup[-1]
            if chance.random() < 0.3:
                one.take(HelperFailed(ask.helper, now))
            else:
                one.take(
                    CatchupIn(ask.helper, entries(ask.first, min(sent, ask.first + 40), sent), now)
                )
        if one.wake_ms is not None and now >= one.wake_ms:
            one.take(TimeIs(now))
        if len(one.delivered) == 600:
            break
    assert tuple(one.delivered) == VALUES[:600]


@pytest.mark.parametrize("first", [-3, 0, 2**64 - 1])
def test_slots_that_cannot_be_are_dropped_and_counted(first: int) -> None:
    """Bytes from outside that decode: nothing is delivered, nothing raises."""
    config = learner.LearnerConfig("one", (1, 2, 3))
    before = learner.first_state(bytes(16))
    run = StreamRun(NO_BALLOT, first, bytes(32), (b"v",) * 9, 3, bytes(32))
    after, effects = learner.learn(config, before, learner.StreamIn(1, run, 1))
    assert (after.slot, effects.deliver) == (0, ())
    assert effects.counters == (("malformed",) if first < 1 else ())


# --- listeners that help ----------------------------------------------------------------------

KIND = tuple(VOTER_ID_MAX + n for n in range(1, 20))


def test_the_second_request_for_a_repair_names_a_listener_that_helps() -> None:
    one = Driven()
    one.take(StreamIn(2, tip(1, leading=False), 0))
    one.take(HelperHeard(KIND[0], True, 0))
    one.take(StreamIn(1, run(3, 3), 0))
    now = 0
    while len(one.requests) < 2:
        assert one.wake_ms is not None and not one.catchup
        now = one.wake_ms
        one.take(TimeIs(now))
    first, second = one.requests
    assert first.responder in CONFIG.voters and second.responder == KIND[0]
    one.take(StreamIn(0, run(1, 2, repair=True), now))
    assert tuple(one.delivered) == VALUES[:3]
    assert one.counters["gap_closed_by_repair"] == 1


@pytest.mark.parametrize("why", ["never heard", "not able any more", "silent for long"])
def test_without_a_helper_another_voter_is_named(why: str) -> None:
    one = Driven()
    if why != "never heard":
        one.take(HelperHeard(KIND[0], True, 0))
    if why == "not able any more":
        one.take(HelperHeard(KIND[0], False, 1))
    now = learner.HELPER_MS if why == "silent for long" else 1
    one.take(StreamIn(1, run(3, 3), now))
    while len(one.requests) < 2:
        assert one.wake_ms is not None and not one.catchup
        now = one.wake_ms
        one.take(TimeIs(now))
    assert {r.responder for r in one.requests} <= set(CONFIG.voters)


def test_helpers_remembered_are_few_and_the_newest() -> None:
    one = Driven()
    for now, instance in enumerate((*KIND, KIND[3])):
        one.take(HelperHeard(instance, True, now))
    held = [helper.instance for helper in one.state.helpers]
    assert len(held) == learner.HELPERS_MAX == len(set(held)) and held[-1] == KIND[3]


def test_catch_up_asks_all_voters_first_and_then_listeners_in_between() -> None:
    one = Driven()
    one.take(HelperHeard(KIND[0], True, 0))
    one.take(StreamIn(1, tip(2900), 0))
    now = 0
    while len(one.catchup) < 9:
        one.take(HelperFailed(one.catchup[-1].helper, now))
        assert one.wake_ms is not None
        now = one.wake_ms
        one.take(HelperHeard(KIND[0], True, now))
        one.take(TimeIs(now))
    asked = [ask.helper for ask in one.catchup]
    assert set(asked[:3]) == {1, 2, 3}
    assert asked[3::2] == [KIND[0]] * 3 and set(asked[4::2]) == {1, 2, 3}


@pytest.mark.parametrize("voters", [2, 3, 4, 7])
@pytest.mark.parametrize("helpers", [0, 1, 2, 3, 4])
def test_nobody_who_could_help_is_left_out(voters: int, helpers: int) -> None:
    """Perhaps one alone has what is missing, and it could not answer the first time."""
    one = Driven(LearnerConfig(name="one", voters=tuple(range(1, voters + 1))))
    everybody = {*one.config.voters, *KIND[:helpers]}
    one.take(StreamIn(1, tip(2900), 0))
    now = 0
    for _ in range(voters + 2 * max(voters, helpers)):
        for helper in KIND[:helpers]:
            one.take(HelperHeard(helper, True, now))
        one.take(HelperFailed(one.catchup[-1].helper, now))
        assert one.wake_ms is not None
        now = one.wake_ms
        one.take(TimeIs(now))
    assert {ask.helper for ask in one.catchup[voters:]} == everybody


def test_a_listener_gives_one_answer_and_then_it_is_a_voters_turn() -> None:
    """However little it gives, and however slowly: no listener can hold another up."""
    one = Driven()
    one.take(HelperHeard(KIND[0], True, 0))
    one.take(StreamIn(1, tip(2900), 0))
    now = 0
    while one.catchup[-1].helper != KIND[0]:
        one.take(HelperFailed(one.catchup[-1].helper, now))
        assert one.wake_ms is not None
        now = one.wake_ms
        one.take(TimeIs(now))
    one.take(CatchupIn(KIND[0], entries(1, 1, 2900), now))
    assert one.catchup[-1].helper in CONFIG.voters and one.catchup[-1].first == 2
    one.take(CatchupIn(one.catchup[-1].helper, entries(2, 500, 2900), now))
    assert one.catchup[-1].helper == one.catchup[-2].helper, "a voter goes on"


def test_a_listener_says_nothing_of_who_lives_and_leads() -> None:
    one = Driven()
    one.take(StreamIn(1, tip(1), 0))
    before = one.state
    one.take(StreamIn(0, run(1, 1, repair=True), 500))
    assert tuple(one.delivered) == VALUES[:1]
    assert (one.state.heard, one.state.heard_ms) == (before.heard, before.heard_ms)
    one.take(StreamIn(0, run(2, 2), 500))
    assert one.counters["stranger"] == 1 and len(one.delivered) == 1


def test_a_snapshot_offered_by_a_listener_is_one_answer_too() -> None:
    one = Driven()
    one.take(HelperHeard(KIND[0], True, 0))
    one.take(StreamIn(1, tip(2900), 0))
    now = 0
    while one.catchup[-1].helper != KIND[0]:
        one.take(HelperFailed(one.catchup[-1].helper, now))
        assert one.wake_ms is not None
        now = one.wake_ms
        one.take(TimeIs(now))
    one.take(Installed(100, CHAINS[100], now))
    assert one.catchup[-1].helper in CONFIG.voters and one.catchup[-1].first == 101


def test_early_runs_in_any_order_are_counted_while_they_wait_and_delivered_once():
    values = tuple(bytes(size) for size in range(2, 7))
    start = learner.first_state(CLUSTER)
    chains = (start.chain, *chain_run(start.chain, 1, values))
    config = LearnerConfig("a", (1,))
    runs = list(itertools.combinations(range(len(values) + 1), 2))
    for order in itertools.product(runs, repeat=3):
        state, delivered, came = start, (), set()
        for before, last in order:
            run = StreamRun(
                NO_BALLOT,
                before + 1,
                chains[before],
                values[before:last],
                5,
                chains[5],
                False,
                1,
                b"",
            )
            state, effects = learn(config, state, StreamIn(1, run, 0))
            delivered += tuple(value for each in effects.deliver for value in each.values)
            came.update(range(before, last))
            kept = [value for piece in state.buffer for value in piece.values]
            assert (state.buffer_slots, state.buffer_bytes) == (len(kept), sum(map(len, kept)))
            assert delivered == values[: min(set(range(6)) - came)], order


def left_out(slot: int, tip_slot: int) -> StreamTip:
    return replace(tip(tip_slot), digest=replace(DIGEST, left_out=slot))


def test_a_slot_that_was_left_out_of_the_stream_is_fetched_at_once() -> None:
    one = Driven(slot=4)
    one.take(StreamIn(1, left_out(5, 5), 0))
    assert [asked.first for asked in one.catchup] == [5]
    one.take(CatchupIn(one.catchup[0].helper, entries(5, 5, 5), 1))
    assert one.state.slot == 5 and not one.requests


def test_a_slot_that_was_left_out_is_remembered_until_it_is_here() -> None:
    one = Driven(slot=4)
    one.take(StreamIn(1, left_out(6, 6), 0))
    one.take(StreamIn(2, left_out(3, 6), 0))
    assert one.state.left_out == 6


@pytest.mark.parametrize("slot", [0, 4, 7])
def test_other_gaps_are_repaired_whatever_was_left_out(slot: int) -> None:
    one = Driven(slot=4)
    one.take(StreamIn(1, left_out(slot, 6), 0))
    one.take(TimeIs(CONFIG.backoff_ms_max))
    assert len(one.requests) == 1 and not one.catchup


# --- crowds -----------------------------------------------------------------------------------

CROWD = 6000
TURNS_MS = turns_ms(CROWD, len(CONFIG.voters))


def among(known: int, slot: int) -> StreamTip:
    return replace(tip(slot), digest=replace(DIGEST, listeners=ListenerDigest(known)))


def settled(name: str = "one", known: int = CROWD, upstream: int = 0) -> Driven:
    """A learner that is up to date at slot 1, at the time 0."""
    one = Driven(replace(CONFIG, name=name, upstream=upstream), slot=1)
    one.take(StreamIn(1, among(known, 1), 0))
    return one


def until_it_asks(one: Driven) -> int:
    """Let the time pass. Returns when it has asked for the next catch-up."""
    before = len(one.catchup)
    for _ in range(100):
        now = one.wake_ms
        if one.take(TimeIs(now)) and len(one.catchup) > before:
            return now
    raise AssertionError("it never asks")


def test_up_to_a_hundred_listeners_for_each_voter_are_no_crowd() -> None:
    assert [turns_ms(known, 5) for known in (0, 500, 501, 10_000)] == [0, 0, 1002, 20_000]
    assert until_it_asks(settled(known=300)) == CONFIG.silence_ms


def test_a_crowd_spreads_its_catch_ups_and_its_retries() -> None:
    crowd = [settled(f"n{number}") for number in range(200)]
    asked = [until_it_asks(one) for one in crowd]
    for one in crowd:
        one.take(HelperFailed(one.catchup[-1].helper, 50_000))
    again = [until_it_asks(one) for one in crowd]
    for times, since in ((asked, CONFIG.silence_ms), (again, 50_000)):
        assert since <= min(times) and max(times) <= since + TURNS_MS
        assert max(Counter(each // 1000 for each in times).values()) <= 25


def test_a_crowd_with_a_stale_stream_waits_a_whole_round_of_turns_on_average() -> None:
    waits_ms = []
    for number in range(200):
        one = settled(f"n{number}")
        now = until_it_asks(one)
        one.take(StreamIn(2, tip(1, leading=False), now, is_stale=True))
        one.take(CatchupIn(one.catchup[-1].helper, entries(2, 1, 1), now, is_stale=True))
        waits_ms.append(until_it_asks(one) - now)
    assert sum(waits_ms) / len(waits_ms) == pytest.approx(TURNS_MS, rel=0.15)


def test_a_new_listener_in_a_crowd_asks_at_once() -> None:
    one = Driven()
    one.take(StreamIn(1, among(CROWD, 2900), 0))
    assert one.catchup


def test_who_comes_to_follow_an_archive_does_not_wait_for_its_turn() -> None:
    one = settled()
    one.take(StreamIn(1, among(CROWD, 2900), 1))
    assert not one.catchup and one.state.gap is None, "it is too far behind for repairs"
    one.config = replace(one.config, upstream=2)
    one.take(TimeIs(2))
    assert [asked.helper <= VOTER_ID_MAX for asked in one.catchup] == [True]


def test_a_crowd_that_waits_for_its_turns_is_repaired_for_a_limited_time() -> None:
    one = settled()
    one.take(TimeIs(CONFIG.silence_ms))
    one.take(StreamIn(1, among(CROWD, 50), 1001))
    for now in range(1001, 2000):
        one.take(TimeIs(now))
    assert len(one.requests) == learner.CROWD_ROUNDS_MAX
    other = settled()
    other.take(TimeIs(CONFIG.silence_ms))
    other.take(StreamIn(1, among(CROWD, 50), 1001))
    other.take(StreamIn(2, run(2, 50, repair=True), 1002))
    assert other.state.catching is None and not other.catchup


def test_until_its_turn_it_asks_the_listener_that_it_follows() -> None:
    one = settled(upstream=KIND[0])
    one.take(TimeIs(CONFIG.silence_ms))
    assert not one.catchup, "a relay that is silent is not asked"
    turn_ms = one.state.catching.turn_ms
    one.take(StreamIn(1, among(CROWD, 2900), 1001))
    one.take(CatchupIn(KIND[0], entries(2, 9, 2900), 1002))
    assert one.catchup == [learner.CatchupFrom(KIND[0], first) for first in (2, 10)]
    one.take(HelperFailed(KIND[0], 1003))
    assert one.state.catching.turn_ms == turn_ms, "a relay cannot put off the voter's turn"
    one.take(StreamIn(1, among(CROWD, 2900), turn_ms))
    assert one.catchup[-1].helper in CONFIG.voters


def test_requests_of_one_round_count_once_and_the_next_round_has_a_back_off() -> None:
    due = set()
    for number in range(50):
        one = settled(f"n{number}")
        one.take(StreamIn(1, run(3, 3), 0))
        for name in "abc":
            one.take(RepairHeard(RepairRequest(name, 2, 2, 2), 0))
        assert one.state.gap.rounds == 1
        due.add(one.state.gap.due_ms)
    assert len(due) > 2 and min(due) >= CONFIG.repair_wait_ms


@pytest.mark.parametrize(("took_ms", "overrun"), [(OVERRUN_MS - 1, False), (OVERRUN_MS, True)])
def test_listeners_that_start_together_take_slow_failures_for_a_crowd(took_ms, overrun) -> None:
    longest = [0] * 5
    for number in range(50):
        one = Driven(replace(CONFIG, name=f"n{number}"))
        one.take(StreamIn(1, tip(2900), now := 0))
        for attempt in range(5):
            one.take(StreamIn(one.catchup[-1].helper, tip(2900), now))
            one.take(HelperFailed(one.catchup[-1].helper, failed := now + took_ms))
            now = until_it_asks(one)
            longest[attempt] = max(longest[attempt], now - failed)
    assert longest[0] == CONFIG.retry_ms, "one voter may be down"
    assert longest[4] <= OVERRUN_TURNS_MS
    assert (longest[4] > OVERRUN_TURNS_MS / 2) == overrun


RETRY_MS_MAX = CONFIG.retry_ms << learner.CATCHUP_BACKOFF_DOUBLINGS_MAX


def started(number: int, config: LearnerConfig = CONFIG) -> tuple[Driven, int]:
    """A new learner without a stream, and the time of its first request."""
    one = Driven(replace(config, name=f"n{number}"))
    one.take(TimeIs(0))
    return one, until_it_asks(one)


@pytest.mark.parametrize("answered", [False, True])
def test_voters_that_are_away_are_asked_as_often_as_ever(answered) -> None:
    for number in range(20):
        one, now = started(number)
        if answered:
            one.take(CatchupIn(one.catchup[-1].helper, entries(1, 1, 1), now))
            now = until_it_asks(one)
        for turn in range(10):
            if turn == 9:  # it is back, too late for this request
                one.take(StreamIn(one.catchup[-1].helper, tip(2900), now + 1900))
            one.take(HelperFailed(one.catchup[-1].helper, failed := now + 2000))
            now = until_it_asks(one)
            assert now - failed <= RETRY_MS_MAX


def test_voters_that_have_left_the_stream_are_no_sign_of_a_crowd() -> None:
    config = replace(CONFIG, voters=(1, 2, 3, 4, 5))
    for number in range(20):
        one, now = started(number, config)
        for voter in config.voters:
            one.take(StreamIn(voter, tip(2900), now))
        for _ in range(4):
            other = one.catchup[-1].helper % 5 + 1
            one.take(StreamIn(other, tip(2900), failed := now + 4000))
            one.take(HelperFailed(one.catchup[-1].helper, failed))
            now = until_it_asks(one)
            assert now - failed <= RETRY_MS_MAX


def test_without_a_stream_it_asks_for_the_tip_right_after_a_snapshot() -> None:
    one, now = started(0)
    one.take(Installed(100, CHAINS[100], now + 5000))
    assert one.catchup[1:] == [learner.CatchupFrom(one.catchup[0].helper, 101)]
    assert one.state.overrun_ms, "it was slow, which holds up only later polls"


@pytest.mark.parametrize(
    ("took_ms", "spread_ms"),
    [
        ([QUEUED_MS - 1] * 2, 0),
        ([0, QUEUED_MS], 0),
        ([0, QUEUED_MS, QUEUED_MS], OVERRUN_TURNS_MS // 3),
        ([QUEUED_MS], OVERRUN_TURNS_MS // 3),
        ([QUEUED_MS] * 2, OVERRUN_TURNS_MS),
    ],
)
def test_without_a_stream_it_polls_slow_archives_seldom_and_then_as_ever(took_ms, spread_ms):
    longest = [0] * 18
    for number in range(20):
        one, now = started(number)
        for poll, took in enumerate(took_ms + [0] * (18 - len(took_ms))):
            one.take(CatchupIn(one.catchup[-1].helper, entries(1, 1, 1), answered := now + took))
            now = until_it_asks(one)
            longest[poll] = max(longest[poll], now - answered - CONFIG.silence_ms)
    assert spread_ms / 2 <= max(longest) <= spread_ms and longest[-1] == 0


def test_a_stale_stream_counts_as_silent() -> None:
    one = Driven(slot=5)
    quiet = msgspec.structs.replace(tip(5), digest=msgspec.structs.replace(DIGEST, pause_ms=960))
    for now in range(0, 3000, 500):
        one.take(StreamIn(1, quiet, now))
    assert not one.catchup
    for now in (3000, 3500):
        one.take(StreamIn(1, tip(5, leading=False), now, is_stale=True))
    assert len(one.catchup) == 1


def test_polls_pass_over_a_stale_voter_and_try_it_again_later() -> None:
    one = Driven(slot=5)
    one.take(learner.TimeIs(0))
    asked = []
    while (now := one.wake_ms) < 1.5 * learner.STAND_IN_MS:
        for wanted in one.take(learner.TimeIs(now)).catchup:
            asked.append(wanted.helper)
            is_stale = wanted.helper == asked[0]
            one.take(learner.CatchupIn(wanted.helper, entries(6, 5, 5), now, is_stale))
    assert len(asked) > 80 and len(set(asked)) == 2
    assert asked.count(asked[0]) == 2


def test_a_stale_voter_gives_all_that_it_has() -> None:
    one = Driven()
    one.take(learner.TimeIs(0))
    (first,) = one.take(learner.TimeIs(1000)).catchup
    answer = learner.CatchupIn(first.helper, entries(1, 5, 9), 1001, is_stale=True)
    assert one.take(answer).catchup == (learner.CatchupFrom(first.helper, 6),)
