"""The doctor's findings on groups of workers."""

import pytest

from tests.core.metadata.partitions.records import (
    ASSIGNED_MS,
    assigned,
    below,
    entries,
    group,
    working,
)
from tests.health.evidence import evidence, said
from trex_paxos.core.metadata.partitions.layout import Deaths, Mark, Trail, Troubles
from trex_paxos.health.show import doctor
from trex_paxos.partitions.core.view import info_of
from trex_paxos.partitions.health import group_words

WELL = group("g", 2) | working("g", "-a b", "0", "1")
HALF = group("g", 2) | working("g", "w", "0")


def examined(values):
    return evidence(groups=(info_of("g", entries(values)),))


@pytest.mark.parametrize(
    ("values", "level", "words", "advice"),
    [
        (WELL, "ok", "2 partitions in 1 group, each with an owner", ""),
        (HALF | assigned("g", "v", "1", is_away=True), "note", "1 partition kept", "show g`"),
        (HALF, "warn", "1 of 2 partitions without an owner for", "`trex partitions show g`"),
        (HALF | below("g", {"drained/w": Mark(1)}), "warn", "are drained or leaving", "undrain"),
        (group("g", 1) | assigned("g", "w", "0"), "warn", "for up to", "partitions delete g`"),
        (
            WELL | below("g", {"troubles/-a b": Troubles(overdue=("1",), overdue_count=1)}),
            "warn",
            "1 function does not stop at worker -a b, on partition 1",
            "`trex partitions end-hold -- g '-a b'`",
        ),
        (
            WELL | below("g", {"troubles/-a b": Troubles({"0": "OSError: x"}, 2)}),
            "warn",
            "2 functions fail, such as that of partition 0: OSError: x",
            "`trex partitions show g`",
        ),
        (
            WELL | below("g", {"troubles/-a b": Troubles(returned=("1",), returned_count=1)}),
            "warn",
            "1 function has returned, so nobody works on partition 1",
            "restart=True",
        ),
        (
            WELL | below("g", {"troubles/-a b": Troubles(without_thread_count=2)}),
            "warn",
            "a pool of threads is full at 1 worker",
            "run_in_thread",
        ),
        (
            WELL | below("g", {"health/deaths": Deaths(3, "mail-7", 0)}),
            "warn",
            "3 workers have died one after another, the last was mail-7",
            "probation",
        ),
        (
            WELL
            | below("g", {"health/deaths": Deaths(3, "m", 0), "health/trail": Trail({"1": 9})}),
            "warn",
            "Partition 1 was at several of the workers that have died",
            "may end its process",
        ),
    ],
)
def test_each_trouble_is_named_with_the_command_that_helps(values, level, words, advice):
    (line,), code = said(examined(values), "partitions")
    assert line.level == level and words in line.words and advice in line.advice
    assert code == (doctor.WRONG if level == "warn" else doctor.ALL_WELL)
    (verdict,), _ = said(examined(values), "verdict")
    assert verdict.words.startswith("warning: ") == (level == "warn")


def test_a_handover_is_no_fault():
    info = info_of("g", entries(HALF | assigned("g", "w", "0", "1")))
    late_ms = ASSIGNED_MS + group_words.HANDOVER_MS
    levels = [
        each.level for at in (late_ms - 1, late_ms) for each in group_words.findings(info, at)
    ]
    assert levels == ["note", "warn"]


def test_groups_that_could_not_be_read_are_not_called_well():
    (line,), _ = said(evidence(groups_unread="no answer"), "partitions")
    assert (line.level, line.words) == ("note", "not checked: no answer")
