"""Mutants of reports that lapse, and of one writer's word (ST14)."""

from tests.mutants.tree import one

FITNESS = "add_ons/node/core/fitness.py"
LAPSING = "add_ons/node/core/lapsing.py"
REPORTING = "add_ons/node/core/reporting.py"
WRITING = "add_ons/node/core/writing.py"

LAPSES = "add_ons/node/simulation/test_lapses.py::test_"
STALLS = LAPSES + "a_source_that_stalls_does_not_go_down_in_turn"
FULL = LAPSES + "full_disks_are_shown_although_nobody_can_be_taken_out"
GATEWAY = LAPSES + "a_gateway_that_alone_cannot_reach_a_node_does_not_get_it_taken_out"

MUTANTS = (
    one(
        "lapses-not-by-a-write",
        "a report lapses when the node stores a write",
        FITNESS,
        "if me.stored >= fault.slot:",
        "if False:",
        LAPSES + "a_report_lapses_when_the_node_stores_a_write",
    ),
    one(
        "lapses-old-report-obeyed",
        "a node steps down only for a fault that still lasts",
        FITNESS,
        "if is_new or is_giving:",
        "if True:",
        LAPSES + "a_node_that_can_be_spared_later_steps_down_only_if_its_fault_lasts",
    ),
    one(
        "lapses-needed-steps-down",
        "a reported node stays if it is needed",
        FITNESS,
        "may_stall or not faults.can_be_spared(view, row):",
        "may_stall:",
        LAPSES + "a_report_lapses_when_the_node_stores_a_write",
    ),
    one(
        "lapses-source-steps-down",
        "a source gets time to end its copy",
        FITNESS,
        "if may_stall or not",
        "if not",
        STALLS,
    ),
    one(
        "lapses-source-hangs-for-ever",
        "that time has an end",
        FITNESS,
        "if may_stall or not",
        "if is_giving or not",
        LAPSES + "a_source_that_hangs_in_its_copy_steps_down_in_the_end",
    ),
    one(
        "lapses-source-on-probation",
        "no other node takes out a node that may be a source",
        REPORTING,
        "_may_be_source(view, member) or faults",
        "faults",
        STALLS,
    ),
    one(
        "lapses-returning-source",
        "a returning node may be a source too",
        REPORTING,
        "member in view.sources(each.replicas)",
        "view.is_current(member.id)",
        LAPSES + "nodes_that_return_together_may_stall_each_other",
    ),
    one(
        "lapses-own-report-stays",
        "a node whose view follows again withdraws its report",
        FITNESS,
        "if fault.why == STUCK:",
        "if False:",
        LAPSES + "a_node_whose_view_follows_again_withdraws_its_own_report",
    ),
    one(
        "lapses-writer-counts-on",
        "a writer counts anew after a report has lapsed",
        WRITING,
        "member.lease, report_slot, word_slot",
        "member.lease, word_slot",
        LAPSES + "a_writer_counts_anew_after_a_report_has_lapsed",
    ),
    one(
        "lapses-word-not-shown",
        "a complaint is shown even if nobody can be taken out",
        "trex_core/metadata/nodes/health.py",
        "fault = words.word_of(view, name)",
        "fault = None",
        FULL,
    ),
    one(
        "lapses-lone-word-reports",
        "a complaint without enough witnesses takes nobody out",
        REPORTING,
        " and not complaint.lone_lease:",
        ":",
        FULL,
    ),
    one(
        "lapses-gateway-believed",
        "a gateway does not get a node taken out that stores the writes of others",
        REPORTING,
        " and not credit and",
        " and",
        GATEWAY,
    ),
    one(
        "lapses-credit-for-ever",
        "a node that no longer stores any write is taken out",
        REPORTING,
        "max(credit - 1, 0)",
        "credit",
        GATEWAY,
    ),
    one(
        "lapses-word-stays",
        "a node deletes the words that it has passed on",
        LAPSING,
        "{me.name, *me.accused}",
        "{me.name}",
        LAPSES + "a_word_against_a_node_that_does_not_know_words_ends_too",
    ),
    one(
        "lapses-clock-set-back",
        "a clock that is set back does not keep a reported node out",
        "add_ons/node/core/holding.py",
        "began_ms = self.began_ms = min(",
        "began_ms = min(",
        LAPSES + "a_clock_that_is_set_back_does_not_keep_a_reported_node_out",
    ),
)
