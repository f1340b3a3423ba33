"""Mutants of the age clock (``trex_core/stream/freshness.py``), which its simulation notices."""

from tests.mutants.tree import one

FRESHNESS = "trex_core/stream/freshness.py"
LEARNER = "trex_core/stream/learner.py"
UNICAST = "listeners/source/unicast.py"
VOTER_AGE = "voters/server/voter_age.py"
_TESTS = "simulation/test_staleness.py::"
_SHORT_LOG = (
    "core/stream/test_freshness.py::test_a_log_that_ends_before_the_copy_began_confirms_nothing"
)

MUTANTS = (
    one(
        "ring-age-leader-confirms-itself",
        "A1: only a majority confirms a leader",
        VOTER_AGE,
        "return self._began_ms(ticks_ago=state.tick - role.quorum_tick)",
        "return now_ms",
        _TESTS + "test_a_voter_that_has_hung_does_not_take_old_datagrams_for_new[leader]",
    ),
    one(
        "ring-age-counts-in-ticks",
        "A1: the time for which a leader has hung counts",
        VOTER_AGE,
        "return self._began_ms(ticks_ago=state.tick - role.quorum_tick)",
        "return now_ms - self._tick_ms * (state.tick - role.quorum_tick)",
        _TESTS + "test_a_voter_that_has_hung_does_not_take_old_datagrams_for_new[leader]",
    ),
    one(
        "ring-age-from-a-shorter-log",
        "a log that ends before the copy began confirms nothing",
        FRESHNESS,
        "is_ahead = slot < max(self._first_slot, self._slot - ANCHORS_MAX + 1)",
        "is_ahead = slot < self._slot - ANCHORS_MAX + 1",
        _SHORT_LOG + "[99-False-heartbeat]",
    ),
    one(
        "ring-age-ignores-a-lagging-follower",
        "a follower whose tip lags behind the copy still confirms it",
        FRESHNESS,
        "is_ahead = slot < max(self._first_slot, self._slot - ANCHORS_MAX + 1)",
        "is_ahead = slot < self._slot",
        _SHORT_LOG + "[110-True-poll]",
    ),
    one(
        "ring-age-from-a-log-too-short-to-compare",
        "a log that ended before the oldest kept hash confirms nothing until it reaches the copy",
        FRESHNESS,
        "self._first_slot = self._slot",
        "pass",
        _TESTS + "test_voters_that_were_formatted_again_do_not_confirm_a_running_listener",
    ),
    one(
        "ring-is-ahead-of-a-stale-voter",
        "the short log of a voter that is cut off is no sign that the voters were formatted again",
        FRESHNESS,
        "if age_ms <= self._stale_ms:  # a voter that is cut off has a short log too",
        "if True:",
        _TESTS + "test_the_short_log_of_a_cut_voter_does_not_make_a_listener_seem_ahead",
    ),
    one(
        "ring-age-of-a-slot-not-reached",
        "A2: a confirmation counts once its slot is reached",
        FRESHNESS,
        "if slot <= self._slot:",
        "if True:",
        _TESTS + "test_both_rules_hold[cut-follower-writes]",
    ),
    one(
        "ring-age-of-a-tip-that-waited",
        "A3: the time that a tip has waited counts",
        FRESHNESS,
        "at_ms = sent_ms - age_ms",
        "at_ms = now_ms - age_ms",
        _TESTS + "test_both_rules_hold[suspended-listeners-writes]",
    ),
    one(
        "ring-age-of-a-first-tip",
        "A3: the first tips of a voter may have waited too",
        FRESHNESS,
        "return self._started_ms\n",
        "return now_ms\n",
        _TESTS + "test_the_first_heartbeat_of_a_voter_may_have_waited_too",
    ),
    one(
        "ring-age-of-a-heartbeat-that-waited",
        "A3: the time that a heartbeat has waited for a follower counts",
        VOTER_AGE,
        "ticks_ago=self._backlog_ticks",
        "ticks_ago=0",
        _TESTS + "test_a_voter_that_has_hung_does_not_take_old_datagrams_for_new[follower]",
    ),
    one(
        "ring-age-in-an-answer-is-ignored",
        "an answer is no newer than its voter",
        FRESHNESS,
        "at_ms = asked_ms - age_ms",
        "at_ms = asked_ms",
        _TESTS + "test_both_rules_hold[hung-leader-writes]",
    ),
    one(
        "ring-age-stale-stream-counts",
        "A4: a stale stream counts as silent",
        LEARNER,
        "self.state.heard_ms if is_stale else self.now",
        "self.now",
        _TESTS + "test_both_rules_hold[cut-minority-writes]",
    ),
    one(
        "ring-age-stale-voter-is-asked-again",
        "A4: a poll goes on to the next voter after a stale one",
        FRESHNESS,
        "if age_ms > self._stale_ms:",
        "if False:",
        _TESTS + "test_both_rules_hold[hung-leader-rest]",
    ),
    one(
        "ring-age-stale-feed-is-kept",
        "A5: a listener leaves a stale feed",
        UNICAST,
        "if self._freshness.must_leave_feed:",
        "if False:",
        _TESTS + "test_listeners_leave_a_cut_voter_and_then_need_no_polls[rest]",
    ),
    one(
        "ring-age-feed-is-left-for-nothing",
        "A5: without a majority, listeners keep their feeds",
        UNICAST,
        "if self._freshness.must_leave_feed:",
        "if self._freshness.is_stream_stale(clock_ms()):",
        _TESTS + "test_listeners_keep_their_feeds_while_no_voter_has_a_majority",
    ),
    one(
        "ring-age-late-answer-slows-polls",
        "one late answer does not let a ring grow old",
        LEARNER,
        " and not self.state.was_prompt",
        "",
        _TESTS + "test_one_late_answer_does_not_slow_the_polls",
    ),
    one(
        "ring-age-quiet-stream-is-stale",
        "a calm day has no polls",
        FRESHNESS,
        "self._stream_ms = max(self._stream_ms, at_ms)",
        "pass",
        _TESTS + "test_a_calm_day_has_no_polls_and_no_change_of_feed[0]",
    ),
    one(
        "heartbeat-without-age-confirms",
        "a heartbeat without an age confirms nothing",
        FRESHNESS,
        "return NEVER if tip.digest.age_ms is None else",
        "return 0 if tip.digest.age_ms is None else",
        "core/stream/test_freshness.py::test_a_heartbeat_without_an_age_confirms_nothing[leader]",
    ),
)
