"""A read asks the next owner after a short time, and remembers who was silent (ST17)."""

from __future__ import annotations

import pytest

from tests.core.node.processes import StampLog
from tests.core.node.test_requests import Request
from trex_paxos.node.core.read_pace import PATIENCE_MS_MAX, PATIENCE_MS_MIN, SILENT_MS, ReadPace
from trex_paxos.node.core.reading import Read


def read_at(log, pace, now_ms=0, **fields):
    read = Request(log, Read, "a", **fields)
    read.pace, read.now_ms = pace, now_ms
    return read


@pytest.mark.parametrize("plain", ["", "a"])
def test_the_owners_are_asked_in_turn_and_the_first_answer_counts(plain):
    read = read_at(StampLog(plain=plain), ReadPace())
    asked = read.step()
    for _ in range(2):
        assert read.last.ms == PATIENCE_MS_MIN and not read.step(PATIENCE_MS_MIN - 1)
        asked += read.step(1)
        assert len(read.actions) == 1
    assert sorted(asked) == list("abc") and not read.step(PATIENCE_MS_MIN)
    read.answer(asked[1], is_sure=True)
    assert read.has_succeeded and read.last.id == read.calls[asked[1]].id


@pytest.mark.parametrize("deadline_ms", [6, 60, 250])
def test_all_owners_are_asked_in_the_first_half_of_a_short_deadline(deadline_ms):
    read = read_at(StampLog(), ReadPace(usual_ms=1000), ends_ms=deadline_ms)
    asked = "".join(read.step(1) for _ in range(deadline_ms // 2))
    assert sorted(asked) == list("abc")


def after_a_silence(log):
    pace = ReadPace()
    read = read_at(log, pace)
    assert read.step() == "a"
    read.answer(read.step(PATIENCE_MS_MIN), is_sure=True)
    assert read.has_succeeded
    return pace, read.now_ms


@pytest.mark.parametrize("later_ms", [SILENT_MS, -1])
def test_a_silent_owner_is_asked_last_for_a_while(later_ms):
    log = StampLog()
    pace, now_ms = after_a_silence(log)
    assert read_at(log, pace, now_ms + SILENT_MS - 1).step() != "a"
    assert read_at(log, pace, now_ms + later_ms).step() == "a"


@pytest.mark.parametrize("is_sure", [True, False])
def test_an_owner_that_answers_is_no_longer_silent(is_sure):
    log, pace = StampLog(), ReadPace()
    read = read_at(log, pace)
    read.step()
    read.step(PATIENCE_MS_MIN)
    read.answer("a", is_sure=is_sure)
    read.step()
    assert read_at(log, pace, read.now_ms).step() == "a"


def test_a_store_that_is_slow_everywhere_soon_gets_each_read_once():
    log, pace, slow_ms = StampLog(), ReadPace(), 5 * PATIENCE_MS_MIN
    for _ in range(5):
        read = read_at(log, pace)
        first = read.step()
        others = read.step(slow_ms)
        read.answer(first, is_sure=True)
        assert read.has_succeeded
    assert not others
    assert ReadPace(usual_ms=10**6).patience_ms(10**9, 3) == PATIENCE_MS_MAX


def test_the_voters_soon_confirm_a_read_in_place_of_a_silent_owner():
    read = read_at(StampLog(), ReadPace(), confirms=True)
    read.step()
    read.answer("ab")
    read.step(PATIENCE_MS_MIN - 1)
    assert read.barrier is None and read.last.ms == 1
    read.step(1)
    read.pass_barrier()
    assert read.has_succeeded
