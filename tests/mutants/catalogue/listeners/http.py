"""Mutants of the files in ``listeners/http/``."""

from tests.mutants.tree import one

EVENTS = "listeners/http/events.py"
HISTORY = "listeners/http/history.py"
RESOURCES = "listeners/http/resources.py"
WATCH = "listeners/http/watch.py"

MUTANTS = (
    one(
        "http-gap-is-not-said",
        "a stream that cannot go on from where its client was begins with the whole state",
        EVENTS,
        "NotStoredError:\n                        changes = None\n",
        "NotStoredError:\n                        pass\n",
        "listeners/http/test_http.py::test_a_client_goes_on_without_a_gap_after_a_restart_from_a_snapshot",
    ),
    one(
        "http-jump-is-a-change",
        "a jump is a reset for every follower",
        EVENTS,
        "case SlotChanges(slot, changed, writer, caller):",
        "case SlotChanges(slot, changed) | Reset(_, slot, changed):\n"
        + 20 * " "
        + "writer = caller = None",
        "listeners/http/test_http.py::test_a_jump_is_a_reset_for_every_follower",
    ),
    one(
        "http-history-begins-later",
        "a gap that the store has only in part is a reset",
        HISTORY,
        "        if kept_from > first:\n",
        "        if False:\n",
        "listeners/http/test_history.py::test_a_gap_that_is_not_stored_or_too_long_is_a_reset",
    ),
    one(
        "http-history-removed-meanwhile",
        "each query checks that the store still has the beginning of its page",
        HISTORY,
        "    AND (SELECT history_from_slot FROM listener) <= {first}\n",
        "",
        "listeners/http/test_history.py::test_history_that_is_removed_between_two_queries_is_a_reset",
    ),
    one(
        "http-changed-is-304",
        "what has changed is sent again",
        RESOURCES,
        "<= slot and not await watch.touched(tag, touches):\n",
        "<= slot:\n",
        "listeners/http/test_http.py::test_what_has_not_changed_since_the_slot_of_its_tag_is_not_sent_again",
    ),
    one(
        "http-goes-back-in-time",
        "an answer is not older than what its client has seen",
        RESOURCES,
        "        if not changed and listener.applied < about.after:\n",
        "        if False:\n",
        "listeners/http/test_http.py::test_a_blocking_query_ends_unchanged_at_its_deadline",
    ),
    one(
        "http-linearizable-is-local",
        "a linearizable read waits for the barrier",
        WATCH,
        '            if level.read == "linearizable":\n',
        "            if False:\n",
        "listeners/http/test_http.py::test_linearizable_waits_for_the_barrier_of_the_voters",
    ),
)
