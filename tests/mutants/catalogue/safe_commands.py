# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules that keep a ``trex`` command from losing or leaking data by default."""

from tests.mutants.tree import one

COMMANDS = "src/trex_paxos/cli/commands/"
EDITS = "src/trex_paxos/cli/edits.py"
LIMIT = "src/trex_paxos/cli/read_limit.py"
READING = "trex_core/access/reading.py"
CLI = "cli/test_cli.py::test_"
BULK = "cli/keyfiles/test_bulk.py::test_"
LEASED = "cli/keyfiles/test_leased_keys.py::test_"
TOKENS = "cli/keyfiles/test_ring_tokens.py::test_"
UPDATE = "cli/test_members_update.py::test_"
RIGHTS = "cli/test_read_limit.py::test_"
OUTAGE = "e2e/security/test_outage_warnings.py::test_"

_EDITS = (
    ("shows-a-piped-value", "a piped value is shown by its size", COMMANDS + "config.py", "(is_argument and (", "(True and (", CLI + "a_piped_value_is_shown_only_by_its_size"),
    ("cas-deletes-without-a-value", "cas deletes only with --delete", COMMANDS + "config.py", "if given is None and not delete:", "if False:", CLI + "cas_deletes_only_with_the_flag"),
    ("dry-run-deletes-a-key", "a dry run deletes nothing", COMMANDS + "config.py", "if key is None or dry_run:", "if key is None:", BULK + "a_dry_run_deletes_nothing"),
    ("dry-run-puts-a-key", "put does not write in a dry run", COMMANDS + "config.py", '    _refuse_dry_run("put", dry_run=dry_run)\n', "", BULK + "a_command_without_a_dry_run_does_not_write_in_one"),
    ("imports-leased-keys", "an import skips etcd's leased keys", "src/trex_paxos/cli/keyfiles/consul_etcd.py", " for pair in answer.kvs if not pair.lease)", " for pair in answer.kvs)", BULK + "import_writes_what_etcd_exported"),
    ("deletes-similar-names", "a partial name needs --force", EDITS, "if prune and not force:", "if False:", BULK + "a_prefix_that_matches_other_names_needs_force"),
    ("puts-other-tokens", "put changes the tokens only with --force", COMMANDS + "config.py", "        if not force:\n            await _keep", "        if False:\n            await _keep", TOKENS + "a_command_refuses_and_names_the_one_that_changes_the_tokens"),
    ("forces-other-tokens", "no other --force changes the tokens", EDITS, "await _keep_tokens(client, planned, dry_run=dry_run)", "force or await _keep_tokens(client, planned, dry_run=dry_run)", TOKENS + "a_command_refuses_and_names_the_one_that_changes_the_tokens"),
    ("hidden-ring-looks-empty", "a ring that the certificate cannot read may have members", EDITS, 'if is_limited else ""', 'if False else ""', TOKENS + "a_certificate_that_cannot_see_the_members_needs_force"),
    ("exports-leased-keys", "an export skips leased keys", COMMANDS + "config.py", " for each in exported if not each.lease}", " for each in exported}", LEASED + "an_export_skips_them"),
    ("changes-leased-keys", "an apply skips leased keys", EDITS, "if wanted and edit.is_leased]", "if False]", LEASED + "an_apply_neither_overwrites_nor_prunes_them_but_a_deletion_does"),
    ("drops-attributes", "dropping an attribute needs --replace", COMMANDS + "members.py", "if named and not replace:", "if False:", UPDATE + "a_merge_keeps_what_another_client_adds_meanwhile"),
    ("merges-an-old-member", "a merge is atomic", "src/trex_paxos/admin/attributes.py", "slot=found.updated_slot if found else 0", "exists=True", UPDATE + "a_merge_keeps_what_another_client_adds_meanwhile"),
    ("new-name-reads-all", "--prefix limits a new name's reading", LIMIT, "is None:\n        return asked.prefixes", "is None:\n        return ()", RIGHTS + "a_certificate"),
    ("reissue-reads-all", "reissuing keeps the limit on reading", LIMIT, "\n    return previous.read_prefixes", "\n    return ()", RIGHTS + "a_user"),
    ("hidden-list-looks-empty", "a list with no readable part is refused", READING, "if not cut(grant, *range_of(prefix)):", "if False:", "core/test_reading.py::test_a_list_with_no_readable_part_is_refused"),
    ("hidden-range-looks-empty", "a range with no readable part is refused", READING, 'if not found and not "" < part.end <= part.start:', "if False:", "core/test_reading.py::test_a_range_with_no_readable_part_is_refused_in_a_transaction"),
    ("renewal-extends-the-lifetime", "a renewal keeps the lifetime", "src/trex_paxos/admin/authority.py", "None if days == self.default_days", "None if days <= self.default_days", "admin/test_authority.py::test_renewal_keeps_the_lifetime"),
    ("revokes-the-majority", "stopping all writes needs --force", COMMANDS + "revoke.py", "    if not force:", "    if False:", OUTAGE + "revoking_a_voter_that_the_majority_needs_requires_force"),
    ("rotates-ahead-of-voters", "a step waits for the answering voters", "src/trex_paxos/cli/key_steps.py", "    if differing:", "    if False:", OUTAGE + "a_rotation_ahead_of_the_voters_is_refused"),
)  # fmt: skip

MUTANTS = tuple(one(f"safe-command-{name}", *rest) for name, *rest in _EDITS)
