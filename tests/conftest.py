"""What all tests share: the event loop they run on and the recorded data they may read."""

from __future__ import annotations

import gc
import os
import signal
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
COMPUTES_S = 1800
"""Longest time of a test that is marked as ``computes``: on a machine with twenty busy processes it
takes ten times as long as on an idle one."""
GC_OBJECTS = 20_000
"""So many new objects start a collection of the youngest."""
GC_FULL_AFTER = 10
"""After so many collections of the middle generation, a full one follows the test."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Options: which worlds the simulation plays, and how many; the loop that coroutines run on."""
    group = parser.getgroup("simulation")
    group.addoption("--seed", type=int, default=0, help="first seed of the swarm")
    group.addoption("--runs", type=int, default=0, help="how many seeds (0: as the test says)")
    group = parser.getgroup("loop")
    group.addoption("--loop", choices=["asyncio", "uvloop"], default="asyncio", help="event loop")
    parser.addoption("--long", action="store_true", help="also run the tests marked as long")
    group = parser.getgroup("maps")
    group.addoption(
        "--without-immutables", action="store_true", help="as if that package were not installed"
    )


def pytest_configure(config: pytest.Config) -> None:
    """A shell starts what it runs in the background deaf to Ctrl-C, and children inherit that."""
    config.addinivalue_line("markers", "computes: waits for nobody, so load alone makes it long")
    if config.getoption("--without-immutables"):
        sys.modules["immutables"] = None  # type: ignore[assignment] # an import of it then fails
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what is long. Then: files of tests/e2e wait more than they compute. Where tests run
    in parallel, they are spread evenly among the others, so that each worker has as many and none
    has them all at the end."""
    if not config.getoption("--long"):
        long = [item for item in items if item.get_closest_marker("long")]
        config.hook.pytest_deselected(items=long)
        items[:] = [item for item in items if item not in long]
    for item in items:
        if item.get_closest_marker("computes"):
            item.add_marker(pytest.mark.timeout(COMPUTES_S))
    if "PYTEST_XDIST_WORKER" not in os.environ:
        return
    places: dict[Path, float] = {}
    for waits in (True, False):
        some = [item for item in items if ("e2e" in item.path.parts) == waits]
        for number, item in enumerate(some):
            places.setdefault(item.path, number / len(some))
    items.sort(key=lambda item: places[item.path])


def pytest_collection_finish() -> None:
    """Thousands of tests live to the end: the collector need not look at them again and again."""
    gc.freeze()


def pytest_runtest_logstart() -> None:
    """Collect all garbage only between tests. On a busy machine that stops the process for seconds,
    and with it the voters and leases of a test."""
    gc.set_threshold(GC_OBJECTS, 3, 1 << 30)
    if gc.get_count()[2] >= GC_FULL_AFTER:
        gc.collect()


@pytest.fixture(scope="session")
def anyio_backend(request: pytest.FixtureRequest) -> tuple[str, dict[str, bool]]:
    """Coroutines run on asyncio, plain or with uvloop, as the product does where there is one."""
    return "asyncio", {"use_uvloop": request.config.getoption("--loop") == "uvloop"}


def recorded_data(name: str) -> Path:
    """The recorded file ``name``. Skips only where no recorded data is kept at all: a data
    directory that lacks the file is a failure."""
    folder = Path(os.environ.get("TREX_DATA_DIR", ROOT.parent / "shared" / "data"))
    if not folder.is_dir() and "TREX_DATA_DIR" not in os.environ:
        pytest.skip(f"no recordings of real clusters in {folder} (see tests/README.md)")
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
