"""Reports of nodes that do not work, and who takes them out of the writes."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.core.node.processes import TTL_MS, Process, StampLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.node.core.actions import Failed, ReadRing, Send, Wait
from trex_paxos.node.core.fitness import STUCK
from trex_paxos.node.core.stamps import Complaint

PART = "fitness"


def complain(log, name, lease=None):
    """Let the node a pass on a complaint. Returns whether it has sent anything."""
    process, before = Process.live(log, "a"), log.state.slot
    lease = log.row(name).lease if lease is None else lease
    process.me.complaints[name] = Complaint(name, lease, "gateway", "slow")
    process.until("reporting")
    return log.state.slot > before


def stuck(log, name):
    process = Process.live(log, name)
    process.me.note_stream(TTL_MS, is_following=False, sure_lease=process.me.lease)
    return process


# --- reports


def test_a_node_that_may_rely_on_its_lease_is_only_reported_and_only_once():
    log = StampLog(plain="b")
    log.expire("b")
    log.start("b")
    for name in "bc":
        assert complain(log, name) and not complain(log, name) and log.row(name).lease
    assert faults.in_words("c", log.fault("c")) == "gateway has reported c: slow"


@pytest.mark.parametrize("why", ["returning", "on probation", "no listener"])
def test_any_other_is_taken_out_at_once(why):
    log = StampLog()
    if why == "on probation":
        log.on_probation("c")
    else:
        log.expire("c")
        log.start("c", listens=why != "no listener")
        log.report("c" if why == "no listener" else "")
    assert complain(log, "c") and log.status("c") == "down"
    assert log.fault("c").times == 1 + (why == "on probation")


def test_a_complaint_that_is_out_of_date_is_dropped():
    log = StampLog()
    lease = log.row("c").lease
    log.expire("c")
    assert not complain(log, "c") and not complain(log, "c", lease)
    log.start("c")
    assert not complain(log, "c", lease) and not complain(log, "nobody", lease)


def test_two_owners_of_a_range_never_go_out_together():
    log = StampLog()
    first, second = (faults.taking_out(log.view, log.row(name)) for name in "bc")
    log.must(first)
    assert not log.do(second).held and not faults.can_be_spared(log.view, log.row("c"))


def test_the_pause_grows_with_each_fault_unless_writes_need_the_node():
    log = StampLog()
    pauses = [faults.pause_ms(log.view, "a", faults.Fault("", "", times=n)) for n in range(-1, 6)]
    assert pauses == [1000, 1000, 1000, 4000, 16_000, 60_000, 60_000]
    log.expire("b")
    assert faults.pause_ms(log.view, "a", faults.Fault("", "", times=9)) == faults.NEEDED_PAUSE_MS


@pytest.mark.parametrize("text", ["", "[]", '{"by": 1}', "[" * 10_000, '{"by":"\\ud800","why":""}'])
def test_a_report_that_cannot_be_read_still_counts(text):
    log = StampLog()
    log.must(c.ConfigPut(faults.fault_key("a"), text))
    assert log.fault("a").why == "the report cannot be read"
    assert complain(log, "a") and log.fault("a").why == "slow"


def test_any_reason_fits_into_a_report():
    log = StampLog()
    process = Process.live(log, "a")
    process.me.give_up("\udc80" + "x" * 10**6)
    process.until(PART)
    assert log.fault("a").why == "?" + "x" * (faults.TEXT_CHARS_MAX - 1)


def test_advice_quotes_a_name_for_the_shell():
    held = faults.Fault("x", "repair", is_held=True)
    (command,) = re.findall("`(.+)`", faults.in_words("it's $a", held))
    assert shlex.split(command) == ["trex", "ring", "let-in", "it's $a"]


def test_a_ring_does_not_remove_a_node_that_is_held_out():
    log = StampLog("abcd", remove_after_s=1)
    log.blame("a", is_held=True)
    log.expire("a")
    log.must(log.next(now_ms=10**12).txn)  # a note of the hold
    assert log.next(now_ms=10**12) is None and not log.view.plans


# --- stepping down


@pytest.mark.parametrize("is_held", [False, True])
def test_a_reported_node_steps_down_unless_writes_need_it(is_held):
    log = StampLog()
    process = Process.live(log, "a")
    assert process.next(PART) == Wait()
    log.expire("b")
    log.blame("a", is_held=is_held)
    process.until(PART)
    assert log.status("a") == "current"
    log.start("b")
    log.report("b")
    if not is_held:  # the fault may be over by now
        process.until(PART)
        assert log.status("a") == "current" and log.fault("a") is None
        log.blame("a")
    step = process.next(PART)
    assert not process.me.is_awaited(log.view, process.me.lease), "before the step is sent"
    process.do(PART, step)
    assert log.status("a") == "down" and process.next(PART) == Wait()


def test_a_node_that_gives_up_goes_down_although_it_is_needed_and_a_hold_stays():
    log = StampLog()
    log.expire("b")
    log.blame("c", is_held=True)
    for name in "ac":
        process = Process.live(log, name)
        process.me.give_up("broken")
        process.until(PART)
        assert log.status(name) == "down"
    assert faults.in_words("a", log.fault("a")) == "a has reported itself: broken"
    assert log.fault("c").is_held
    process.me.lease = 0
    assert process.next(PART) == Wait()


def test_a_node_relies_on_its_lease_again_only_when_its_step_down_has_surely_failed():
    log = StampLog()
    log.blame("a")
    process, old = Process.live(log, "a"), log.view
    step = process.next(PART)
    process.done(PART, step, Failed("no answer"))
    log.expire("b")
    process.sit_out(PART)
    assert process.next(PART).txn == step.txn and process.me.is_stepping_down
    process.do(PART, step)
    assert process.next(PART, old) == Wait(slot=log.state.slot) and process.me.is_stepping_down
    process.sit_out(PART)
    process.until(PART)
    assert log.status("a") == "current" and not process.me.is_stepping_down


def test_a_report_is_deleted_after_a_time_as_current_without_another():
    log = StampLog()
    log.blame("a")
    log.expire("a")
    log.start("a")
    process = Process.live(log, "a")
    assert process.next(PART) == Wait()
    log.report("a")
    assert process.sit_out(PART) == faults.PROBATION_MS
    forgetting = process.next(PART)
    log.blame("a", lease=1)
    process.do(PART, forgetting)
    process.sit_out(PART)
    assert process.sit_out(PART) == faults.PROBATION_MS and log.fault("a")
    process.until(PART)
    assert log.fault("a") is None


# --- a view that is stuck


def test_a_view_is_stuck_only_after_a_whole_lease_with_the_voters_there():
    process = Process.live(StampLog(), "a")
    me = process.me
    for is_following, sure_lease in ((True, me.lease), (False, 0)):
        me.note_stream(TTL_MS - 1, is_following=False, sure_lease=me.lease)
        assert process.next(PART) == Wait()
        me.note_stream(1, is_following=is_following, sure_lease=sure_lease)
    me.note_stream(TTL_MS, is_following=False, sure_lease=me.lease)
    assert process.next(PART) == ReadRing()


def test_stuck_nodes_step_down_until_writes_need_the_others():
    log = StampLog()
    old = log.view
    for name in "abc":
        process = stuck(log, name)
        for _ in range(2):
            process.until(PART)
            process.sit_out(PART)
            assert process.next(PART, old) == ReadRing()
        assert log.fault(name).why == STUCK and log.fault(name).times == 1
    assert [log.status(name) for name in "abc"] == ["down", "current", "current"]
    process.me.give_up("broken")
    process.until(PART)
    assert log.status("c") == "down"


@pytest.mark.parametrize("is_needed", [False, True])
@pytest.mark.parametrize("is_answered", [False, True])
def test_a_stuck_node_says_what_became_of_its_step_down(is_needed, is_answered):
    log = StampLog()
    process, old = stuck(log, "a"), log.view
    step = process.until(PART, Send)
    if is_needed:
        log.expire("b")
    if not is_answered:
        stuck(log, "a").do(PART, step)
        process.done(PART, step, Failed("no answer"))
        process.sit_out(PART)
    process.do(PART, step)
    assert log.status("a") == ("current" if is_needed else "down")
    if is_answered:
        assert process.me.status_in(old) == log.status("a")
    process.do(PART, ReadRing())
    assert process.me.status_in(old) == log.status("a")


def test_a_stuck_node_learns_from_the_voters_that_another_has_taken_it_out():
    log = StampLog()
    process, old = stuck(log, "a"), log.view
    log.expire("a")
    process.do(PART, process.next(PART, old))
    assert process.me.status_in(old) == "down"
