"""The commands in docs/add-ons/etcd.md work as described, on free ports instead of those shown."""

from __future__ import annotations

import os
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.add_ons.etcd.processes import SOON_S
from tests.helpers.company import certificate
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

MANUAL = README.parent / "docs" / "add-ons" / "etcd.md"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
PATIENT = {"ETCDCTL_COMMAND_TIMEOUT": "60s", "ETCDCTL_DIAL_TIMEOUT": "60s", "TREX_DEADLINE": "60"}
START, USE, START_TLS, USE_TLS, SEED, ACCESS, CHECK, COPY, ENDPOINT, LAST, PASSWORDS = blocks(
    "sh", MANUAL
)
OLD, NEW, PEER = "https://127.0.0.1:2479", "https://127.0.0.1:2399", "http://127.0.0.1:2480"

pytestmark = [
    pytest.mark.skipif(
        not all(map(shutil.which, ("etcd", "etcdctl", "curl"))),
        reason="etcd, etcdctl or curl is not installed",
    ),
]


class Terminal:
    """Types commands in the folder of ``cluster``."""

    def __init__(self, cluster: LocalCluster, block: PortBlock) -> None:
        self.cluster, self.folder = cluster, cluster.directory
        shown = ("2379", "2389", "2399", "2479", "2480")
        self._ports = dict(zip(shown, map(str, block.ports), strict=False))
        self._environment = {**cluster.environment, **PATIENT, "PATH": PATH, "no_proxy": "*"}

    def switch_to(self, config: str) -> None:
        self._environment["TREX_CONFIG"] = config

    def _moved(self, text: str) -> str:
        return re.sub(r"(?<=:)2[34]\d\d\b", lambda shown: self._ports[shown[0]], text)

    def typed(self, text: str) -> str:
        return run_block(self._moved(text), self.folder, **self._environment)

    def tried(self, text: str) -> tuple[int, str]:
        """The exit code of the last command, and all output."""
        output, _, code = self.typed(f"{text} && echo :0 || echo :$?").rpartition(":")
        return int(code), output

    def started(self, name: str, text: str) -> Child:
        """The last command of ``text`` never ends."""
        *first, last = text.replace("\\\n", "").splitlines()
        self.typed("\n".join(first))
        command = ["/bin/sh", "-c", f"cd {self.folder} && exec {self._moved(last)}"]
        log = self.folder / f"{name}.log"
        self.cluster.children[name] = Child(name, command, log, self._environment)
        return self.cluster.children[name]


@pytest.fixture
def terminal(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block:
        cluster.start_voters()
        yield Terminal(cluster, block)


def test_start_and_certificates(terminal):
    with connect_blocking(terminal.cluster.config_path, deadline_s=SOON_S) as client:
        client.put("first", "write")
        terminal.started("here", START).wait_for_line("listener.etcd.ready", SOON_S)
        printed = terminal.typed(USE)
        assert printed.startswith("OK\n") and "green" in printed and "Z3JlZW4=" in printed

        terminal.started("safe", START_TLS).wait_for_line("listener.etcd.ready", SOON_S)
        assert terminal.typed(USE_TLS) == "OK\n" and client.get("app/colour").value == "blue"


def etcdctl(url: str, holder: str, words: str) -> str:
    """The command of a caller with the certificate of ``holder``; "": with none."""
    shown = f"--cert {holder}.crt --key {holder}.key" if holder else ""
    return f"etcdctl --endpoints {url} --cacert etcd-ca.pem {shown} {words}"


def start_etcd_with_users(terminal: Terminal) -> None:
    certificate(terminal.folder, "company")
    certificate(terminal.folder, "server", "company", "subjectAltName=IP:127.0.0.1")
    for name in ("root", "app", "backup"):
        certificate(terminal.folder, name, "company")
    terminal.typed(
        "cp company.crt etcd-ca.pem; chmod 600 server.pem; echo secret > password.txt\n"
        "openssl req -x509 -config /dev/null -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 "
        "-subj /O=company -CA company.crt -CAkey company.key -keyout mover.key -out mover.pem"
    )
    terminal.started(
        "old",
        f"etcd --listen-client-urls {OLD} --advertise-client-urls {OLD} --listen-peer-urls {PEER} "
        f"--initial-advertise-peer-urls {PEER} --initial-cluster default={PEER} --bcrypt-cost 4 "
        "--cert-file server.crt --key-file server.key --trusted-ca-file etcd-ca.pem "
        "--client-cert-auth",
    )
    until(lambda: terminal.tried(etcdctl(OLD, "root", "put other 1"))[0] == 0)
    for words in (
        "put app/colour green",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "role grant-permission app read other",
        "user add root:pw",
        "user add app:secret",
        "user add backup --no-password",
        "user grant-role root root",
        "user grant-role app app",
        "user grant-role backup app",
        "auth enable",
    ):
        terminal.typed(etcdctl(OLD, "root", words))


def test_the_move_from_etcd(terminal):
    def imported(block: str) -> tuple[int, str]:
        return terminal.tried(f"{ACCESS}\nexport ETCDCTL_PASSWORD=pw\n{block}")

    start_etcd_with_users(terminal)
    terminal.switch_to(terminal.typed(f'{SEED}\necho "$TREX_CONFIG"').splitlines()[-1])
    for voter in (1, 2, 3):
        terminal.started(f"higher-{voter}", f"trex-voter run --id {voter}")
    code, said = imported(CHECK)
    assert code == 1 and "Left out for app: read on 'other'" in said, said
    assert not (terminal.folder / "users.json").exists()
    code, said = imported(COPY)
    assert code == 0 and "Nobody can log in as app, backup, root" in said, said
    terminal.started("new", ENDPOINT).wait_for_line("listener.etcd.ready", SOON_S)
    terminal.typed(etcdctl(OLD, "app", "put app/colour blue"))
    code, said = imported(LAST)
    assert code == 0, said

    everything, login = "get --prefix ''", "--user app:secret"
    assert terminal.tried(etcdctl(NEW, "backup", everything))[0] == 1
    terminal.typed(PASSWORDS)
    for holder, more in (("app", login), ("backup", "")):
        assert terminal.typed(etcdctl(NEW, holder, f"{more} {everything}")) == "app/colour\nblue\n"
    for holder, more, why in (("", login, "permission denied"), ("app", "", "user name is empty")):
        code, said = terminal.tried(etcdctl(NEW, holder, f"{more} {everything}"))
        assert code != 0 and why in said, said
