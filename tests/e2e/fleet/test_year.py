"""A fleet's year in two minutes: machines start, are renewed, and end. One is stolen."""

from __future__ import annotations

import itertools
import re
import shutil
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.e2e.fleet.clusters import (
    as_admin,
    cluster_in,
    rotate_one_step,
    start_listener,
    status_of,
)
from tests.e2e.fleet.issuer import DOMAIN, Agent, Issuer
from tests.e2e.harness import DEADLINE_S
from tests.helpers.releases import ROOT
from tests.helpers.waiting import until
from trex_paxos import connect_blocking

LIFE_S = 80
LEFT_S = 30
"""Each new certificate is partly used up. That shortens the year, but not the time between a
renewal and the end of the old certificate, which a busy machine needs."""
SHUT_OUT_S = 2.0
ESTABLISHED = "01"


class Machine:
    """A running machine, and its agent."""

    def __init__(self, cluster, issuer, name):
        self.name, self.member = name, f"web/{name}/app"
        self.agent = Agent(cluster, issuer, name)
        folder = self.agent.issue(LEFT_S, life_s=LIFE_S)
        self.agent.keep_renewing(LEFT_S, LIFE_S)
        environment = {"PYTHONPATH": str(ROOT), "TREX_CREDENTIALS": str(folder)}
        self.child = cluster.start(name, "tests.e2e.fleet.machine", name, extra=environment)

    def said(self, word):
        return re.findall(rf"^{word}\b ?(.*)", self.child.output, re.MULTILINE)

    def connections(self):
        """The process's open TCP connections, as the numbers of their sockets."""
        own = set()
        for descriptor in Path(f"/proc/{self.child.pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                own.add(str(descriptor.readlink()))
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        return {row[9] for row in rows if row[3] == ESTABLISHED and f"socket:[{row[9]}]" in own}


class Fleet:
    """The healthy machines, and an admin whose writes all of them must read."""

    def __init__(self, cluster, admin, mode, stack):
        self.cluster, self.admin, self.mode, self._stack = cluster, admin, mode, stack
        self.healthy: list[Machine] = []
        self.written: list[str] = []
        self.slot = 0
        self._joined = {}
        self._settled_at = {}
        self._numbers = itertools.count()

    def start(self, issuer, name):
        machine = Machine(self.cluster, issuer, name)
        self._stack.callback(machine.agent.stop)
        machine.child.wait_for_line(f"^way {self.mode}", DEADLINE_S)
        self._settled_at[name] = machine.child.line_count
        self._joined[name] = self.admin.member(machine.member)
        self.healthy.append(machine)
        return machine

    def write(self):
        """Write a new key, wait until each healthy machine has read it, and return the key."""
        key = f"news/{next(self._numbers)}"
        self.slot = self.admin.put(key, "secret").slot
        self.written.append(key)
        for machine in self.healthy:
            machine.child.wait_for_line(f"^read {key}$", DEADLINE_S)
        return key

    def write_until(self, look):
        until(lambda: self.write() and look(), 2 * LIFE_S, every_s=0.5)

    def write_until_all_have(self, issuer, *, is_new=False):
        """Write until each agent has a certificate of ``issuer``, and the certificates before that
        have expired. With ``is_new``, one that it has already does not count."""
        known = {each.agent: len(each.agent.issuers) if is_new else 0 for each in self.healthy}
        self.write_until(lambda: all(issuer in each.issuers[known[each] :] for each in known))
        expired_s = time.time() + LIFE_S / 10 + 1
        self.write_until(lambda: time.time() > expired_s)

    def end(self, machine):
        """Stop a healthy machine, and check that nothing has ever disturbed it."""
        output = machine.child.output
        since_settled = "\n".join(output.splitlines()[self._settled_at[machine.name] :])
        assert self.admin.member(machine.member) == self._joined[machine.name]
        assert machine.said("lost") == [], output
        assert machine.said("state") == ["CONNECTED"], output
        assert not re.search(r"^way |listener\.stream\.changed", since_settled, re.MULTILINE), (
            output
        )
        assert machine.said("WARNING") + machine.said("ERROR") == [], output
        read = [key for key in machine.said("read") if key.startswith("news/")]
        assert sorted(read) == sorted(self.written)
        assert machine.child.terminate(DEADLINE_S) == 0, machine.child.output
        machine.agent.stop()
        self.healthy.remove(machine)
        assert self.admin.member(machine.member) is None
        files = {each.name for each in machine.agent.folder.iterdir()} - {"node.new"}
        assert files == {"ca.pem", "node.pem", "node.key"}


def trust(cluster, issuers, *options):
    bundle = cluster.directory / "bundle.pem"
    bundle.write_bytes(b"".join(each.root_pem for each in issuers))
    as_admin(cluster, "cert", "trust", "fleet", "--ca", bundle, *options)


def shut_out(fleet, stolen):
    """The thief's agent goes on renewing, so that only the shut-out can stop the machine."""
    fleet.healthy.remove(stolen)
    before = stolen.connections()
    assert len(before) >= (2 if fleet.mode == "unicast" else 1)
    as_admin(fleet.cluster, "cert", "shut-out", f"{stolen.name}.{DOMAIN}")
    until(lambda: not before & stolen.connections(), SHUT_OUT_S)
    fleet.write_until(lambda: fleet.admin.member(stolen.member) is None)
    if fleet.mode == "multicast":  # this is why the key must be rotated
        stolen.child.wait_for_line(f"^read {fleet.write()}$", DEADLINE_S)


def rotate(fleet):
    """Take the three steps, without copying any directory."""
    for _ in range(3):
        rotate_one_step(fleet.cluster)
        fleet.write_until(lambda: all(map(has_new_key, fleet.healthy)))


def has_new_key(machine):
    return re.search(r"listener\.keys\.fetched.*epochs.*\b2\b", machine.child.output)


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("mode", ["multicast", "unicast"])
def test_a_fleets_year(tmp_path, release, mode):
    first, second = Issuer("first"), Issuer("second")
    with ExitStack() as stack:
        cluster = stack.enter_context(cluster_in(tmp_path, mode, voters=3))
        cluster.start_voters()
        rights = "--role", "writer", "--follow", "--prefix", "web/{name}/"
        as_admin(cluster, "config", "put", "colour", "green")
        trust(cluster, [first], "--match", f"*.{DOMAIN}", *rights)
        old_folder = shutil.copytree(cluster.credentials("listener"), tmp_path / "copied")
        old = start_listener(cluster, "old", old_folder, release=release)
        old.wait_for_line(r"listener\.ready", DEADLINE_S)
        files = cluster.config_path, cluster.credentials()
        admin = stack.enter_context(connect_blocking(*files, deadline_s=DEADLINE_S))
        fleet = Fleet(cluster, admin, mode, stack)
        brief, stolen, *lasting = (fleet.start(first, f"web-{each}") for each in range(4))
        fleet.write_until_all_have(first, is_new=True)

        # The company moves to another authority.
        trust(cluster, [first, second])
        for machine in fleet.healthy:
            machine.agent.issuer = second

        shut_out(fleet, stolen)
        rotate(fleet)
        known_to_thief = set(fleet.written)
        fleet.end(brief)
        fleet.start(second, "web-4")
        fleet.write_until_all_have(second)
        trust(cluster, [second])
        fleet.write_until_all_have(second, is_new=True)

        assert all(len(each.agent.issuers) >= 4 for each in lasting)
        for machine in list(fleet.healthy):
            fleet.end(machine)
        assert stolen.child.running, stolen.child.output
        assert "an admin has shut out the name" in stolen.child.output
        assert not set(stolen.said("read")) & (set(fleet.written) - known_to_thief)
        until(lambda: status_of(cluster, "old")["applied"] >= fleet.slot)
        assert status_of(cluster, "old")["stream"].startswith(mode)
