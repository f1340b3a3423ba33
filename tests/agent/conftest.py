import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.agent.machine import Machine
from tests.dashboard.conftest import pilots_wait_until_settled, voters_are_given_time

__all__ = ["pilots_wait_until_settled", "voters_are_given_time"]


@pytest.fixture
def run_dir(monkeypatch):
    with tempfile.TemporaryDirectory() as short:  # a socket's path has at most 107 bytes
        monkeypatch.setenv("TREX_AGENT_RUN_DIR", f"{short}/run")
        yield Path(short, "run")


@pytest.fixture
def machine(tmp_path, run_dir, trex_cluster):  # noqa: ARG001 - they set the variables
    with ExitStack() as stack:
        yield Machine(tmp_path, stack)
