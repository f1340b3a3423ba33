"""The npm package etcd3, which has no tests of its own. The scenarios are in etcd3.js.

The package is installed into pytest's cache. test_etcdctl.py is the short sibling.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

PACKAGE = "etcd3@1.1.2"
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not shutil.which("npm"), reason="no npm: apt install npm"),
]


@pytest.fixture(scope="module")
def installed(pytestconfig):
    """A folder of modules that has PACKAGE."""
    folder = pytestconfig.cache.mkdir("etcd-node")
    done = folder / "installed"
    if not done.exists() or done.read_text() != PACKAGE:
        quiet = "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"
        command = "npm", "install", "--prefix", folder, *quiet, PACKAGE
        ran = subprocess.run(command, capture_output=True, text=True)
        if ran.returncode:
            pytest.skip(f"{PACKAGE} cannot be installed: {ran.stderr[-500:]}")
        done.write_text(PACKAGE)
    return folder / "node_modules"


@pytest.mark.parametrize("scenario", ["watch", "lease", "lock", "stm", "election"])
def test_etcd3(installed, served, scenario):
    command = shutil.which("node"), Path(__file__).with_name("etcd3.js"), served[1], scenario
    environment = {"NODE_PATH": str(installed)}
    assert subprocess.check_output(command, env=environment, timeout=120) == b"done"
