# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules that keep ``trex snapshot restore`` from harming the running cluster."""

from tests.mutants.tree import one

COMMAND = "src/trex_paxos/cli/restore.py"
ROLLBACK = "src/trex_paxos/cli/keyfiles/rollback.py"
BULK = "src/trex_paxos/cli/keyfiles/bulk.py"
RUN = "cli/test_restore.py::test_"
PURE = "cli/keyfiles/test_rollback.py::test_"
HELD = PURE + "what_a_process_holds_and_the_clusters_records_stay"
MEANWHILE = RUN + "rings_stay_if_somebody_changes_them_meanwhile"
FOREIGN = RUN + "another_clusters_file_needs_force_and_without_an_id_the_genesis_decides"

_EDITS = (
    ("writes-leased-keys", "a key on a lease stays", ROLLBACK, "if is_leased or bulk", "if bulk", HELD),
    ("ends-revocations", "the cluster's records stay", ROLLBACK, " or bulk.is_note(key)", "", HELD),
    ("writes-leased-members", "a member on a lease stays", ROLLBACK, "(each.lease or each.node", "(each.node", HELD),
    ("writes-marked-members", "a marked member stays", ROLLBACK, " or marks_of(each))", ")", HELD),
    ("writes-groups", "a group of workers stays", ROLLBACK, "elif not group_keys.is_of_group(edit.key, groups):", "elif True:", PURE + "a_group_of_workers_is_named_and_left"),
    ("always-writes-members", "members need --members", ROLLBACK, "    if with_members:", "    if True:", PURE + "members_and_ring_settings_need_the_option"),
    ("ends-a-drain", "a drain never ends", ROLLBACK, 'found.state == "draining" != wanted.state', "False", PURE + "a_drain_never_ends"),
    ("ignores-plans", "a ring with a plan stays", ROLLBACK, "in KeptPlans().of(now)}", "in ()}", PURE + "a_ring_with_a_plan_is_named_and_left"),
    ("ignores-stores", "a ring with a store stays", ROLLBACK, "for name in state.nodes}", "for name in ()}", PURE + "a_ring_with_a_store_is_named_and_left"),
    ("joins-another-ring", "a member returns only to its own ring", ROLLBACK, "if wanted and was_in != goes_to:", "if False:", PURE + "a_prefix_narrows_keys_and_members_but_puts_no_member_into_another_ring"),
    ("overwrites-a-busy-member", "a member is written only if unchanged", ROLLBACK, "slot=found.updated_slot if found else 0", "exists=bool(found)", MEANWHILE),
    ("ignores-a-new-plan", "a new plan stops the rings' restore", ROLLBACK, "[when.configs(PLAN_PREFIX, slot_max=read_slot)]", "[]", MEANWHILE),
    ("overwrites-a-busy-key", "a key is written only if unchanged", BULK, "compare=[when.config(edit.key, slot=version_of(edit)) for edit in planned],", "", RUN + "a_busy_key_is_named_and_left"),
    ("retries-for-each-key", "busy keys cost no further attempts", BULK, "elif is_one or not skips_busy:", "elif True:", RUN + "keys_that_are_written_one_after_another_cost_no_further_attempts"),
    ("shares-the-lock", "one restore runs at a time", COMMAND, "client.lock(LOCK,", "client.read_lock(LOCK,", RUN + "a_second_operator_waits_and_then_sees_what_the_first_has_done"),
    ("writes-in-a-dry-run", "a dry run writes nothing", COMMAND, "elif self._dry_run:", "elif False:", RUN + "a_dry_run_changes_nothing_and_logs_no_values"),
    ("does-not-ask", "a restore needs consent", COMMAND, "if self._yes:", "if True:", RUN + "without_a_terminal_it_needs_yes"),
    ("takes-any-answer", "only yes is consent", COMMAND, 'not in ("y", "yes"):', 'in ("n", "no"):', RUN + "the_default_answer_is_no"),
    ("undoes-too-much", "the undo keeps the prefix", COMMAND, "*prefix, *members]", "*members]", RUN + "the_undo_has_the_same_reach"),
    ("restores-similar-names", "a partial name needs --force", COMMAND, "if self._neighbours and not (", "if False and not (", RUN + "a_prefix_that_matches_other_names_needs_force"),
    ("forces-two-things", "the --force for another cluster does not widen the prefix", COMMAND, "not (self._force and is_own):", "not self._force:", RUN + "the_force_for_another_clusters_file_does_not_widen_the_prefix"),
    ("takes-any-id", "another cluster's file needs --force", COMMAND, "seed.tail.cluster_id == now.tail.cluster_id", "True", FOREIGN),
    ("takes-any-genesis", "without an id, the genesis decides", COMMAND, "seed.snapshot.genesis == now.snapshot.genesis", "True", FOREIGN),
)  # fmt: skip

MUTANTS = tuple(one(f"snapshot-restore-{name}", *rest) for name, *rest in _EDITS)
