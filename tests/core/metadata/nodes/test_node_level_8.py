"""What the plans of level 8 ask of the cluster's level, of certificates, and of older clients."""

from __future__ import annotations

import msgspec
import pytest

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.plans import ChangeKind, Plan, PlanError, plan_of, plan_text
from trex_paxos.core.metadata.rings.ring import RingSettings


@pytest.mark.parametrize(
    "part", [c.NodeRename("e", "a"), c.SettingsApply("ring-fetched/@settings")]
)
def test_the_new_parts_of_a_transaction_need_level_8(part):
    log = NodeLog()
    assert "needs feature level 8" in log.why_not(part)
    log.must(c.LevelRaise(STAMPS_LEVEL))
    assert "no such" in log.why_not(part)


def test_the_refusal_of_a_setting_names_the_command_from_level_8_on():
    log, put = NodeLog(), c.ConfigPut("ring/replication_factor", "2")
    assert log.why_not(put).endswith("copy the data to a new ring instead (trex ring create)")
    log.must(c.LevelRaise(STAMPS_LEVEL))
    assert log.why_not(put).endswith("use a plan: trex ring set")


def test_only_asking_for_settings_needs_the_right_to_write_them():
    def writes_a_setting(txn):
        log.must(txn)
        return any(name.startswith("ring/") for _, name, _ in c.what_changes(c.encode_command(txn)))

    log, wanted = NodeLog(), RingSettings(2, "none")
    log.must(c.LevelRaise(STAMPS_LEVEL))
    assert writes_a_setting(steps.request_settings(log.view, wanted, 0))
    for _ in ("start", "finish"):
        assert not writes_a_setting(steps.next_step(log.view, 0).txn)
    assert log.view.layout.ring.settings == wanted
    assert not [key for key in log.state.config if key.startswith("ring-")]


def test_an_older_client_cannot_take_several_leavers_for_one():
    plan = Plan("leave", "started", (), member="a", slot=7, of_nodes=True, others=("b",))
    text = plan_text(plan)
    assert plan_of(c.ConfigEntry(plan.key, text, 7)) == plan
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(msgspec.json.decode(text)["change"], ChangeKind)


@pytest.mark.parametrize("settings", [None, RingSettings(0), RingSettings(3, "wide")])
def test_impossible_settings_are_no_plan(settings):
    text = plan_text(Plan("settings", "started", (), of_nodes=True, settings=settings))
    with pytest.raises(PlanError):
        plan_of(c.ConfigEntry("ring-plans/@settings", text, 7))


def test_the_most_nodes_that_join_by_one_plan_fit_into_its_last_step():
    log = NodeLog("")
    log.start([f"node-{number}" for number in range(steps.JOINS_MAX + 1)])
    log.must(steps.next_step(log.view, 0).txn)
    view = log.view
    log.must(steps._finish(view, view.started))
    assert log.view.layout.ring.members == steps.JOINS_MAX
