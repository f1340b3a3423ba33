"""What a node shows operators: that it works, whom it waits for, and where it runs."""

from __future__ import annotations

import pytest

from tests.core.node.processes import Process, StampLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import notes
from trex_paxos.node.core import actions
from trex_paxos.node.core.showing import LONG_MS, LOOK_MS


def ask(log, name):
    log.must(c.ConfigPut(notes.asked_key(name), ""))
    return log.state.slot


def shown(log, name):
    return notes.slot_shown(log.view.config.get(notes.shown_key(name)))


def note(log, name):
    return notes.wait_of(log.view, log.row(name))


def returning(log, name):
    log.expire(name)
    log.start(name)
    return Process.live(log, name)


def test_an_answer_follows_a_label_that_was_loaded_after_the_question():
    log = StampLog()
    process = Process.live(log, "a")
    ask(log, "b")
    assert process.next("showing") == actions.Wait()
    first = ask(log, "a")
    load = process.next("showing")
    assert load == actions.LoadLabel()
    second = ask(log, "a")
    process.do("showing", load)
    process.do("showing", process.next("showing"))
    assert shown(log, "a") == first, "the second caller neither delays it, nor gets it"
    assert process.until("showing") == actions.Wait()
    assert shown(log, "a") == second
    log.expire("a")
    assert shown(log, "a") == 0


@pytest.mark.parametrize("outcome", ["", "another label", actions.Failed("I/O error")])
def test_a_store_that_does_not_work_gives_no_answer(outcome):
    log = StampLog()
    process = Process.live(log, "a")
    ask(log, "a")
    process.done("showing", process.next("showing"), outcome)
    assert isinstance(process.next("showing"), actions.Wait)
    process.now_ms += LONG_MS
    assert not isinstance(process.next("showing"), actions.Send)


def test_a_program_without_a_label_leaves_the_answer_to_its_listener():
    log = StampLog(plain="a")
    ask(log, "a")
    assert Process.live(log, "a").next("showing") == actions.Wait()


@pytest.mark.parametrize("text", ["", "x", "-1", "999999", "9" * 5000])
def test_keys_that_no_node_has_written_mean_nothing(text):
    log = StampLog()
    log.must(c.ConfigPut(notes.shown_key("a"), text))
    log.must(c.ConfigPut(notes.wait_key("a"), text))
    assert (shown(log, "a"), note(log, "a")) == (0, None)


def test_a_long_copy_is_shown_with_its_sources_until_it_ends():
    log = StampLog("ab", replication_factor=2)
    process = returning(log, "a")
    assert process.next("showing") == actions.Wait(LOOK_MS)
    copy = process.until("transfers", actions.Copy)
    process.now_ms += LONG_MS - 1
    assert process.next("showing") == actions.Wait(LOOK_MS), "a short copy costs no write"
    process.now_ms += 1
    process.until("showing")
    assert note(log, "a") == notes.WaitNote("Copying from b", ("b",))
    process.do("transfers", copy)
    process.until("transfers")
    assert process.until("showing") == actions.Wait()
    assert notes.wait_key("a") not in log.view.config


def test_a_node_that_does_not_see_the_epoch_is_named():
    log = StampLog(plain="c")
    process = returning(log, "a")
    for _ in range(2):
        process.done("transfers", process.until("transfers", actions.AskApplied), ("c",))
        process.sit_out("transfers")
        assert note(log, "a") is None
        process.now_ms += LONG_MS // 2
    process.until("showing")
    assert note(log, "a").members == ("c",)
    assert f"Waiting for c to apply slot {log.row('a').node.epoch}" in note(log, "a").why


@pytest.mark.parametrize(("zone", "other"), [("east", "east"), ("west", ""), (None, "")])
def test_a_zone_that_is_not_its_own_is_shown_once(zone, other):
    log = StampLog("")
    log.start("a", zone="west")
    process = Process.live(log, "a", zone=zone)
    slot = log.state.slot
    process.until("showing")
    assert notes.other_zone_of(log.view, log.row("a")) == other
    assert log.state.slot == slot + bool(other)
