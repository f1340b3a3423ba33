"""The tiers of the tests, which follow from risk, and from the measured times in ``times.txt``.

=======  ==================================  =================================================
tier     markers                             runs in
=======  ==================================  =================================================
short    none                                ``just test PART``, the gate and the full run
slow     ``slow``                            the gate (``.ci/run``) and the full run
full     ``slow`` and ``full``               the full run (``just full``)
add_on   ``slow``, ``full`` and ``add_on``   the full run, if a change concerns the add-on
=======  ==================================  =================================================

The README's command, ``just test``, runs the part of the gate that ``QUICK`` lists. Those tests
also have the marker ``quick``.

:func:`tier_of` has the rule. A test without a recorded time is short, so a new or renamed test is
never left out unnoticed. ``--record-times`` measures the tests that it runs. All cases of a test
function count together.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable
from functools import cache
from pathlib import Path
from time import monotonic

import pytest

from tests.tooling.features import FEATURES, QUICK_OF_FEATURES

ROOT = Path(__file__).parents[2]
TIMES_FILE = Path(__file__).parent / "times.txt"
HEADING = "# Seconds of each test that is not short. `just times` writes this file: see tiers.py."
SHORT_S_MAX = 0.5
"""The longest short test, in seconds."""
MUTANT_S_MAX = 1.0
"""The gate spends at most this many seconds on a test for each mutant of the backbone it kills."""
STORY_S_MAX = 5.0
"""The longest story of ``features.py`` that the gate runs, in seconds."""
GATE_S_MAX = 1200
"""The gate's budget: the limit on the sum of its tests' recorded times. Four workers share them."""
TIME_LIMIT_FACTOR = 5
"""A test may take this many times its recorded time, even if the usual limit is lower."""
QUICK = (
    "tests/core/",
    *(f"tests/{name}" for name in QUICK_OF_FEATURES.values()),
    # With real processes.
    "tests/e2e/test_programs.py::test_the_four_programs_work_together",
    f"tests/{FEATURES['failover, exactly once']}",
    f"tests/{FEATURES['an embedded voter']}",
    # These have failed on some Pythons only.
    "tests/runtime/test_tls_streams.py",
    "tests/listeners/sql/test_allowed.py::test_a_query_too_deep_to_be_checked_is_not_run",
)
"""What ``just test`` runs: the short tests of these folders and files, and each named test. It
imports no other file of tests, because that takes a slow machine a minute. Keep the command near
two minutes on two cores, and list only tests that pass on a slow and busy machine."""
ALWAYS_IN_GATE = (
    # Consensus, durability and the ring.
    "tests/core/paxos/",
    "tests/simulation/test_swarm.py::test_a_short_swarm",
    "tests/core/engine/test_simulation.py::test_a_short_simulation",
    "tests/core/engine/test_simulation.py::test_engines_keep_their_promises_while",
    "tests/voters/storage/test_journal.py::",
    "tests/voters/storage/test_journal_faults.py::",
    "tests/e2e/faults/test_sync.py::",
    "tests/engine/test_file_trace.py::",
    "tests/e2e/faults/test_durable.py::test_kill_9_of_all_five",
    "tests/e2e/faults/test_linear.py::test_voters_that_come_and_go",
    "tests/voters/recovery/test_in_place.py::test_the_library_wakes_a_recovery",
    "tests/voters/server/test_even_ring.py::test_the_setting_precedes_a_member",
    "tests/cli/test_restore.py::test_keys_come_back_while_leases_and_locks_stay",
    # Access control.
    "tests/doors/",
    "tests/agent/test_writes.py::test_the_agents_certificate_limits_every_write",
    "tests/agent/test_writes.py::test_no_caller_changes_another_machines_member",
    # What was released.
    "tests/released/test_released.py::",
    "tests/core/metadata/test_released_results.py::",
    "tests/e2e/operations/test_rolling_upgrade.py::test_all_nodes_are_upgraded",
    "tests/e2e/test_backbone_alone.py::test_every_module_imports",
    # Locks and members over HTTP, and in the packages.
    "tests/listeners/writes/test_javascript.py::test_node_locks_leads_registers",
    "tests/listeners/writes/test_locks.py::test_a_request_without_a_place_queues",
    "tests/sdk/test_scripted.py::test_a_loss_stops_the_work",
    "tests/sdk/test_scripted.py::test_a_holder_renews_through_faults",
    "tests/sdk/test_scripted.py::test_over_tcp_a_write_that_may_be_applied",
    "tests/sdk/test_javascript.py::test_only_true_undefined_and_an_ok_response",
    # The lists that would go stale.
    "tests/tooling/manual/test_rule_tags.py::",
    "tests/tooling/test_mutants.py::test_every_edit_fits",
)
"""The beginnings of the names of tests that the gate runs however long they take, because a fault
there loses data, gives a wrong answer, leaks data, or breaks what was released."""
ADD_ONS = (
    "tests/add_ons/node/",
    "tests/add_ons/partitions/",
    "tests/add_ons/service/",
    "tests/add_ons/etcd/",
)
"""The tests of the add-ons. Their code is frozen, so a change seldom breaks it."""
ALWAYS_IN_FULL_RUN = (
    "tests/add_ons/node/e2e/test_faults.py::test_each_fault_once",
    "tests/add_ons/partitions/test_streams.py::test_each_entry_is_counted_once_through_all_faults",
    "tests/add_ons/service/linear/test_service.py::test_calls_and_reads_while_the_leader_is_killed",
    "tests/add_ons/etcd/test_linear.py::test_three_endpoints_while_the_leader_and_endpoints_are_killed",
)
"""One story of each add-on. Every full run has these, and the tests marked ``compatibility``.
``add_ons.py`` says when it has an add-on's other stories."""


def function_of(node_id: str) -> str:
    """The name of a test without its case."""
    return node_id.partition("[")[0]


def read_times(path: Path = TIMES_FILE) -> dict[str, float]:
    rows = (line.split() for line in path.read_text().splitlines() if not line.startswith("#"))
    return {name: float(seconds) for seconds, name in rows}


recorded_times = cache(read_times)
"""The times as they were when this process first needed them."""


def write_times(times: dict[str, float], path: Path = TIMES_FILE) -> None:
    rounded = {name: round(seconds, 1) for name, seconds in sorted(times.items())}
    rows = [f"{seconds:6.1f} {name}" for name, seconds in rounded.items() if seconds > SHORT_S_MAX]
    path.write_text("\n".join([HEADING, *rows, ""]))


@cache
def kills() -> Counter[str]:
    """For each test function, the number of the backbone's mutants that name it as their killer."""
    from tests.mutants.catalogue import MUTANTS  # which imports this module

    backbone = (each for each in MUTANTS if not each.file.startswith("add_ons/"))
    return Counter(function_of(each.test) for each in backbone)


def tier_of(function: str, seconds: float) -> str:
    if seconds <= SHORT_S_MAX:
        return "short"
    if function in QUICK or function.startswith(ALWAYS_IN_GATE):
        return "slow"
    if seconds <= STORY_S_MAX and function.removeprefix("tests/") in FEATURES.values():
        return "slow"
    return "slow" if seconds <= MUTANT_S_MAX * kills()[function] else "full"


def has_quick_tests(file: str) -> bool:
    """``file`` is the path of a file of tests, from the project's folder."""
    return file.startswith(tuple(name.partition("::")[0] for name in QUICK))


def is_quick(function: str, tier: str) -> bool:
    whole = tuple(name for name in QUICK if "::" not in name)
    return function in QUICK or (tier == "short" and function.startswith(whole))


def has_other_gate_tests(file: str) -> bool:
    """True if the gate may run a test of ``file`` that is not quick. The file is not imported."""
    names = re.findall(r"^(?:async )?def (test\w*)", (ROOT / file).read_text(), re.MULTILINE)
    functions = [f"{file}::{name}" for name in names]
    tiers = ((each, tier_of(each, recorded_times().get(each, 0.0))) for each in functions)
    return any(tier != "full" and not is_quick(function, tier) for function, tier in tiers)


def is_in_every_full_run(item: pytest.Item) -> bool:
    is_marked = item.get_closest_marker("compatibility") is not None
    return is_marked or item.nodeid.startswith(ALWAYS_IN_FULL_RUN)


def mark_tiers(items: Iterable[pytest.Item]) -> None:
    """Give each test the markers of its tier. A test that has the marker ``full`` keeps it."""
    times = recorded_times()
    for item in items:
        function = function_of(item.nodeid)
        tier = tier_of(function, times.get(function, 0.0))
        if tier == "full":
            item.add_marker("full")
        is_story = item.get_closest_marker("full")
        if tier == "slow" or is_story:
            item.add_marker("slow")
        if is_quick(function, tier) and not is_story:
            item.add_marker("quick")
        if is_story and function.startswith(ADD_ONS) and not is_in_every_full_run(item):
            item.add_marker("add_on")


def put_longest_files_first(items: list[pytest.Item]) -> None:
    """Otherwise the last worker may begin a long file when the others have finished."""
    times, files_s = recorded_times(), Counter[str]()
    for function in {function_of(item.nodeid) for item in items}:
        files_s[function.partition("::")[0]] += times.get(function, 0.0)
    items.sort(key=lambda item: -round(files_s[item.nodeid.partition("::")[0]], 1))


def extend_time_limits(items: Iterable[pytest.Item], usual_s: float) -> None:
    """Raise the limit of each test whose recorded time is near ``usual_s``, so that a slower
    machine does not fail the test. A test that has its own limit keeps that limit."""
    times = read_times()
    for item in items:
        limit_s = TIME_LIMIT_FACTOR * times.get(function_of(item.nodeid), 0.0)
        if limit_s > usual_s and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(limit_s))


class FixtureClock:
    """A plugin that adds to each test's report which shared fixtures the test uses, and the time
    for which it waited for their set-up."""

    def __init__(self) -> None:
        self._waited_s: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef) -> Generator:
        began_s = monotonic()
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self._waited_s[fixturedef.argname] += monotonic() - began_s

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Function) -> Generator:
        report = yield
        report.fixtures_s = {name: self._waited_s[name] for name in item.fixturenames}
        report.is_timed = not item.get_closest_marker("long")
        self._waited_s.clear()
        return report


class TimeRecorder:
    """A plugin that replaces the times of the tests that have run. The tests of a file share the
    time of a fixture that they share."""

    def __init__(self, path: Path = TIMES_FILE) -> None:
        self._path = path
        self._own_s: Counter[str] = Counter()
        self._shared_s: Counter[tuple[str, str]] = Counter()
        """The time of each fixture's set-up, by file and fixture."""
        self._users: defaultdict[tuple[str, str], set[str]] = defaultdict(set)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not getattr(report, "is_timed", False):  # the report of a crash lacks it
            return
        function = function_of(report.nodeid)
        self._own_s[function] += report.duration - sum(report.fixtures_s.values())
        for fixture, seconds in report.fixtures_s.items():
            self._shared_s[report.fspath, fixture] += seconds
            self._users[report.fspath, fixture].add(function)

    def pytest_sessionfinish(self) -> None:
        measured = Counter(self._own_s)
        for shared, users in self._users.items():
            for function in users:
                measured[function] += self._shared_s[shared] / len(users)
        write_times(read_times(self._path) | measured, self._path)
