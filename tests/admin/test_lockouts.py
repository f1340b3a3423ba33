"""When a change of a rule may harm machines, by what voters and listeners report."""

from __future__ import annotations

import time

import pytest
from msgspec.structs import replace

from tests.helpers.outside import DAY_S, authority, rule_for
from trex_paxos.admin.lockouts import Usage
from trex_paxos.core.access.issuers import ISSUERS_MAX, authority_id
from trex_paxos.core.access.outside import OutsideRules, RuleKeys, rule_text
from trex_paxos.core.wire.messages import ListenerReport, Status

ID, WEB = bytes(16), "*.web.example.com"
OLD, NEW = authority("old"), authority("new")
VOTER = replace(Status(*[0] * 24), version="0.7.0", boot=2, uptime_s=600)
LISTENER = ListenerReport("one", *[0] * 10, uptime_s=5, version="0.7.0")
BOTH, RENEWED = (rule_for(ID, WEB, *each, follows=True) for each in ((OLD, NEW), (NEW,)))


def using(*authorities):
    return replace(VOTER, issuers_in_use=tuple(("fleet", authority_id(a.der)) for a in authorities))


def dangers(old, new, voter, listener=LISTENER, **others):
    def rules(fleet):
        texts = {name: rule_text(rule) for name, rule in (others | {"fleet": fleet}).items()}
        return OutsideRules(RuleKeys(texts), ID)

    usage = Usage(rules(old), [voter], [listener])
    return " ".join(usage.dangers("fleet", rules(new), time.time()))


@pytest.mark.parametrize(
    ("voter", "listener", "why"),
    [
        ({"uptime_s": 5}, {}, "has restarted"),
        ({"issuers_in_use": (("other", "00"),) * ISSUERS_MAX}, {}, "does not report all"),
        ({}, {"port_certificate_until_s": 1}, "who calls the port"),
        ({}, {"is_certificate_outside": True, "uptime_s": 601}, "of the listener 'one'"),
    ],
    ids=["restart", "full", "port", "unseen"],
)
def test_what_no_voter_can_know_is_a_danger_unless_nothing_is_taken(voter, listener, why):
    reports = replace(VOTER, **voter), replace(LISTENER, **listener)
    assert why in dangers(BOTH, RENEWED, *reports)
    assert not dangers(RENEWED, BOTH, *reports)


def test_an_authority_that_nobody_uses_may_go():
    assert not dangers(BOTH, RENEWED, VOTER, replace(LISTENER, is_certificate_outside=True))
    assert not dangers(BOTH, RENEWED, using(NEW), replace(LISTENER, port_certificate_until_s=1))


def test_a_root_is_in_use_if_chains_end_at_its_intermediate_in_another_rule():
    issuing = authority("issuing", OLD)
    other = rule_for(ID, "other", issuing)
    assert "may lose the authority 'CN=old'" in dangers(BOTH, RENEWED, using(issuing), other=other)


def test_a_renewed_root_and_a_wider_rule_take_nothing():
    one = rule_for(ID, "a.web.example.com", OLD, prefixes=("web/a/",), read_prefixes=("a/",))
    again = authority("old", key=OLD.key, left_s=99 * DAY_S)
    wider = rule_for(ID, WEB, again, prefixes=("web/{name}/",), read_prefixes=("a",))
    assert not dangers(one, wider, using(OLD))
    assert "a right to read" in dangers(one, replace(wider, read_prefixes=("b",)), using(OLD))
