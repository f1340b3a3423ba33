"""A year passes by a shifted clock. Each certificate is named in time, and renewing it by the
manual interrupts nothing.

libfaketime shifts the wall clock of every process, and leaves the monotonic clock alone.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest

from tests.helpers.command import ROOT, TREX, trex
from tests.helpers.waiting import until
from trex_paxos.dashboard.local import LocalCluster, PortBlock

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(LIBRARY is None, reason="needs Debian's package libfaketime"),
]

WORKER = """
import asyncio
from trex_paxos import connect

async def work(partition):
    print("working", flush=True)
    await asyncio.Event().wait()

async def main():
    async with connect(deadline_s=60) as client:
        async with client.partitions.worker("mail", work, count=1, ttl_ms=30_000):
            await asyncio.Event().wait()

asyncio.run(main())
"""
NODE = """
import asyncio
from trex_paxos import open_node

async def copy(peer, ranges):
    pass

saved = [""]

async def load_label():
    return saved[-1]

async def save_label(text):
    saved.append(text)

async def main():
    label = {"load_label": load_label, "save_label": save_label}
    async with open_node("store/1", copy=copy, **label, ttl_ms=30_000) as node:
        await node.wait_current()
        print("current", flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""
WRITER = """
import asyncio
from trex_paxos import connect
from trex_paxos.voters import TrexError

async def main():
    async with connect(deadline_s=2) as client:
        while True:
            try:
                await client.put("key", "value")
                print("written", flush=True)
            except TrexError as error:
                print("failed:", error, flush=True)
            await asyncio.sleep(0.2)

asyncio.run(main())
"""
ISSUED = {
    "mailer": "--role writer",
    "store": "--role writer --follow",
    "backup": "--role admin",
}
NAMED = {"client mailer", "client store", "client backup", "listener web", "listener store/1"}


class Site:
    """Three voters and their programs. Each program has a copy of its folder, as on a machine."""

    def __init__(self, cluster, metrics_port):
        self.cluster, self.metrics_port = cluster, metrics_port
        self.clock = cluster.directory / "clock"
        self.go_to_day(0)
        self.environment = {
            **cluster.environment,
            "LD_PRELOAD": str(LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(self.clock),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "NO_FAKE_STAT": "1",
            "PATH": f"{TREX.parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(cluster.directory),
            "TREX_DEADLINE": "60",
            "COLUMNS": "300",
        }

    def go_to_day(self, day):
        written = self.clock.with_suffix(".new")
        written.write_text(f"+{day}d\n")
        written.replace(self.clock)

    def trex(self, words, code=0):
        done = trex(*words.split(), env=self.environment)
        assert code in (None, done.returncode), done.stdout + done.stderr
        return done.stdout

    def copy(self, name):
        folder = self.cluster.directory / "machines" / name
        shutil.copytree(self.cluster.credentials(name), folder, dirs_exist_ok=True)
        return folder

    def start(self, name, holder, *arguments):
        extra = {**self.environment, "TREX_CREDENTIALS": str(self.copy(holder))}
        return self.cluster.start(name, *arguments, extra=extra)

    def start_voter(self, voter):
        name = f"voter-{voter}"
        health = ("--health", f"127.0.0.1:{self.metrics_port}") if voter == 1 else ()
        self.start(name, name, "trex_paxos.voters", "run", "--id", str(voter), *health)

    def start_program(self, name, text):
        (self.cluster.directory / f"program_{name}.py").write_text(text)
        return self.start(name, name, f"program_{name}")

    def back_up(self):
        """Run the script of the backup timer, and return what it has logged."""
        folder = self.cluster.directory / "backups"
        folder.mkdir(exist_ok=True)
        own = {"TREX_CREDENTIALS": str(self.cluster.directory / "machines" / "backup")}
        done = subprocess.run(
            ["sh", ROOT / "deploy/backup/trex-backup", folder, "2"],
            env=os.environ | self.environment | own,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr
        return done.stderr

    def named_by_each_voter(self):
        rows = json.loads(self.trex("status --json", code=None))
        return [
            {f"{each['kind']} {each['name']}" for each in row.get("ending_certificates") or ()}
            for row in rows
        ]

    def named_by_metrics(self):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.metrics_port}/metrics", timeout=30) as answer:
            labels = r'trex_used_certificate_\w+\{kind="(.*)",name="(.*)"\}'
            return {" ".join(each) for each in re.findall(labels, answer.read().decode())}

    def doctor(self):
        rows = json.loads(self.trex("doctor --json", code=None))
        return [row for row in rows if row["check"] == "certificates"]


@pytest.mark.timeout(600)
def test_each_certificate_is_named_in_time_and_renewed_without_an_interruption(tmp_path):
    with LocalCluster(tmp_path, 3) as cluster, closing(PortBlock()) as block:
        site = Site(cluster, block.ports[0])
        for voter in cluster.voter_ids:
            site.start_voter(voter)
        for name, rights in ISSUED.items():
            site.trex(f"cert issue {rights} {name}")
        site.copy("backup")
        site.trex("ring create store --prefix store/ --replicas 1")
        worker, node = site.start_program("mailer", WORKER), site.start_program("store", NODE)
        arguments = ("run", "--name", "web", "--dir", tmp_path / "web")
        listener = site.start("web", "listener", "trex_paxos.listeners", *arguments)
        worker.wait_for_line("working", 120)
        node.wait_for_line("current", 120)
        listener.wait_for_line("listener.started", 120)
        members = site.trex("members list --json")

        site.go_to_day(300)
        assert site.back_up() == ""
        assert site.named_by_each_voter() == [set()] * 3
        assert "certificate.ends" not in worker.output + node.output + listener.output

        site.go_to_day(336)
        # A process sees the new day up to a second later. A voter that is still at the old day
        # would soon forget the backup, as one that ran 36 days ago.
        for voter in cluster.voter_ids:
            warning = f"voter.certificate.ends.*trex cert renew voter-{voter}"
            cluster.voter(voter).wait_for_line(warning, 60)
        assert "trex cert renew backup" in site.back_up()
        expected = NAMED | {"client admin"}  # the operator, who runs these commands
        until(lambda: site.named_by_each_voter() == [expected] * 3)
        until(lambda: site.named_by_metrics() == expected)
        status = " ".join(site.trex("status").split())
        assert "Client mailer has a certificate that ends in 2" in status
        assert "`trex cert renew mailer`" in status and "Voter 3 has a certificate" in status
        assert {row["subject"] for row in site.doctor() if row["level"] == "warn"} >= expected
        worker.wait_for_line("client.certificate.ends.*trex cert renew mailer", 60)
        node.wait_for_line("certificate.ends.*trex cert renew store", 60)
        listener.wait_for_line("listener.certificate.ends.*trex cert renew listener", 60)

        # The backup has run only once, and a voter that is restarted still knows of it.
        cluster.voter(1).terminate()
        site.start_voter(1)
        until(lambda: site.named_by_each_voter() == [expected] * 3)

        site.trex("cert renew --all")
        for name in ("voter-1", "voter-2", "voter-3", "listener", "store", "backup"):
            site.copy(name)
        assert site.back_up() == ""
        until(lambda: site.named_by_each_voter() == [{"client mailer"}] * 3)  # not copied yet
        site.copy("mailer")
        until(lambda: site.named_by_each_voter() == [set()] * 3)
        until(lambda: site.named_by_metrics() == set())
        assert [row["level"] for row in site.doctor()] == ["ok"]

        site.go_to_day(370)  # the first certificates have ended
        assert site.back_up() == ""
        site.trex("leader handover")
        site.trex("config put after-a-year yes")
        assert site.trex("members list --json") == members
        assert worker.output.count("working") == 1
        for program in (worker, node, listener):
            assert program.running and not re.search("invalid|lost", program.output)


def test_after_the_end_a_program_names_its_own_certificate_and_a_renewal_mends_it(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block:
        site = Site(cluster, block.ports[0])
        site.start_voter(1)
        site.trex("cert issue --role writer --days 40 app")
        program = site.start_program("app", WRITER)
        site.trex("cert renew --days 40 listener")
        arguments = ("run", "--name", "web", "--dir", tmp_path / "web", "--no-store")
        listener = site.start("web", "listener", "trex_paxos.listeners", *arguments)
        listener.wait_for_line("listener.ready", 120)
        program.wait_for_line("written", 120)
        site.go_to_day(41)
        program.wait_for_line("client.certificate.invalid", 60)
        listener.wait_for_line("listener.certificate.invalid.*trex cert renew listener", 60)
        cluster.voter(1).terminate()
        site.start_voter(1)
        site.trex("config put voter runs")
        # This write may have been sent before the voter stopped, so its outcome may be unknown.
        program.wait_for_line("failed: ", 60, program.line_count)
        since = program.line_count
        error = program.wait_for_line("failed: (.*)", 60, since)[1]
        assert "the certificate of 'app' in this process's own credentials expired on" in error
        assert "`trex cert renew app`" in error and "voter" not in error.replace(str(tmp_path), "")
        site.trex("cert renew app")
        site.copy("app")
        program.wait_for_line("written", 60, since)
