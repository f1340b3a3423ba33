"""The three measurements, on a working copy of one cluster."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from benchmarks.aged.fleet import LAST_ADDRESS
from benchmarks.processes import cpu_s
from tests.e2e.terminal import Terminal
from trex_paxos.dashboard.local import Child

PROGRAMS = Path(sys.executable).parent
WAIT_S = 600
"""The longest wait for a step."""
QUERY = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + b"\3web\7service\4trex\10internal\0\0\1\0\1"
"""A DNS query for the addresses of the ring ``web``."""


class Cluster(NamedTuple):
    """The cluster in ``folder``, and the folder from which its programs import TRex."""

    folder: Path
    code: str

    @property
    def environment(self) -> Mapping[str, str]:
        """The variables that its programs need."""
        config = str(self.folder / "cluster.toml")
        return {"PYTHONPATH": self.code, "PYTHONDONTWRITEBYTECODE": "", "TREX_CONFIG": config}

    def run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a program to its end."""
        return subprocess.run(
            [PROGRAMS / program, *arguments],
            env={**os.environ, **self.environment},
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )

    @contextmanager
    def running(self, program: str, *arguments: str | Path) -> Iterator[Child]:
        """Run a program during the block."""
        log = self.folder / f"{program}.log"
        child = Child(program, [PROGRAMS / program, *arguments], log, self.environment)
        try:
            yield child
        finally:
            child.terminate()


def ask_archive_long_ago(cluster: Cluster) -> None:
    """Send the archive its first request while it sees only the oldest segment. It is then in the
    same state as if it had had no request since that segment was written."""
    voter, hidden = cluster.folder / "voter-1", cluster.folder / "hidden"
    paths = [*sorted(voter.glob("journal/*.journal"))[1:], *voter.glob("snapshots/*.snapshot")]
    hidden.mkdir()
    for path in paths:
        path.rename(hidden / path.name)
    report = cluster.run("trex", "doctor").stdout
    for path in paths:
        (hidden / path.name).rename(path)
    assert "1 archive answered" in report, report


def first_dns_answer_s(cluster: Cluster) -> float:
    """Seconds from the start of a new agent until its DNS gives the right address."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        host, port = probe.getsockname()
    folder = cluster.folder
    config = folder / "agent.toml"
    config.write_text(f'store = "store"\nhistory = "none"\n[dns]\nlisten = ["{host}:{port}"]\n')
    options = ("--run-dir", folder / "run", "--credentials", folder / "credentials/web")
    began_s = time.monotonic()
    with (
        cluster.running("trex", "agent", "run", config, *options) as agent,
        socket.socket(type=socket.SOCK_DGRAM) as asker,
    ):
        asker.settimeout(0.02)
        while agent.running and time.monotonic() < began_s + WAIT_S:
            asker.sendto(QUERY, (host, port))
            with suppress(TimeoutError):
                if socket.inet_aton(LAST_ADDRESS) in asker.recv(4096):
                    return time.monotonic() - began_s
                time.sleep(0.02)
        raise TimeoutError(f"the agent has not given the address:\n{agent.output}")


def events_filled_s(cluster: Cluster) -> float:
    """Seconds from the start of the dashboard until Events has the past."""
    began_s = time.monotonic()
    with Terminal([PROGRAMS / "trex-dash"], cluster.environment, width=160, height=48) as dash:
        dash.wait_for("Events reach back", WAIT_S)
        took_s = time.monotonic() - began_s
        dash.press("q")  # so that it removes its store
        dash.wait(WAIT_S)
    return took_s


def measure(cluster: Cluster, rows: list[str]) -> dict[str, float]:
    """The seconds of the voter's start, and of the other ``rows``."""
    with cluster.running("trex-voter", "run", "--id", "1") as voter:
        voter.wait_for_line('"voter.ready"', WAIT_S)
        seconds = {"voter": cpu_s([voter.pid])}
        voter.wait_for_line('"voter.archive.ready"', WAIT_S)
        cluster.run("trex", "config", "put", "colour", "green").check_returncode()
        if "agent" in rows:
            ask_archive_long_ago(cluster)
            seconds["agent"] = first_dns_answer_s(cluster)
        if "dashboard" in rows:
            seconds["dashboard"] = events_filled_s(cluster)
    return seconds
