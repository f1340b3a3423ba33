"""Plans that change the settings of a ring of nodes."""

from __future__ import annotations

from msgspec.structs import replace

from tests.core.metadata.nodes.logs import StampedLog
from tests.core.metadata.nodes.test_node_steps import obstacle
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import asked_settings, steps
from trex_paxos.core.metadata.rings.ring import RingSettings

ASKED = asked_settings.asked_key(asked_settings.SETTINGS_ID)
FORGED = asked_settings.text_of(RingSettings(1, "none"))
NOT_ASKED = "nobody has asked for these settings"


def settings_of(log):
    return log.view.layout.ring.settings


def request(log, **changed):
    return steps.request_settings(log.view, replace(settings_of(log), **changed), 0)


def test_more_copies_than_nodes_wait_for_another_node():
    log = StampedLog("abc")
    log.must(request(log, replication_factor=4))
    assert obstacle(log).why == "The ring has 3 nodes, too few for 4 copies. Start another first"
    assert log.next() is None


def test_the_tokens_of_all_nodes_must_stay_within_the_limit(monkeypatch):
    log = StampedLog()
    monkeypatch.setattr(steps, "TOKENS_MAX", 8)
    fitting, too_many = (replace(settings_of(log), tokens_per_weight=each) for each in (2, 3))
    assert steps.why_unfit(log.view, fitting) == ""
    why = steps.why_unfit(log.view, too_many)
    assert why == "The nodes would have 12 tokens, over 8. Choose fewer"


def test_with_another_number_of_tokens_no_node_keeps_those_that_it_was_given():
    log = StampedLog()
    log.must(request(log, tokens_per_weight=2))
    log.step()
    log.finish()
    assert settings_of(log).tokens_per_weight == 2
    assert [node.tokens for node in log.view.nodes] == [None] * 4


def test_writes_need_more_owners_only_once_all_nodes_are_current():
    log = StampedLog("abcde")
    log.expire("a")
    log.must(request(log, replication_factor=5))
    why = "Writes will need 3 owners, so all nodes must be current. Not current: a"
    assert (obstacle(log).why, obstacle(log).needs_operator) == (why, True)
    log.start("a")
    assert (obstacle(log).why, obstacle(log).needs_operator) == (why, False)
    log.report("a")
    log.step()
    log.finish()
    assert log.view.min_current == 3


def test_a_request_that_was_changed_without_the_right_is_never_applied():
    log = StampedLog()
    before = settings_of(log)
    log.must(request(log, replication_factor=2))
    log.must(c.ConfigPut(ASKED, FORGED))
    assert NOT_ASKED in log.why_not(c.SettingsApply(ASKED))
    log.step()
    assert not log.view.plans and settings_of(log) == before


def test_only_the_key_of_an_earlier_request_can_be_applied():
    log = StampedLog()
    asking = request(log, replication_factor=2)
    assert NOT_ASKED in log.why_not(*asking.then, c.SettingsApply(ASKED))
    log.must(asking)
    other = asked_settings.asked_key("other")
    log.must(c.ConfigPut(other, log.state.config[ASKED].value))
    assert NOT_ASKED in log.why_not(c.SettingsApply(other))


def test_applying_settings_is_no_proof_for_a_new_request():
    log = StampedLog()
    log.must(request(log, replication_factor=2))
    log.step()
    log.fetch()
    why = log.why_not(*log.next().txn.then, c.ConfigPut(ASKED, FORGED))
    assert why.endswith("one command cannot apply settings and ask for others")
