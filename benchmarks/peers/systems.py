"""Clusters on loopback, all with their default durability: TRex, etcd and ZooKeeper."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol, TypeVar

import anyio

from benchmarks.processes import tree
from tests.helpers.releases import LAST, check_out, environment_of
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import open_driver

T = TypeVar("T")
SERVERS = 5
"""Of a cluster for which no other number is given."""
START_S = 60.0
_JAVA = Path("/usr/share/java")
JARS = ":".join(
    map(
        str,
        [
            *(
                _JAVA / f"{n}.jar"
                for n in ("zookeeper", "zookeeper-jute", "slf4j-nop", "snappy-java")
            ),
            *sorted(_JAVA.glob("netty-*[a-z].jar")),  # for TLS
        ],
    )
)
BUILD = Path(__file__).resolve().parents[2] / "build" / "peers"


class System(Protocol):
    """A running cluster of one system."""

    size: int
    """The number of its servers."""
    load: Sequence[str]
    """The command of its load program, up to the kind of load."""
    environment: Mapping[str, str]
    """What that needs in its environment."""

    def pids(self) -> list[int]:
        """Of its servers that run."""

    def leader(self) -> int:
        """Which server leads, from 0 on. Raises ``OSError`` or ``LookupError`` if none does."""

    def endpoints(self, *, all_of_them: bool) -> str:
        """Where clients connect: to the leader, or to any server."""

    def kill(self, server: int) -> None:
        """End it at once."""

    def start(self, server: int) -> None:
        """Start it again."""


def build(*, zookeeper: bool = False) -> None:
    """Install etcd, or both peers, and build their load programs, unless those are up to date."""
    here = Path(__file__).parent
    made = BUILD / ("zkload/ZkLoad.class" if zookeeper else "etcdload")
    changed = max(source.stat().st_mtime for source in here.glob("*load/*"))
    if not made.exists() or made.stat().st_mtime < changed:
        command = [str(here / "setup.sh"), str(BUILD), *["zookeeper"] * zookeeper]
        subprocess.run(command, check=True, stdout=sys.stderr)


def within(seconds: float, ask: Callable[[], T]) -> T:
    """What ``ask`` returns once it raises no more."""
    end_s = time.monotonic() + seconds
    while True:
        try:
            return ask()
        except OSError, LookupError:
            if time.monotonic() > end_s:
                raise
            time.sleep(0.1)


class Trex:
    """TRex, as `trex init` makes it."""

    def __init__(self, place: Path, opened: ExitStack, papers: Path | None, size: int = 0) -> None:  # noqa: ARG002 - it always has TLS
        self.size = size or SERVERS
        self.load: Sequence[str] = (sys.executable, "-m", "benchmarks.peers.load")
        self.environment = self._code(place)
        self._cluster = opened.enter_context(LocalCluster(place, self.size, name="benchmark"))
        for server in range(self.size):
            self.start(server)

    def _code(self, _place: Path) -> dict[str, str]:
        """The variables that choose the code of the voters and the load program."""
        return {}

    def pids(self) -> list[int]:
        """Of its servers that run."""
        children = [self._cluster.voter(voter) for voter in self._cluster.voter_ids]
        return [pid for child in children if child.running for pid in tree(child.pid)]

    def leader(self) -> int:
        """Which server leads."""
        return self.status().voter - 1

    def status(self) -> Status:
        """That of the leader."""

        async def ask() -> Status:
            path, admin = self._cluster.config_path, self._cluster.credentials()
            async with open_driver(path, admin) as driver:
                return await driver.find_leader(START_S)

        return anyio.run(ask)

    def endpoints(self, *, all_of_them: bool) -> str:  # noqa: ARG002 - its client finds the leader
        """Where clients connect."""
        return str(self._cluster.config_path)

    def kill(self, server: int) -> None:
        """End a server at once."""
        self._cluster.voter(server + 1).kill()

    def start(self, server: int) -> None:
        """Start a server, for the first time or again."""
        command = "trex_paxos.voters", "run", "--id", str(server + 1)
        self._cluster.start(f"voter-{server + 1}", *command, extra=self.environment)


class LastRelease(Trex):
    """The voters and the client of the last release, on the same Python and libraries."""

    def _code(self, place: Path) -> dict[str, str]:
        return environment_of(check_out(LAST, place / "code"))


class _Processes:
    """Servers that are one process each."""

    def __init__(self, place: Path, opened: ExitStack, size: int = 0) -> None:
        self._place, self.size = place, size or SERVERS
        place.mkdir()
        block = PortBlock()
        self._ports = list(block.ports)
        block.close()
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        opened.callback(self._stop)

    def _stop(self) -> None:
        for process in self._running.values():
            process.kill()
            process.wait()

    def _run(self, server: int, command: Sequence[str]) -> None:
        with (self._place / f"{server}.log").open("ab") as log:
            self._running[server] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def pids(self) -> list[int]:
        """Of its servers that run."""
        return [process.pid for process in self._running.values() if process.poll() is None]

    def kill(self, server: int) -> None:
        """End a server at once."""
        process = self._running.pop(server)
        process.kill()
        process.wait()

    def leader(self) -> int:
        """Which server leads."""
        raise NotImplementedError

    def endpoints(self, *, all_of_them: bool) -> str:
        """Where clients connect."""
        servers = range(self.size) if all_of_them else (within(START_S, self.leader),)
        return ",".join(f"127.0.0.1:{self._ports[server]}" for server in servers)


class Etcd(_Processes):
    """etcd of Debian."""

    def __init__(self, place: Path, opened: ExitStack, papers: Path | None, size: int = 0) -> None:
        super().__init__(place, opened, size)
        self._papers = papers
        self.load = (str(BUILD / "etcdload"),)
        self.environment = {"LOAD_TLS": str(papers)} if papers else {}
        for server in range(self.size):
            self._begin(server, "new")
        within(START_S, self.leader)

    def _begin(self, server: int, state: str) -> None:
        scheme = "https" if self._papers else "http"

        def at(port: int) -> str:
            return f"{scheme}://127.0.0.1:{port}"

        peers = self._ports[self.size : 2 * self.size]
        client, metrics = at(self._ports[server]), f"http://127.0.0.1:{self._ports[10 + server]}"
        options = {
            "name": f"n{server}",
            "data-dir": str(self._place / str(server)),
            "listen-peer-urls": at(peers[server]),
            "initial-advertise-peer-urls": at(peers[server]),
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-metrics-urls": metrics,
            "initial-cluster": ",".join(f"n{n}={at(port)}" for n, port in enumerate(peers)),
            "initial-cluster-state": state,
            "log-level": "error",
        }
        if self._papers:
            for prefix in ("", "peer-"):
                options |= {
                    f"{prefix}cert-file": str(self._papers / "cert.pem"),
                    f"{prefix}key-file": str(self._papers / "key.pem"),
                    f"{prefix}trusted-ca-file": str(self._papers / "ca.pem"),
                    f"{prefix}client-cert-auth": "true",
                }
        self._run(server, ["etcd", *[f"--{name}={value}" for name, value in options.items()]])

    def start(self, server: int) -> None:
        """Start it again."""
        self._begin(server, "existing")

    def leader(self) -> int:
        """Which server leads."""
        for server in self._running:
            url = f"http://127.0.0.1:{self._ports[10 + server]}/metrics"
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(url, timeout=5) as answer:
                if b"\netcd_server_is_leader 1\n" in answer.read():
                    return server
        raise LookupError("etcd has no leader")


class Zookeeper(_Processes):
    """ZooKeeper of Debian."""

    def __init__(self, place: Path, opened: ExitStack, papers: Path | None, size: int = 0) -> None:
        super().__init__(place, opened, size)
        self._papers = papers
        client = ["-Xmx512m"]
        if papers:
            client += [
                "-Dzookeeper.client.secure=true",
                "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
                f"-Dzookeeper.ssl.keyStore.location={papers / 'both.pem'}",
                f"-Dzookeeper.ssl.trustStore.location={papers / 'ca.pem'}",
            ]
        self.load = ("java", *client, "-cp", f"{JARS}:{BUILD / 'zkload'}", "ZkLoad")
        self.environment: dict[str, str] = {}
        for server in range(self.size):
            folder = self._place / str(server)
            folder.mkdir()
            (folder / "myid").write_text(f"{server + 1}\n")
            (folder / "zoo.cfg").write_text(self._config(server, folder))
            self.start(server)
        within(START_S, self.leader)

    def _config(self, server: int, folder: Path) -> str:
        lines = [
            "tickTime=2000",
            "initLimit=10",
            "syncLimit=5",
            f"dataDir={folder}",
            f"clientPort={self._plain_port(server)}",
            "clientPortAddress=127.0.0.1",
            "maxClientCnxns=0",
            "admin.enableServer=false",
            "4lw.commands.whitelist=srvr",
        ]
        for number in range(self.size):
            peer, election = self._ports[SERVERS + number], self._ports[10 + number]
            lines.append(f"server.{number + 1}=127.0.0.1:{peer}:{election}")
        if self._papers:
            lines += [
                f"secureClientPort={self._ports[server]}",
                "secureClientPortAddress=127.0.0.1",
                "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
                "sslQuorum=true",
                "ssl.quorum.hostnameVerification=false",
            ]
            for prefix in ("ssl", "ssl.quorum"):
                lines += [
                    f"{prefix}.keyStore.location={self._papers / 'both.pem'}",
                    f"{prefix}.trustStore.location={self._papers / 'ca.pem'}",
                ]
        return "\n".join(lines) + "\n"

    def start(self, server: int) -> None:
        """Start it again."""
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        config = str(self._place / str(server) / "zoo.cfg")
        self._run(server, ["java", "-Xmx512m", "-cp", JARS, main, config])

    def _plain_port(self, server: int) -> int:
        """The address at which a server reports whether it leads."""
        return self._ports[15 + server] if self._papers else self._ports[server]

    def leader(self) -> int:
        """Which server leads."""
        for server in self._running:
            with socket.create_connection(("127.0.0.1", self._plain_port(server)), 5) as asked:
                asked.sendall(b"srvr")
                if b"Mode: leader" in asked.makefile("rb").read():
                    return server
        raise LookupError("ZooKeeper has no leader")
