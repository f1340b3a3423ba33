"""The one decision about a certificate of another authority, and what its holder may then do."""

from __future__ import annotations

import json
import math
import ssl
import time

import pytest
from cryptography import x509

from tests.helpers.outside import CLIENTS, DAY_S, SERVERS, Made, authority, mark_of, rule_for
from trex_paxos.core.access import Grant, grant_of, uri_of, why_denied, why_no_stream
from trex_paxos.core.access.chains import ChainLink
from trex_paxos.core.access.grants import NAME_CHARS_MAX, why_unreadable
from trex_paxos.core.access.outside import (
    NO_RULES,
    OutsideRules,
    Rule,
    RuleKeys,
    outside_name,
    parse_rule,
    rule_keys_in,
    rule_text,
)
from trex_paxos.core.access.outside_certificates import (
    certificates_of,
    outside_certificate,
    subject_of,
)
from trex_paxos.core.access.vouching import is_proven, vouched
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.state import state_of
from trex_paxos.core.wire.keys import KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import HandOverRequest, KeysRequest, Kind, Submit

CLUSTER = bytes(range(16))
COMPANY, OTHER = authority("company"), authority("other")
WEB, WEB_1 = "*.web.example.com", "web-1.web.example.com"
FLEET = rule_for(CLUSTER, WEB, COMPANY, prefixes=("web/{name}/",), follows=True)
FROM_RULE = "These permissions come from the trust rule 'fleet', which `trex cert trust` can change"


def rules_of(*shut_out: str, **rules: Rule) -> OutsideRules:
    texts = {name: rule_text(rule) for name, rule in rules.items()}
    keys = RuleKeys(texts, tuple(f"trex/shut-out/{name}" for name in shut_out))
    return OutsideRules(keys, CLUSTER)


def holder(made: Made, *shut_out: str, **rules: Rule):
    return rules_of(*shut_out, **(rules or {"fleet": FLEET})).holder_for(made.read, time.time())


# --- certificates ---------------------------------------------------------------------------


def test_what_is_read_in_a_certificate():
    made = COMPANY.issue("a.example.com", "b", uris=["spiffe://d/a"], common_name="b")
    read = made.read
    assert read.names == ("a.example.com", "b", "spiffe://d/a")
    assert (read.issuer, read.common_names, read.chain) == ("CN=company", ("b",), made.chain)
    assert (read.not_before_s, read.not_after_s) == (made.not_after_s - 3 * DAY_S, made.not_after_s)
    assert not (read.is_authority or read.claims_role)
    assert COMPANY.read.is_authority


@pytest.mark.parametrize("uses", [(), (CLIENTS,), (SERVERS,), (CLIENTS, SERVERS)])
def test_a_certificate_without_a_named_use_is_for_both(uses):
    read = COMPANY.issue(uses=uses).read
    assert (read.is_for_clients, read.is_for_servers) == (uses != (SERVERS,), uses != (CLIENTS,))


def test_damaged_certificates_and_bundles_are_refused():
    assert certificates_of(COMPANY.pem + OTHER.pem) == (COMPANY.der, OTHER.der)
    assert subject_of(COMPANY.der) == "CN=company"
    with pytest.raises(ConfigError, match="cannot be read"):
        outside_certificate(COMPANY.der[:-1])
    # The subject as invalid UTF-8, as bits, and of an unknown type.
    subjects = (b"\x0c\x05othe\xff", b"\x03\x05\0ther", b"\x07\x05other")
    damaged = [OTHER.der.replace(b"\x0c\x05other", each) for each in subjects]
    pems = [COMPANY.pem + ssl.DER_cert_to_PEM_cert(each).encode() for each in damaged]
    for pem in (b"", COMPANY.pem + OTHER.pem.replace(b"MII", b"AAA", 1), *pems):
        with pytest.raises(ConfigError, match="no PEM certificate, or a damaged one"):
            certificates_of(pem)


# --- rules ----------------------------------------------------------------------------------

BAD_RULES = {
    "admin": ({"role": "admin"}, "never admin"),
    "voter": ({"role": "voter"}, "never voter"),
    "pattern": ({"match": "web-*.example.com"}, "one whole part"),
    "uri-as-common-name": (
        {"match": "spiffe://d/*", "by_common_name": True},
        "cannot be matched as a common name",
    ),
    "no-slash": ({"prefixes": ["web/{name}"]}, "web-1 could write the keys of web-10"),
    "no-slash-to-read": ({"role": "reader", "read_prefixes": ["{name}"]}, "braces only"),
    "other-braces": ({"prefixes": ["web/{host}/"]}, "braces only"),
    "no-star": ({"match": WEB_1, "prefixes": ["{name}/"]}, "the pattern has no"),
    "senseless": ({"role": "reader", "follows": True}, "only for the role writer"),
    "no-bundle": ({"ca": "none"}, "no PEM certificate"),
    "unknown-field": ({"until": 5}, "unknown field"),
}


@pytest.mark.parametrize("case", BAD_RULES)
def test_a_bad_rule_is_refused(case):
    fields, words = BAD_RULES[case]
    good = {"cluster": CLUSTER.hex(), "ca": COMPANY.pem.decode(), "match": WEB, "role": "writer"}
    assert parse_rule(json.dumps(good)) == rule_for(CLUSTER, WEB, COMPANY)
    with pytest.raises(ConfigError, match=words):
        parse_rule(json.dumps(good | fields))


def test_a_key_that_is_no_rule_admits_nobody_and_harms_no_other_rule():
    texts = {"fleet": rule_text(FLEET), "a/b": rule_text(rule_for(CLUSTER, WEB, OTHER)), "x": "{"}
    rules = OutsideRules(RuleKeys(texts), CLUSTER)
    assert (rules.rules, rules.authorities) == ({"fleet": FLEET}, {COMPANY.der})
    assert list(rules.unreadable) == ["a/b", "x"]
    assert "a rule's name must have 1 to 32 lower-case letters" in rules.unreadable["a/b"]


def test_only_keys_below_the_two_prefixes_count():
    keys = ["trex/shut-out", "trex/shut-out/a", "trex/trust/a", "trex/trust/b", "trex/trusted"]
    state = state_of(1, [ConfigEntry(key, f"of {key}", 1) for key in [*keys, "web/trex/trust/c"]])
    rules = {"a": "of trex/trust/a", "b": "of trex/trust/b"}
    assert rule_keys_in(state) == RuleKeys(rules, ("trex/shut-out/a",))
    assert rule_keys_in(state_of(0, [])) == NO_RULES.keys


# --- the decision ---------------------------------------------------------------------------


def test_a_holder_is_named_by_rule_and_name_and_its_serial_counts_for_nothing():
    made = COMPANY.issue("WEB-1.web.example.com", WEB_1, "elsewhere.example.com", serial=0x1F)
    found = holder(made)
    assert found.grant == Grant(f"fleet/{WEB_1}", "writer", ("web/web-1/",), (), True, "fleet")
    assert (found.serial, found.refusal, found.is_outside) == (f"fleet/{WEB_1}", "", True)
    assert (found.not_after_s, found.certificate) == (made.not_after_s, made.read)


def test_a_rule_looks_only_at_its_kind_of_name():
    uri = "spiffe://example.com/web/Cart"
    made = COMPANY.issue(WEB_1, uris=[uri], common_name="web-2.web.example.com")
    by_uri = rule_for(
        CLUSTER, "spiffe://example.com/web/*", COMPANY, role="reader", read_prefixes=("{name}/",)
    )
    by_name = rule_for(CLUSTER, WEB, COMPANY, by_common_name=True)
    assert holder(made).grant.name == f"fleet/{WEB_1}"
    assert holder(made, a=by_uri).grant == Grant(f"a/{uri}", "reader", (), ("Cart/",), rule="a")
    assert holder(made, a=by_name).grant.name == "a/web-2.web.example.com"
    assert holder(COMPANY.issue(WEB_1, uri), a=by_uri, b=by_name).refusal == (
        f"no rule matches the certificate, which has the DNS name '{WEB_1}', the DNS name '{uri}', "
        "the common name 'machine'. The rule 'a' "
        f"needs the URI spiffe://example.com/web/*, 'b' needs the common name {WEB}"
    )


def test_one_rule_decides_and_one_without_a_star_comes_first():
    made, reads = COMPANY.issue(WEB_1), rule_for(CLUSTER, WEB, COMPANY, role="reader")
    assert holder(made, b=FLEET, a=reads).grant == Grant(f"a/{WEB_1}", "reader", rule="a")
    assert holder(made, a=reads, z=rule_for(CLUSTER, WEB_1, COMPANY)).grant.rule == "z"
    assert holder(made, a=rule_for(CLUSTER, WEB, OTHER), b=reads).grant.rule == "b"


def test_rights_end_with_the_first_certificate_of_the_chain():
    middle = authority("middle", COMPANY, left_s=100)
    read, rules = middle.issue(WEB_1).read, rules_of(fleet=FLEET)
    assert rules.holder_for(read, middle.not_after_s - 1).not_after_s == middle.not_after_s
    assert "in the chain has expired" in rules.holder_for(read, middle.not_after_s).refusal


def claiming(role: str) -> list[str]:
    return [uri_of(Grant("voter-1", role), CLUSTER)]


ONLY_LETTERS = "a * matches only letters, digits, - and _"
REFUSED = {
    "unknown": (OTHER.issue(WEB_1), "no rule trusts the authority 'CN=other'"),
    "namesake": (authority("company").issue(WEB_1), "no rule trusts the authority 'CN=company'"),
    "voter": (COMPANY.issue(WEB_1, uris=claiming("voter")), "claims a role in a cluster"),
    "admin": (COMPANY.issue(WEB_1, uris=claiming("admin")), "claims a role in a cluster"),
    "capitals": (COMPANY.issue(WEB_1, uris=["TREX://a/admin/a"]), "claims a role in a cluster"),
    "authority": (COMPANY.issue(WEB_1, is_authority=True), "is a CA certificate"),
    "expired": (COMPANY.issue(WEB_1, left_s=-1), "the certificate has expired"),
    "other-name": (COMPANY.issue("db.example.com"), f"'fleet' needs the DNS name {WEB}"),
    "common-name": (COMPANY.issue(common_name=WEB_1), "no rule matches"),
    "no-name": (Made(x509.Name([]), COMPANY), "which has no name"),
    "two-labels": (COMPANY.issue(f"a.{WEB_1}"), "no rule matches"),
    "two-names": (
        COMPANY.issue(WEB_1, "b.web.example.com"),
        "exactly one of the certificate's names",
    ),
    "wildcard": (COMPANY.issue(WEB), ONLY_LETTERS),
    "wildcard-too": (COMPANY.issue(WEB_1, WEB), "exactly one of the certificate's names"),
    "slash": (COMPANY.issue(f"a/{WEB_1}"), ONLY_LETTERS),
    "line-break": (COMPANY.issue("a\n.web.example.com"), ONLY_LETTERS),
    "nul": (COMPANY.issue(f"a\0{WEB_1}"), ONLY_LETTERS),
    "nul-at-the-end": (COMPANY.issue(f"{WEB_1}\0.example.org"), "no rule matches"),
    "long": (COMPANY.issue(*(f"{number}" * 5000 for number in range(9))), "no rule matches"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_refused_holder_learns_why_and_has_no_rights(case):
    made, words = REFUSED[case]
    found = holder(made)
    assert words in found.refusal
    assert found.refusal.isprintable() and len(found.refusal) < 1000
    assert (found.grant.role, found.grant.readable) == ("reader", ("\0",))


@pytest.mark.parametrize("name", [WEB_1, "alias.example.com", "spiffe://d/Cart", "machine"])
def test_any_name_that_is_shut_out_shuts_the_certificate_out(name):
    made = COMPANY.issue(WEB_1.upper(), "alias.example.com", uris=["spiffe://d/Cart"])
    assert holder(made, name).refusal == f"an admin has shut out the name {name!r}"
    assert holder(made, f"x{name}").refusal == ""


def test_the_limits_of_a_rule_outlast_the_rights_that_it_gives():
    """A port does not count the end of its own certificate in the chain that it passes."""
    now_s, valid = time.time(), COMPANY.issue(WEB_1)
    rules, granted = rules_of(WEB_1, fleet=FLEET), holder(valid).grant
    for made in (valid, COMPANY.issue(WEB_1, left_s=-1)):
        own, *above = made.chain
        read = outside_certificate(own.der, (ChainLink(own.der, math.inf), *above))
        assert rules.holder_for(read, now_s).refusal
        assert rules.limit_for(read, now_s) == granted
    with pytest.raises(ConfigError, match="no rule matches"):
        rules.limit_for(COMPANY.issue("db.example.com").read, now_s)


def test_a_rule_of_another_cluster_is_off_and_no_later_rule_steps_in():
    restored = rule_for(bytes(16), WEB, COMPANY)
    refusal = holder(COMPANY.issue(WEB_1), a=restored, b=FLEET).refusal
    assert "the rule 'a' has been disabled since the cluster was restored" in refusal
    assert rules_of(a=restored).authorities == {COMPANY.der}


@pytest.mark.parametrize("name", ["trex", "ring", "ring-plans", "ring-fetched"])
def test_no_name_makes_a_prefix_of_the_cluster(name):
    made = COMPANY.issue(f"{name}.web.example.com")
    own = rule_for(CLUSTER, WEB, COMPANY, prefixes=("{name}/",))
    assert f"the prefix '{name}/', which is reserved" in holder(made, a=own).refusal
    meant = rule_for(CLUSTER, WEB, COMPANY, prefixes=("ring/{name}/",))
    assert holder(made, a=meant).grant.prefixes == (f"ring/{name}/",)


# --- the holder -----------------------------------------------------------------------------


def test_long_names_stay_apart():
    names = {outside_name("fleet", "a" * 200 + ending) for ending in "ab"}
    assert [len(name) for name in names] == [NAME_CHARS_MAX] * 2
    assert all(name.startswith("fleet/aaa") for name in names)


def test_no_certificate_of_the_cluster_has_the_name_of_such_a_holder():
    with pytest.raises(ConfigError, match="cannot be understood"):
        grant_of([uri_of(Grant(f"fleet/{WEB_1}", "writer"), CLUSTER)], CLUSTER)


def test_such_a_holder_names_no_caller():
    ring = KeyRing((Key(1, bytes(KEY_BYTES)),))
    for rule in ("", "fleet"):
        writer = Grant("port", "writer", rule=rule)
        assert is_proven(ring, writer, vouched(ring, writer, "ann")) == (not rule)


def denied(grant: Grant, request: object) -> str:
    return why_denied(grant, request, lambda _command: ())


def test_only_a_holder_with_the_stream_may_ask_for_keys():
    for stream in (False, True):
        request = KeysRequest(1, stream)
        assert denied(Grant("a", "listener"), request) == ""
        assert denied(Grant("a", "writer", follows=True), request) == ""
        assert "To receive the stream" in denied(Grant("a", "writer"), request)
        assert "To receive the stream" in denied(Grant("a", "reader"), request)


def test_advice_for_too_few_rights_names_the_rule():
    reader = Grant("fleet/a", "reader", read_prefixes=("a/",), rule="fleet")
    assert why_no_stream(reader).endswith(f"a writer with --follow. {FROM_RULE}")
    assert why_unreadable(reader, "the key 'b'").endswith(f"not the key 'b'. {FROM_RULE}")
    assert denied(reader, Submit(1, Kind.COMMAND, 1, 1, 1, b"")).endswith(FROM_RULE)
    assert denied(reader, HandOverRequest(1, 0)).endswith("from the cluster's own CA")


def test_a_mark_admits_nobody_and_overrules_no_rule():
    made, mark = COMPANY.issue(WEB_1), mark_of(FLEET)
    rules = rules_of(fleet=mark)
    assert (rules.rules, rules.unreadable, rules.authorities) == ({}, {}, frozenset())
    assert "no rule trusts the authority" in holder(made, fleet=mark).refusal
    assert holder(made, fleet=mark, later=FLEET).grant.rule == "later"
