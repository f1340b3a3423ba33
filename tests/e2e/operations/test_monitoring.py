"""Metrics and health of real processes: what probes, Prometheus and systemd are told."""

from __future__ import annotations

import os
import re
import signal
import socket
from pathlib import Path

import pytest

from tests.listeners.web import DEADLINE_S, Web, becomes
from trex_paxos.core.monitoring.metrics import LISTENER, VOTER
from trex_paxos.dashboard.local import LocalCluster

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("monitored"), voters=3) as made:
        for voter in made.voter_ids:
            start_voter(made, voter)
        where = made.directory / "l"
        options = ("run", "--name", "l", "--dir", where, "--health", f"unix:{where}/health")
        made.start("l", "trex_paxos.listeners", *options, "--http", f"unix:{where}/http")
        yield made


def start_voter(cluster, voter, **extra):
    sockets = (
        "--health",
        f"unix:{at(cluster, voter)}",
        "--http",
        f"unix:{at(cluster, voter)}.http",
    )
    program = ("trex_paxos.voters", "run", "--id", str(voter), *sockets)
    return cluster.start(f"voter-{voter}", *program, extra=extra)


def at(cluster, voter):
    return cluster.directory / f"health-{voter}"


async def test_probes_tell_who_has_a_quorum_and_who_is_stopped(cluster):
    webs = {voter: Web(at(cluster, voter)) for voter in cluster.voter_ids}
    for web in webs.values():
        assert (await becomes(web, 200)).body == b"ok\n"
    one, others = cluster.voter(1), [cluster.voter(voter) for voter in (2, 3)]
    one.pause()
    answer = await becomes(webs[1], 503)
    assert b"[-] reports: it has not reported for" in answer.body
    assert (await webs[1].ask("/livez")).status == 200, "it may go on"
    one.resume()
    await becomes(webs[1], 200)
    for other in others:
        other.pause()
    answer = await becomes(webs[1], 503)
    assert b"[-] quorum: no leader has had a majority" in answer.body
    verbose = (await webs[1].ask("/readyz?verbose")).body.decode()
    assert "[+] reports: ok\n" in verbose and verbose.endswith("not ready\n")
    for other in others:
        other.resume()
    for web in webs.values():
        await becomes(web, 200)


def started_at(pid):
    """When a process began, in seconds since 1970."""
    (boot,) = re.findall(r"^btime (\d+)$", Path("/proc/stat").read_text(), re.MULTILINE)
    ticks = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
    return int(boot) + ticks / os.sysconf("SC_CLK_TCK")


async def test_metrics_are_complete_and_come_from_the_process_that_votes(cluster):
    for web, metrics, pid in (
        (Web(at(cluster, 2)), VOTER, cluster.voter(2).pid),
        (Web(cluster.directory / "l" / "health"), LISTENER, cluster.children["l"].pid),
    ):
        await becomes(web, 200)
        answer = await web.ask("/metrics")
        assert answer.headers["content-type"].startswith("text/plain; version=")
        text = answer.body.decode()
        described = {line.split()[2] for line in text.splitlines() if line.startswith("# TYPE")}
        # There is no snapshot yet and no group of workers, and these ports have no TLS.
        absent = {
            "trex_snapshot_age_seconds",
            "trex_http_port_certificate_expiry_timestamp_seconds",
            "trex_http_port_certificate_due",
            *(metric.name for metric in metrics if metric.name.startswith("trex_partitions")),
        }
        assert {metric.name for metric in metrics} - described <= absent
        (started_s,) = re.findall(r"^process_start_time_seconds (\S+)$", text, re.MULTILINE)
        assert float(started_s) == pytest.approx(started_at(pid), abs=0.1)
        assert (await web.ask("/status")).status == 404, "that is not for everybody"


async def test_the_status_is_where_the_rest_is_served(cluster):
    status = (await becomes(Web(at(cluster, 3).with_suffix(".http")), 200, "/status")).json
    assert (status["status"]["voter"], status["votes"]) == (3, True)
    web = Web(cluster.directory / "l" / "http")
    status = (await becomes(web, 200, "/status")).json
    assert status["name"] == "l"
    await becomes(web, 200, "/readyz")
    assert (await web.ask("/v1/members")).status == 200


async def test_a_listener_serves_where_the_cluster_file_says_unless_an_option_says_otherwise(
    cluster,
):
    where, file = cluster.directory / "m", cluster.directory / "served.toml"
    table = f'[listeners]\nhttp = "unix:{where}/http"\nhealth = "unix:{where}/unused"\n'
    file.write_text(cluster.config_path.read_text() + table)
    options = ("run", "--name", "m", "--dir", where, "--config", file)
    child = cluster.start("m", "trex_paxos.listeners", *options, "--health", f"unix:{where}/health")
    await becomes(Web(where / "http"), 200, "/v1/members")
    await becomes(Web(where / "health"), 200)
    assert not (where / "unused").exists()
    assert child.terminate() == 0


async def test_systemd_is_told_when_a_voter_runs_lives_and_stops(cluster, tmp_path):
    cluster.voter(2).terminate()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(os.fspath(tmp_path / "notify"))
        manager.settimeout(DEADLINE_S)
        told = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "200000"}
        voter = start_voter(cluster, 2, **told)
        assert manager.recv(4096) == b"READY=1\nSTATUS=runs"
        assert [manager.recv(4096) for _ in range(3)] == [b"WATCHDOG=1"] * 3
        voter.send(signal.SIGTERM)
        while (word := manager.recv(4096)) == b"WATCHDOG=1":
            pass
        assert word == b"STOPPING=1\nSTATUS=stops"
        assert voter.wait(DEADLINE_S) == 0
