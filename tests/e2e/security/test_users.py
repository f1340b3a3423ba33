"""Users of a real listener on loopback, whose write credentials have limits."""

from __future__ import annotations

import json
import shutil
import subprocess
import time

import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, put, start  # noqa: F401
from tests.core.metadata.members.controlled import joining, kept
from tests.helpers.command import trex_user
from tests.helpers.waiting import until
from tests.listeners.http.served import TOKEN, token_file
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant
from trex_paxos.runtime.http.guard import AGAIN_S

pytestmark = pytest.mark.e2e

PROMISED_S = 1
"""The time within which a stream ends after its caller has lost a right, by docs/security.md."""


def start_with_limits(cluster, ports, *options):  # noqa: F811
    own = Grant("etcd", "writer", ("app/",), ("shared/",))
    cluster.authority.issue(own, cluster.credentials("etcd"))
    cluster.start_voters()
    http, etcd = f"--http=127.0.0.1:{ports[0]}", f"--etcd=127.0.0.1:{ports[1]}"
    listener = start(cluster, http, etcd, *options)
    with connect_blocking(cluster.config_path, deadline_s=SOON_S) as admin:
        for key in ("shared/a", "other/a"):
            admin.put(key, "planted")
    for name in ("listener.http.ready", "listener.etcd.ready"):
        event(listener, name)


@pytest.fixture
def file(cluster, ports):  # noqa: F811
    path = cluster.directory / "users.json"
    trex_user(path, "add root --role admin", "secret")
    start_with_limits(cluster, ports, "--http-write", f"--users={path}")
    return path


def said(response):
    return response.json()["code"], response.json()["error"].removeprefix("etcdserver: ")


def later_writes(admin):
    """Write a new value at each step, and yield it. A stream may show some, because it is promised
    to end only within a second. One that shows them all fails here, and not by a timeout."""
    # A clock cannot hold a busy machine to the promise, so the period is compared as well.
    assert AGAIN_S < PROMISED_S, "open streams are checked too seldom"
    deadline_s = time.monotonic() + 10 * PROMISED_S
    while (now_s := time.monotonic()) < deadline_s:
        admin.put("app/a", f"at {now_s}")
        yield f"at {now_s}"
    raise AssertionError("the stream goes on")


def test_a_password_from_the_login_to_the_removal(cluster, file, ports):  # noqa: F811
    with client(ports[0]) as web, client(ports[1]) as etcd:

        def log_in(password):
            return etcd.post("/v3/auth/authenticate", json={"name": "root", "password": password})

        # In the order of Patroni.
        assert etcd.get("/version").is_success
        assert etcd.post("/v3/cluster/member/list").is_success
        assert said(put(etcd)) == (3, "user name is empty")
        assert said(put(etcd, headers={"authorization": "old"})) == (16, "invalid auth token")
        etcd.headers["authorization"] = log_in("secret").json()["token"]
        assert said(log_in("wrong")) == (3, "authentication failed, invalid user ID or password")
        assert etcd.post("/v3/auth/status").json()["enabled"]
        assert "`trex user`" in etcd.post("/v3/auth/user/add").text
        assert web.get("/v1/config").status_code == 401
        web.auth = ("root", "secret")

        # An admin has only the rights of the write credentials.
        assert [put(etcd, key).status_code for key in (b"app/a", b"other/a")] == [200, 403]
        assert web.put("/v1/config/other/a").status_code == 403
        assert web.get("/v1/config/other/a").status_code == 403
        assert web.post("/v1/sql", json={"sql": "SELECT 1"}).status_code == 403
        listed = web.get("/v1/config?read=linearizable").text
        assert ("shared/a" in listed, "other/a" in listed) == (True, False)

        for edit, why in (
            ("add root --role reader", "permissions have"),
            ("remove root", "auth token"),
        ):
            watch = {"create_request": {"key": "YXBwL2E="}}
            with (
                etcd.stream("POST", "/v3/watch", json=watch) as watching,
                web.stream("GET", "/v1/changes?since=0") as changes,
            ):
                lines = watching.iter_lines()
                assert json.loads(next(lines))["result"]["created"]
                trex_user(file, edit)
                with connect_blocking(cluster.config_path, deadline_s=SOON_S) as admin:
                    written = later_writes(admin)
                    newest = next(written)
                    while '"events"' in (line := next(lines)):
                        newest = next(written)
                    assert why in line
                    with pytest.raises((httpx.RemoteProtocolError, httpx.ReadError)):  # noqa: PT012
                        for line in changes.iter_lines():
                            if newest in line:
                                newest = next(written)


def test_a_user_revokes_no_lease_of_another_users_kept_member(cluster, file, ports):  # noqa: F811
    with connect_blocking(cluster.config_path, deadline_s=SOON_S) as admin:
        lease = admin.grant(600_000).slot
        admin.execute(joining("app/ann/1", kept(lease)))
    with client(ports[0]) as web:
        for name, status in (("bob", 403), ("ann", 200)):
            trex_user(file, f"add {name} --role writer --prefix app/{name}/", "secret")
            assert web.delete(f"/v1/leases/{lease}", auth=(name, "secret")).status_code == status


def test_no_port_is_healthy_while_the_file_cannot_be_used(file, ports):  # noqa: F811
    with client(ports[0]) as web, client(ports[1]) as etcd:
        for mode, status in ((0o600, 200), (0o644, 503), (0o600, 200)):
            file.chmod(mode)
            until(lambda status=status: web.get("/readyz").status_code == status)
            assert etcd.get("/health").status_code == status


@pytest.mark.parametrize("login", ["users", "token", "unix"])
def test_the_endpoints_credentials_limit_a_port_that_only_reads(cluster, ports, login):  # noqa: F811
    path, socket = cluster.directory / "users.json", cluster.directory / "http.sock"
    trex_user(path, "add root --role admin", "secret")
    with_token = f"--http-token={token_file(cluster.directory, TOKEN)}", "--etcd-insecure"
    options = {
        "users": [f"--users={path}"],
        "token": with_token,
        "unix": [*with_token, f"--http=unix:{socket}"],
    }
    start_with_limits(cluster, ports, *options[login])
    transport = httpx.HTTPTransport(uds=str(socket) if login == "unix" else None)
    url = f"http://127.0.0.1:{ports[0]}"
    with httpx.Client(base_url=url, transport=transport, timeout=SOON_S) as web:
        web.headers["authorization"] = f"Bearer {TOKEN}"
        if login == "users":
            web.auth = ("root", "secret")
        answers = [
            web.get(f"/v1/config/{key}?read=linearizable&wait={SOON_S:.0f}s").status_code
            for key in ("shared/a", "other/a")
        ]
    assert answers == [200, 200 if login == "unix" else 403]


def test_a_listener_does_not_start_with_users_that_others_can_read(cluster, ports):  # noqa: F811
    path = cluster.directory / "users.json"
    trex_user(path, "add root --role admin")
    path.chmod(0o644)
    listener = start(cluster, f"--etcd=127.0.0.1:{ports[0]}", f"--users={path}")
    assert "must be secret" in listener.wait_for_line(".*(--users|listener.started).*", SOON_S)[0]
    assert listener.wait(SOON_S) != 0


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="no etcdctl")
def test_etcdctl_with_a_password(file, ports):  # noqa: F811
    def etcdctl(words):
        place = f"--endpoints=127.0.0.1:{ports[1]}", f"--command-timeout={SOON_S}s"
        ran = subprocess.run(
            ["etcdctl", *place, *words.split()], capture_output=True, text=True, check=False
        )
        return ran.stdout + ran.stderr

    assert "planted" in etcdctl("--user root:secret get shared/a")
    assert "user name is empty" in etcdctl("get shared/a")
    trex_user(file, "add root --role admin", "other")
    assert "authentication failed" in etcdctl("--user root:secret get shared/a")
