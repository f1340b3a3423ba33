"""The dates of the authorities above a certificate, and which of them may hide another."""

from __future__ import annotations

import itertools
import time

import pytest
from cryptography import x509

from tests.helpers.outside import DAY_S, Made, authority, rule_for
from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.access.hiding import Hiding, hidings, is_proven
from trex_paxos.core.access.issuers import authority_id, is_root, issuers_of, valid_at
from trex_paxos.core.access.outside import OutsideRules, RuleKeys, rule_text
from trex_paxos.core.access.outside_certificates import outside_certificate
from trex_paxos.core.monitoring.certificates import is_issuer_due

ROOT, OTHER = authority("root"), authority("other")
POLICY = authority("policy", ROOT)
ISSUING, SIBLING = authority("issuing", POLICY), authority("sibling", POLICY)
EXPIRED = authority("issuing", POLICY, key=ISSUING.key, left_s=-60)
LEAF = ISSUING.issue("a.fleet.example.com")


def rules_of(**bundles: tuple[Made, ...]) -> OutsideRules:
    rules = {name: rule_for(b"1", f"*.{name}.example.com", *ca) for name, ca in bundles.items()}
    return OutsideRules(RuleKeys({name: rule_text(rule) for name, rule in rules.items()}), b"1")


def test_only_valid_authorities_belong_in_a_store():
    given = [ROOT.der, EXPIRED.der, authority("next", from_s=DAY_S).der, b"only OpenSSL reads it"]
    assert valid_at(given, time.time()) == {given[0], given[-1]}


def test_the_latest_certificate_of_each_issuer_counts():
    known = frozenset(each.der for each in (ROOT, OTHER, POLICY, ISSUING, EXPIRED))
    assert [each.der for each in issuers_of(LEAF.der, known)] == [ISSUING.der, POLICY.der, ROOT.der]


@pytest.mark.parametrize(
    ("life_h", "issued_h", "due_h"), [(2000, 1, 100), (24, 1, 2), (24, 12, 8), (87_600, 72, 720)]
)
def test_when_an_issuer_is_due(life_h, issued_h, due_h):
    issued, end_s = Holder(Grant("a", "reader"), "", 0, issued_h * 3600), life_h * 3600
    for left_s, is_due in ((due_h * 3600, False), (due_h * 3600 - 1, True), (0, False)):
        assert is_issuer_due(0, end_s, issued, end_s - left_s) == is_due


def test_any_second_rule_gives_no_right_and_takes_none_unannounced():
    made = (ROOT, POLICY, ISSUING, SIBLING, OTHER)
    bundles = [each for size in (1, 2) for each in itertools.combinations(made, size)]
    for fleet, proxy in itertools.product(bundles, repeat=2):
        rules = rules_of(fleet=fleet, proxy=proxy)
        stop = next((at for at, link in enumerate(LEAF.chain) if link.der in rules.authorities), 3)
        shown = outside_certificate(LEAF.der, LEAF.chain[: stop + 1])
        is_admitted = not rules.holder_for(shown, time.time()).refusal
        if {ROOT, POLICY, ISSUING}.isdisjoint(fleet):
            assert not is_admitted
        else:
            is_announced = Hiding("fleet", "proxy", "CN=issuing") in hidings(rules, time.time())
            assert is_admitted != is_announced


def test_authorities_that_cannot_hide_each_other_are_not_named():
    for proxy in ((OTHER,), (POLICY,), (EXPIRED,), (authority("below", OTHER), OTHER)):
        assert hidings(rules_of(fleet=(ROOT,), proxy=proxy), time.time()) == []
    assert hidings(rules_of(fleet=(ISSUING,), proxy=(SIBLING,)), time.time()) == []


def test_an_intermediate_hides_a_root_that_limits_names():
    root = authority("root", more=[x509.NameConstraints([x509.DNSName("example.com")], None)])
    rules = rules_of(fleet=(root,), proxy=(authority("below", root),))
    assert hidings(rules, time.time()) == [Hiding("fleet", "proxy", "CN=below")]
    assert is_proven(Hiding("fleet", "proxy", "CN=below"), rules, (), time.time())


def test_only_a_holder_of_the_hidden_rule_below_the_same_key_is_a_proof():
    rules = rules_of(fleet=(ROOT,), proxy=(ISSUING,))
    (hiding,) = hidings(rules, time.time())
    for rule, issuer, proves in (
        ("fleet", EXPIRED.der, True),
        ("proxy", ISSUING.der, False),
        ("fleet", authority("issuing", ROOT).der, False),
        ("fleet", b"only OpenSSL reads it", False),
    ):
        assert is_proven(hiding, rules, {(rule, authority_id(issuer))}, time.time()) == proves


def test_a_root_is_its_own_issuer():
    assert list(filter(is_root, (ROOT.der, POLICY.der, b"unreadable"))) == [ROOT.der]
