"""The tiers: how times are recorded, and which tests `just test` and the gate really select."""

from __future__ import annotations

import fcntl
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.mutants.catalogue import MUTANTS
from tests.mutants.tree import is_of
from tests.tooling import tiers
from tests.tooling.features import FEATURES, QUICK_OF_FEATURES

ROOT = Path(__file__).parents[2]
LIST_TIERS = """
import sys, pytest

class Lister:
    def pytest_collection_finish(self, session):
        for item in session.items:
            marks = filter(item.get_closest_marker, ("long", "add_on", "full", "quick", "slow"))
            print("tier", next(marks, "short"), item.nodeid)

sys.exit(pytest.main(["--collect-only", "-qq", "--long"], plugins=[Lister()]))
"""


@pytest.fixture(scope="module")
def tier_of(tmp_path_factory, testrun_uid):
    """The tier of each test, as pytest collects them. That is slow, so workers share the list."""
    with (tmp_path_factory.getbasetemp().parent / f"tiers-{testrun_uid}").open("a+") as shared:
        fcntl.flock(shared, fcntl.LOCK_EX)
        shared.seek(0)
        if not (listing := shared.read()):
            command = [sys.executable, "-c", LIST_TIERS]
            ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=200)
            assert ran.returncode == 0, ran.stdout[-3000:] + ran.stderr
            shared.write(listing := ran.stdout)
    rows = (line.split(" ", 2) for line in listing.splitlines() if line.startswith("tier "))
    return {name: tier for _, tier, name in rows}


def in_gate(tier_of):
    return {name for name, tier in tier_of.items() if tier in ("quick", "short", "slow")}


def test_each_feature_has_a_story_in_every_full_run_and_a_short_one_in_the_gate(tier_of):
    times, stories = tiers.read_times(), {f"tests/{test}" for test in FEATURES.values()}
    run = {name for name, tier in tier_of.items() if tier not in ("long", "add_on")}
    assert stories - set(map(tiers.function_of, run)) == set()
    short = {name for name in stories if times.get(name, 0.0) <= tiers.STORY_S_MAX}
    assert short - set(map(tiers.function_of, in_gate(tier_of))) == set()


def test_the_gate_fits_its_budget(tier_of):
    times, gate = tiers.read_times(), set(map(tiers.function_of, in_gate(tier_of)))
    total_s = sum(times.get(function, 0.0) for function in gate)
    assert total_s <= tiers.GATE_S_MAX, "make a test of the gate faster, or take one out"


def test_the_gate_kills_three_quarters_of_the_backbones_mutants(tier_of):
    gate, kills = set(map(tiers.function_of, in_gate(tier_of))), tiers.kills()
    share = sum(kills[function] for function in gate) / kills.total()
    assert share >= 0.75, "give more mutants a cheap test"


def test_the_gate_imports_each_file_that_has_one_of_its_tests(tier_of):
    files = {name.partition("::")[0] for name in tier_of}
    needed = {name.partition("::")[0] for name in tier_of if tier_of[name] in ("short", "slow")}
    assert needed <= set(filter(tiers.has_other_gate_tests, files)) < files


def test_the_readmes_command_has_a_test_of_each_feature(tier_of):
    assert QUICK_OF_FEATURES.keys() == FEATURES.keys()
    quick = [name for name, tier in tier_of.items() if tier == "quick"]
    empty = [each for each in tiers.QUICK if not any(name.startswith(each) for name in quick)]
    assert empty == []
    assert all(tiers.has_quick_tests(name.partition("::")[0]) for name in quick)


def test_the_full_run_has_the_test_of_each_mutant(tier_of):
    run = {name for name, tier in tier_of.items() if tier != "long"}
    run |= set(map(tiers.function_of, run))
    missing = {mutant.test for mutant in MUTANTS} - run
    assert {test for test in missing if not any(is_of(name, test) for name in run)} == set()


def test_the_gate_has_paxos_the_journal_and_one_upgrade_from_the_last_release(tier_of):
    gate = in_gate(tier_of)
    for beginning in tiers.ALWAYS_IN_GATE:
        assert any(name.startswith(beginning) for name in gate), beginning
    whole = (
        "tests/core/paxos/",
        "tests/engine/test_file_trace.py",
        "tests/voters/storage/test_journal.py",
        "tests/voters/storage/test_journal_faults.py",
    )
    assert [name for name in tier_of if name.startswith(whole) and tier_of[name] == "full"] == []
    upgrades = sorted(name for name in gate if "test_rolling_upgrade.py" in name)
    assert [name.partition("::")[2] for name in upgrades] == [
        "test_all_nodes_are_upgraded_and_taken_back_without_a_failed_write"
    ]


def test_each_recorded_time_belongs_to_a_test(tier_of):
    gone = tiers.read_times().keys() - set(map(tiers.function_of, tier_of))
    assert gone == set(), "rename or delete these lines of tests/tooling/times.txt"


def test_no_test_is_marked_as_slow_by_hand():
    marked = [path for path in ROOT.glob("tests/**/*.py") if "mark." + "slow" in path.read_text()]
    assert marked == [], "remove the marker, and run `just times` for these files"


def test_every_full_run_has_one_story_of_each_add_on_and_leaves_out_no_other_test(tier_of):
    optional = {name for name, tier in tier_of.items() if tier == "add_on"}
    for folder, story in zip(tiers.ADD_ONS, tiers.ALWAYS_IN_FULL_RUN, strict=True):
        assert story.startswith(folder)
        assert {tier for name, tier in tier_of.items() if name.startswith(story)} == {"full"}
        assert any(name.startswith(folder) for name in optional), folder
    assert {name for name in optional if not name.startswith(tiers.ADD_ONS)} == set()


def test_every_full_run_has_the_add_ons_tests_of_upgrades(tier_of):
    """Their files or they themselves are named so, or their files check out an older release."""
    optional = {tiers.function_of(name) for name, tier in tier_of.items() if tier == "add_on"}
    missed = set(filter(re.compile(r"upgrade|backup|(last|older)_release|0_\d_0").search, optional))
    files = {name.partition("::")[0] for name in optional}
    sources = {file: (ROOT / file).read_text() for file in files}
    missed |= {
        file
        for file, source in sources.items()
        if "check_out(" in source and "mark.compatibility" not in source
    }
    assert missed == set(), "give these tests the marker `compatibility`"


@pytest.mark.parametrize(
    ("test", "expected"),
    [
        ("test_some.py::test_one", ["short", "short", "full"]),
        ("core/paxos/test_some.py::test_one", ["short", "short", "slow"]),
        (FEATURES["nodes of a store"], ["short", "short", "slow"]),
    ],
)
def test_risk_and_time_decide_the_tier(test, expected):
    times = (0.0, tiers.SHORT_S_MAX, tiers.SHORT_S_MAX + 0.1)
    assert [tiers.tier_of(f"tests/{test}", seconds) for seconds in times] == expected


def test_a_story_or_a_killer_of_mutants_is_in_the_gate_only_while_it_is_cheap(monkeypatch):
    killer, story = "tests/test_some.py::test_one", f"tests/{FEATURES['IPv6']}"
    monkeypatch.setattr(tiers, "kills", lambda: Counter({killer: 3}))
    for test, limit_s in ((killer, 3 * tiers.MUTANT_S_MAX), (story, tiers.STORY_S_MAX)):
        assert [tiers.tier_of(test, limit_s + more_s) for more_s in (0, 0.1)] == ["slow", "full"]


def test_a_record_adds_up_cases_shares_fixtures_and_keeps_the_tests_that_did_not_run(tmp_path):
    path = tmp_path / "times.txt"
    tiers.write_times({"a.py::kept": 7.0, "a.py::now_short": 7.0}, path)
    recorder = tiers.TimeRecorder(path)
    for name, duration, fixtures_s in (
        ("first[1]", 21.0, {"cluster": 20.0}),
        ("first[2]", 2.0, {"cluster": 0.0}),
        ("second", 0.0, {"cluster": 0.0}),
        ("now_short", 0.01, {}),
    ):
        report = SimpleNamespace(
            nodeid=f"a.py::{name}",
            fspath="a.py",
            duration=duration,
            fixtures_s=fixtures_s,
            is_timed=True,
        )
        recorder.pytest_runtest_logreport(report)
    recorder.pytest_sessionfinish()
    assert tiers.read_times(path) == {"a.py::kept": 7.0, "a.py::first": 13.0, "a.py::second": 10.0}


@pytest.mark.parametrize(
    ("recorded_s", "has_own_limit", "limits_s"),
    [(10, False, []), (160, False, [800]), (160, True, [])],
)
def test_a_test_near_the_time_limit_gets_more_time(
    monkeypatch, recorded_s, has_own_limit, limits_s
):
    monkeypatch.setattr(tiers, "read_times", lambda: {"tests/test_a.py::test_b": recorded_s})
    markers = []
    item = SimpleNamespace(
        nodeid="tests/test_a.py::test_b[c]",
        get_closest_marker=lambda _: has_own_limit,
        add_marker=markers.append,
    )
    tiers.extend_time_limits([item], usual_s=240)
    assert [marker.args[0] for marker in markers] == limits_s
