# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of users, passwords, certificates of other authorities and plain text."""

from tests.mutants.tree import one

AUTH, BINDING, CERTIFICATES, CREDENTIALS, GUARD, LOGINS, USERS = (
    f"src/trex_paxos/runtime/http/{name}.py"
    for name in ("auth", "binding", "certificates", "credentials", "guard", "logins", "users")
)
AUTHORITIES, CURRENT, VALIDITY = (
    f"src/trex_paxos/runtime/http/{name}.py" for name in ("authorities", "current", "validity")
)
CHAINS = "trex_core/access/chains.py"
IN_USE = "runtime/test_authorities.py::test_"
HUNG = "runtime/test_hung_disks.py::test_"
OPEN = IN_USE + "an_open_or_resumed_connection_needs_its_authority"
BUNDLE = IN_USE + "no_authority_of_a_bundle_is_skipped_in_silence"
DATES = IN_USE + "the_dates_of_the_ports_certificate_are_logged_once"
PORTS_SETUP = "listeners/children/ports.py"
PORTS = "runtime/test_ports.py::test_"
PLAIN = PORTS + "other_machines_get_plain_text_only_with_the_option"
PAGES = PORTS + "plain_text_admits_programs_but_no_web_page"
USELESS = PORTS + "options_that_would_protect_nothing_are_refused"
READS = "e2e/security/test_users.py::test_the_endpoints_credentials_limit_a_port_that_only_reads"
ANONYMOUS = "listeners/http/test_anonymous.py::test_"
CONSENT = ANONYMOUS + "writes_and_etcd_start_only_with_a_login_or_consent"
UNIT = "runtime/test_users.py::test_"
SIGNED = UNIT + "only_the_signature_makes_a_certificate_one_of_the_cluster"
PROOF = UNIT + "with_users_everybody_needs_a_proof"
TOKEN = UNIT + "a_token_holds_at_every_port_until_the_password_changes"
DAMAGE = UNIT + "a_file_that_cannot_be_used_admits_nobody_until_it_is_mended"
REAL = "e2e/security/test_users.py::test_a_password_from_the_login_to_the_removal"
BOTH = UNIT + "a_certificate_and_a_password_can_both_be_demanded"
UNSET = UNIT + "nobody_is_a_user_whose_password_is_not_set_yet"
WAYS = "e2e/security/test_cert_auth.py::test_every_way_in_needs_both"
ROLES = "add_ons/etcd/importer/roles.py"
NO_WIDER = "add_ons/etcd/tools/test_etcd_roles.py::test_no_right_is_wider_and_each_loss_is_named"

# fmt: off
MUTANTS = tuple(one(f"users-{name}", *rest) for name, *rest in (
    ("issuer-is-believed", "only the authority's signature makes a certificate of the cluster", CERTIFICATES, "read.verify_directly_issued_by(own)", "holder_of(certificate, cluster_id) if read.extensions else read.verify_directly_issued_by(own)", SIGNED),
    ("own-is-foreign", "a certificate of the cluster's authority is never a foreign one", CERTIFICATES, "(own)\n            return None\n", "(own)\n            holder_of(certificate, cluster_id)\n            break\n", SIGNED),
    ("expired", "a foreign certificate expires", GUARD, "time.time() >= foreigner.not_after_s", "False", SIGNED),
    ("cert-auth-ignored", "--client-cert-auth admits no password alone", GUARD, "if self.needs_certificate:\n            why", "if False:\n            why", BOTH),
    ("cert-auth-no-password", "with --client-cert-auth, a user with a password must send it", GUARD, "self.needs_certificate and self.users.has_password(foreigner.name)", "False", BOTH),
    ("cert-auth-unasked", "without --client-cert-auth, a user's certificate is enough", GUARD, "self.needs_certificate and self.users.has_password", "self.users.has_password", PROOF),
    ("cert-auth-guess-http", "HTTP checks no password of a caller without a certificate", GUARD, "        self.check_login(shown)\n", "", UNIT + "without_a_certificate_no_password_is_checked"),
    ("cert-auth-guess-etcd", "etcd's port gives no token to a caller without a certificate", "add_ons/etcd/guard.py", "guard.check_login(shown)", "pass", WAYS),
    ("cert-auth-not-http", "--client-cert-auth holds at the HTTP port", "listeners/http/service.py", "        needs_certificate=callers.needs_certificate,\n", "", WAYS),
    ("cert-auth-not-etcd", "--client-cert-auth holds at the etcd port", "add_ons/etcd/process.py", "            needs_certificate=callers.needs_certificate,\n", "", WAYS),
    ("cert-auth-plain-port", "--client-cert-auth leaves no port without TLS", PORTS_SETUP, "if port.address and not port.has_tls:", "if False:", PORTS + "certificates_are_demanded_at_every_port_or_not_at_all"),
    ("unset-admits", "nobody is a user whose password is not set yet", LOGINS, " if not user.is_locked}", "}", UNSET),
    ("unset-is-lost", "new rights do not unlock a user", "src/trex_paxos/cli/commands/user.py", "is_locked=is_locked", "is_locked=False", UNSET),
    ("etcd-reads-all", "a right of etcd on a prefix limits reading too", ROLES, "_as_limit(reads))", "())", NO_WIDER),
    ("etcd-write-only", "a right to write gives no right to read", ROLES, "_shortest(shared_prefixes(reads, writes))", "writes", NO_WIDER),
    ("etcd-read-only", "a right to read gives no right to write", ROLES, ' if kind != "READ"]', "]", NO_WIDER),
    ("etcd-no-right", "a user without a right does not read everything", ROLES, "    if not reads:\n", "    if False:\n", NO_WIDER),
    ("etcd-range", "a range is not rounded up to a prefix", ROLES, " or permission.range_end != _end_of(permission.key)", "", NO_WIDER),
    ("etcd-empty-key", "a right on the empty key is none", ROLES, "if permission.key and prefix == EVERY_KEY", "if prefix == EVERY_KEY", NO_WIDER),
    ("etcd-own-keys", "no prefix of etcd reaches the cluster's own keys", ROLES, "own.startswith(prefix) or prefix.startswith(own)", "False", NO_WIDER),
    ("any-name", "a common name must be a user", GUARD, "self.users.named(foreigner.name)", 'self.users.named("ann")', PROOF),
    ("local", "with users, a local caller needs a proof", GUARD, "is_local and self.tokens is None and self.users is None", "is_local and self.tokens is None", PROOF),
    ("plain", "with users, a caller by plain text needs a proof", GUARD, "is_plain and self.tokens is None and self.users is None", "is_plain and self.tokens is None", PROOF),
    ("any-password", "a password is compared", LOGINS, " and hmac.compare_digest(found.scrypt, known.scrypt)", "", TOKEN),
    ("any-password-again", "a proven password is compared", LOGINS, "        if fast in self._proven:", "        if self._proven:", TOKEN),
    ("token-outlasts", "a token ends with its password", USERS, "hmac.new(self.scrypt,", 'hmac.new(b"",', TOKEN),
    ("read-once", "the file is read again", LOGINS, " or stamp_of(self._file) != self._stamp", "", TOKEN),
    ("damaged", "a damaged file admits nobody", LOGINS, "        if not self.is_usable():\n", "        if self.is_usable() is None:\n", DAMAGE),
    ("exposed", "the file is secret", USERS, "if why := why_exposed(", "if why := False and why_exposed(", DAMAGE),
    ("misspelt", "a misspelt limit is refused", USERS, "forbid_unknown_fields=True, omit_defaults", "omit_defaults", DAMAGE),
    ("twice", "a name stands once", USERS, "if count > 1:", "if False:", DAMAGE),
    ("empty-limit", "an empty list is not taken for no limit", USERS, "if [] in entry.values():", "if False:", DAMAGE),
    ("copied", "no two users have one token", USERS, "len(set(passwords)) < len(passwords)", "False", UNIT + "the_command_keeps_the_file_secret_and_changes_nothing_if_it_refuses"),
    ("mistake-is-a-guess", "an old password holds up nobody", LOGINS, "                self._note_wrong(mistake)\n", "                pass\n", UNIT + "a_repeated_mistake_is_no_guess"),
    ("fast-guess", "guessing is slowed down", LOGINS, "            if token:\n", "            if True:\n", UNIT + "a_guess_holds_up_only_its_address_and_name"),
    ("before-login", "few calls need no token", "add_ons/etcd/guard.py", " and visitor.is_before_login", "", REAL),
    ("above-the-listener", "the write credentials limit reads over HTTP", AUTH, "[CEILING] = caller.ceiling", "[CEILING] = None", REAL),
    ("old-rights-http", "a stream of HTTP ends with its rights", AUTH, "self._guard.admit(shown) != caller", "not self._guard.admit(shown)", REAL),
    ("old-rights-etcd", "a stream of etcd ends with its rights", "add_ons/etcd/wire/calls.py", "self.admit(visitor) == grant", "self.admit(visitor) or True", REAL),
    ("tls-12", "TLS 1.2 needs a certificate that the operator has given", CREDENTIALS, "is_named or certificate is not None", "True", PORTS + "tls_12_needs_a_certificate_that_the_operator_has_named"),
    ("plain-http", "HTTP is plain text only with --http-insecure", BINDING, "(is_local(sock) or site.callers.is_insecure)", "True", PLAIN),
    ("plain-etcd", "etcd's API is plain text only with --etcd-insecure", "listeners/children/etcd_launcher.py", "(is_local(sock) or setup.callers.is_insecure)", "True", PLAIN),
    ("plain-guard", "other machines need no proof only on an insecure port", BINDING, "self.is_insecure and not is_local(sock)", "not is_local(sock)", PLAIN),
    ("plain-origin", "an insecure port refuses pages of other sites", GUARD, "if origin is not None and origin not in", "if not self.is_plain and origin is not None and origin not in", PAGES),
    ("plain-page-writes", "no page writes at an insecure port", GUARD, "and not shown.only_reads:", "and not shown.only_reads and not self.is_plain:", PAGES),
    ("plain-host", "a page whose name resolves to an insecure port cannot read", GUARD, "not self._is_private(host):", "False:", PAGES),
    ("foreign-by-guard", "the guard admits a foreign certificate only with --client-ca", GUARD, "self.authorities is None:\n            return None\n        try:", 'self.authorities is None:\n            return Foreigner("x", 0)\n        try:', SIGNED),
    ("foreign-by-tls", "TLS trusts no authority that has left --client-ca", CREDENTIALS, "self.context, self.validity = context, validity", "_, self.validity = context, validity", PORTS + "a_changed_bundle_is_read_again_and_a_bad_one_is_refused"),
    ("foreign-with-role", "a foreign certificate may name no role of the cluster", CERTIFICATES, 'raise ConfigError("the certificate claims a cluster role, but comes from another authority")', 'return Foreigner("x", read.not_valid_after_utc.timestamp())', SIGNED),
    ("foreign-without-tls", "--client-ca is refused where it would protect nothing", PORTS_SETUP, "if client_ca and not has_tls:", "if False:", USELESS),
    ("before-no-login", "without users, the member list needs a certificate", "add_ons/etcd/guard.py", "users is not None and visitor.is_before_login", "visitor.is_before_login", "add_ons/etcd/test_guard.py::test_only_probes_need_no_certificate"),
    ("probe-of-a-page", "no web page reads a probe", "add_ons/etcd/guard.py", "                guard.check_page(shown)\n", "", "add_ons/etcd/test_guard.py::test_only_probes_need_no_certificate"),
    ("ceiling-unread", "the limit of the write credentials is read", CERTIFICATES, "        return self._grant\n", "        return None\n", READS + "[users]"),
    ("ceiling-needs-writes", "the write credentials limit an HTTP port that only reads", PORTS_SETUP, "if (etcd or http_write) and (", "if http_write and (", READS + "[users]"),
    ("ceiling-on-unix", "the write credentials do not limit a Unix socket", PORTS_SETUP, " and not web.http.startswith(UNIX)", "", READS + "[unix]"),
    ("ceiling-skips-tokens", "the write credentials limit what a token reads", PORTS_SETUP, "(limits_tokens or web", "(web", READS + "[token]"),
    ("ceiling-on-certificates", "a token's limit does not bind a certificate", GUARD, 'caller.proof != "token"', "False", ANONYMOUS + "the_write_credentials_limit_a_token_but_no_certificate"),
    ("anonymous-reads-keys", "a loopback port without a login serves no keys", "listeners/http/service.py", "app = without_keys(app, _TO_OPEN)", "pass", ANONYMOUS + "a_port_without_a_login_serves_routes_but_no_keys"),
    ("anonymous-at-agent", "the agent's loopback port serves no keys", "src/trex_paxos/agent/port.py", "if not shows_keys:", "if False:", "agent/test_rights.py::test_the_port_only_reads"),
    ("anonymous-writes", "--http-write needs a login or --http-insecure", PORTS_SETUP, "if http_write and not (users or web.token):", "if False:", CONSENT + "[http write---http-insecure]"),
    ("anonymous-etcd", "a token does not count as a login of --etcd", PORTS_SETUP, "if etcd and not users:", "if etcd and not (users or web.token):", CONSENT + "[etcd http token---etcd-insecure]"),
    ("authority-unasked", "an open connection needs its authority", GUARD, "if time.time() < until_s:", "if True:", OPEN),
    ("authority-expired", "an authority vouches only until it expires", GUARD, "if time.time() < until_s:", "if until_s:", OPEN),
    ("intermediate-expired", "every certificate of a chain expires", CHAINS, "        until_s = min(until_s, link.not_after_s)", "        until_s = link.not_after_s", OPEN),
    ("authority-read-once", "the authorities are read again", AUTHORITIES, " or stamp != self._stamp", "", OPEN),
    ("authorities-kept", "an emptied file has no authority", AUTHORITIES, "self._trusted, self._trouble = frozenset(), str(error)", "self._trouble = str(error)", OPEN),
    ("authority-by-name", "only one with the same key stands in for an authority", CHAINS, " and first.public_key() == second.public_key()", "", OPEN),
    ("authority-limited", "new limits of a renewed authority are not passed over", CHAINS, "if all(each in old.extensions for each in limits):", "if True:", OPEN),
    ("resumed-unknown", "a resumed session without a known chain is refused", CHAINS, "    if not chain:\n        return 0\n", "    if not chain:\n        return math.inf\n", IN_USE + "a_resumed_session_whose_chain_is_forgotten_is_refused"),
    ("resumed-forgotten", "a resumed session has the chain of its first handshake", "src/trex_paxos/runtime/identity/tls_chains.py", "verified_chain(session) or earlier", "verified_chain(session)", OPEN),
    ("authority-skipped", "no authority of a bundle is skipped", AUTHORITIES, "if _REMAINS.search(", "if False and _REMAINS.search(", BUNDLE),
    ("mounted-singly", "a file that was replaced behind its mount is refused", CURRENT, "status.st_nlink == 0 and", "False and", IN_USE + "a_file_that_is_mounted_singly_and_was_replaced_is_not_believed"),
    ("token-exposed", "the file of tokens stays secret", CREDENTIALS, "if why := why_exposed(", "if why := False and why_exposed(", IN_USE + "tokens_that_would_be_refused_at_the_start_admit_nobody"),
    ("users-hung", "users whose disk hangs admit nobody", CURRENT, "    except StalledError:\n        return ()", "    except StalledError:\n        return read_stamp(file)", HUNG + "users_on_a_hung_disk_admit_nobody"),
    ("token-hung", "tokens whose disk hangs admit nobody", CREDENTIALS, "tokens = ask_disk(self._file, self._read)", "tokens = self._last = DiskPoll(self._file)(self._read, getattr(self, '_last', []))", HUNG + "tokens_on_a_hung_disk_admit_nobody"),
    ("ceiling-hung", "write credentials whose disk hangs keep their limit", CERTIFICATES, "self._poll(self._read, (self._chain, self._stamp))", "self._poll(self._read, ((), ())); self._began_without = True", HUNG + "the_last_good_credentials_stay_until_the_folder_answers[False]"),
    ("token-stream", "a removed token gets no further change", AUTH, "if caller.proof is not None:", "if caller.grant is not None:", "listeners/http/test_service.py::test_a_removed_token_gets_no_further_change"),
    ("streams-checked-seldom", "a stream ends within a second after its caller has lost a right", GUARD, "AGAIN_S: Final = 0.5\n", "AGAIN_S: Final = 15.0\n", REAL),
    ("port-expired", "a port with an expired certificate is not ready", CREDENTIALS, "if tls and not tls.validity.is_valid():", "if False:", DATES),
    ("port-intermediate", "the intermediates of a port's certificate expire", VALIDITY, "self._first_to_end = min(", "self._first_to_end = max(", DATES),
    ("starts-unusable", "a listener does not start with a file that it cannot use", PORTS_SETUP, "        read_users(users)\n", "        pass\n", USELESS),
))
# fmt: on
