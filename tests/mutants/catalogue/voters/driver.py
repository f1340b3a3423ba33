# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``voters/driver/``."""

from tests.mutants.tree import one

CONNECTION_STATE = "voters/driver/connection_state.py"
DISPATCHER = "voters/driver/dispatcher.py"
LEADER_CONNECTION = "voters/driver/leader_connection.py"
DRIVER = "voters/driver/driver.py"
PIPELINE = "voters/driver/pipeline.py"

MUTANTS = (
    one(
        "slow-reader-misses-a-loss",
        "a reader of the states misses no LOST, however slow it is",
        CONNECTION_STATE,
        "            if self._losses != record.losses:\n",
        "            if self._losses > record.losses:\n",
        "voters/driver/test_connection_state.py::test_a_slow_reader_gets_the_newest_state_and_misses_no_loss",
        dies_of="TimeoutError",
    ),
    one(
        "only-the-first-status-says-who-votes",
        "a client that stays with one leader hears of new voters",
        LEADER_CONNECTION,
        "            self._topology.update(reply)\n            return None if reply.role",
        "            return None if reply.role",
        "voters/client/test_change_voters.py::test_an_idle_client_asks_now_and_then",
        dies_of="TimeoutError",
    ),
    one(
        "unreadable-command-is-queued",
        "a command that no voter could read is refused before it is queued",
        DRIVER,
        '        command = _checked_bytes(command, "command", COMMAND_BYTES_MAX)\n',
        "",
        "voters/client/test_client.py::test_a_call_that_no_voter_could_read_fails_at_once_and_disturbs_no_other",
        dies_of="ExceptionGroup",
    ),
    one(
        "time-stood-still-counts-as-silence",
        "a client that stood still itself asks before it calls a leader silent",
        LEADER_CONNECTION,
        "            elif not self._pinged:\n",
        "            elif not self._pinged and silent_s < silence_s:\n",
        "voters/client/test_client.py::test_a_client_that_stood_still_asks_before_it_calls_the_leader_silent",
    ),
    one(
        "refusals-put-off-what-is-to-be-sent-for-ever",
        "what was refused during a pause prolongs no pause",
        LEADER_CONNECTION,
        "        if self._pause_timer is None:\n",
        "        if self._pause_timer is None or self._pause_timer.cancel() is None:\n",
        "voters/client/test_client.py::test_refusals_that_trickle_in_stop_nothing_else",
    ),
    one(
        "pauses-grow-though-reads-are-answered",
        "pauses begin small again once something is answered",
        LEADER_CONNECTION,
        "            self._backoff_s = self._pacing.pause_s_min\n            request.reply",
        "            request.reply",
        "voters/client/test_client.py::test_a_read_that_is_answered_ends_the_growth_of_pauses",
    ),
    one(
        "asks-of-nobody-pile-up",
        "what nobody waits for any more is forgotten while no voter leads",
        DISPATCHER,
        "        self._queue = deque(request for request in self._queue if not request.given_up)\n        return bool(self._queue) or",
        "        return any(not request.given_up for request in self._queue) or",
        "voters/client/test_client.py::test_what_nobody_waits_for_any_more_is_forgotten",
        dies_of="TimeoutError",
    ),
    one(
        "silence-is-forgotten-with-the-asker",
        "a voter owes an answer to who gave up too: else short deadlines keep a client with a mute one",
        LEADER_CONNECTION,
        "            request.maybe_done = True\n            self._unanswered = True\n",
        "            request.maybe_done = True\n",
        "voters/client/test_client.py::test_who_asks_with_short_deadlines_leaves_a_mute_leader",
        dies_of="TimeoutError",
    ),
    one(
        "silence-of-an-idle-leader-is-missed",
        "an idle client that is asked for its state notices that its leader is gone",
        LEADER_CONNECTION,
        " + self._pacing.look_s\n            self._unanswered = True\n",
        " + self._pacing.look_s\n",
        "voters/driver/test_connection_state.py::test_an_idle_client_notices_a_leader_that_fell_silent_or_leads_no_more",
        dies_of="TimeoutError",
    ),
    one(
        "a-cancelled-command-counts-as-never-sent",
        "a cancelled command that was sent may be applied, and the program can find that out",
        DRIVER,
        "            if not self._give_up(ticket):\n",
        "            if self._give_up(ticket):\n",
        "voters/client/test_client.py::test_a_cancelled_command_may_be_applied_or_surely_not",
    ),
    one(
        "own-write-is-not-seen",
        "a local read is as of the slot that was asked for, or a later one",
        DRIVER,
        "            if answer.slot >= at_least:\n                return",
        "            if answer.slot >= 0:\n                return",
        "voters/driver/test_local_reads.py::test_one_sees_ones_own_writes_at_a_voter_that_is_late",
    ),
    one(
        "bounced-commands-overtake",
        "a bounced copy stops all behind it, which go again in order",
        PIPELINE,
        "        self._ready = deque(everything[place] for place in sorted(everything))\n",
        "        self._ready = deque(everything[place] for place in sorted(everything, reverse=True))\n",
        "voters/driver/test_pipeline.py::test_a_bounced_copy_stops_all_behind_it_which_go_again_in_order",
    ),
    one(
        "maybe-applied-moves-to-a-new-session",
        "a retried command ends as unknown when its session expired",
        PIPELINE,
        "        if call.copies or self.pinned:\n            self._finish(call, reply)\n",
        "        if self.pinned:\n            self._finish(call, reply)\n",
        "voters/driver/test_pipeline.py::test_a_retried_command_ends_as_unknown_when_its_session_expired",
    ),
    one(
        "maybe-applied-is-given-up-as-never",
        "what may be proposed is not given up as surely not",
        PIPELINE,
        "        if call.copies or self.pinned:\n            return False\n",
        "        if self.pinned:\n            return False\n",
        "voters/driver/test_pipeline.py::test_giving_up_what_may_be_proposed_keeps_it_going",
    ),
    one(
        "given-up-blocks-all-behind-it",
        "a command given up uses its sequence up",
        PIPELINE,
        "        self._fill(call)\n        return True\n",
        "        return True\n",
        "voters/driver/test_pipeline.py::test_giving_up_what_was_refused_fills_its_sequence_with_a_skip",
    ),
    one(
        "resent-under-a-new-sequence",
        "after a cut a command goes again under the same sequence",
        PIPELINE,
        "        self._again(self._waiting())\n",
        "        self._queue.extendleft(reversed(self._waiting()))\n        self._pending.clear()\n",
        "voters/driver/test_pipeline.py::test_after_a_cut_everything_unanswered_goes_again_under_the_same_sequence",
    ),
)
