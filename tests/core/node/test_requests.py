"""One write and one read, step by step."""

from __future__ import annotations

import pytest

from tests.core.node.processes import CLUSTER, StampLog, answer_to
from trex_paxos.core.metadata import commands as c
from trex_paxos.node.core import writing
from trex_paxos.node.core.calls import Abandon, Barrier, Call, Sleep, Succeeded, TimedOut
from trex_paxos.node.core.read_pace import ReadPace
from trex_paxos.node.core.reading import Read
from trex_paxos.node.core.stamps import request_in
from trex_paxos.node.core.versions import version_after
from trex_paxos.node.core.writing import Write

ENDS_MS = 60_000
PATIENCE_MS = 2000


class Request:
    """A write or a read of a key of a, b and c. ``calls`` has the last call to each."""

    def __init__(self, log, kind, sender="gateway", ends_ms=ENDS_MS, lags=None, **fields):
        self.log, self.now_ms, self.lags = log, 0, {} if lags is None else lags
        self.machine = kind(
            cluster=CLUSTER,
            sender=sender,
            key=log.key_of("abc").encode(),
            id="0" * 16,
            ends_ms=ends_ms,
            **fields,
        )
        self.calls, self.complaints, self.barrier = {}, [], None
        self.pace = ReadPace()

    def step(self, after_ms=0, view=None):
        """Returns the names of the owners that are called, in order."""
        self.now_ms += after_ms
        is_write = isinstance(self.machine, Write)
        shared = self.lags if is_write else self.pace
        *self.actions, self.last = self.machine.step(view or self.log.view, self.now_ms, shared)
        assert isinstance(self.last, Sleep | Succeeded | TimedOut)
        called = []
        for action in self.actions:
            if isinstance(action, Barrier):
                self.barrier = action
            elif isinstance(action, Call) and action.stamp and told(action).complaint:
                self.complaints.append((action.member.id, told(action).complaint))
            elif isinstance(action, Call):
                self.calls[action.member.id] = action
                called.append(action.member.id)
        return "".join(sorted(called))

    def answer(self, names, stamp=0, version="", **fields):
        for call in map(self.calls.get, names):
            text = answer_to(call.stamp, stamp, **fields)
            self.machine.answered(call.id, text, self.now_ms, version)

    def fail(self, names):
        for name in names:
            self.machine.failed(self.calls[name].id, "refused", self.now_ms)

    def pass_barrier(self):
        self.machine.answered(self.barrier.id, "", self.now_ms)

    def wait(self, ms):
        for _ in range(ms // writing.TICK_MS):
            self.step(writing.TICK_MS)

    def why(self):
        """What its deadline would say."""
        self.step(ENDS_MS)
        assert isinstance(self.last, TimedOut)
        return self.last.why

    @property
    def has_succeeded(self):
        self.step()
        return isinstance(self.last, Succeeded)


def told(call):
    return request_in(call.stamp, CLUSTER)


def versioned(log, **options):
    """A write that has been sent to all owners."""
    write = Request(log, Write, **options)
    write.answer(write.step())
    write.step()
    return write


# --- writing


def test_a_write_asks_all_owners_for_versions_and_then_needs_all():
    log = StampLog()
    write, stored = Request(log, Write), version_after((), log.state.slot, "f" * 16)
    assert write.step() == "abc" and told(write.calls["a"]).kind == "version"
    write.answer("ab")
    assert not write.step()
    write.answer("c", version=stored)
    assert write.step() == "abc"
    sent = told(write.calls["b"])
    assert (sent.kind, sent.to, sent.stamp) == ("write", "b", log.state.slot)
    assert sent.version > stored
    write.answer("ab")
    assert not write.has_succeeded
    write.answer("c")
    assert write.has_succeeded and len(write.last.members) == 3


def test_the_deadline_of_a_write_says_what_was_missing():
    log = StampLog()
    write = Request(log, Write, ends_ms=0)
    assert write.step() == "abc" and write.last == Sleep(0), "each owner gets its first call"
    assert write.why() == "it was not sent, for lack of an answer from a, b and c"
    write = versioned(log)
    write.answer("a")
    assert write.why() == "it is not at b and c"
    log.expire("bc")
    write = Request(log, Write)
    assert not write.step() and "1 of the 2 current owners" in write.why()


def test_a_write_waits_for_a_view_as_new_as_any_answer_and_is_judged_again():
    log = StampLog()
    write, old = versioned(log), log.view
    log.expire("c")
    log.start("c")
    write.answer("ac")
    write.answer("b", log.state.slot)
    write.step(view=old)
    assert write.last.slot == log.state.slot
    version = told(write.calls["c"]).version
    assert write.step() == "c" and told(write.calls["c"]).version == version
    write.answer("c", log.state.slot + 1)
    assert "Check that its listener follows the log" in write.why()


def test_all_are_asked_for_versions_again_if_the_owners_change():
    log = StampLog()
    write = Request(log, Write)
    write.step()
    write.answer("a")
    late = write.calls["b"]
    log.expire("c")
    assert write.step() == "ab" and Abandon(late.id) in write.actions
    write.machine.answered(late.id, answer_to(late.stamp), 0)
    write.machine.failed(late.id, "late", 0)
    write.answer("a")
    assert not write.step() and not write.machine.version


def test_a_version_from_a_newer_view_begins_an_era_only_if_nobody_knows_that_view():
    log = StampLog()
    write, stored = Request(log, Write), version_after((), 10**6, "f" * 16)
    for _ in range(2):
        assert write.step() == "abc" and told(write.calls["a"]).kind == "version"
        write.answer("abc", version=stored)
    write.step()
    assert told(write.calls["a"]).version > stored


def test_an_owner_that_fails_is_called_again_after_growing_pauses():
    write = versioned(StampLog())
    write.answer("a")
    pauses = []
    for _ in range(8):
        write.machine.answered(write.calls["b"].id, "no stamp", write.now_ms)
        assert not write.step()
        failed_ms, called = write.now_ms, ""
        while not called and write.now_ms < ENDS_MS:
            called = write.step(write.last.ms)
        assert called == "b"
        pauses.append(write.now_ms - failed_ms)
    assert 15 <= pauses[0] <= 20 and pauses[:7] == sorted(pauses[:7]) and 750 <= pauses[7] <= 1000


def test_with_an_owner_without_stamps_the_voters_are_asked_after_the_last_answer():
    log = StampLog(plain="c")
    write = Request(log, Write)
    write.answer(write.step())
    assert not write.calls["c"].stamp and not write.step() and not write.step()
    write.pass_barrier()
    write.answer(write.step())
    assert not write.has_succeeded
    early = write.barrier
    log.event("a", "new_epoch")
    assert write.step() == "a" and Abandon(early.id) in write.actions
    write.pass_barrier()
    write.answer("a")
    assert not write.has_succeeded and write.barrier != early
    write.pass_barrier()
    assert write.has_succeeded


# --- owners that fail


def test_a_write_complains_to_those_that_answer_of_one_that_does_not():
    log = StampLog("abcd", plain="b")
    write = Request(log, Write)
    write.step()
    write.answer("ab")
    write.wait(PATIENCE_MS)
    assert not write.complaints
    write.wait(writing.COMPLAIN_MS)
    ((witness, complaint),) = write.complaints
    assert (witness, complaint.node, complaint.why) == ("a", "c", "it does not answer")
    write.fail("c")
    write.wait(writing.COMPLAIN_MS)
    assert [each.why for _, each in write.complaints[1:]] == ["refused"]
    log.blame("c")
    write.wait(PATIENCE_MS)
    assert len(write.complaints) == 2, "only c itself can do more"


def test_nobody_is_blamed_for_a_fault_that_may_be_the_writers_or_everyones():
    log = StampLog()
    alone = versioned(log)
    alone.answer("a")
    alone.wait(2 * PATIENCE_MS)
    paused = versioned(log)
    paused.answer("ab")
    paused.step()
    paused.step(10 * PATIENCE_MS)
    slow = versioned(log)
    slow.step(PATIENCE_MS)
    slow.answer("ab")
    slow.wait(writing.SLOWER * PATIENCE_MS)
    assert not any(complaint.lease for _, complaint in alone.complaints), "they are only shown"
    assert not paused.complaints and not slow.complaints
    slow.wait(writing.TICK_MS)
    assert slow.complaints


@pytest.mark.parametrize(
    ("between", "is_blamed"), [("", True), ("success", False), ("gap", False), ("return", False)]
)
def test_short_writes_add_up_their_waits(between, is_blamed):
    log, lags, now_ms, complaints = StampLog(), {}, 0, []
    for _ in range(2):
        write = versioned(log, lags=lags)
        write.now_ms = now_ms
        write.machine.answered(write.calls["a"].id, answer_to(write.calls["a"].stamp), 0)
        write.machine.answered(write.calls["b"].id, answer_to(write.calls["b"].stamp), 0)
        write.wait(PATIENCE_MS * 3 // 4)
        complaints += write.complaints
        now_ms = write.now_ms + (2 * PATIENCE_MS if between == "gap" else 0)
        if between == "success":
            write.answer("c")
            assert write.has_succeeded
        elif between == "return":
            log.expire("c")
            log.start("c")
    assert bool(complaints) == is_blamed


@pytest.mark.parametrize("fails", [True, False])
def test_an_owner_on_probation_gets_less_time_only_if_it_fails(fails):
    log = StampLog()
    log.on_probation("c")
    write = versioned(log)
    write.answer("ab")
    write.fail("c" if fails else "")
    write.wait(PATIENCE_MS // 4)
    assert bool(write.complaints) == fails


@pytest.mark.parametrize(("times", "is_short"), [(1, True), (3, True), (4, False)])
def test_an_owner_that_hangs_again_gets_less_time_until_its_pauses_are_longest(times, is_short):
    log = StampLog()
    log.on_probation("c", why="it does not answer", times=times)
    write = versioned(log)
    write.answer("ab")
    write.wait(PATIENCE_MS // 4)
    assert bool(write.complaints) == is_short


# --- reading


def test_a_read_asks_one_owner_and_ends_if_that_is_sure():
    log = StampLog()
    read = Request(log, Read, "b")
    assert read.step() == "b"
    read.answer("b", is_sure=True)
    assert read.has_succeeded and read.last.id == read.calls["b"].id
    log.blame("b")
    assert Request(log, Read, "b").step() in "ac"


@pytest.mark.parametrize("confirms", [False, True])
def test_any_other_answer_is_confirmed_by_all_live_owners(confirms):
    log = StampLog()
    log.expire("c")
    log.start("c")
    read = Request(log, Read, "a", confirms=confirms)
    assert read.step() == ("abc" if confirms else "a")
    read.answer("a", is_sure=confirms)
    assert read.step() == ("" if confirms else "bc")
    read.answer("b")
    assert not read.has_succeeded
    read.answer("c", log.state.slot + 1)
    assert not read.has_succeeded and read.barrier is None
    log.must(c.ConfigPut("other", ""))
    assert read.has_succeeded and read.last.id == read.calls["a"].id


def test_an_answer_from_before_an_owner_was_current_is_no_value():
    log = StampLog()
    log.expire("c")
    log.start("c")
    read = Request(log, Read, "c", confirms=True)
    read.answer(read.step())
    log.report("c")
    assert read.step() == "c" and not read.has_succeeded


@pytest.mark.parametrize("trouble", ["fails", "late", "too few", "no stamps"])
def test_the_voters_confirm_a_read_if_the_owners_do_not(trouble):
    log = StampLog(plain="c" if trouble == "no stamps" else "")
    log.expire("bc" if trouble == "too few" else "")
    read = Request(log, Read, "a", confirms=True)
    read.step()
    read.fail("b" if trouble == "fails" else "")
    read.step(PATIENCE_MS if trouble == "late" else 0)
    assert read.barrier is None, "they count only after an answer"
    read.answer("a")
    assert not read.has_succeeded
    read.pass_barrier()
    assert read.has_succeeded


def test_the_deadline_of_a_read_says_what_was_missing():
    log = StampLog()
    read = Request(log, Read, "a")
    read.answer(read.step())
    read.wait(PATIENCE_MS)
    assert read.why().endswith("confirmed that: an answer is missing from b and c")
    log.expire("abc")
    assert not Request(log, Read).why()
