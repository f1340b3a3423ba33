"""Mutants of the states of ``Holding``: one for each row of its tables, and for their events.

Each wrong row is noticed by what the machine then does, not by a second copy of the table.
"""

from tests.mutants.tree import one

HOLDING = "add_ons/node/core/holding.py"
STATES = "add_ons/node/core/holding_states.py"

OF_THE_PART = "core/node/test_holding.py::test_"
OF_THE_STATES = "core/node/test_holding_states.py::test_"
ASKS_VOTERS = OF_THE_STATES + "each_attempt_begins_by_asking_the_voters"
LOOKS_AGAIN = OF_THE_PART + "a_process_waits_for_its_predecessor_and_then_looks_at_the_label_again"
GETS_LABEL = OF_THE_PART + "a_new_node_gets_its_label_after_the_log_has_its_disk"
NEXT_LEASE = OF_THE_STATES + "a_look_at_the_disk_does_not_count_for_the_next_lease"
KEPT_OUT = OF_THE_STATES + "a_process_that_is_kept_out_has_started_but_joins_only_with_its_hold"
STAYS_JOINED = OF_THE_STATES + "a_process_that_has_joined_does_not_forget_it"
OWNER = OF_THE_STATES + "a_hold_whose_answer_was_lost_makes_an_owner_that_has_not_joined"


def row(name, rule, state, event, right, wrong, test):
    """A mutant in which ``event`` leads from ``state`` to ``wrong`` instead of ``right``."""
    kind = state.partition(".")[0]
    start = f"({state}, Event.{event}): {kind}."
    return one(f"holding-{name}", rule, STATES, start + right, start + wrong, test)


MUTANTS = (
    # --- the phases
    row(
        "starts-on-old-view",
        "the first attempt asks the voters",
        "Phase.NEW",
        "STARTED",
        "CATCHING_UP",
        "TRYING",
        ASKS_VOTERS,
    ),
    row(
        "never-caught-up",
        "an attempt goes on once its view is new",
        "Phase.CATCHING_UP",
        "CAUGHT_UP",
        "TRYING",
        "CATCHING_UP",
        GETS_LABEL,
    ),
    row(
        "wait-forgotten",
        "the label is read again after a wait",
        "Phase.TRYING",
        "WAIT_BEGAN",
        "WAITING",
        "TRYING",
        LOOKS_AGAIN,
    ),
    row(
        "wait-never-ends",
        "an attempt goes on after a wait",
        "Phase.WAITING",
        "WAIT_ENDED",
        "TRYING",
        "WAITING",
        LOOKS_AGAIN,
    ),
    row(
        "labels-unseen",
        "a disk is looked at between the hold and its new label",
        "Phase.TRYING",
        "HOLD_APPLIED",
        "HELD",
        "MAY_LABEL",
        OF_THE_PART + "a_disk_that_was_mounted_meanwhile_gets_no_label",
    ),
    row(
        "retries-on-old-view",
        "the attempt after a failed hold asks the voters",
        "Phase.TRYING",
        "HOLD_FAILED",
        "CATCHING_UP",
        "TRYING",
        ASKS_VOTERS,
    ),
    row(
        "never-labels",
        "a disk that is confirmed gets its label",
        "Phase.HELD",
        "DISK_CONFIRMED",
        "MAY_LABEL",
        "HELD",
        GETS_LABEL,
    ),
    row(
        "one-look-for-two-saves",
        "each try to store a label follows a look at the disk",
        "Phase.MAY_LABEL",
        "SAVE_BEGAN",
        "HELD",
        "MAY_LABEL",
        OF_THE_STATES + "a_label_that_was_not_stored_is_tried_again_only_after_another_look",
    ),
    row(
        "returns-on-old-view",
        "a return asks the voters",
        "Phase.HELD",
        "LEASE_LOST",
        "CATCHING_UP",
        "TRYING",
        ASKS_VOTERS,
    ),
    row(
        "returns-unlabelled-on-old-view",
        "a return asks the voters, also before the first label is stored",
        "Phase.MAY_LABEL",
        "LEASE_LOST",
        "CATCHING_UP",
        "TRYING",
        NEXT_LEASE,
    ),
    # --- what the process has been
    row(
        "kept-out-not-started",
        "a process that is kept out has started",
        "Standing.STARTING",
        "FAULT_FOUND",
        "KEPT_OUT",
        "STARTING",
        KEPT_OUT,
    ),
    row(
        "kept-out-joins",
        "a process that is kept out has not joined",
        "Standing.KEPT_OUT",
        "FAULT_FOUND",
        "KEPT_OUT",
        "JOINED",
        KEPT_OUT,
    ),
    row(
        "fault-undoes-joining",
        "a process has still joined after a fault",
        "Standing.JOINED",
        "FAULT_FOUND",
        "JOINED",
        "KEPT_OUT",
        STAYS_JOINED,
    ),
    row(
        "first-hold-not-joined",
        "a process has joined with its first hold",
        "Standing.STARTING",
        "HOLD_APPLIED",
        "JOINED",
        "KEPT_OUT",
        OF_THE_PART + "a_node_keeps_the_attributes_that_were_set_while_it_ran",
    ),
    row(
        "let-in-not-joined",
        "a process that was kept out has joined with its hold",
        "Standing.KEPT_OUT",
        "HOLD_APPLIED",
        "JOINED",
        "KEPT_OUT",
        KEPT_OUT,
    ),
    row(
        "return-undoes-joining",
        "a process has still joined after a return",
        "Standing.JOINED",
        "HOLD_APPLIED",
        "JOINED",
        "STARTING",
        STAYS_JOINED,
    ),
    # --- the events
    one(
        "holding-any-event",
        "an event without a row raises",
        STATES,
        "if (state, event) not in table:",
        "if (state, event) not in table:\n        return state\n    if False:",
        OF_THE_STATES + "an_outcome_that_does_not_fit_the_phase_raises",
    ),
    one(
        "holding-label-not-read-again",
        "the label is read again after a wait",
        HOLDING,
        "if self.phase is Phase.WAITING:",
        "if False:",
        OF_THE_PART + "a_wait_after_the_grant_is_followed_by_a_look_at_the_label",
    ),
    one(
        "holding-may-label-not-held",
        "a node that may store its label is held",
        HOLDING,
        "self.phase in (Phase.HELD, Phase.MAY_LABEL)",
        "self.phase is Phase.HELD",
        NEXT_LEASE,
    ),
)
