# ruff: noqa: E501 - the edits are lines of the sources
"""Mutants of linearizable reads: each way to answer with an old state, and the test that must
notice."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import ARCHIVE_ANSWERS, DRIVER, one

BARRIER: Final = "listeners/read_barrier.py"
_TEST: Final = "listeners/test_read_barrier.py::"

READS: Final = (
    one(
        "fixed-instead-of-accepted",
        "a voter tells the highest slot that it has accepted: one that it does not know to be fixed may be acknowledged",
        ARCHIVE_ANSWERS,
        ".last_accepted)",
        ".tip[0])",
        "voters/archive/test_archive.py::test_the_highest_accepted_slot_is_told_as_soon_as_it_is_written",
    ),
    one(
        "one-voter-too-few",
        "a promise quorum answers",
        BARRIER,
        "        if Majority(era.voters).promise(slots) is Tally.WIN:\n",
        "        if len(slots) >= len(era.voters) // 2:\n",
        _TEST + "test_a_read_waits_for_the_highest_slot_that_a_majority_accepted",
    ),
    one(
        "lowest-answer",
        "the highest answer counts",
        BARRIER,
        "max(era.first - 1, *slots.values())",
        "max(era.first - 1, min(slots.values()))",
        _TEST + "test_a_read_waits_for_the_highest_slot_that_a_majority_accepted",
    ),
    one(
        "answer-of-an-earlier-question",
        "an answer counts for the question that was asked, not for the next one",
        BARRIER,
        "        question.slots[voter, frame.incarnation] = answer.slot\n",
        "        (self._asked or question).slots[voter, frame.incarnation] = answer.slot\n",
        _TEST + "test_an_answer_to_an_earlier_question_does_not_count",
    ),
    one(
        "question-on-its-way-is-joined",
        "who comes while a question is on its way waits for the next one",
        BARRIER,
        "        question = self._next\n",
        "        question = self._asked or self._next\n",
        _TEST + "test_who_comes_while_a_question_is_on_its_way_waits_for_the_next",
    ),
    one(
        "voters-of-an-old-era",
        "when the answer reaches the end of an era, the next voters are asked too",
        BARRIER,
        "late.cancelled_caught or (self._era and self._era.number != era.number)",
        "late.cancelled_caught",
        _TEST + "test_when_an_era_ends_the_next_voters_are_asked_too",
    ),
    one(
        "voters-who-have-not-caught-up",
        "all slots of earlier eras are below the answer, whatever new voters have",
        BARRIER,
        "max(era.first - 1, *slots.values())",
        "max(slots.values())",
        _TEST + "test_voters_who_have_not_caught_up_do_not_hide_what_came_before_them",
    ),
    one(
        "replaced-disk-answers",
        "the disk that has the seat answers, and no other of that voter",
        BARRIER,
        "        question.slots[voter, frame.incarnation] = answer.slot\n",
        "        for seat in self._era.seats:\n            question.slots[voter, seat.incarnation] = answer.slot\n",
        _TEST + "test_a_disk_without_a_seat_does_not_count",
    ),
    one(
        "old-copy-of-a-disk-answers",
        "a disk that was rolled back has forgotten what it accepted",
        BARRIER,
        "        if frame.boot < self._boots.get(frame.incarnation, 0):\n",
        "        if frame.boot < 0:\n",
        _TEST + "test_an_old_copy_of_a_disk_does_not_count",
    ),
    one(
        "own-write-is-not-seen",
        "a local read is as of the slot that was asked for, or a later one",
        DRIVER,
        "            if answer.slot >= at_least:\n                return",
        "            if answer.slot >= 0:\n                return",
        "voters/driver/test_local_reads.py::test_one_sees_ones_own_writes_at_a_voter_that_is_late",
    ),
)
