"""Mutants of the routine plans: settings, several leavers, new names, turns, and removals."""

from tests.mutants.tree import one

ASKED = "trex_core/metadata/nodes/asked_settings.py"
STEPS = "trex_core/metadata/nodes/steps.py"
RULES = "trex_core/metadata/nodes/transitions.py"
PLANS = "node/simulation/test_routine_plans.py::test_"
RIGHT = PLANS + "only_settings_that_were_asked_for_with_the_right_are_applied"
NO_SOURCE = PLANS + "a_disk_is_no_source_under_a_new_name_if_it_was_none"
TURNS = PLANS + "a_plan_whose_copy_does_not_end_lets_a_later_one_pass"

MUTANTS = (
    one(
        "plans-old-m",
        "rule 8 holds with the m of the new settings",
        STEPS,
        "plan.settings or view.layout.ring.settings",
        "view.layout.ring.settings",
        PLANS + "fewer_copies_wait_for_a_current_owner_by_the_new_m",
    ),
    one(
        "plans-m-rises-unawaited",
        "a plan that raises m waits for all nodes",
        STEPS,
        "if wanted <= view.min_current or not names:",
        "if True:",
        PLANS + "m_rises_only_while_all_are_current",
    ),
    one(
        "plans-m-rises-unchecked",
        "the voters judge m by the new settings",
        RULES,
        "ring, settings_in(each, ring))",
        "ring, settings_in(before, ring))",
        PLANS + "m_rises_only_while_all_are_current",
    ),
    one(
        "plans-given-tokens-stay",
        "other tokens reach a node with explicit ones",
        STEPS,
        "replace(_place(each), tokens=None)",
        "_place(each)",
        PLANS + "other_tokens_reach_a_node_that_has_kept_those_of_another",
    ),
    one(
        "plans-no-proof",
        "settings need the right of whoever asked",
        ASKED,
        " or asked.slot != proof.slot",
        "",
        RIGHT,
    ),
    one(
        "plans-proof-by-applying",
        "applying settings proves no next ones",
        ASKED,
        "if isinstance(each, SettingsApply) and _is_written_now(after, each.key):",
        "if False:",
        RIGHT,
    ),
    one(
        "plans-applied-twice",
        "settings are not applied in the slot that asks for them",
        ASKED,
        " or _is_written_now(state, key):",
        ":",
        RIGHT,
    ),
    one(
        "plans-older-settings",
        "a step holds only for the settings of its view",
        STEPS,
        "        *asked_settings.settings_unchanged(view.name, view.slot),\n",
        "",
        PLANS + "a_step_from_a_view_with_older_settings_does_not_hold",
    ),
    one(
        "plans-too-many-leave",
        "several leave only if enough stay",
        STEPS,
        "ring.members - len(plan.leavers) < copies",
        "ring.members <= copies",
        PLANS + "several_do_not_leave_a_ring_that_has_shrunk_meanwhile",
    ),
    one(
        "plans-rename-raises-rank",
        "a renamed node has the rank of the old one",
        RULES,
        "current_until=was.current_until",
        "current_until=state.slot",
        NO_SOURCE,
    ),
    one(
        "plans-rename-drops-rank",
        "a renamed node is a source where the old one was",
        RULES,
        "current_until=was.current_until",
        "current_until=0",
        PLANS + "a_disk_that_was_current_last_is_the_source_under_its_new_name",
    ),
    one(
        "plans-rename-gains-data",
        "a renamed node has no data if the old one had none",
        RULES,
        "has_data=was.has_data",
        "has_data=True",
        NO_SOURCE,
    ),
    one(
        "plans-rename-other-disk",
        "only the same disk gets a new name",
        RULES,
        "was.disk != node.disk or ",
        "",
        PLANS + "only_the_disk_of_a_node_that_is_down_gets_its_place",
    ),
    one(
        "plans-rename-live-node",
        "only a node that is down gets a new name",
        RULES,
        ' or (status_of(old), status_of(new)) != ("down", "joining")',
        "",
        PLANS + "only_the_disk_of_a_node_that_is_down_gets_its_place",
    ),
    one(
        "plans-turn-never-ends",
        "a plan whose copy hangs lets others pass",
        STEPS,
        "if not _is_turn_over(view, plan, names, now_ms):",
        "if True:",
        TURNS,
    ),
    one(
        "plans-turn-never-grows",
        "a slow copy gets a longer turn",
        STEPS,
        "passes=plan.passes + 1",
        "passes=0",
        TURNS,
    ),
    one(
        "plans-progress-ignored",
        "a copy that shows progress keeps its turn",
        STEPS,
        "_time_in(view, progress_key(name))",
        "0",
        PLANS + "a_copy_that_shows_progress_keeps_its_turn",
    ),
    one(
        "plans-outage-counts",
        "the time to a removal counts from the ring's return",
        STEPS,
        "(_ring_return_ms(view, member), ",
        "(0, ",
        PLANS + "the_time_to_a_removal_begins_again",
    ),
    one(
        "plans-hold-counts",
        "the time of a hold does not count for a removal",
        STEPS,
        "(_let_in_ms(view, member.id, now_ms), ",
        "(0, ",
        PLANS + "the_time_to_a_removal_begins_again",
    ),
    one(
        "plans-deletes-after-restore",
        "nothing is deleted after a restore",
        "trex_core/metadata/nodes/copying.py",
        "if why_not_deleting(view):",
        "if False:",
        PLANS + "nothing_is_deleted_after_a_restore",
    ),
)
