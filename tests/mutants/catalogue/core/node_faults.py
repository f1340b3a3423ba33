"""Mutants of the rule for nodes that run but do not work (14 in ``nodes/__init__.py``)."""

from tests.mutants.tree import one

FAULTS = "trex_core/metadata/nodes/faults.py"
FITNESS = "add_ons/node/core/fitness.py"
HOLDING = "add_ons/node/core/holding.py"
PROCESS = "add_ons/node/core/process.py"
REPORTING = "add_ons/node/core/reporting.py"
STEPS = "trex_core/metadata/nodes/steps.py"
WRITING = "add_ons/node/core/writing.py"

STAMPED = "add_ons/node/simulation/test_stamps.py::test_"
REPORTS = "add_ons/node/simulation/test_reports.py::test_"

MUTANTS = (
    # --- who is reported
    one(
        "faults-never-reported",
        "a writer reports an owner that fails",
        WRITING,
        "if not failing or is_repeated:",
        "if True:",
        REPORTS + "writes_go_on_around_a_node_that_does_not_work",
    ),
    one(
        "faults-too-few-witnesses",
        "a writer reports only if m other current owners have answered",
        WRITING,
        "is_proven = len(witnesses) >= view.min_current",
        "is_proven = bool(witnesses)",
        REPORTS + "a_writer_that_is_cut_off_reports_nobody",
    ),
    one(
        "faults-setting-ignored",
        "an owner is reported after the ring's time",
        WRITING,
        "patience_ms = report_after_ms_of(view.config, view.name)",
        "patience_ms = 2000",
        REPORTS + "writes_go_on_around_a_node_that_does_not_work",
    ),
    one(
        "faults-slow-store",
        "a store that is slow everywhere reports nobody",
        WRITING,
        "SLOWER * others_ms",
        "0",
        REPORTS + "nobody_is_reported_in_a_store_that_is_slow_everywhere",
    ),
    one(
        "faults-writer-stood-still",
        "the time in which a writer has stood still does not count",
        WRITING,
        "min(max(passed_ms, 0), TICK_MS_MAX)",
        "max(passed_ms, 0)",
        REPORTS + "a_writer_that_has_stood_still_reports_nobody",
    ),
    one(
        "faults-short-writes",
        "writes that each give up early count together",
        WRITING,
        "max(attempt.waited_ms, shared_ms)",
        "attempt.waited_ms",
        REPORTS + "writes_that_each_give_up_early_report_a_node_together",
    ),
    # --- who is taken out
    one(
        "faults-needed-steps-down",
        "a node that is held out stays if it is needed",
        FITNESS,
        " if faults.can_be_spared(view, row) else Wait()",
        "",
        REPORTS + "two_owners_that_are_held_out_at_once_do_not_both_go",
    ),
    one(
        "faults-needed-taken-out",
        "nobody takes out a node that is needed",
        REPORTING,
        " and faults.can_be_spared(view, member):",
        ":",
        REPORTS + "a_node_on_probation_stays_if_another_of_its_ranges_needs_it",
    ),
    one(
        "faults-two-at-once",
        "a take-out holds only if the other owners are unchanged",
        FAULTS,
        "(member.id, *sorted(others))",
        "(member.id,)",
        REPORTS + "two_owners_that_are_held_out_at_once_do_not_both_go",
    ),
    one(
        "faults-after-plan",
        "a take-out holds only if no plan has changed the owners",
        FAULTS,
        "compare += tuple(places_unchanged(view.own_members, view.specs, view.name))",
        "pass",
        REPORTS + "a_step_down_does_not_hold_after_a_plan_has_changed_the_owners",
    ),
    one(
        "faults-after-greater-m",
        "a take-out holds only if m is unchanged",
        FAULTS,
        'key_of(view.name, "min_current")',
        'key_of(view.name, "spread")',
        REPORTS + "a_step_down_does_not_hold_after_min_current_has_risen",
    ),
    one(
        "faults-taken-out-unseen",
        "writes wait for a node that may be reading by its lease",
        REPORTING,
        " or faults.may_rely_on_lease(view, member)",
        "",
        REPORTS + "writes_wait_for_a_reported_node_until_it_has_seen_that_or_its_lease_has_ended",
    ),
    one(
        "faults-taken-out-late",
        "a take-out of a returning node does not hold once that is current",
        FAULTS,
        "        NodesCompare((member.id, *sorted(others)), view.slot),\n",
        "",
        REPORTS + "a_report_that_is_late_does_not_take_out_a_node_that_has_become_current",
    ),
    one(
        "faults-reads-after-step",
        "a node that steps down reads nothing by its lease",
        FITNESS,
        "me.is_stepping_down = True",
        "pass",
        REPORTS + "a_node_that_steps_down_reads_nothing_by_its_lease",
    ),
    one(
        "faults-reads-on-probation",
        "a node on probation reads nothing by its lease alone",
        PROCESS,
        "return is_on_probation(view, view.members[self.name])",
        "return False",
        REPORTS + "a_node_on_probation_is_taken_out_unasked_and_reads_nothing_by_its_lease",
    ),
    one(
        "faults-waits-for-returning",
        "nobody waits for a returning or joining node",
        FAULTS,
        'return status_of(member) == "current" and not is_on',
        "return not is_on",
        REPORTS + "nobody_waits_for_a_returning_or_joining_node_to_see_its_report",
    ),
    # --- the pauses of a node that was taken out
    one(
        "faults-same-pause",
        "the pauses of a node that fails again grow",
        FAULTS,
        "PAUSES_MS[min(max(fault.times, 1), len(PAUSES_MS)) - 1]",
        "PAUSES_MS[0]",
        REPORTS + "a_node_that_fails_again_stays_out_longer_and_holds_up_hardly_a_write",
    ),
    one(
        "faults-whole-time-again",
        "a node that fails again holds up hardly a write",
        WRITING,
        "return patience_ms // PROBATION_SHARE",
        "return patience_ms",
        REPORTS + "a_node_that_fails_again_stays_out_longer_and_holds_up_hardly_a_write",
    ),
    # --- by itself, or by an operator
    one(
        "faults-no-step-down",
        "a node that has given up goes down",
        FITNESS,
        "else 0)\n        if me.fault:",
        "else 0)\n        if False:",
        REPORTS + "a_node_that_has_lost_its_data_goes_down_even_if_it_is_needed",
    ),
    one(
        "faults-no-step-down-if-stuck",
        "a node that has given up goes down, also if its view is stuck",
        FITNESS,
        "_look_again(now_ms)\n        if me.fault:",
        "_look_again(now_ms)\n        if False:",
        REPORTS + "a_node_that_has_lost_its_data_goes_down_even_if_it_is_needed",
    ),
    one(
        "faults-lost-data-counts",
        "a node that has said that its data is gone is no source",
        HOLDING,
        " and not me.has_lost_data else",
        " else",
        REPORTS + "a_node_that_has_lost_its_data_is_no_source",
    ),
    one(
        "faults-held-returns",
        "a node that is held out stays out",
        HOLDING,
        "if fault.is_held:",
        "if False:",
        REPORTS + "a_node_that_is_held_out_keeps_its_ranges_and_stays_out_until_it_is_let_in",
    ),
    one(
        "faults-held-removed",
        "a ring does not remove a node that is held out",
        STEPS,
        "return fault is not None and fault.is_held",
        "return False",
        REPORTS + "a_node_that_is_held_out_keeps_its_ranges_and_stays_out_until_it_is_let_in",
    ),
    one(
        "faults-held-too-late",
        "a hold stops a removal up to its last step",
        STEPS,
        "compare += (unchanged(view, plan.member),)",
        "pass",
        REPORTS + "a_hold_stops_a_removal_whose_last_step_is_under_way",
    ),
    one(
        "faults-stuck-stays",
        "a node whose view is stuck counts as not working",
        FITNESS,
        "return me.stuck_ms >= max(self.ttl_ms, STUCK_MS_MIN)",
        "return False",
        REPORTS + "a_node_whose_view_is_stuck_steps_down_unless_it_is_needed",
    ),
    one(
        "faults-stuck-without-voters",
        "no view counts as stuck while the voters are away",
        PROCESS,
        "bool(sure_lease) and not is_following",
        "not is_following",
        STAMPED + "the_store_serves_while_the_voters_are_away_and_nobody_copies_afterwards",
    ),
    one(
        "faults-busy-wait",
        "a node that waits does not load its label again and again",
        HOLDING,
        "if isinstance(action, Refuse):",
        "if isinstance(action, Refuse | Wait):",
        REPORTS + "a_node_that_is_held_out_keeps_its_ranges_and_stays_out_until_it_is_let_in",
    ),
)
