"""The steps with which an operator holds a node out, and lets it in."""

from __future__ import annotations

import pytest

from tests.client.clients import client_of, here, pretend_level  # noqa: F401
from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import holder_key, holder_text
from trex_paxos.core.request_errors import Rejected
from trex_paxos.node.client.holds import holding_out, letting_in, why_not_out


def hold(log, name, why=""):
    log.must(holding_out(log.view, name, "admin", why, 1))


def report_on(log, name):
    row = log.view.members[name]
    return row, faults.report_on(log.view, row, "d", "disk full", 1)


def on_probation(name):
    log = NodeLog()
    log.must(faults.giving_up(log.view, *report_on(log, name)))
    log.start(name)
    log.must(c.ConfigPut(holder_key(name), holder_text(log.view.members[name].lease, "disk")))
    log.report(name)
    return log


def test_a_hold_waits_for_a_node_that_may_read_by_its_lease():
    log = NodeLog()
    hold(log, "a", "new fan")
    assert log.status("a") == "current" and "to step down" in why_not_out(log.view, "a")
    assert holding_out(log.view, "a", "admin", "", 2) is None
    with pytest.raises(Rejected, match=r"b is needed.*Wait for a"):
        hold(log, "b")
    log.expire("b")
    assert "no longer need a" in why_not_out(log.view, "a")
    log.expire("a")
    hold(log, "a", "new disk")
    assert why_not_out(log.view, "a") == "" and faults.fault_of(log.view, "a").why == "new disk"
    log.must(letting_in(log.view, "a"))
    assert letting_in(log.view, "a") is None
    with pytest.raises(Rejected, match="not held out any more"):
        why_not_out(log.view, "a")


def test_a_node_on_probation_is_taken_out_at_once():
    log = on_probation("a")
    hold(log, "a")
    assert log.status("a") == "down" and faults.fault_of(log.view, "a").is_held


def test_nobody_takes_a_node_out_for_a_probation_that_has_been_ended():
    log = on_probation("a")
    row, report = report_on(log, "a")
    assert not faults.may_rely_on_lease(log.view, row)
    late = faults.taking_out(log.view, row, report)
    log.must(letting_in(log.view, "a"))
    assert faults.may_rely_on_lease(log.view, row) and not log.do(late).held


def test_a_node_can_be_held_out_between_two_attempts_to_join():
    log = NodeLog()
    log.start("e")
    log.must(faults.giving_up(log.view, *report_on(log, "e")))
    late = holding_out(log.view, "e", "admin", "", 1)
    log.start("e")
    assert not log.do(late).held
    log.expire("e")
    hold(log, "e")
    assert why_not_out(log.view, "e") == ""
    log.must(letting_in(log.view, "e"))
    for step in (lambda: hold(log, "e"), lambda: letting_in(log.view, "e")):
        with pytest.raises(Rejected, match="no member e"):
            step()


@pytest.mark.anyio
@pytest.mark.compatibility
async def test_holds_need_level_8(here):  # noqa: F811 - the fixture
    async with client_of(here) as client:
        for level, reason in ((8, "not_found"), (7, "level")):
            pretend_level(here, level)
            for call in (client.plans.hold_out, client.plans.let_in):
                with pytest.raises(Rejected) as caught:
                    await call("a")
                assert caught.value.reason == reason
