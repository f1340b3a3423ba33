"""A port whose ``--client-ca`` covers the holders of a rule."""

from __future__ import annotations

import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S, cluster, event, ports  # noqa: F401
from tests.doors.sites import HOST, context_of
from tests.helpers.command import Ran
from tests.helpers.outside import authority
from tests.helpers.waiting import until
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster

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

    def restart(self, *options: str) -> None:
        if old := self.cluster.children.get("one"):
            assert old.terminate(SOON_S) == 0
        self.listener = self.cluster.start(
            *("one", "trex_paxos.listeners", "run", "--name=one", "--http-write", *options),
            f"--dir={self.cluster.directory / 'one'}",
            f"--http={self.address}",
            f"--http-certificate={self.cluster.credentials('etcd')}",
        )
        event(self.listener, "listener.http.ready")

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
    cluster.start_voters()
    made = Port(cluster, ports[0])
    made.restart(f"--client-ca={made.ca}")
    assert made.writes_of_a7() == [200, 200]
    return made


@pytest.mark.e2e
def test_a_rule_limits_its_holders_until_its_mark_is_deleted(port):
    trust = ("cert", "trust", "fleet", "--ca", port.ca, *WEB)
    assert port.trex(*trust).code == 0
    until(lambda: port.writes_of_a7() == [200, 403])
    removed = port.trex(*trust[:3], "--remove")
    assert removed.code == 0 and "Warning" not in removed.err
    until(lambda: port.writes_of_a7() == [403, 403], 20)
    delete = (*trust[:3], "--remove", "--force")
    until(lambda: port.trex(*trust) and "'one'" in port.trex(*delete).err)
    until(lambda: port.writes_of_a7() == [200, 200])


@pytest.mark.e2e
def test_a_shut_out_holds_from_the_first_answer_after_a_restart(port):
    (row,) = port.trex("cert", "shut-out", "a7", "--force", "--json").rows
    select = {"sql": "SELECT * FROM config"}
    stored = f"/v1/sql?at_least={row['slot']}"
    until(lambda: port.status("b8", stored, "POST", json=select) == 200)
    port.cluster.stop()
    port.restart(f"--client-ca={port.ca}")
    assert port.status("a7", "/v1/sql?read=stale", "POST", json=select) in (403, 503)
    until(lambda: port.status("b8", "/v1/config/web/b8/k?read=stale") == 200)
    assert port.status("a7", "/v1/config/web/b8/k?read=stale") == 403
