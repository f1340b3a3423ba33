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
    one(
        "shut-out-hides-the-members",
        "a shut-out names the members by which a thief still gets requests",
        "dashboard/cli/commands/trust.py",
        "    await _say_left_behind(client, name)\n",
        "",
        TESTS + "test_the_members_of_a_shut_out_name_are_named_until_they_are_removed",
    ),
    one(
        "shut-out-blames-shared-members",
        "a shut-out does not advise removing the members of healthy machines",
        "dashboard/health/gather/trust_rules.py",
        "if NAME_PART in prefix:",
        "if prefix:",
        TESTS + "test_the_members_of_a_shut_out_name_are_named_until_they_are_removed",
    ),
)
