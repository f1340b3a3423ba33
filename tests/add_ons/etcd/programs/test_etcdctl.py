"""etcdctl, unchanged, against real processes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

import httpx
import pytest

from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import Child

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("etcdctl"), reason="no etcdctl: apt install etcd-client"),
]
SOON_S = 60.0


class Etcdctl:
    """Runs etcdctl. The words of a command are separated by spaces."""

    def __init__(self, cluster, address):
        self.cluster, self.address = cluster, address
        patience = f"--dial-timeout={SOON_S}s", f"--command-timeout={SOON_S}s"
        self._command = shutil.which("etcdctl"), f"--endpoints={address}", *patience

    def __call__(self, words, stdin="", code=0):
        """What the command prints: its errors if it is to fail."""
        done = subprocess.run(
            (*self._command, *words.split(" ")),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=2 * SOON_S,
        )
        assert done.returncode == code, done
        return done.stderr if code else done.stdout

    def json(self, words):
        return json.loads(self(f"-w json {words}"))

    def until(self, words, wanted):
        ends_s = time.monotonic() + SOON_S
        while not wanted(found := self(words).split()):
            assert time.monotonic() < ends_s, found

    @contextmanager
    def running(self, words):
        log = self.cluster.directory / "etcdctl.log"
        child = Child("etcdctl", (*self._command, *words.split(" ")), log, {})
        try:
            yield child
        finally:
            child.kill()


@pytest.fixture
def ctl(served):
    return Etcdctl(*served)


def test_keys(ctl):
    first = ctl.json("put k/a 1")["header"]["revision"]
    assert ctl("put k/a 2 --prev-kv").split() == ["OK", "k/a", "1"]
    with connect_blocking(ctl.cluster.config_path, deadline_s=SOON_S) as native:
        assert native.get("k/a").value == "2"
        last = native.put("k/b", "0").slot
    assert ctl("get k/ --prefix").split() == ["k/a", "2", "k/b", "0"]
    assert ctl("get k/a k/c --sort-by=VALUE --limit=1 --keys-only").split() == ["k/b"]
    assert ctl(f"get k/a --rev={first} --consistency=s --print-value-only") == "1\n"
    txn = 'value("k/a") = "2"\n\nput k/c 3\n\nget k/c\n\n'
    assert ctl("txn", txn).split() == ["SUCCESS", "OK"]
    assert ctl("del k/a --prev-kv").split() == ["1", "k/a", "2"]
    assert ctl("txn", txn).split() == ["FAILURE", "k/c", "3"]
    with ctl.running(f"watch k/ --prefix --rev={last}") as watch:
        ctl("put k/d end")
        watch.wait_for_line("^end$", SOON_S)
        assert " ".join(watch.output.split()) == "PUT k/b 0 PUT k/c 3 DELETE k/a PUT k/d end"
    assert ctl(f"compaction {last}") == f"compacted revision {last}\n"
    assert "required revision has been compacted" in ctl(f"get k/a --rev={first}", code=1)
    ctl("del --prefix ")
    assert ctl("get --from-key ") == ""


def test_leases(ctl):
    lease = ctl("lease grant 600").split()[1]
    ctl(f"put leased 1 --lease={lease}")
    ctl("put leased 2 --ignore-lease")
    assert lease in ctl("lease list")
    assert "keepalived with TTL(600)" in ctl(f"lease keep-alive --once {lease}")
    shown = ctl(f"lease timetolive {lease} --keys")
    assert "TTL(600s), remaining(5" in shown and "attached keys([leased])" in shown
    with ctl.running(f"lease keep-alive {lease}") as keeper:
        keeper.wait_for_line("keepalived", SOON_S)
    ctl(f"lease revoke {lease}")
    assert ctl("get leased") == ""
    assert "already expired" in ctl(f"lease timetolive {lease}")
    assert "requested lease not found" in ctl(f"lease revoke {lease}", code=1)


def test_the_longest_lease_is_shown_by_trex_too(ctl):
    lease = ctl("lease grant 9000000000").split()[1]
    assert "remaining(8999999" in ctl(f"lease timetolive {lease}")
    query = "SELECT max(ttl_ms) FROM leases"
    for words in (("lease", "list"), ("sql", "--dir", ctl.cluster.directory / "here", query)):
        command = sys.executable, "-m", "trex_paxos.dashboard.cli", *words, "--json"
        ends_s, environment = time.monotonic() + SOON_S, os.environ | ctl.cluster.environment
        while b"9000000000000" not in (shown := subprocess.check_output(command, env=environment)):
            assert time.monotonic() < ends_s, shown


def test_its_lock_and_the_lock_service_exclude_each_other(ctl):
    with httpx.Client(base_url=f"http://{ctl.address}/v3/", trust_env=False, timeout=SOON_S) as web:
        lease = web.post("lease/grant", json={"TTL": 600}).json()["ID"]
        request = {"name": "bQ==", "lease": lease}
        key = web.post("lock/lock", json=request).json()["key"]
        with ctl.running("lock m --ttl=600") as holder:
            ctl.until("get m/ --prefix --keys-only", lambda keys: len(keys) == 2)
            assert holder.output == ""
            web.post("lock/unlock", json={"key": key}).raise_for_status()
            held = holder.wait_for_line("^m/.*", SOON_S)[0]
            with pytest.raises(httpx.ReadTimeout):
                web.post("lock/lock", json=request, timeout=0.2)
            ctl.until("get m/ --prefix --keys-only", lambda keys: keys == [held])
            holder.send(signal.SIGINT)
            assert web.post("lock/lock", json=request).json()["key"] == key
    assert ctl("lock other echo ran") == "ran\n"


def test_elect(ctl):
    with ctl.running("elect e one") as first, ctl.running("elect --listen e") as observer:
        first.wait_for_line("^one$", SOON_S)
        observer.wait_for_line("^one$", SOON_S)
        with ctl.running("elect e two") as second:
            ctl.until("get e/ --prefix --keys-only", lambda keys: len(keys) == 2)
            assert second.output == ""
            first.send(signal.SIGINT)
            second.wait_for_line("^two$", SOON_S)
            observer.wait_for_line("^two$", SOON_S)


def test_make_mirror(ctl):
    ctl("put from/a 1")
    with ctl.running(f"make-mirror --prefix=from/ --dest-prefix=to/ {ctl.address}"):
        ctl.until("get to/ --prefix", lambda found: found == ["to/a", "1"])
        ctl("put from/b 2")
        ctl("del from/a")
        ctl.until("get to/ --prefix", lambda found: found == ["to/b", "2"])


def test_the_endpoint_and_what_it_does_not_serve(ctl, tmp_path):
    assert ctl.json("endpoint health --cluster")[0]["health"]
    assert ctl.json("endpoint status")[0]["Status"]["version"] == "3.5.99"
    assert f"started, here, http://{ctl.address}, http://{ctl.address}" in ctl("member list")
    assert ctl("alarm list") == ctl("alarm disarm") == ""
    assert "Finished defragmenting" in ctl("defrag")
    assert ctl("--user=root:secret get nothing") == ""
    assert "`trex voters`" in ctl("member remove 1", code=1)
    assert "`trex cert`" in ctl("user list", code=1)
    assert "`trex doctor`" in ctl("endpoint hashkv", code=1)
    assert "needs the role admin" in ctl(f"snapshot save {tmp_path / 'saved'}", code=5)
