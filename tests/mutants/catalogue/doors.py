# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules for other authorities, of the doors, and of the stream key."""

from tests.mutants.tree import one

CHAINS = "trex_core/access/chains.py"
OUTSIDE = "trex_core/access/outside.py"
CERTIFICATES = "trex_core/access/outside_certificates.py"
PATTERNS = "trex_core/access/patterns.py"
FOLDERS = "trex_core/credentials.py"
REQUESTS = "trex_core/stream/key_requests.py"
GATE = "src/trex_paxos/runtime/net/gate.py"
GUARD = "src/trex_paxos/runtime/http/guard.py"
ADMISSION = "voters/server/admission.py"
CLIENTS = "voters/net/clients.py"
CHAIN = "core/access/test_chains.py::test_"
RULE = "core/access/test_outside.py::test_"
REFUSED = RULE + "a_refused_holder_learns_why_and_has_no_rights"
BAD_RULE = RULE + "a_bad_rule_is_refused"
FITS = "core/access/test_patterns.py::test_all_short_names_fit_as_by_the_twin"
FOLDER = "core/access/test_outside_folders.py::test_"
FLOOD = "core/stream/test_key_requests.py::test_a_flood_"
TABLE = "doors/test_table.py::test_"
DOOR = TABLE + "at_each_door"
RESTARTED = TABLE + "restarted_without_voters"
APART = TABLE + "a_rule_never_gives_the_rights_of_client_ca[http+ca]"
ENDS = "doors/test_open_connections.py::test_all_connections_end_with_the_rights"
KEY = "doors/test_stream_key.py::test_"
NOW = KEY + "the_rights_of_this_moment_decide_and_not_those_of_the_handshake"
REPAIRS = KEY + "a_listener_repairs_no_newer_slot_under_an_outdated_key"

_EDITS = (
    ("signed-by-name", "only a key proves who has signed", CHAINS, "issued.verify_directly_issued_by(x509.load_der_x509_certificate(authority))", "issued.issuer.rdns.index(x509.load_der_x509_certificate(authority).subject.rdns[0])", CHAIN + "only_the_key_proves_who_has_signed"),
    ("namesake-stands-in", "a namesake of an authority vouches for nothing", CHAINS, " and first.public_key() == second.public_key()", "", CHAIN + "a_namesake_or_a_sibling_vouches_for_nothing"),
    ("expired-intermediate", "a chain ends with its first link", CHAINS, "        until_s = min(until_s, link.not_after_s)\n", "", CHAIN + "the_first_link_that_expires_ends_the_chain"),
    ("claims-a-role", "a certificate that claims a role is refused", OUTSIDE, "if certificate.claims_role:", "if False:", REFUSED),
    ("is-an-authority", "an authority is no holder", OUTSIDE, "if certificate.is_authority:", "if False:", REFUSED),
    ("expired", "an expired certificate is refused as such", OUTSIDE, "if now_s >= certificate.not_after_s:", "if False:", REFUSED),
    ("any-authority", "a rule admits only its own authorities", OUTSIDE, "vouched_until_s(certificate.chain, rule.authorities, known)", "vouched_until_s(certificate.chain, self.authorities)", RULE + "one_rule_decides_and_one_without_a_star_comes_first"),
    ("two-names", "exactly one name must fit", OUTSIDE, "        if len(fitting) > 1:\n", "        fitting = dict([min(fitting.items())])\n        if False:\n", REFUSED),
    ("any-part", "a wildcard, a slash or a control character is no name", OUTSIDE, "if not is_usable_part(rule.match, part):", "if False:", REFUSED),
    ("common-name-too", "the common name counts only if the rule says so", OUTSIDE, "names = certificate.dns_names\n", "names = certificate.names\n", REFUSED),
    ("restored-is-on", "a rule is off after a restore", OUTSIDE, "if not self.is_on(rule):", "if False:", RULE + "a_rule_of_another_cluster_is_off_and_no_later_rule_steps_in"),
    ("not-shut-out", "a name that is shut out is refused", OUTSIDE, " or self.why_shut_out(certificate.names):", ":", RULE + "any_name_that_is_shut_out_shuts_the_certificate_out"),
    ("shut-out-in-capitals", "capitals do not avoid a shut-out", OUTSIDE, "if plain_name(name) in self.shut_out:", "if name in self.shut_out:", RULE + "any_name_that_is_shut_out_shuts_the_certificate_out"),
    ("rule-for-admins", "no rule makes a voter or an admin", OUTSIDE, "if self.role not in RULE_ROLES:", "if False:", BAD_RULE),
    ("name-without-slash", "a slash follows the name in a prefix", OUTSIDE, 'prefix.replace(NAME_PART + "/", "")', 'prefix.replace(NAME_PART, "")', BAD_RULE),
    ("unknown-field", "a rule with an unknown field admits nobody", OUTSIDE, "forbid_unknown_fields=True, ", "", BAD_RULE),
    ("guarded-prefix", "no name makes a prefix of the cluster", OUTSIDE, "if filled.startswith(GUARDED_PREFIXES) and", "if False and", RULE + "no_name_makes_a_prefix_of_the_cluster"),
    ("damaged-subject", "a bundle with an unreadable subject is refused", CERTIFICATES, "each.subject.rfc4514_string()  #", "pass  #", RULE + "damaged_certificates_and_bundles_are_refused"),
    ("uri-in-lower-case", "a URI is compared as it is", PATTERNS, '"://" not in name', "not name.startswith(SPIFFE)", FITS),
    ("kelvin", "no other letter becomes ASCII", PATTERNS, "name.isascii() and ", "", FITS),
    ("slash-in-own-name", "no certificate of the cluster has an outside identity", "trex_core/access/grants.py", 'good and "/" not in unquote(name)', "good", RULE + "no_certificate_of_the_cluster_has_the_name_of_such_a_holder"),
    ("names-a-caller", "a holder of another authority names no caller", "trex_core/access/vouching.py", "if writer.rule:", "if False:", RULE + "such_a_holder_names_no_caller"),
    ("keys-for-all", "only a follower may ask for keys", "trex_core/access/roles.py", "return why_no_stream(grant)", 'return ""', RULE + "only_a_holder_with_the_stream_may_ask_for_keys"),
    ("chain-link-vouches", "another rule's authority is only a link", CHAINS, "if signer not in trusted:", "if False:", CHAIN + "another_rules_authority_is_a_link_and_vouches_for_nothing"),
    ("chain-link-unlimited", "the limits of a link hold", CHAINS, " and not _has_limit(signer, depth)", "", CHAIN + "no_limit_of_a_link_is_passed_over"),
    ("chain-link-uncounted", "a link counts for the length of a path", CHAINS, "depth + 1", "depth", CHAIN + "no_limit_of_a_link_is_passed_over"),
    ("chain-expired-in-store", "no expired authority is in a store", "trex_core/access/issuers.py", " < read.not_after_s", "", "runtime/test_authorities.py::test_an_expired_copy_of_an_intermediate_does_no_harm", "SSLCertVerificationError"),
    ("chain-hidden", "a rule that hides another is refused", "src/trex_paxos/cli/commands/trust.py", "_refuse_hiding(rules, after, found)", "pass", "cli/test_trust.py::test_a_rule_that_may_hide_another_is_refused_only_with_proof"),
    ("chain-doubt", "doubt refuses no rule", "src/trex_paxos/cli/commands/trust.py", " and is_proven(hiding, after, in_use, time.time())", "", "cli/test_trust.py::test_a_rule_that_may_hide_another_is_refused_only_with_proof"),
    ("chain-early-renewal", "a renewal waits until it is valid", "src/trex_paxos/runtime/identity/credentials.py", "if now_s < begins_s:", "if False:", "doors/test_chains.py::test_a_renewal_is_used_only_once_it_is_valid"),
    ("chain-expired-renewal", "an expired renewal is refused", "src/trex_paxos/runtime/identity/credentials.py", "why_not_good(new, now_s, date)", "None", "doors/test_chains.py::test_a_renewal_is_used_only_once_it_is_valid"),
    ("chain-early-at-port", "a port's renewal waits too", "src/trex_paxos/runtime/http/credentials.py", "time.time() < validity.from_s", "False", "runtime/test_authorities.py::test_a_port_shows_a_renewed_certificate_only_once_it_is_valid"),
    ("company-in-ca-file", "ca.pem has no other authority", FOLDERS, "if not is_of_trex or any(", "if any(", FOLDER + "a_ca_file_with_another_authority_is_refused"),
    ("issuer-in-ca-file", "nor the machine's issuer under a cluster's name", FOLDERS, " or any(is_signed_by(each, trusted) for each in chain)", "", FOLDER + "an_issuer_in_the_ca_file_is_refused_although_it_is_named_like_a_cluster"),
    ("flood-is-believed", "forged datagrams count only without a leader", REQUESTS, "if not self.hears_leader(now_s):", "if True:", FLOOD + "causes_no_request_while_the_leader_is_heard"),
    ("flood-without-pause", "requests keep their pause", REQUESTS, "max(self._not_before_s, now_s + self._draw() * spread_s)", "now_s + self._draw() * spread_s", FLOOD + "without_a_leader_causes_few_requests_but_never_none"),
    ("gate-believes-a-role", "only the cluster's key names a role at a gate", GATE, "if is_signed_by(shown, credentials.authorities):", 'if b"trex://" in shown:', DOOR + "[claims-admin]"),
    ("gate-keeps-old-rules", "changed rules end open connections", GATE, "self._unchecked = list(self._watched)", "pass", ENDS + "[removed]"),
    ("gate-keeps-old-rights", "so do changed rights", GATE, "if after.grant == before.grant:", "if not after.refusal:", ENDS + "[changed]"),
    ("gate-ends-at-rotation", "an overlapping bundle ends no connection", GATE, "self._watched[end] = after  #", "self._watched[end] = after\n            self._unchecked and end()  #", "doors/test_open_connections.py::test_no_connection_ends_when_an_overlapping_bundle_replaces_the_old_one", "ConnectionResetError"),
    ("gate-outlives-expiry", "a connection ends with its certificate", GATE, "if holder.not_after_s <= now_s]", "if False]", ENDS + "[expired]"),
    ("voter-serves-refused", "a voter serves no refused holder", CLIENTS, "if client.holder.refusal or client.holder.serial in", "if client.holder.serial in", DOOR + "[shut-out]"),
    ("port-believes-a-role", "only the cluster's key names a role at a port", "src/trex_paxos/runtime/http/ruled_callers.py", "if _is_signed_by(shown, self._credentials.authorities):", 'if b"trex://" in shown:', DOOR + "[claims-admin]"),
    ("port-serves-refused", "a port serves no refused holder", GUARD, "if holder.refusal:", "if False:", DOOR + "[wildcard]"),
    ("client-ca-not-shut-out", "a shut-out holds for --client-ca too", GUARD, "if why := rules.why_shut_out(certificate.names):", 'if why := "":', APART),
    ("rule-as-client-ca", "a rule's authority is none of --client-ca", GUARD, "if self.authorities and not vouched_until_s(certificate.chain, rules.authorities):", "if self.authorities:", DOOR + "[ecdsa]"),
    ("start-forgets-shut-outs", "a stored shut-out holds before a listener is ready", GUARD, "if why := rules.why_shut_out(certificate.names):", "if why := self.revoked() is not None and rules.why_shut_out(certificate.names):", RESTARTED + "[shut-out-of-client-ca]"),
    ("start-grants-by-stored-rule", "a stored rule grants nothing at a port", GUARD, "if self.revoked() is None:", "if False:", RESTARTED + "[ecdsa]"),
    ("start-relays-by-stored-rule", "nor at a relay", "listeners/replica.py", "tip):\n            self.access.use_rules(self.state)", "tip):\n            self.access.use_rules(self.state, self.network.gate)", RESTARTED + "[ecdsa]"),
    ("start-admits-writes", "stored shut-outs are enough only for HTTP reads", GUARD, "return shown.only_reads and self.ruled", "return self.ruled", RESTARTED + "[of-client-ca]"),
    ("start-without-state", "--client-ca admits nobody before the shut-outs are known", GUARD, " and self.ruled.are_rules_known", "", TABLE + "a_port_without_a_state_passes_on_no_sql"),
    ("start-without-ceiling", "an unknown rule lifts no limit", "src/trex_paxos/runtime/http/certificates.py", "raise not_caught_up()", "return None", "doors/test_folders.py::test_nobody_reads_while_the_rule_of_the_write_credentials_is_unknown"),
    ("start-of-etcd-writer", "nor at etcd's port", "add_ons/etcd/store/keyspace.py", "readable_by(grant, held, self.ceiling())", "readable_by(grant, held)", TABLE + "a_rule_limits_reads_at_etcds_port_before_its_writer_has_connected"),
    ("start-of-archive", "an archive waits for the revocations", "voters/archive/__main__.py", "if pair >= 0:", "if False:", "voters/archive/test_archive.py::test_a_voters_archive_does_not_serve_before_it_has_the_revocations"),
    ("refused-relay", "a relay that no rule admits is not followed", "listeners/source/catchup.py", "    if holder.refusal:\n", '    if holder.is_outside:\n        return ""\n    if holder.refusal:\n', TABLE + "in_place_of_each_server[shut-out]"),
    ("key-without-a-read", "the key needs a linearizable read", "voters/server/requests.py", "                case KeysRequest(stream=False):\n", "                case KeysRequest(stream=True):\n                    client.reply(self._keys.secret(client.holder, request, 0, 0))\n                case KeysRequest(stream=False):\n", KEY + "a_leader_that_is_cut_off_or_deposed_gives_no_key"),
    ("key-for-revoked", "a revoked certificate gets no key", ADMISSION, "if holder.serial in self._revoked():", "if self._revoked() is None:", NOW + "[revoked]"),
    ("added-authority", "an authority that was added to ca.pem names no role", FOLDERS, "return signers or found", "return found", "doors/test_folders.py::test_an_authority_that_was_added_to_ca_pem_names_no_role"),
    ("ceiling-without-rule", "a rule limits what the callers of its write credentials read", "src/trex_paxos/runtime/http/certificates.py", "self._grant = self._grant_by(self._rules())", "self._grant_by(self._rules())", "doors/test_folders.py::test_the_rule_of_the_write_credentials_limits_what_callers_read"),
    ("ceiling-lifted", "the end of a rule lifts no limit", "src/trex_paxos/runtime/http/certificates.py", 'raise RefusedError(503, "unavailable", why) from error', "return None", "doors/test_folders.py::test_nobody_reads_if_the_rule_no_longer_fits_the_write_credentials"),
    ("ceiling-damaged", "nor does a damaged certificate", "src/trex_paxos/runtime/http/certificates.py", "        if not self._chain:\n", '        if not self._chain:\n            return Grant("any", "admin")\n', "doors/test_folders.py::test_damaged_or_missing_write_credentials_lift_no_limit"),
    ("ceiling-expired", "nor does its expiry, at etcd's port", "add_ons/etcd/store/keyspace.py", "if held is not None and not held.rule:", "if driver is None or (held is not None and not held.rule):", "doors/test_taking_away.py::test_a_restart_of_etcds_port_lifts_no_limit_that_has_expired_or_was_removed"),
    ("ceiling-open-watch", "a narrower rule holds for an open watch", "add_ons/etcd/process.py", "keyspace.check_streams()", "pass", "doors/test_taking_away.py::test_a_narrower_rule_of_the_write_credentials_ends_a_watch_at_etcds_port"),
    ("unreadable-not-shut-out", "a shut-out holds if the extensions cannot be read", GUARD, "            _check_unreadable(session, rules)", "            pass", "doors/test_taking_away.py::test_each_name_shuts_out_a_certificate_whose_extensions_cannot_be_read[ann]"),
    ("unreadable-host-name", "also for a host name", "src/trex_paxos/runtime/http/ruled_callers.py", '("DNS", "URI")', '("URI",)', "doors/test_taking_away.py::test_each_name_shuts_out_a_certificate_whose_extensions_cannot_be_read[a.example.com]"),
    ("key-by-old-rules", "the newest rules decide about the key", ADMISSION, "        holder = self._gate.again(holder)\n", "", NOW + "[shut-out]"),
    ("key-for-expired", "an expired certificate gets no key", ADMISSION, "if time.time() >= holder.not_after_s:", "if False:", NOW + "[expired]"),
    ("key-for-any-role", "only a follower gets the key", ADMISSION, "return why_no_stream(holder.grant)", 'return ""', NOW + "[no-follower]"),
    ("repairs-newer-slots", "no newer slot is repaired under an old key", "listeners/source/relay.py", "min(wanted.last, self.streamed)", "wanted.last", REPAIRS + "[lacks-the-new-key]"),
    ("streamed-under-any-key", "only a heartbeat under the own key counts", "listeners/source/receiver.py", "if whole.epoch == self._epoch:", "if True:", REPAIRS + "[still-encrypts-with-the-old]"),
)  # fmt: skip

MUTANTS = tuple(one(f"door-{name}", *rest) for name, *rest in _EDITS)
