# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files directly in ``listeners/``."""

from tests.mutants.tree import one

CHANGES = "listeners/changes.py"
READ_BARRIER = "listeners/read_barrier.py"
REPLICA = "listeners/replica.py"

MUTANTS = (
    one(
        "jump-without-claims",
        "a jump tells subscribers all that differs",
        CHANGES,
        '        *_rows_changed("claim", before.claims.rows, after.claims.rows),\n',
        "",
        "listeners/test_listener.py::test_since_zero_brings_the_whole_state_when_the_first_slots_are_gone",
    ),
    one(
        "one-voter-too-few",
        "a promise quorum answers",
        READ_BARRIER,
        "        if Majority(era.voters).promise(slots) is Tally.WIN:\n",
        "        if len(slots) >= len(era.voters) // 2:\n",
        "listeners/test_read_barrier.py::test_a_read_waits_for_the_highest_slot_that_a_majority_accepted",
    ),
    one(
        "lowest-answer",
        "the highest answer counts",
        READ_BARRIER,
        "max(era.first - 1, *slots.values())",
        "max(era.first - 1, min(slots.values()))",
        "listeners/test_read_barrier.py::test_a_read_waits_for_the_highest_slot_that_a_majority_accepted",
    ),
    one(
        "answer-of-an-earlier-question",
        "an answer counts for the question that was asked, not for the next one",
        READ_BARRIER,
        "        question.slots[voter, frame.incarnation] = answer.slot\n",
        "        (self._asked or question).slots[voter, frame.incarnation] = answer.slot\n",
        "listeners/test_read_barrier.py::test_an_answer_to_an_earlier_question_does_not_count",
    ),
    one(
        "question-on-its-way-is-joined",
        "who comes while a question is on its way waits for the next one",
        READ_BARRIER,
        "        question = self._next\n",
        "        question = self._asked or self._next\n",
        "listeners/test_read_barrier.py::test_who_comes_while_a_question_is_on_its_way_waits_for_the_next",
    ),
    one(
        "voters-of-an-old-era",
        "when the answer reaches the end of an era, the next voters are asked too",
        READ_BARRIER,
        "late.cancelled_caught or (self._era and self._era.number != era.number)",
        "late.cancelled_caught",
        "listeners/test_read_barrier.py::test_when_an_era_ends_the_next_voters_are_asked_too",
    ),
    one(
        "voters-who-have-not-caught-up",
        "all slots of earlier eras are below the answer, whatever new voters have",
        READ_BARRIER,
        "max(era.first - 1, *slots.values())",
        "max(slots.values())",
        "listeners/test_read_barrier.py::test_voters_who_have_not_caught_up_do_not_hide_what_came_before_them",
    ),
    one(
        "replaced-disk-answers",
        "the disk that has the seat answers, and no other of that voter",
        READ_BARRIER,
        "        question.slots[voter, frame.incarnation] = answer.slot\n",
        "        for seat in self._era.seats:\n            question.slots[voter, seat.incarnation] = answer.slot\n",
        "listeners/test_read_barrier.py::test_a_disk_without_a_seat_does_not_count",
    ),
    one(
        "old-copy-of-a-disk-answers",
        "a disk that was rolled back has forgotten what it accepted",
        READ_BARRIER,
        "        if frame.boot < self._boots.get(frame.incarnation, 0):\n",
        "        if frame.boot < 0:\n",
        "listeners/test_read_barrier.py::test_an_old_copy_of_a_disk_does_not_count",
    ),
    one(
        "removed-voter-is-back-after-a-restart",
        "the store knows who ever voted",
        REPLICA,
        "                self._voters = Voters(cluster, named=store.voters)\n",
        "",
        "listeners/source/test_voter_set.py::test_who_was_removed_stays_so_after_a_restart",
    ),
    one(
        "voters-are-forgotten-at-a-restart",
        "a listener goes on with the voters that it knew",
        REPLICA,
        "                self._replica = stored.replica()\n",
        "                self._replica = stored._replace(eras=None).replica()\n",
        "listeners/source/test_voter_set.py::test_killed_between_change_and_border_it_finds_the_new_voters_alone",
    ),
    one(
        "changes-of-a-slot-are-repeated",
        "a slot that does not reach the machine changes no row",
        REPLICA,
        "changes, machine.changes = machine.changes, ()",
        "changes = machine.changes",
        "listeners/test_listener.py::test_a_slot_without_a_command_repeats_no_change",
    ),
)
