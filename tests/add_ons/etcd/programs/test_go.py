"""Mutex and STM of etcd's Go client, which Debian has as source.

concurrency.go is built into pytest's cache. test_etcdctl.py is the short sibling.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

GOPATH = Path("/usr/share/gocode")
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not shutil.which("go"), reason="no Go: apt install golang-go"),
    pytest.mark.skipif(
        not (GOPATH / "src/go.etcd.io/etcd/clientv3").exists(),
        reason="no Go client of etcd: apt install golang-etcd-server-dev",
    ),
]


@pytest.fixture(scope="module")
def program(pytestconfig):
    """Go builds it again only if a source has changed."""
    built = pytestconfig.cache.mkdir("etcd-go") / "concurrency"
    command = "go", "build", "-o", built, Path(__file__).with_name("concurrency.go")
    environment = os.environ | {"GO111MODULE": "off", "GOPATH": str(GOPATH)}
    subprocess.run(command, env=environment, check=True)
    return built


@pytest.fixture(scope="module")
def counted(program, served):
    return json.loads(subprocess.check_output([program, served[1]], env={}))


@pytest.mark.parametrize("lock", ["mutex", "mixed"])
def test_a_mutex_has_one_holder(counted, lock):
    """In "mixed", half of the workers use the endpoint's Lock call."""
    assert counted[lock] == {"count": counted["increments"], "overlaps": 0, "left": 0}


@pytest.mark.parametrize("isolation", ["snapshot", "serializable", "repeatable"])
def test_stm_counts_right(counted, isolation):
    found = counted[isolation]
    assert found["a"] == found["b"] == counted["increments"] < found["attempts"]
    if isolation != "repeatable":  # the others read all keys at one revision
        assert found["torn"] == 0
