# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants that let a missing certificate, a removed rule or a short prefix widen access."""

from tests.mutants.tree import one

OUTSIDE = "trex_core/access/outside.py"
GUARD = "src/trex_paxos/runtime/http/guard.py"
PORTS = "listeners/children/ports.py"
LIMIT = "src/trex_paxos/cli/read_limit.py"
WAITS = "doors/test_taking_away.py::test_ports_that_start_without_their_write_certificate_wait_for_it[etcd]"
APART = "runtime/test_authorities.py::test_no_rule_changes_what_a_certificate_of_client_ca_may_do"
PREFIX = "cli/test_read_limit.py::test_a_new_name_needs_force_for_a_prefix_without_a_separator"

_EDITS = (
    ("missing-certificate", "a missing write certificate lifts no limit at etcd's port", "add_ons/etcd/process.py", "        return ceiling.grant()\n", "        return None if ceiling.is_refused() else ceiling.grant()\n", WAITS),
    ("silent-refusal", "the log says why reads fail", "add_ons/etcd/process.py", 'if refusal.reason != "not_ready":', "if False:", WAITS),
    ("etcd-ready", "an etcd port that rejects reads is not ready", "add_ons/etcd/api/probes.py", "self._keyspace.readable(None)", "pass", WAITS),
    ("client-ca-alone", "--client-ca needs --users", PORTS, "if client_ca and not users:", "if False:", "runtime/test_ports.py::test_options_that_would_protect_nothing_are_refused"),
    ("no-user", "a certificate without a rule or a user has no rights", GUARD, "if self.users is None:\n            return None", 'if self.users is None:\n            return Grant("any", "admin")', APART + "[deleted]"),
    ("rule-beats-user", "a rule does not apply to a certificate of --client-ca", GUARD, "if self.authorities is not None and self.authorities.until_s(session):", "if False:", APART + "[matching]"),
    ("older-listener", "--remove needs --force beside an older listener without --users", "src/trex_paxos/cli/commands/trust.py", "if danger and not force:", "if False:", "cli/test_trust.py::test_a_removal_needs_force_while_an_older_listener_has_no_users"),
    ("mark-is-a-rule", "a mark overrules no rule", OUTSIDE, " if rule.cluster != _REMOVED", "", "core/access/test_outside.py::test_a_mark_admits_nobody_and_overrules_no_rule"),
    ("open-prefix", "a prefix without a separator needs --force", LIMIT, "prefix[-1:].isalnum()", "False", PREFIX + "[user]"),
    ("known-name", "but only for a new name", LIMIT, " and find_previous() is None:", ":", PREFIX + "[certificate]"),
    ("hidden-copies", "an error in listing the issued certificates is not hidden", "src/trex_paxos/admin/authority.py", 'copies = matching(self.folder / ISSUED_FOLDER, "*.pem")', 'copies = (self.folder / ISSUED_FOLDER).glob("*.pem")', "admin/test_revocation_list.py::test_copies_that_cannot_be_listed_do_not_count_as_missing"),
)  # fmt: skip

MUTANTS = tuple(one(f"access-limits-{name}", *rest) for name, *rest in _EDITS)
