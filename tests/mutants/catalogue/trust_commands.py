"""Mutants of ``trex cert trust`` and ``trex cert shut-out``."""

from tests.mutants.tree import one

TESTS = "cli/test_trust.py::"

MUTANTS = (
    one(
        "trust-turns-on-a-restored-rule",
        "only --confirm turns on a rule that a restore has turned off",
        "src/trex_paxos/cli/commands/trust.py",
        "replace(rule, cluster=old.cluster) if old else rule",
        "rule",
        TESTS + "test_only_confirm_turns_on_a_rule_of_an_earlier_cluster",
    ),
    one(
        "shut-out-takes-a-typo",
        "a name that fits no rule is not reported as shut out",
        "src/trex_paxos/admin/trust.py",
        "    if rules.rules:",
        "    if False:",
        TESTS + "test_a_name_that_would_stop_nobody_is_not_shut_out",
    ),
    one(
        "shut-out-hides-the-members",
        "a shut-out names the members by which a thief still gets requests",
        "src/trex_paxos/cli/commands/trust.py",
        "    await _say_left_behind(client, name)\n",
        "",
        TESTS + "test_the_members_of_a_shut_out_name_are_named_until_they_are_removed",
    ),
    one(
        "shut-out-blames-shared-members",
        "a shut-out does not advise removing the members of healthy machines",
        "src/trex_paxos/health/gather/trust_rules.py",
        "if NAME_PART in prefix:",
        "if prefix:",
        TESTS + "test_the_members_of_a_shut_out_name_are_named_until_they_are_removed",
    ),
    one(
        "strict-drops-a-root",
        "--fail-on-warning keeps an authority that is in use",
        "src/trex_paxos/admin/lockouts.py",
        "authority_id(authority) in in_use",
        "False",
        TESTS + "test_with_the_flag_a_root_goes_only_after_its_last_machine",
    ),
    one(
        "strict-takes-a-right",
        "--fail-on-warning takes no right from working machines",
        "src/trex_paxos/admin/lockouts.py",
        "if loss := _loss(old, new):",
        'if loss := "":',
        TESTS + "test_with_the_flag_machines_lose_no_right",
    ),
    one(
        "strict-guesses",
        "--fail-on-warning changes nothing while a voter is silent",
        "src/trex_paxos/cli/commands/trust.py",
        "if silent := sorted(found.keys() - answered.keys()):",
        "if silent := []:",
        TESTS + "test_with_the_flag_an_unused_rule_changes_unless_a_voter_is_silent",
    ),
    one(
        "strict-misses-listeners",
        "the leader knows the authority of a machine that only listens",
        "listeners/source/key_fetcher.py",
        "await link.ask(StatusRequest(2), ANSWER_DEADLINE_S)",
        "pass",
        TESTS + "test_a_machine_that_only_listens_keeps_its_root_until_it_is_renewed",
    ),
)
