"""How a process becomes the node, and becomes it again."""

from __future__ import annotations

import pytest

from tests.core.node.processes import Process, StampLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.node.core import holding
from trex_paxos.node.core.actions import Failed, Grant, LoadLabel, Refuse, SaveLabel, Send, Wait
from trex_paxos.node.core.labels import label_in
from trex_paxos.node.core.part import PAUSE_MS_MAX

PART = "holding"


def returned(log, name="a", **hold):
    """A process that has taken over the node ``name``, with its disk."""
    log.expire(name)
    process = Process.new(log, name, log.label(name), **hold)
    process.until(PART)
    assert process.me.is_working and process.me.row_in(log.view)
    return process


def test_a_new_node_gets_its_label_after_the_log_has_its_disk():
    log = StampLog()
    process, old = Process.new(log, "d"), log.view
    saving = process.until(PART, SaveLabel)
    assert label_in(saving.text).disk == log.row("d").node.disk and not process.me.is_working
    process.do(PART, saving)
    assert process.me.is_working and log.view.carries_stamps(log.row("d"))
    assert process.next(PART, old) == Wait(slot=log.state.slot)


def test_a_disk_that_was_mounted_meanwhile_gets_no_label():
    log = StampLog()
    process = Process.new(log, "d")
    process.do(PART, process.until(PART, Send))
    process.label = "of another store"
    process.until(PART)
    assert process.label == "of another store" and process.me.fault


def test_an_idle_node_looks_at_its_label():
    process = returned(StampLog())
    assert process.sit_out(PART) == holding.LABEL_MS and process.next(PART) == LoadLabel()
    process.label = ""
    assert process.until(PART) == Wait() and process.me.fault


@pytest.mark.parametrize("how", ["kept", "restored", "empty", "said"])
def test_a_node_returns_as_a_source_only_with_its_own_data(how):
    log = StampLog()
    process = returned(log, has_data=how != "restored")
    if how == "empty":
        process.label = ""
    elif how == "said":
        process.me.lose_data()
    log.expire("a")
    process.until(PART)
    node = log.row("a").node
    assert node.has_data == (node.disk == "disk-a") == (how == "kept")
    assert process.me.is_working and label_in(process.label).disk == node.disk


def test_a_node_keeps_the_attributes_that_were_set_while_it_ran():
    log = StampLog()
    process = returned(log, attributes={"load": "0"})
    log.must(c.MemberUpdate("a", attributes={"load": "7"}))
    log.expire("a")
    process.until(PART)
    assert log.row("a").attributes == {"load": "7"} and log.row("a").node.has_data


def test_a_process_waits_for_its_predecessor_and_then_looks_at_the_label_again():
    log = StampLog()
    process = Process.new(log, "a", log.label("a"))
    assert "of another process" in process.until(PART).why
    process.label = ""
    log.expire("a")
    process.until(PART)
    assert not log.row("a").node.has_data


def test_a_label_that_cannot_be_read_after_a_wait_is_read_again():
    log = StampLog()
    process = Process.new(log, "a", log.label("a"))
    process.until(PART)
    process.label = ""
    log.expire("a")
    process.done(PART, process.until(PART, LoadLabel), Failed("the disk is being mounted"))
    process.sit_out(PART)
    process.until(PART)
    assert not log.row("a").node.has_data


def test_a_wait_after_the_grant_is_followed_by_a_look_at_the_label():
    log = StampLog()
    log.expire("a")
    process = Process.new(log, "a", log.label("a"))
    process.do(PART, process.until(PART, Grant))
    process.me.is_deleting = True
    process.until(PART)
    process.label, process.me.is_deleting = "", False
    process.until(PART)
    assert not log.row("a").node.has_data


def test_a_refusal_is_repeated_until_the_right_disk_is_there():
    log = StampLog()
    log.expire("a")
    process = Process.new(log, "a", log.label("b"))
    pauses = []
    for _ in range(8):
        refusal = process.until(PART, Refuse)
        process.done(PART, refusal, Failed(refusal.why))
        pauses.append(process.sit_out(PART))
    assert refusal.reason == "invalid" and pauses[0] <= 100 and 3750 <= pauses[7] <= PAUSE_MS_MAX
    process.label = log.label("a")
    process.until(PART)
    assert log.status("a") == "returning"


def test_other_refusals():
    log = StampLog()
    log.must(c.MemberJoin("d", state="joining"))
    assert Process.new(log, "d").until(PART, Refuse).reason == "exists"


@pytest.mark.parametrize("was_applied", [True, False])
def test_a_hold_with_an_unknown_outcome_is_followed_by_one_on_a_new_lease(was_applied):
    log = StampLog()
    log.expire("a")
    process = Process.new(log, "a", log.label("a"))
    hold = process.until(PART, Send)
    first = process.me.lease
    if was_applied:
        log.must(hold.txn)
    process.done(PART, hold, Failed("no answer"))
    assert not process.me.is_working
    process.now_ms -= 1  # a clock that was set back ends the pause
    process.until(PART)
    assert log.row("a").lease == process.me.lease > first and not log.do(hold.txn).held


def test_a_hold_does_not_pass_an_operator_who_holds_the_node_out():
    log = StampLog()
    log.expire("a")
    process = Process.new(log, "a", log.label("a"))
    hold = process.until(PART, Send)
    log.must(c.ConfigPut(faults.fault_key("a"), '{"by": "x", "why": "repair", "is_held": true}'))
    process.do(PART, hold)
    process.sit_out(PART)
    wait = process.until(PART)
    assert wait.ms is None and "`trex ring let-in a`" in wait.why and log.status("a") == "down"
    assert process.machine.holding.has_started


@pytest.mark.parametrize("is_new", [False, True])
def test_a_node_that_was_taken_out_stays_down_for_a_pause(is_new):
    log = StampLog()
    process = returned(log)
    log.blame("a", times=2, time_ms=process.now_ms - 1000)
    log.expire("a")
    if is_new:
        process = Process.new(log, "a", log.label("a"))
    wait = process.until(PART)
    assert "x has reported a: slow" in wait.why and 3000 <= wait.ms + 1000 * is_new <= 4000
    process.sit_out(PART)
    process.until(PART, Grant)


def test_a_node_takes_no_new_lease_during_a_deletion():
    log = StampLog()
    process = returned(log)
    process.me.is_deleting = True
    log.expire("a")
    assert process.until(PART) == Wait() and not process.me.lease


def test_a_removed_node_does_not_join_again_but_one_that_was_joining_does():
    log = StampLog("abcd")
    removed, joining = returned(log), Process.new(log, "e")
    log.report("a")
    log.begin("leave", "a")
    log.finish()
    joining.until(PART)
    log.expire("e")
    for process in (removed, joining, removed):
        process.until(PART)
    assert removed.me.is_removed and list(log.state.nodes) == list("bcde")
