"""Shared by all tests: the tiers, the event loop, and the recorded data."""

from __future__ import annotations

import gc
import logging
import os
import shutil
import signal
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.tooling.tiers import (
    FixtureClock,
    TimeRecorder,
    extend_time_limits,
    has_other_gate_tests,
    has_quick_tests,
    mark_tiers,
    put_longest_files_first,
)

pytest_plugins = ["trex_paxos.testing.plugin"]  # also where its entry point is not installed

ROOT = Path(__file__).parent.parent
COMPUTES_S = 1800
"""Longest time of a test that is marked as ``computes`` or ``long``. Beside 20 busy processes, it
takes ten times as long as on an idle one."""
GC_OBJECTS = 20_000
"""Number of new objects that starts a collection of the youngest generation."""
GC_FULL_AFTER = 10
"""Collections of the middle generation after which a full one follows the test."""
NO_RECORDINGS = (
    "the tests that replay recorded clusters. To run them, set TREX_DATA_DIR to a folder with the "
    'recordings; "Recordings" in tests/README.md says where to get them'
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options: which seeds the simulation runs, how many, and the event loop."""
    group = parser.getgroup("simulation")
    group.addoption("--seed", type=int, default=0, help="first seed of the swarm")
    group.addoption("--runs", type=int, default=0, help="how many seeds (0: as the test says)")
    group = parser.getgroup("loop")
    group.addoption("--loop", choices=["asyncio", "uvloop"], default="asyncio", help="event loop")
    parser.addoption("--quick", action="store_true", help="only the tests marked as quick")
    parser.addoption("--rest-of-gate", action="store_true", help="only the gate's other tests")
    parser.addoption("--long", action="store_true", help="also run the tests marked as long")
    parser.addoption(
        "--record-times", action="store_true", help="write the times that decide the tiers"
    )


def stop_timing_examples() -> None:
    """By default, Hypothesis fails a test whose examples are slow, as on a busy machine."""
    try:
        from hypothesis import HealthCheck, settings
    except ModuleNotFoundError:  # `just test-image-python` installs only the image's libraries
        return
    settings.register_profile(
        "untimed", settings.default, deadline=None, suppress_health_check=[HealthCheck.too_slow]
    )
    settings.load_profile("untimed")


def pytest_configure(config: pytest.Config) -> None:
    """Register a marker and the plugins, and restore the signals that background jobs and ``nohup``
    ignore: the processes of the tests would inherit that."""
    config.addinivalue_line("markers", "computes: never waits, so load alone makes it long")
    stop_timing_examples()
    if config.getoption("--record-times"):
        config.pluginmanager.register(FixtureClock())
        if not hasattr(config, "workerinput"):  # the workers of xdist report to one process
            config.pluginmanager.register(TimeRecorder())
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)  # a child inherits no handler


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """For a part of the gate, import only the files that have tests of that part."""
    if collection_path.match("test_*.py"):
        if config.getoption("--quick"):
            return not has_quick_tests(collection_path.relative_to(ROOT).as_posix())
        if config.getoption("--rest-of-gate"):
            return not has_other_gate_tests(collection_path.relative_to(ROOT).as_posix())
    return None


def is_in_e2e_folder(item: pytest.Item) -> bool:
    """All tests in such a folder start real processes."""
    return "/e2e/" in item.nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True)  # before -m selects by markers
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out the tiers that were not asked for, and order the tests for the workers."""
    for item in filter(is_in_e2e_folder, items):
        item.add_marker("e2e")
    mark_tiers(items)
    left_out = set()
    if not config.getoption("--long"):
        left_out |= {item for item in items if item.get_closest_marker("long")}
    if config.getoption("--quick"):
        left_out |= {item for item in items if not item.get_closest_marker("quick")}
    if config.getoption("--rest-of-gate"):
        left_out |= {item for item in items if any(map(item.get_closest_marker, ("quick", "full")))}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
    for item in items:
        is_long = item.get_closest_marker("long") and not item.get_closest_marker("timeout")
        if is_long or item.get_closest_marker("computes"):
            item.add_marker(pytest.mark.timeout(COMPUTES_S))
    if config.getoption("--timeout") is None:  # a marker would overrule that flag
        extend_time_limits(items, usual_s=float(config.getini("timeout")))
    if config.getoption("--rest-of-gate"):
        put_longest_files_first(items)
    elif "PYTEST_XDIST_WORKER" in os.environ:
        spread_e2e_files(items)


def spread_e2e_files(items: list[pytest.Item]) -> None:
    """Spread the files of each folder ``e2e`` evenly among the others. They wait more than they
    compute, so no worker should have them all at the end."""
    places: dict[Path, float] = {}
    for waits in (True, False):
        some = [item for item in items if is_in_e2e_folder(item) == waits]
        for number, item in enumerate(some):
            places.setdefault(item.path, number / len(some))
    items.sort(key=lambda item: places[item.path])


@pytest.fixture(autouse=True, scope="session")
def _patience_with_disks() -> None:
    """On a busy machine, a thread may be late although its disk is not. A test of a disk that hangs
    sets these times itself."""
    from trex_paxos.runtime.aio import disk_calls

    vars(disk_calls).update(BRIEF_S=30.0, PATIENT_S=30.0)


def pytest_collection_finish() -> None:
    """Thousands of test objects live to the end, so the garbage collector may skip them."""
    gc.freeze()


def pytest_runtest_logstart() -> None:
    """Collect all garbage only between tests. On a busy machine that stops the process for seconds,
    and with it the voters and leases of a test."""
    gc.set_threshold(GC_OBJECTS, 3, 1 << 30)
    if gc.get_count()[2] >= GC_FULL_AFTER:
        gc.collect()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Give all skips for missing recordings one location, so that pytest prints one line."""
    report = yield
    if isinstance(report.longrepr, tuple) and report.longrepr[2].endswith(NO_RECORDINGS):
        report.longrepr = (__file__, 1, report.longrepr[2])
    return report


@pytest.fixture(autouse=True)
def host_names_are_forgotten() -> None:
    """Tests give the same names different addresses, and the resolver belongs to the process."""
    from trex_paxos.runtime.net import resolver

    resolver._names.clear()


@pytest.fixture(autouse=True)
def signals_stay_unblocked() -> Iterator[None]:
    """Fail a test that leaves signals blocked: the processes of later tests would inherit that."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield
    assert signal.pthread_sigmask(signal.SIG_SETMASK, before) == before


@pytest.fixture(scope="module", autouse=True)
def logging_stays_in_its_module() -> Iterator[None]:
    """A command that a test runs in this process sets up logging, as for a program of TRex. Later
    tests of the library would then get other records."""
    from trex_paxos.runtime.output.logs import _StandardError

    root, ours = logging.getLogger(), logging.getLogger("trex")
    level = ours.level
    yield
    ours.setLevel(level)
    for handler in root.handlers[:]:
        if isinstance(handler, _StandardError):
            root.removeHandler(handler)


@pytest.fixture(scope="module", autouse=True)
def environment_stays_in_its_module() -> Iterator[None]:
    """Two patches of one variable can be undone in the wrong order, which leaves it set. A later
    module's commands would then use, for example, the TREX_CONFIG of a cluster that is gone."""
    before = dict(os.environ)
    yield
    for name in [each for each in os.environ if each.startswith("TREX_")]:
        del os.environ[name]
    os.environ.update({name: value for name, value in before.items() if name.startswith("TREX_")})


@pytest.fixture(scope="session")
def anyio_backend(request: pytest.FixtureRequest) -> tuple[str, dict[str, bool]]:
    """Coroutines run on asyncio, with or without uvloop."""
    return "asyncio", {"use_uvloop": request.config.getoption("--loop") == "uvloop"}


def recorded_data(name: str) -> Path:
    """The recorded file ``name``. Skips only where no recorded data is kept at all: a data
    directory that lacks the file is a failure."""
    if "TREX_DATA_DIR" not in os.environ:
        pytest.skip(NO_RECORDINGS)
    folder = Path(os.environ["TREX_DATA_DIR"])
    if not (folder / name).is_file():
        pytest.fail(f"the recorded data in {folder} lacks {name}")
    return folder / name


@pytest.fixture(scope="session")
def google_trace() -> Path:
    """Every machine event of one recorded cluster, 37,780 rows."""
    return recorded_data("google2011_machine_events.csv.gz")


@pytest.fixture(scope="session")
def conftool_events() -> Path:
    """Nine years of the declared nodes and config objects of a real site, 1,523 commits."""
    return recorded_data("wikimedia_conftool_events.jsonl.xz")


@pytest.fixture
def tmp_path(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    """Empty the folder of a test that has passed: voters reserve space, 20 GB in a whole run. The
    folder itself stays, so that no later test gets the same path."""
    failed = request.session.testsfailed
    yield tmp_path
    if request.session.testsfailed == failed:
        shutil.rmtree(tmp_path, ignore_errors=True)
        tmp_path.mkdir(exist_ok=True)
