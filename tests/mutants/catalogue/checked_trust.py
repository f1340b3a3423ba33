# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the check of a peer's authority, and of the keys on which rights depend."""

from tests.mutants.tree import one

CREDENTIALS = "src/trex_paxos/runtime/identity/credentials.py"
WRITES = "trex_core/access/writes.py"
REPLICA = "voters/server/replica.py"
SYSTEM = "doors/test_system_authorities.py::test_"
WRITTEN = "core/access/test_writes.py::test_"
LIST = "admin/test_revocation_list.py::test_"

_EDITS = (
    ("engine", "an engine's peer shows the certificate of a key", "src/trex_paxos/engine/connection.py", "self._tls.getpeercert(binary_form=True) not in self._trusted", "False", "engine/test_tcp_strangers.py::test_an_authority_of_the_system_admits_no_caller"),
    ("other-end", "only the cluster's authority names a role", CREDENTIALS, "not own.has_issued(certificate, session.get_verified_chain())", "False", SYSTEM + "it_names_no_role_at_a_door[peer]"),
    ("any-chain", "the chain leads to the cluster's authority", CREDENTIALS, "any(anchor.startswith(link) for", "any(True for", SYSTEM + "each_kind_of_ca_file_admits_its_own_and_no_other[root]"),
    ("no-chain", "without a chain, the signature decides", CREDENTIALS, "return is_signed_by(shown, self.authorities)", "return not verified", SYSTEM + "without_a_chain_the_signature_decides"),
    ("watch", "only the cluster's authority names a listener", "src/trex_paxos/client/watch/addresses.py", ", only=held)", ")", SYSTEM + "a_watch_takes_it_for_no_listener"),
    ("voters-port", "a voter's HTTP port checks the authority", "voters/archive/monitoring.py", "tls.is_of_cluster if tls else None", "None", SYSTEM + "it_names_no_role_at_a_voters_http_port"),
    ("put", "a malformed list is not proposed", REPLICA, "<= 1:\n            return why_damaging(command, self.machine.state)", '<= 1:\n            return ""', LIST + "a_malformed_list_is_refused_before_it_is_proposed"),
    ("transaction", "nor in a transaction", REPLICA, "<= level:\n            return why_damaging(command, self.machine.state)", '<= level:\n            return ""', LIST + "a_malformed_list_is_refused_before_it_is_proposed"),
    ("otherwise", "nor in its second branch", WRITES, "(*command.then, *command.otherwise)", "command.then", WRITTEN + "only_a_list_of_serials_is_written[otherwise]"),
    ("serials", "each new entry is a serial", WRITES, "all(map(SERIAL.fullmatch, added))", "True", WRITTEN + "only_a_list_of_serials_is_written[put]"),
    ("lease", "no lease ends the revocations", WRITES, " and put.lease:", " and False:", WRITTEN + "the_list_has_no_lease"),
    ("rule", "a malformed rule is not proposed", WRITES, "            parse_rule(text)\n", "            pass\n", WRITTEN + "only_a_rule_is_written[put]"),
    ("doctor", "the doctor names a damaged list", "src/trex_paxos/health/gather/revoked.py", "                return None\n", "                return frozenset()\n", LIST + "the_doctor_fails_for_a_damaged_list_and_its_advice_repairs_it[True]"),
)  # fmt: skip

MUTANTS = tuple(one(f"checked-trust-{name}", *rest) for name, *rest in _EDITS)
