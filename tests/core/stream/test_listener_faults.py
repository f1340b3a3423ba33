"""The faults that listeners' reports show."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.core.stream.reports import report
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.stream.census import Census, VoterList
from trex_paxos.core.stream.freshness import NEVER, OLD_MS
from trex_paxos.core.stream.listener_faults import CANNOT_START, names_too_few
from trex_paxos.core.stream.roster import VANISHED_MS, Roster, is_behind, sane
from trex_paxos.core.wire.messages import FaultyListeners, ListenerPage, ListenerRow, Seat

WELL = replace(report(), level_known=LEVEL, age_ms=0)


def test_a_forgotten_listener_is_named_until_it_is_replaced_or_long_gone():
    roster = Roster()
    for name in ("frozen", "restarted", "back"):
        roster.heard(replace(WELL, name=name), 0)
    roster.heard(replace(WELL, name="old", level_known=8), 0)
    roster.heard(replace(WELL, name="restarted", instance=WELL.instance + 1), 299_000)
    assert roster.digest(300_000, 100).vanished == 3 and roster.size(300_000) == 1
    roster.heard(replace(WELL, name="back"), 300_000)
    assert roster.faults(LEVEL, 300_000, names_max=9) == (
        FaultyListeners("too_old", 1, ("old",)),
        FaultyListeners("vanished", 1, ("frozen",)),
    )
    assert roster.faults(LEVEL, 2 * VANISHED_MS, names_max=9) == () and not roster.has_silent


WITH_FILES = replace(WELL, instance=1000, keeps_files=True)
FAILED = replace(WITH_FILES, instance=0, age_ms=NEVER, uptime_s=0, problems=(CANNOT_START,))


def faults_after(reports, now_ms):
    roster = Roster()
    for at_ms, each in enumerate(reports):
        roster.heard(each, at_ms)
    return [each.fault for each in roster.faults(LEVEL, now_ms, names_max=9)]


def test_an_agent_with_files_is_named_from_its_silence_until_it_is_long_gone():
    assert faults_after([WITH_FILES], 5_000) == []
    assert faults_after([WITH_FILES], 7_000) == ["silent_agent"]
    assert faults_after([WITH_FILES], VANISHED_MS) == ["silent_agent", "vanished"]
    assert faults_after([WITH_FILES], VANISHED_MS + 1) == []


@pytest.mark.parametrize("now_ms", [7_000, 50_000])
@pytest.mark.parametrize(
    "later",
    [
        [{"keeps_files": False}],
        [{"leaving": True}],
        [{"instance": 1001}, {"instance": 1001, "leaving": True}],
        [{"instance": 1001, "keeps_files": False}],
    ],
    ids=["unlisted", "stopped", "restarted and stopped", "restarted without files"],
)
def test_a_planned_silence_is_no_fault(later, now_ms):
    assert (
        faults_after([WITH_FILES, *(replace(WITH_FILES, **each) for each in later)], now_ms) == []
    )


def test_failed_starts_are_one_listener_until_a_good_start():
    roster = Roster()
    for at_ms in range(0, 100_000, 2_000):
        roster.heard(FAILED, at_ms)
    assert sane(FAILED) and roster.size(100_000) == 1
    assert faults_after([WITH_FILES, FAILED], 50_000) == ["reload_refused"]
    assert faults_after([WITH_FILES, FAILED], 70_000) == ["silent_agent", "vanished"]
    roster.heard(WITH_FILES, 100_000)
    assert roster.size(100_000) == 1 and roster.faults(LEVEL, 100_000, names_max=9) == ()


def test_a_census_drops_a_failed_start_that_an_older_voter_still_lists():
    def listed(*rows):
        census = Census(0)
        page = ListenerPage(
            tuple(ListenerRow(*each, False) for each in rows), True, 0, False, True, False, False
        )
        census.take([VoterList(9, [page])], voters=1)
        return [each.report for each in census.listeners()]

    assert listed((5, FAILED), (1, WITH_FILES)) == [WITH_FILES]
    assert listed((1, FAILED), (5, WITH_FILES)) == [FAILED, WITH_FILES]


def test_level_9_is_the_last():
    assert LEVEL == 9, "a listener of 0.5.0 must follow every later cluster: see CONTRIBUTING.md"


def test_only_the_age_counts_if_a_listener_reports_one():
    assert not is_behind(replace(WELL, age_ms=OLD_MS, behind_ms=60_000))
    assert is_behind(replace(WELL, age_ms=OLD_MS + 1))
    assert is_behind(replace(WELL, age_ms=None, behind_ms=60_000))
    assert not is_behind(replace(WELL, age_ms=NEVER, uptime_s=1))
    assert is_behind(replace(WELL, age_ms=NEVER, uptime_s=11))
    assert not sane(replace(WELL, age_ms=-2))


@pytest.mark.parametrize(
    ("fault", "fields"),
    [
        ("too_old", {"level_known": 8}),
        ("old_ring", {"age_ms": OLD_MS + 1}),
        ("store_stopped", {"is_store_stopped": True}),
        ("old_file", {"has_old_file": True}),
    ],
)
def test_faults_are_named_among_hundreds(fault, fields):
    roster = Roster()
    for name in "cab":
        roster.heard(replace(WELL, name=name, **fields), 0)
    for number in range(500):
        roster.heard(replace(WELL, name=f"well-{number}"), 0)
    assert roster.faults(LEVEL, 1, 2) == (FaultyListeners(fault, 3, ("a", "b")),)


def test_a_stopped_listener_is_too_old_until_it_is_upgraded():
    roster = Roster()
    roster.heard(replace(WELL, level_known=8, is_store_stopped=True), 0)
    assert roster.faults(LEVEL, 30_000, 5) == (FaultyListeners("too_old", 1, ("cache",)),)
    roster.heard(replace(WELL, instance=2), 30_000)
    assert roster.faults(LEVEL, 30_000, 5) == ()


def test_a_cluster_file_must_name_a_majority():
    file = [SimpleNamespace(id=voter, host="old", archive_port=7) for voter in (1, 2, 3)]
    stayed = Seat(2, 0, host="old", archive_port=7)
    assert not names_too_few(file, [])
    assert not names_too_few(file, [Seat(1, 0), stayed, Seat(4, 0)])
    assert names_too_few(file, [Seat(1, 0), replace(stayed, host="new"), Seat(4, 0)])
