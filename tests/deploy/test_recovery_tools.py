"""What the tools for a recovery leave alone: a cluster that works, and one whose operator declines.

``trex``, ``trex-voter`` and the voters are real, except in the test for Kubernetes.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest

from tests.deploy.test_repair_steps import files_in, python, refusal, succeed
from tests.machines.folders import ROOT, Folders
from trex_paxos import connect
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.seed import slot_of_clock
from trex_paxos.voters.server.startup import fence, format_voter, open_voter

pytestmark = pytest.mark.full

HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
NEW_HOST = "127.0.0.4"
START = """from repair import __main__, recovery, trex, uploads
import getpass, sys
file = uploads._File
uploads._File = lambda path, user, mode, data: file(path, getpass.getuser(), mode, data)
recovery._Recovery._add = lambda *_: sys.exit(0)
"""
"""The folders have no user trex, and their systemctl starts no voter that could be added."""


def recover_majority(*words, deadline_s=1):
    """The short deadline is for tests in which no voter runs."""
    call = f'__main__.main("recover_majority", "--yes", *{words!r})'
    return python(f"{START}trex.STATUS_DEADLINE_S = {deadline_s}\nsys.exit({call})")


class Site(Folders):
    """Three voters. Of their machines, ssh reaches the first."""

    def __init__(self, place, ports):
        super().__init__(place)
        self.unused_port = ports[-1]
        init_cluster(self.cluster, 3, HOSTS, ports[0], "trex", None, None, data=place / "data")
        self.file = self.cluster / "cluster.toml"
        self.config = parse_cluster(self.file.read_text(), "test")
        for name in ("trex", "trex-voter"):
            (place / "bin" / name).symlink_to(Path(sys.executable).with_name(name))
        self.etc = self.server(HOSTS[0], self.file.read_text())
        shutil.copytree(self.cluster / "credentials/voter-1", self.etc / "credentials/voter-1")

    @asynccontextmanager
    async def working(self):
        async with AsyncExitStack() as stack:
            for voter in self.config.voter_ids:
                directory = self.place / f"data/voter-{voter}"
                held = self.cluster / f"credentials/voter-{voter}"
                format_voter(self.config, voter, directory)
                await stack.enter_async_context(
                    open_voter(self.config, voter, directory, credentials=held)
                )
            admin = self.cluster / "credentials/admin"
            async with connect(self.config, credentials=admin, deadline_s=50) as client:
                await client.put("colour", "green")
            yield


@pytest.fixture
def site(tmp_path):
    with closing(PortBlock()) as block:
        yield Site(tmp_path, block.ports)


@pytest.mark.parametrize("fault", ["credentials", "addresses"])
async def test_a_fault_of_the_operators_machine_is_not_taken_for_an_outage(site, fault):
    site.server(HOSTS[1], site.file.read_text())
    async with site.working():
        if fault == "credentials":
            (site.cluster / "credentials/admin/node.key").write_text("")
        else:
            text = site.file.read_text()
            for place, voter in enumerate(site.config.voters):
                wrong = site.unused_port - place
                text = text.replace(f"client_port = {voter.client_port}", f"client_port = {wrong}")
            site.file.write_text(text)
        command = recover_majority("--accept-loss", deadline_s=10)
        shown = await asyncio.to_thread(refusal, site, command)
    assert not (site.place / "systemctl").exists(), shown
    assert f"The cluster works according to {HOSTS[0]}" in shown


@pytest.mark.parametrize("is_fenced", [False, True])
async def test_the_new_cluster_file_is_sent_only_once_the_recovery_is_written(site, is_fenced):
    async with site.working():
        pass
    shutil.rmtree(site.place / "data/voter-3")
    new = site.server(NEW_HOST)
    (new.parent / "login").write_text("script=${script//shutil.chown/print}")
    if is_fenced:  # so the recovery is written on the new machine
        fence(site.place / "data/voter-1", "the disk was rolled back")
    before = files_in(site.etc)
    assert "Type LOST" in refusal(site, recover_majority(f"3={NEW_HOST}"))
    assert files_in(site.etc) == before and not (new / "cluster.toml").exists()

    assert "Recovered at slot" in succeed(site, recover_majority(f"3={NEW_HOST}", "--accept-loss"))
    assert NEW_HOST in ((new if is_fenced else site.etc) / "cluster.toml").read_text()


async def test_a_recovery_continues_above_the_slot_that_the_operator_names(site):
    async with site.working():
        pass
    site.server(NEW_HOST)
    (site.place / "servers" / NEW_HOST / "login").write_text("script=${script//shutil.chown/print}")
    far = slot_of_clock(time.time() + 400 * 86_400)
    command = recover_majority(f"3={NEW_HOST}", "--accept-loss", "--after-slot", str(far))
    shutil.rmtree(site.place / "data/voter-3")
    (slot,) = re.findall(r"Recovered at slot ([\d,]+)", succeed(site, command))
    assert int(slot.replace(",", "")) > far


def test_kubernetes_rejects_a_missing_slot_or_file_before_it_changes_anything(site):
    site.program("kubectl", KUBECTL)
    command = f"{ROOT}/deploy/kubernetes/trex-recover trex/cluster"
    for rest in ("", " --accept-loss", "=x"):
        assert "the number of a slot" in refusal(site, f"{command} survivors --after-slot{rest}")
    assert "Name one backup" in refusal(site, f"{command} backup --after-slot=5")
    assert not (site.place / "changes").exists()


KUBECTL = """#!/bin/bash
shift 2
case $* in
  "get configmap trex-cluster "*) cat "$PLACE/trex/cluster/cluster.toml" ;;
  "exec deploy/trex-admin -- trex status "*) echo "No voter answers."; exit 4 ;;
  "exec trex-1 -c voter -- trex status "*) ;;
  "exec "*" trex status "*) exit 1 ;;
  *) echo "$*" >> "$PLACE/changes"; exit 1 ;;
esac
"""


def test_a_fault_of_the_admin_pod_is_not_taken_for_an_outage(site):
    site.program("kubectl", KUBECTL)
    shown = refusal(site, f"{ROOT}/deploy/kubernetes/trex-recover trex/cluster survivors")
    assert not (site.place / "changes").exists(), shown
    assert "No voter answers" in shown and "works according to the pod trex-1" in shown
