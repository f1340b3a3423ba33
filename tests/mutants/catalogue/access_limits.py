# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants that let a missing certificate, a removed rule or a short prefix widen access."""

from tests.mutants.tree import one

OUTSIDE = "trex_core/access/outside.py"
GUARD = "src/trex_paxos/runtime/http/guard.py"
RULED = "src/trex_paxos/runtime/http/ruled_callers.py"
PORTS = "listeners/children/ports.py"
LIMIT = "src/trex_paxos/cli/read_limit.py"
WAITS = (
    "doors/test_taking_away.py::test_ports_that_start_without_their_write_certificate_wait_for_it"
)
REMOVED = "doors/test_removed_rules.py::test_"
MARK = "core/access/test_outside.py::test_a_mark_"
PREFIX = "cli/test_read_limit.py::test_a_new_name_needs_force_for_a_prefix_without_a_separator"

_EDITS = (
    ("missing-certificate", "a missing write certificate lifts no limit", "src/trex_paxos/runtime/http/certificates.py", "not (is_required or os.path.lexists(file))", "not os.path.lexists(file)", "doors/test_folders.py::test_damaged_or_missing_write_credentials_lift_no_limit"),
    ("http-write", "--http-write needs the write certificate", PORTS, "needs_writer=True", "needs_writer=False", WAITS + "[--http-write]"),
    ("named-credentials", "so does --write-credentials", "listeners/__main__.py", "needs_writer=self.write_credentials is not None", "needs_writer=False", WAITS + "[--write-credentials]"),
    ("etcd-ready", "an etcd port that rejects reads is not ready", "add_ons/etcd/api/probes.py", "self._keyspace.readable(None)", "pass", WAITS + "[--http-write]"),
    ("read-only-port", "a port that only reads does not need it", PORTS, "needs_ceiling=wanted.needs_writer", "needs_ceiling=True", "doors/test_taking_away.py::test_ports_that_only_read_need_no_write_certificate"),
    ("no-mark", "--remove leaves a mark", "src/trex_paxos/cli/commands/trust.py", "if removed and not force:", "if False:", "cli/test_trust.py::test_a_removed_rule_is_listed_and_only_a_whole_rule_replaces_it"),
    ("mark-ignored", "a mark keeps --client-ca from admitting", RULED, ", *rules.removed.values()]", "]", REMOVED + "a_mark_keeps_out_only_the_certificates_of_its_rule"),
    ("mark-is-a-rule", "a mark overrules no rule", OUTSIDE, "found.pop(name)", "found[name]", MARK + "admits_nobody_and_overrules_no_rule"),
    ("mark-has-rights", "a mark keeps no rights", OUTSIDE, 'no_keys = (RESERVED_PREFIX + "removed/",)', "no_keys = ()", MARK + "that_an_older_command_confirms_gives_no_rights"),
    ("short-chain", "an incomplete chain escapes no rule", GUARD, "if self.ruled.may_have_rule_for(certificate):", "if False:", REMOVED + "a_name_of_a_rule_needs_a_whole_chain[False]"),
    ("chain-by-marks", "nor does one that only a mark completes", RULED, " or self.has_rule_for(whole)", "", REMOVED + "a_name_of_a_rule_needs_a_whole_chain[True]"),
    ("other-root", "a rule does not limit the callers of another root", RULED, "not is_root(whole.chain[-1].der)", "True", REMOVED + "a_whole_chain_to_another_root_is_not_limited"),
    ("unreadable", "unreadable extensions escape no rule", GUARD, "self.ruled.has_rule_for_name(session)", "False", REMOVED + "a_rule_is_not_escaped_by_extensions_that_cannot_be_read"),
    ("open-prefix", "a prefix without a separator needs --force", LIMIT, "prefix[-1:].isalnum()", "False", PREFIX + "[user]"),
    ("known-name", "but only for a new name", LIMIT, " and find_previous() is None:", ":", PREFIX + "[certificate]"),
    ("hidden-copies", "an error in listing the issued certificates is not hidden", "src/trex_paxos/admin/authority.py", 'copies = matching(self.folder / ISSUED_FOLDER, "*.pem")', 'copies = (self.folder / ISSUED_FOLDER).glob("*.pem")', "admin/test_revocation_list.py::test_copies_that_cannot_be_listed_do_not_count_as_missing"),
)  # fmt: skip

MUTANTS = tuple(one(f"access-limits-{name}", *rest) for name, *rest in _EDITS)
