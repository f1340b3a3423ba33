"""What a node copies and deletes, and how it takes plans through their steps."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.node.processes import Process, StampLog, answer_to
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.plans import fetched_key, probe_key
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.node.core.actions import (
    AskApplied,
    Copied,
    Copy,
    Delete,
    Failed,
    LoadLabel,
    Wait,
)
from trex_paxos.node.core.runner import REMOVAL_MS
from trex_paxos.node.core.stamps import request_in

PART = "transfers"


def returning(log, name="a", **options):
    log.expire(name)
    log.start(name)
    return Process.live(log, name, **options)


def names(question):
    return "".join(each.id for each in question.members)


# --- copying


def test_a_copy_with_a_stamp_tells_its_epoch_and_waits_for_nobody():
    log = StampLog("ab", replication_factor=2)
    process = returning(log)
    (copy,) = (action := process.next(PART)).copies
    told = request_in(copy.stamp, process.me.cluster)
    assert (told.kind, told.to, told.lease) == ("copy", copy.source, log.row(copy.source).lease)
    assert told.stamp >= log.row("a").node.epoch
    process.do(PART, action)
    assert process.until(PART) == Wait() and log.status("a") == "current"


@pytest.mark.parametrize("how", ["raises", "wrong stamp", "given up"])
def test_a_copy_counts_only_with_the_stamp_of_its_answer(how):
    log = StampLog()
    process, sources = returning(log), []
    for _ in range(3):
        action = process.until(PART, Copy)
        sources.append(source := action.copies[0].source)
        answers = {source: answer_to("another request")} if how == "wrong stamp" else {}
        process.done(PART, action, Copied(answers, {source: "full"} if how == "raises" else {}))
        assert bool(process.machine.transfers.error) == (how != "given up")
        if how != "given up":
            process.sit_out(PART)
    assert sources[0] == sources[2] and (sources[0] == sources[1]) == (how == "given up")
    process.until(PART)
    assert log.status("a") == "current" and not process.machine.transfers.error


def test_a_node_whose_copies_are_gone_again_does_not_report_them():
    log = StampLog()
    process = returning(log)
    process.do(PART, process.next(PART))
    process.label = ""
    process.until(PART)
    assert log.status("a") == "returning"


def test_a_node_is_woken_by_its_own_report_and_while_it_copies():
    log = StampLog("abcd")
    log.begin("leave", "a")
    process, before = Process.live(log, "d"), log.view

    def is_woken_by_report_of(name):
        config = {**before.config, fetched_key(before.started, name): "reported"}
        return process.machine.is_woken(before, replace(before, config=config))

    assert is_woken_by_report_of("d") and not is_woken_by_report_of("c")
    process.until(PART, Copy)
    assert is_woken_by_report_of("c")


def test_a_node_without_a_source_says_so():
    log = StampLog()
    log.expire("abc")
    log.start("a")
    assert "are at b and c" in Process.live(log, "a").until(PART).why


@pytest.mark.parametrize("awaited", ["c", "bc"])
def test_a_copy_waits_for_nodes_without_stamps(awaited):
    process = returning(StampLog(plain=awaited))
    question = process.next(PART)
    assert names(question) == awaited and question.slot == process.log.row("a").node.epoch
    process.done(PART, question, (awaited[-1],))
    process.sit_out(PART)
    assert names(process.next(PART)) == awaited[-1]
    process.until(PART)
    assert process.log.status("a") == "current"


@pytest.mark.parametrize("outlives", [True, False])
def test_a_copy_without_a_stamp_counts_only_if_its_source_outlives_it(outlives):
    log = StampLog("ab", plain="b", replication_factor=2)
    process = returning(log)
    process.do(PART, process.until(PART, Copy))
    question = process.until(PART, AskApplied)
    assert names(question) == "b" and question.slot == log.state.slot
    if not outlives:
        log.expire("b")
    process.do(PART, question)
    process.do(PART, process.next(PART))
    assert probe_key("a") not in log.state.config
    assert isinstance(process.next(PART), LoadLabel if outlives else Wait)


def test_a_fetch_for_a_plan_begins_an_epoch_and_is_given_up_with_its_reason():
    log = StampLog("abcd")
    log.begin("leave", "a")
    process, plan = Process.live(log, "d"), log.view.started
    (copy,) = process.until(PART, Copy).copies
    assert log.row("d").node.epoch > plan.slot
    before = log.state

    def wants_after(change):
        log.state = before
        change()
        return process.machine.transfers.wants(process.me, log.view, copy)

    assert wants_after(lambda: None)
    assert not wants_after(lambda: log.expire(copy.source))
    assert not wants_after(lambda: log.expire("d"))
    assert not wants_after(lambda: log.event("d", "new_epoch"))
    assert not wants_after(lambda: log.must(steps.cancellation(plan)))
    log.state = before
    process.until(PART)
    assert "d" not in steps.fetching(log.view, plan)


# --- deleting


def test_a_node_deletes_the_ranges_of_others_once_for_each_change():
    log = StampLog("abcd")
    process = Process.live(log, "a")
    deletion = process.until(PART, Delete)
    assert log.key_of("bcd") in deletion.ranges and log.key_of("abc") not in deletion.ranges
    assert process.me.is_deleting and process.me.deletions == 1
    process.done(PART, deletion, Failed("busy"))
    assert not process.me.is_deleting and process.machine.transfers.error == "busy"
    process.sit_out(PART)
    process.until(PART)
    assert process.me.deletions == 2
    log.begin("leave", "d")
    process.until(PART)
    log.must(steps.cancellation(log.view.started))
    process.until(PART)
    assert process.me.deletions == 3, "a plan that is cancelled leaves keys behind"


def test_a_deletion_waits_for_a_return_that_may_copy_from_it():
    log = StampLog("abcd")
    log.expire("b")
    log.start("b")
    process, view = Process.live(log, "a"), log.view
    assert process.next(PART, view) == Wait()
    log.report("b")
    assert process.next(PART, replace(log.view, layout=view.layout)) == LoadLabel()


def test_a_deletion_waits_for_copies_and_for_the_right_label():
    log = StampLog("abcd")
    assert Process.live(log, "a", deletes=False).until(PART) == Wait()
    process = Process.live(log, "a")
    process.me.copies = 1
    process.until(PART)
    process.me.copies, process.label = 0, "of another store"
    process.until(PART)
    assert not process.me.deletions and process.me.fault


@pytest.mark.parametrize("name", ["a", "d", "new"])
def test_after_its_preparation_a_node_computes_no_more_ranges(name, monkeypatch):
    log = StampLog("abcd")
    log.begin("leave", "b")
    log.blame("a")
    make = Process.new if name == "new" else Process.live
    process, view = make(log, name, deletes=False), log.view
    process.machine.prepare(view)
    monkeypatch.setattr(Ring, "ranges_of", pytest.fail)
    for part in process.machine.parts[1:3]:
        part.next(process.me, view, 1)


def test_a_node_prepares_again_only_if_its_ranges_or_its_task_change():
    log = StampLog("abcd")
    machine = Process.live(log, "a", deletes=False).machine
    seen = {machine.preparation(log.view)[1:]}
    for change, is_new in [
        (lambda: log.expire("b"), False),
        (lambda: log.blame("a"), True),
        (lambda: log.begin("leave", "b"), True),
        (lambda: log.expire("a"), True),
    ]:
        change()
        assert (machine.preparation(log.view)[1:] not in seen) == is_new
        seen.add(machine.preparation(log.view)[1:])


# --- plans


def test_the_runner_finishes_a_plan_after_those_that_lose_ranges_have_seen_it():
    log = StampLog("abcde", plain="e")
    runner = Process.live(log, "a")
    log.ask("leave", "b")
    assert Process.live(log, "c").next("runner") == Wait()
    assert runner.until("runner") == Wait(REMOVAL_MS) and log.view.started
    log.fetch()
    question = runner.next("runner")
    assert names(question) == "be" and question.slot == log.view.started.slot
    runner.done("runner", question, ("b",))
    runner.sit_out("runner")
    assert names(runner.next("runner")) == "b"
    runner.until("runner")
    assert "b" not in log.state.members
    log.must(c.ConfigPut("ring/remove_after_s", "60"))
    assert runner.next("runner") == Wait(REMOVAL_MS)
