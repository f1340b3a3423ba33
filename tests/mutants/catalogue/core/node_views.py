"""Mutants of stale views (ST16), and of the pace of reads (ST17)."""

from tests.mutants.tree import one

PROCESS, FRESHNESS = "add_ons/node/core/process.py", "add_ons/node/core/freshness.py"
ASKING, HOLDING = "add_ons/node/core/asking.py", "add_ons/node/core/holding.py"
READING, PACE = "add_ons/node/core/reading.py", "add_ons/node/core/read_pace.py"
FITNESS = "add_ons/node/core/fitness.py"
OF_FAULTS = "core/node/test_taking_out.py::test_"
OF_VIEWS = "core/node/test_freshness.py::test_"
OF_READS = "core/node/test_read_pace.py::test_"
SIMULATED = "add_ons/node/simulation/test_stale_views.py::test_"
LEARNS = SIMULATED + "a_node_that_is_cut_off_learns_so_from_a_peer"

MUTANTS = (
    one(
        "views-stale-node-is-current",
        "a node whose view is stale is not current",
        PROCESS,
        " and not self.freshness.is_stale(view.slot)",
        "",
        LEARNS,
    ),
    one(
        "views-taken-out-is-current",
        "a node that has stepped down is not current, whatever its view shows",
        PROCESS,
        " if view.slot >= self.down_slot else None",
        "",
        SIMULATED + "a_node_without_the_stream_says_at_once_that_it_has_stepped_down",
    ),
    one(
        "views-taken-out-by-another",
        "a stuck node believes the voters that it is down",
        FITNESS,
        "if me.row_in(outcome) is None:",
        "if False:",
        OF_FAULTS + "a_stuck_node_learns_from_the_voters_that_another_has_taken_it_out",
    ),
    one(
        "views-equal-stamp-is-stale",
        "all nodes stay current while the voters are away",
        FRESHNESS,
        "return slot < self.lacked and ",
        "return ",
        SIMULATED + "all_nodes_stay_current_while_the_voters_are_away",
    ),
    one(
        "views-idle-node-never-asks",
        "an idle node without the stream asks a peer",
        ASKING,
        "if not is_idle or",
        "if True or",
        LEARNS,
    ),
    one(
        "views-question-beside-deletion",
        "no question to a peer begins during a deletion",
        ASKING,
        " or me.is_deleting",
        "",
        OF_VIEWS + "a_question_and_a_deletion_never_overlap",
    ),
    one(
        "views-stale-over-http",
        "a node over HTTP is told that its view is stale",
        "add_ons/node/http/without_voters.py",
        "view.slot < ticket.peer_stamp",
        "False",
        "add_ons/node/http/test_stamped_nodes.py::test_a_node_whose_listener_is_cut_off_learns_so_from_a_peer",
    ),
    one(
        "views-read-waits-for-silent-owner",
        "a read asks the next owner after a short time",
        READING,
        "now_ms < self._next_turn_ms(patience_ms)",
        "self._next_turn_ms(patience_ms)",
        SIMULATED + "only_the_first_reads_wait_for_a_silent_owner",
    ),
    one(
        "views-read-ignores-deadline",
        "all owners are asked well within a short deadline",
        PACE,
        "min(wanted_ms, deadline_ms // (2 * owners))",
        "wanted_ms",
        OF_READS + "all_owners_are_asked_in_the_first_half_of_a_short_deadline",
    ),
    one(
        "views-silence-is-forgotten",
        "reads remember who was silent",
        PACE,
        "self.silent_at_ms[owner] = now_ms",
        "pass",
        SIMULATED + "only_the_first_reads_wait_for_a_silent_owner",
    ),
    one(
        "views-old-label-after-a-wait",
        "a label that cannot be read after a wait is not taken from before it",
        HOLDING,
        "self.label = None  # if reading the label fails, the old one must not count",
        "pass",
        "core/node/test_holding.py::test_a_label_that_cannot_be_read_after_a_wait_is_read_again",
    ),
)
