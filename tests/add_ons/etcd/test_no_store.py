"""``trex-listener run --no-store``: the ports without a store, and etcd's API in one process."""

from __future__ import annotations

import asyncio
import json
import os
import resource
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, put, start
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant
from trex_paxos.etcd.store.history import KeyHistory
from trex_paxos.listeners import ListenerOptions, SqlUnavailableError, StoreError, open_listener
from trex_paxos.listeners.__main__ import app
from trex_paxos.listeners.sql.unix_socket import query_socket
from trex_paxos.runtime.processes.process import missing

__all__ = ["cluster", "ports"]
pytestmark = pytest.mark.e2e


def opened(cluster, *, stores):
    return open_listener(
        cluster.config_path,
        cluster.credentials("listener"),
        name="here",
        directory=cluster.directory / "here",
        options=ListenerOptions(stores=stores),
    )


def test_one_process_serves_etcd_and_leaves_an_old_store_as_it_is(cluster, ports):
    async def stored(slot):
        async with opened(cluster, stores=True) as listener:
            result = await listener.sql(
                "SELECT value FROM config WHERE key = 'colour'", at_least=slot, deadline_s=SOON_S
            )
            return result.rows

    cluster.start_voters()
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    folder = cluster.directory / "here"
    with connect_blocking(cluster.config_path, deadline_s=SOON_S) as native:
        native.put("colour", "red")
        red = native.get("colour").slot
        native.put("colour", "blue")
    asyncio.run(stored(red))
    before = (folder / "store.duckdb").read_bytes()

    listener = start(
        cluster, f"--etcd=127.0.0.1:{ports[0]}", "--etcd-insecure", TREX_LISTENER_NO_STORE="1"
    )
    pid = event(listener, "listener.etcd.ready")["pid"]
    with client(ports[0]) as web:
        revision = int(put(web).json()["header"]["revision"])
        for at, value in ((revision, "Z3JlZW4="), (red, "cmVk")):  # also from before its start
            found = web.post("/v3/kv/range", json={"key": "Y29sb3Vy", "revision": at}).json()
            assert found["kvs"][0]["value"] == value
    with pytest.raises(SqlUnavailableError, match="runs with --no-store"):
        query_socket(folder / "sql.sock", "SELECT 1")
    assert pid == listener.pid and "duckdb.cpython" not in Path(f"/proc/{pid}/maps").read_text()
    assert not Path(f"/proc/{pid}/task/{pid}/children").read_text()
    assert os.getpriority(os.PRIO_PROCESS, pid) == os.nice(0), "it also follows the log"
    for kind in (resource.RLIMIT_NOFILE, resource.RLIMIT_AS):
        assert resource.prlimit(pid, kind) == (resource.getrlimit(kind)[1],) * 2
    assert listener.terminate(SOON_S) == 0 and "Traceback" not in listener.output

    status = json.loads((folder / "status.json").read_text())
    assert (status["ready"], status["stored"]) == (True, None)
    assert (folder / "store.duckdb").read_bytes() == before
    assert asyncio.run(stored(revision)) == (("green",),)


def test_http_writes_once_resets_a_follower_and_says_that_sql_is_off(cluster, ports):
    def first_event(web, since):
        with web.stream("GET", f"/v1/changes?since={since}") as response:
            return next(line for line in response.iter_lines() if line.startswith("event:"))

    def write(web):
        response = web.put("/v1/config/a", content="1", headers={"Idempotency-Key": "once"})
        return response.is_success and response.json()

    cluster.start_voters()
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    addresses = f"--http=127.0.0.1:{ports[0]}", f"--etcd=127.0.0.1:{ports[1]}"
    addresses += "--http-insecure", "--etcd-insecure"
    listener = start(cluster, "--no-store", "--http-write", *addresses)
    event(listener, "listener.http.ready")
    with client(ports[0]) as web:
        written = until(lambda: write(web))
        assert write(web) == written and (cluster.directory / "here/idempotency.sqlite").exists()
        assert first_event(web, 0) == "event: reset"
        assert first_event(web, written["slot"] - 1) == "event: change"
        refused = web.post("/v1/sql", json={"sql": "SELECT 1"})
        assert refused.status_code == 503 and "runs with --no-store" in refused.text
        until(lambda: web.get("/readyz").is_success)
        assert "[+] etcd: ok" in web.get("/readyz?verbose").text


def test_an_endpoint_does_not_count_as_one_more_listener(cluster):
    async def known():
        async with opened(cluster, stores=False) as listener:
            with KeyHistory(listener).following():
                return listener.status.listeners_known

    assert asyncio.run(known()) == 1


@pytest.mark.parametrize(("first", "second"), [(False, False), (False, True), (True, False)])
def test_two_listeners_never_share_a_directory(cluster, first, second):
    async def both():
        async with opened(cluster, stores=first):
            with pytest.raises(StoreError if second else OSError, match="another") as raised:
                async with opened(cluster, stores=second):
                    pass
        assert missing(raised.value) or second, "a start waits for the other one to end"
        async with opened(cluster, stores=second):
            pass

    asyncio.run(both())


@pytest.mark.parametrize("option", ["--history=all", "--memory=1GiB"])
def test_the_limits_of_a_store_are_refused(tmp_path, option):
    done = CliRunner().invoke(app, ["run", "--name=a", f"--dir={tmp_path}", "--no-store", option])
    assert done.exit_code == 2 and "--history and --memory" in done.output
