"""A port whose ``--client-ca`` covers the holders of a rule."""

from __future__ import annotations

import json
import re
import shlex

import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S, cluster, event, ports  # noqa: F401
from tests.doors.sites import HOST, context_of
from tests.helpers.command import Ran, trex, trex_user
from tests.helpers.outside import authority
from tests.helpers.releases import VERSIONS, check_out, environment_of
from tests.helpers.waiting import until
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.processes.process import REFUSED

ROOT = authority("root")
WEB = ("--match", "*.web.example.com", "--role", "writer", "--prefix", "web/{name}/")


class Port:
    """A real listener, and the machines a7 and b8 that call its HTTP port."""

    def __init__(self, cluster: LocalCluster, port: int) -> None:  # noqa: F811
        self.cluster, self.address = cluster, f"{HOST}:{port}"
        self.ca = cluster.directory / "root.pem"
        self.ca.write_bytes(ROOT.pem)
        own = (cluster.credentials() / "ca.pem").read_bytes()
        for name in ("a7", "b8"):
            made = ROOT.issue(f"{name}.web.example.com", common_name=name)
            made.write(cluster.directory / name, own)
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"), for_etcd=True)

    def start(self, *options: str, **environment: str):
        return self.cluster.start(
            *("one", "trex_paxos.listeners", "run", "--name=one", "--http-write", *options),
            f"--dir={self.cluster.directory / 'one'}",
            f"--http={self.address}",
            f"--http-certificate={self.cluster.credentials('etcd')}",
            extra=environment,
        )

    def restart(self, *options: str, **environment: str) -> None:
        if (old := self.cluster.children.get("one")) and old.running:
            assert old.terminate(SOON_S) == 0
        event(self.start(*options, **environment), "listener.http.ready")

    def status(self, name: str, path: str, method: str = "GET", **body) -> int:
        context = context_of(self.cluster.directory / name)
        with httpx.Client(verify=context, trust_env=False, timeout=SOON_S) as client:
            return client.request(method, f"https://{self.address}{path}", **body).status_code

    def writes_of_a7(self) -> list[int]:
        """The statuses of a write to its own key, and to that of b8."""
        with httpx.Client(verify=False, trust_env=False, timeout=SOON_S) as probe:
            until(lambda: probe.get(f"https://{self.address}/readyz").is_success)
        paths = [f"/v1/config/web/{name}/k?wait=30s" for name in ("a7", "b8")]
        return [self.status("a7", path, "PUT", json=1) for path in paths]

    def trex(self, *words: object) -> Ran:
        return Ran(*map(str, words), "--config", str(self.cluster.config_path))


@pytest.fixture
def port(cluster, ports, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
    return Port(cluster, ports[0])


@pytest.mark.e2e
def test_a_listener_without_users_does_not_start_and_its_advice_works(port):
    refused = port.start(f"--client-ca={port.ca}")  # it needs no voter for this
    assert refused.wait(SOON_S) == REFUSED, "systemd does not retry, so the installer goes back"
    assert not (port.cluster.directory / "one").exists()
    users = port.cluster.directory / "users.json"
    advice = re.search(r"`trex (user add .*?)`", refused.output)[1]
    for placeholder, value in {"COMMON_NAME": "a7", "ROLE": "writer", "FILE": users}.items():
        advice = advice.replace(placeholder, str(value))
    assert Ran(*shlex.split(advice), "--prefix=web/a7/").code == 0
    port.cluster.start_voters()
    port.restart(f"--client-ca={port.ca}", f"--users={users}")
    assert port.writes_of_a7() == [200, 403]
    assert port.status("b8", "/v1/config/web/b8/k") == 403


@pytest.mark.e2e
@pytest.mark.full
def test_a_rule_stays_until_an_older_listener_without_users_is_upgraded(port, tmp_path):
    old = environment_of(check_out(VERSIONS["0.15.0"], tmp_path))
    port.cluster.start_voters()
    port.restart(f"--client-ca={port.ca}", **old)
    fleet, gone = (("cert", "trust", name) for name in ("fleet", "gone"))
    assert port.trex(*fleet, "--ca", port.ca, *WEB).code == 0
    assert port.trex(*gone, "--ca", port.ca, "--match=gone", "--role=reader").code == 0
    assert trex(*gone, "--remove", env=port.cluster.environment | old).returncode == 0
    mark = json.loads(port.trex("config", "get", "trex/trust/gone", "--raw").out)
    assert mark["cluster"] == "removed"
    until(lambda: "one" in port.trex("listeners").out.split())
    for rule in (fleet, gone):
        refused = port.trex(*rule, "--remove")
        assert refused.code == 1 and "Restart 'one' with --users" in refused.err
    until(lambda: port.writes_of_a7() == [200, 403])

    port.restart()
    assert port.writes_of_a7() == [200, 403]
    assert port.trex(*gone, "--remove").code == 0
    narrower = [each.replace("*", "b8").replace("{name}", "b8") for each in WEB]
    assert port.trex(*fleet, "--ca", port.ca, *narrower).code == 0
    until(lambda: port.writes_of_a7() == [403, 403])


@pytest.mark.e2e
def test_a_shut_out_holds_from_the_first_answer_after_a_restart(port):
    users = port.cluster.directory / "users.json"
    for name in ("a7", "b8"):
        trex_user(users, f"add {name} --role writer --no-password")
    options = f"--client-ca={port.ca}", f"--users={users}"
    port.cluster.start_voters()
    port.restart(*options)
    assert port.writes_of_a7() == [200, 200]
    (row,) = port.trex("cert", "shut-out", "a7", "--force", "--json").rows
    select = {"sql": "SELECT * FROM config"}
    stored = f"/v1/sql?at_least={row['slot']}"
    until(lambda: port.status("b8", stored, "POST", json=select) == 200)
    port.cluster.stop()
    port.restart(*options)
    assert port.status("a7", "/v1/sql?read=stale", "POST", json=select) in (403, 503)
    until(lambda: port.status("b8", "/v1/config/web/b8/k?read=stale") == 200)
    assert port.status("a7", "/v1/config/web/b8/k?read=stale") == 403
