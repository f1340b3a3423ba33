# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of users, passwords and certificates of other authorities."""

from tests.mutants.tree import one

AUTH, CERTIFICATES, GUARD, LOGINS, USERS = (
    f"src/trex_paxos/runtime/http/{name}.py"
    for name in ("auth", "certificates", "guard", "logins", "users")
)
UNIT = "runtime/test_users.py::test_"
SIGNED = UNIT + "only_the_signature_makes_a_certificate_one_of_the_cluster"
PROOF = UNIT + "with_users_everybody_needs_a_proof"
TOKEN = UNIT + "a_token_holds_at_every_port_until_the_password_changes"
DAMAGE = UNIT + "a_file_that_cannot_be_used_admits_nobody_until_it_is_mended"
REAL = "e2e/security/test_users.py::test_a_password_from_the_login_to_the_removal"

# fmt: off
MUTANTS = tuple(one(f"users-{name}", *rest) for name, *rest in (
    ("issuer-is-believed", "only the authority's signature makes a certificate of the cluster", CERTIFICATES, "read.verify_directly_issued_by(own)", "holder_of(certificate, cluster_id) if read.extensions else read.verify_directly_issued_by(own)", SIGNED),
    ("own-is-foreign", "a certificate of the cluster's authority is never a foreign one", CERTIFICATES, "            return None\n", "            holder_of(certificate, cluster_id)\n            break\n", SIGNED),
    ("expired", "a foreign certificate expires", GUARD, "time.time() >= foreigner.not_after_s", "False", SIGNED),
    ("any-name", "a common name must be a user", GUARD, "self.users.named(foreigner.name)", 'self.users.named("ann")', PROOF),
    ("local", "with users, a local caller needs a proof", GUARD, "is_local and self.tokens is None and self.users is None", "is_local and self.tokens is None", PROOF),
    ("plain", "with users, a caller by plain text needs a proof", GUARD, "is_plain and self.tokens is None and self.users is None", "is_plain and self.tokens is None", PROOF),
    ("any-password", "a password is compared", LOGINS, " or not hmac.compare_digest(found.scrypt, known.scrypt)", "", TOKEN),
    ("any-password-again", "a proven password is compared", LOGINS, 'hmac.compare_digest(self._proven.get(known, b""), fast)', "known in self._proven", TOKEN),
    ("token-outlasts", "a token ends with its password", USERS, "hmac.new(self.scrypt,", 'hmac.new(b"",', TOKEN),
    ("read-once", "the file is read again", LOGINS, " or _stamp_of(self._file) != self._stamp", "", TOKEN),
    ("damaged", "a damaged file admits nobody", LOGINS, "        if not self.is_usable():\n", "        if self.is_usable() is None:\n", DAMAGE),
    ("exposed", "the file is secret", USERS, "if why := why_exposed(", "if why := False and why_exposed(", DAMAGE),
    ("misspelt", "a misspelt limit is refused", USERS, "forbid_unknown_fields=True, omit_defaults", "omit_defaults", DAMAGE),
    ("twice", "a name stands once", USERS, "if count > 1:", "if False:", DAMAGE),
    ("empty-limit", "an empty list is not taken for no limit", USERS, "if [] in entry.values():", "if False:", DAMAGE),
    ("copied", "no two users have one token", USERS, "len(set(passwords)) < len(passwords)", "False", UNIT + "the_command_keeps_the_file_secret_and_changes_nothing_if_it_refuses"),
    ("fast-guess", "guessing is slowed down", LOGINS, "                    if token:\n", "                    if True:\n", UNIT + "a_guess_holds_up_only_its_address_and_name"),
    ("before-login", "few calls need no token", "listeners/etcd/guard.py", " and visitor.is_before_login", "", REAL),
    ("above-the-listener", "the write credentials limit reads over HTTP", AUTH, "[CEILING] = caller.ceiling", "[CEILING] = None", REAL),
    ("old-rights-http", "a stream of HTTP ends with its rights", AUTH, "self._guard.admit(shown) != caller", "not self._guard.admit(shown)", REAL),
    ("old-rights-etcd", "a stream of etcd ends with its rights", "listeners/etcd/wire/calls.py", "self.admit(visitor) == grant", "self.admit(visitor) or True", REAL),
))
# fmt: on
