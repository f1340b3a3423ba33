"""The own tests of client libraries, unchanged, against real processes.

The libraries are installed from PyPI into an environment of their own, which is kept in pytest's
cache. test_etcdctl.py is the short sibling of these tests.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tarfile
from collections import defaultdict
from xml.etree import ElementTree as ET

import pytest

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.timeout(1800)]
AETCD = "aetcd==1.0.0"
PACKAGES = (
    *(AETCD, "pytest", "pytest-asyncio", "pytest-mock"),
    *("etcd3gw==2.8.0", "testtools", "oslotest"),
    *("tooz==9.2.0", "sysv_ipc", "pymemcache", "redis"),
)


@pytest.fixture(scope="module")
def installed(pytestconfig):
    """A folder with an environment that has PACKAGES, and with the source of aetcd."""
    folder = pytestconfig.cache.mkdir("etcd-libraries")
    done, pip = folder / "installed", (folder / "venv/bin/python", "-m", "pip", "-q")
    if not done.exists() or done.read_text() != repr(PACKAGES):
        for command in (
            (sys.executable, "-m", "venv", "--clear", folder / "venv"),
            (*pip, "install", *PACKAGES),
            (*pip, "download", "--no-deps", "--no-binary=aetcd", AETCD),
        ):
            ran = subprocess.run(command, cwd=folder, capture_output=True, text=True)
            if ran.returncode:
                pytest.skip(f"aetcd, etcd3gw and tooz cannot be installed: {ran.stderr[-500:]}")
        done.write_text(repr(PACKAGES))
    return folder


def outcomes(installed, folder, *arguments, **environment):
    """Run pytest in ``folder``. Returns the names of the tests by "passed", "skipped", "failure"
    and "error"."""
    report = folder / "report.xml"
    pytest_ = installed / "venv/bin/python", "-m", "pytest", "-q", "--tb=short", "-o", "addopts="
    inherited = {name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ}
    command = *pytest_, f"--junitxml={report}", *arguments
    subprocess.run(command, cwd=folder, env=inherited | environment, timeout=900)
    found = defaultdict(list)
    for case in ET.parse(report).iter("testcase"):
        kinds = (each.tag for each in case if each.tag in ("skipped", "failure", "error"))
        found[next(kinds, "passed")].append(case.get("name"))
    return found


def counts(found):
    return {kind: len(names) for kind, names in found.items()}


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="no etcdctl: apt install etcd-client")
def test_aetcd(installed, served, tmp_path):
    with tarfile.open(installed / "aetcd-1.0.0.tar.gz") as source:
        source.extractall(tmp_path)
    arguments = "tests/integration", "--ignore=tests/integration/test_auth.py"
    url = f"http://{served[1]}"
    found = outcomes(installed, tmp_path / "aetcd-1.0.0", *arguments, TEST_ETCD_HTTP_URL=url)
    assert sorted(found.pop("failure")) == [  # these are not served
        "test_create_alarm_all_members",
        "test_create_alarm_specific_member",
        "test_disarm_alarm",
        "test_hash",
        "test_list_alarms",
        "test_snapshot",  # served, but only with the credentials of an admin
    ]
    assert (len(found["passed"]), found["error"]) == (54, [])


def test_etcd3gw(installed, served, tmp_path):
    address = served[1]
    where = {
        "TOOZ_TEST_HTTP_URL": f"http://{address}",
        "TOOZ_TEST_ETCD_PORT": address.split(":")[1],
    }
    found = outcomes(installed, tmp_path, "--pyargs", "etcd3gw.tests.test_etcd3gw", **where)
    assert counts(found) == {"passed": 23}


def test_tooz(installed, served, tmp_path):
    """The test that is left out aims at port 1, not at the endpoint."""
    arguments = "--pyargs", "tooz.tests.test_coordination", "-k", "not connection_error_bad_host"
    found = outcomes(installed, tmp_path, *arguments, TOOZ_TEST_URL=f"etcd3+http://{served[1]}")
    assert counts(found) == {"passed": 65, "skipped": 17}
