"""Who may touch the frames or the state of another thread.

The other thread may go on meanwhile, which has crashed the interpreter. So do without. A look that
must stay needs a test of its own.
"""

import re

import pytest

from tests.helpers.product import FOLDERS, ROOT, sources

PRODUCT = (*FOLDERS, "examples", "deploy")
ALLOWED = {
    "_current_frames": {
        "add_ons/service/testing/class_source.py",
        "add_ons/partitions/client/pool_threads.py",
    },
    "_current_exceptions": set(),
    "dump_traceback": set(),
    r"faulthandler\.register": set(),
    # Only when a signal ends the process anyway.
    r"faulthandler\.enable": {
        "src/trex_paxos/runtime/processes/process.py",
        "src/trex_paxos/agent/life.py",
    },
    r"\bget_objects\b|\bget_referrers\b": set(),
    "_all_threads": set(),
    "PyEval_Set|PyThreadState_Set": set(),
}


@pytest.fixture(scope="module")
def texts():
    return {path.relative_to(ROOT).as_posix(): path.read_text() for path in sources(*PRODUCT)}


@pytest.mark.parametrize("pattern", ALLOWED)
def test_only_the_listed_files_reach_into_other_threads(texts, pattern):
    users = {name for name, text in texts.items() if re.search(pattern, text)}
    assert users == ALLOWED[pattern]
