"""The doctor's findings on the rules for other authorities, and on the stream key."""

from __future__ import annotations

import time

import pytest
from msgspec.structs import replace

from tests.health.evidence import asked, evidence, said, status, view
from tests.helpers.company import Issued
from trex_paxos.core.access.outside import OutsideRules, Rule, RuleKeys, rule_text
from trex_paxos.health.evidence.evidence import TrustRead

DAY = 86400
HERE = b"\1"


def rule(*authorities: Issued) -> str:
    bundle = b"".join(each.pem for each in authorities).decode()
    return rule_text(Rule(HERE.hex(), bundle, "*.example.com", "reader"))


def found(rules: dict[str, str], *, has_rules: bool = True) -> list[tuple[str, str]]:
    known = asked({1: status(1, has_rules=has_rules)}, now_ms=int(time.time() * 1000))
    trust = TrustRead(OutsideRules(RuleKeys(rules), HERE))
    lines, _ = said(replace(known, trust=trust), "certificates")
    return [(each.subject, each.level) for each in lines if each.level != "ok"]


@pytest.mark.parametrize(
    ("age_days", "left_days", "level"),
    [(300, 31, None), (300, 29, "warn"), (5, 4, None), (7, 2, "warn"), (7, -1, "bad")],
)
def test_the_last_authority_of_a_bundle_is_named_before_it_expires(age_days, left_days, level):
    last = Issued("last", left_s=left_days * DAY, from_s=-age_days * DAY)
    ended = Issued("ended", left_s=-2 * DAY, from_s=-9 * DAY)
    assert found({"a": rule(last, ended)}) == ([("rule a", level)] if level else [])


def test_a_rule_that_another_may_hide_is_named_until_it_has_the_intermediate():
    root = Issued("root")
    issuing = Issued("issuing", Issued("policy", root))
    assert found({"a": rule(root), "b": rule(issuing)}) == [("rule a", "warn")]
    assert found({"a": rule(root, issuing), "b": rule(issuing)}) == []


def test_an_unreadable_rule_is_named():
    assert found({}) == []
    rules = {"a": rule(Issued("good")), "b": "{}"}
    assert found(rules) == [("rule b", "warn")]


def test_a_missing_stream_key_is_named_instead_of_the_network():
    deaf = evidence(view=view({}), key_trouble="it has no stream key")
    (line,), code = said(deaf, "multicast stream")
    assert code == 1 and "it has no stream key" in line.words and "switches" not in line.advice


def test_a_rule_is_named_until_it_has_the_new_root_too():
    old, new = Issued("old", left_s=300 * DAY, from_s=-99 * DAY), Issued("new")
    assert found({"a": rule(old, new), "b": rule(old)}) == [("rule b", "warn")]
    assert found({"a": rule(old, new), "b": rule(old, new)}) == []
