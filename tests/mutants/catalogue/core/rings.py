"""Mutants of named rings."""

from tests.mutants.tree import one

CORE = "trex_core/metadata/"
RULES = CORE + "rings/rules.py"
SPECS = CORE + "rings/specs.py"
VIEW = "src/trex_paxos/client/plans/view.py"

CASE = "core/metadata/test_rings.py::test_"
WRITES = CASE + "every_write_keeps_the_rules"
MODEL = CASE + "any_history_is_as_in_the_model[30]"
ONE_SLOT = CASE + "a_member_leaves_one_ring_and_joins_another_in_one_slot"
QUOTA = CASE + "the_quota_counts_each_ring_by_its_own_setting"
CLIENT = "client/test_rings.py::test_"

MUTANTS = (
    one(
        "rings-below-level-5",
        "older levels reject the keys of named rings",
        SPECS,
        "if parts is None or level < RINGS_LEVEL:",
        "if parts is None:",
        CASE + "below_level_5_the_keys_are_rejected_in_the_old_words",
    ),
    one(
        "rings-take-members",
        "a new ring takes no member from the default one",
        RULES,
        "    if _has_members(state, new):",
        "    if False:",
        WRITES,
    ),
    one(
        "rings-deleted-with-members",
        "a ring with members stays",
        RULES,
        "if old is not None and _has_members(state, old):",
        "if False:",
        CASE + "no_deletion_takes_a_ring_from_its_members",
    ),
    one(
        "rings-prefix-changes",
        "a prefix never changes",
        RULES,
        "elif old.prefix != new.prefix:",
        "elif False:",
        WRITES,
    ),
    one(
        "rings-around-another",
        "no prefix is the beginning of an older one",
        RULES,
        "other.prefix.startswith(new.prefix) or ",
        "",
        WRITES,
    ),
    one(
        "rings-within-another",
        "no prefix begins with an older one",
        RULES,
        " or new.prefix.startswith(other.prefix)",
        "",
        WRITES,
    ),
    one(
        "rings-without-limit",
        "the number of rings has a limit",
        RULES,
        ">= limits.RINGS_MAX",
        "> limits.RINGS_MAX",
        CASE + "the_number_of_rings_has_a_limit",
    ),
    one(
        "rings-leave-settings",
        "no setting is without its ring",
        CORE + "transitions.py",
        "check_settings(after, settings)",
        "pass",
        CASE + "a_setting_never_outlives_its_ring",
    ),
    one(
        "rings-count-as-default",
        "the quota counts each ring by its own setting",
        CORE + "state.py",
        "count += weight * (",
        "count += 0 * (",
        QUOTA,
    ),
    one(
        "rings-keep-weights",
        "a member that leaves frees its tokens",
        CORE + "rows.py",
        "state.ring_weights, gone, ())",
        "state.ring_weights, (), ())",
        QUOTA,
    ),
    one(
        "rings-not-loaded",
        "a loaded state has its rings",
        CORE + "state.py",
        "if level >= RINGS_LEVEL else NO_RINGS",
        "if False else NO_RINGS",
        MODEL,
    ),
    one(
        "rings-keep-who-left",
        "a member that left just before a prefix changed hands is removed from its old ring",
        SPECS,
        "if was != name and (not was or was in specs):",
        "if False:",
        ONE_SLOT,
    ),
    one(
        "rings-few-tokens",
        "a named ring is even",
        SPECS,
        "tokens_per_weight=384",
        "tokens_per_weight=64",
        CASE + "ten_equal_members_stay_within_one_and_a_half_to_one[100]",
    ),
    one(
        "rings-jump-ignores-the-wrap",
        "a walk that jumps meets members in the order of the ring",
        CORE + "rings/ring.py",
        "min((entry < here, entry) for",
        "min((False, entry) for",
        CASE + "a_walk_that_jumps_to_rare_members_finds_what_a_plain_one_does",
    ),
    one(
        "rings-plan-forgets-a-deleted-ring",
        "a plan of the default ring notices members where another ring was",
        VIEW,
        "if self.name else self.specs)",
        "if self.name else ())",
        CLIENT + "a_plan_notices_members_where_a_ring_was",
    ),
    one(
        "rings-plan-waits-for-all",
        "a plan waits for the members of its own ring",
        "src/trex_paxos/client/plans/api.py",
        ", ring=plan.ring",
        "",
        CLIENT + "a_plan_depends_on_its_own_ring_only",
    ),
    one(
        "rings-answer-of-a-namesake",
        "a waiting question gets no owners of a new ring that its caller may not read",
        "voters/server/sliced/ring_reads.py",
        " or not may_read_ring(grant, machine.state, read.ring)",
        "",
        CLIENT + "a_waiting_question_learns_that_its_ring_is_gone",
    ),
)
