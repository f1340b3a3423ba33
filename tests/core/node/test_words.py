"""Reports that lapse, and complaints that are only one writer's word."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.node.processes import CLUSTER, Process, StampLog
from tests.core.node.test_requests import PATIENCE_MS, Request, versioned
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import health, words
from trex_paxos.node.core.actions import Wait
from trex_paxos.node.core.fitness import STALL_TIMES, STUCK
from trex_paxos.node.core.lapsing import QUIET_TIMES, UNANSWERED_TIMES
from trex_paxos.node.core.stamps import Complaint, StampedRequest, request_text
from trex_paxos.node.core.writing import Write


def begin(process, kind, complaint=None):
    me, view = process.me, process.log.view
    request = StampedRequest(kind, me.name, me.lease, view.stamp, "id", complaint=complaint)
    return me.begin(view, request_text(request, CLUSTER), me.lease)


def answer(process, kind):
    process.me.end(process.log.view, begin(process, kind), process.label)


def say(log, *, is_alone=False, seen=None):
    """Let a gateway complain of c to the node a. Returns that node."""
    witness, lease = Process.live(log, "a"), log.row("c").lease
    seen = words.slot_of(log.view, "c") if seen is None else seen
    leases = (0, lease) if is_alone else (lease, 0)
    begin(witness, "version", Complaint("c", leases[0], "gateway", "slow", seen, leases[1]))
    witness.until("reporting")
    return witness


def words_on_c(log):
    (wait,) = health.node_waits(log.view, ())
    return health.report_words(log.view, wait)


def test_a_complaint_without_enough_witnesses_is_shown_and_never_becomes_a_report():
    log = StampLog()
    log.on_probation("c")
    report = log.fault("c")
    for _ in range(3):
        say(log, is_alone=True)
    assert log.fault("c") == report and health.failing(log.view) == ["c"]
    said = "An unconfirmed report says that gateway cannot write to c: slow"
    assert words_on_c(log) == f"c stays current. Writes of its keys may fail or wait. {said}"
    assert health.why_not_stop(log.view, ["a"]).endswith(f"Wait for c. {said}")


def test_a_gateway_gets_a_node_reported_only_if_the_node_stores_no_writes():
    log = StampLog()
    accused = Process.live(log, "c")
    say(log)
    answer(accused, "write")
    accused.until("lapsing")
    assert health.disputed(log.view) == ["c"] and not health.failing(log.view)
    assert words_on_c(log).startswith("c stays current, and stores other writes. An unconfirmed")
    for _ in range(words.CREDIT):
        say(log)
    say(log, seen=0)
    assert log.fault("c") is None
    say(log)
    assert log.fault("c").by == "gateway"


@pytest.mark.parametrize(("by", "times"), [("a", UNANSWERED_TIMES), ("c", QUIET_TIMES)])
def test_a_word_that_nobody_repeats_is_deleted(by, times):
    log = StampLog()
    process = say(log)
    if by == "c":
        answer(process := Process.live(log, "c"), "write")
    process.until("lapsing")
    process.now_ms -= 10**5  # a clock that is set back begins the time again
    process.until("lapsing")
    process.now_ms += times * PATIENCE_MS - 1
    process.until("lapsing")
    assert words.word_of(log.view, "c")
    process.now_ms += 1
    assert process.until("lapsing") == Wait() and not words.slot_of(log.view, "c")


def test_a_word_about_an_earlier_lease_does_not_count_and_is_deleted():
    log = StampLog()
    witness = say(log)
    log.expire("c")
    assert health.report_of(log.view, "c") is None
    witness.until("lapsing")
    assert not words.slot_of(log.view, "c")


def test_a_word_wakes_the_accused_node_and_the_node_that_has_passed_it_on():
    log = StampLog()
    before = log.view
    processes = say(log), Process.live(log, "b"), Process.live(log, "c")
    after = replace(log.view, layout=before.layout)
    for each in processes:
        each.me.tidied = before.layout
    assert [each.machine.is_woken(before, after) for each in processes] == [True, False, True]


def test_no_text_gives_a_node_more_credit_than_a_stored_write():
    log = StampLog()
    text = f'{{"by":"x","why":"y","lease":{log.row("c").lease},"credit":1000}}'
    log.must(c.ConfigPut(words.word_key("c"), text))
    assert words.word_of(log.view, "c").credit == words.CREDIT


def test_a_writer_without_proof_complains_so_that_older_nodes_drop_it():
    log = StampLog()
    write = versioned(log)
    write.answer("a")
    write.wait(PATIENCE_MS + 100)
    told = [(to, each.node, each.lease, each.lone_lease) for to, each in write.complaints]
    assert told == [("a", name, 0, log.row(name).lease) for name in "bc"]


@pytest.mark.parametrize("stores", [False, True])
def test_a_gateway_gives_a_node_on_probation_the_whole_time_if_it_stores_writes(stores):
    log = StampLog()
    log.on_probation("c")
    say(log)
    if stores:
        answer(accused := Process.live(log, "c"), "write")
        accused.until("lapsing")
    write = Request(log, Write)
    write.step()
    write.answer("ab")
    write.fail("c")
    write.wait(PATIENCE_MS // 2)
    assert bool(write.complaints) != stores


@pytest.mark.parametrize("why", ["slow", STUCK])
def test_a_report_lapses_if_the_node_stores_a_write_or_is_no_longer_stuck(why):
    log = StampLog()
    process = Process.live(log, "a")
    log.blame("a", by="a", why=why)
    if why != STUCK:
        answer(process, "write")
    process.until("fitness")
    assert log.status("a") == "current" and log.fault("a") is None
    assert health.disputed(log.view) == ([] if why == STUCK else ["a"])


@pytest.mark.parametrize("ends", [False, True])
def test_a_source_gets_time_to_end_its_copy(ends):
    log = StampLog(min_current=1)
    log.expire("c")
    log.start("c")
    process = Process.live(log, "a")
    begun = begin(process, "copy")
    log.blame("a")
    process.until("fitness")
    assert log.status("a") == "current"
    if ends:
        process.me.end(log.view, begun, process.label)
    process.now_ms += STALL_TIMES * PATIENCE_MS
    process.until("fitness")
    assert log.status("a") == ("current" if ends else "down")
