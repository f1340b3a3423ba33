"""Mutants of ``trex cert trust`` and ``trex cert shut-out``."""

from tests.mutants.tree import one

TESTS = "dashboard/cli/test_trust.py::"

MUTANTS = (
    one(
        "trust-turns-on-a-restored-rule",
        "only --confirm turns on a rule that a restore has turned off",
        "dashboard/cli/commands/trust.py",
        "replace(new, cluster=old.cluster) if old else new",
        "new",
        TESTS + "test_only_confirm_turns_on_a_rule_of_an_earlier_cluster",
    ),
    one(
        "shut-out-takes-a-typo",
        "a name that fits no rule is not reported as shut out",
        "dashboard/admin/trust.py",
        "    if rules.rules:",
        "    if False:",
        TESTS + "test_a_name_that_would_stop_nobody_is_not_shut_out",
    ),
)
