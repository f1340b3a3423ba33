"""An authority's life by the steps of the fleet's guide, with a real Vault and `trex agent`."""

from __future__ import annotations

import json
import re
import shutil
import tempfile
import time
from contextlib import ExitStack

import pytest
from cryptography import x509

from tests.e2e.docs import fleet_site as guide
from tests.e2e.fleet.clusters import cluster_in
from tests.e2e.harness import DEADLINE_S, wait_for_leader
from tests.helpers import command
from tests.helpers.waiting import until
from trex_paxos import connect_blocking

pytestmark = [pytest.mark.full, pytest.mark.skipif(not shutil.which("vault"), reason="needs vault")]
AGENT_FILES = {
    "web": '[members.web]\nid = "web/${HOSTNAME}/app"\nring = "web"\n',
    "proxy": 'http = "unix:${TREX_AGENT_RUN_DIR}/http.sock"\n',
}
HOUR_S = 3600
LEASE_S = 10
"""A lease that is no longer renewed ends within this time."""


def aged_authority(root_s, site_s, machines_s):
    """The guide's authority after a year, when its certificates have these seconds left."""
    left_s = iter((root_s, site_s, machines_s))
    return re.sub(
        r" ttl=\d+h", lambda _: f" ttl={next(left_s)}s not_before_duration=8760h", guide.AUTHORITY
    )


class Fleet:
    """A site whose machines run Vault's agent and `trex agent`."""

    def __init__(self, cluster, stack):
        self._cluster, self._stack = cluster, stack
        self._site = guide.Site(cluster, stack)
        self._site.start_vault()
        self.type = self._site.type
        self._admin = stack.enter_context(self._connect(cluster.credentials()))
        self._folders, self._members = {}, {}
        shutil.copy(cluster.credentials("listener") / "ca.pem", cluster.directory)

    def _connect(self, folder):
        return connect_blocking(self._cluster.config_path, folder, deadline_s=DEADLINE_S)

    def _boot(self, machine):
        etc = self._cluster.directory / machine
        self.type(
            f"PRIVATE_IP=127.0.0.1\n{guide.IMAGE}\n{guide.BOOT}".replace("/etc/trex", str(etc))
        )
        (etc / "agent.toml").write_text(AGENT_FILES[machine.partition("-")[0]])
        self._folders[machine] = etc / "credentials" / "listener"
        self._site.start_vault_agent(machine, etc)
        self._site.start(
            machine,
            f"trex agent run {etc}/agent.toml",
            HOSTNAME=machine,
            TREX_CONFIG=str(etc / "cluster.toml"),
            TREX_CREDENTIALS=str(self._folders[machine]),
            TREX_AGENT_RUN_DIR=self._stack.enter_context(tempfile.TemporaryDirectory()),
        )

    def begin(self, authority, *machines):
        for block in (authority, guide.BIND, guide.TRUST):
            self.type(block)
        for machine in machines:
            self._boot(machine)
        for member in (f"web/{machine}/app" for machine in machines):
            self._members[member] = until(lambda member=member: self._admin.member(member))

    def add_proxy(self):
        self.type(guide.BIND.replace("vault auth enable jwt", "").replace("web", "proxy"))
        self.type(guide.SECOND_RULE)
        self._boot("proxy-1")
        until((self._folders["proxy-1"] / "node.pem").exists)

    def chain(self, machine="web-7"):
        """When each certificate in the file of ``machine`` ends, by its common name."""
        found = x509.load_pem_x509_certificates((self._folders[machine] / "node.pem").read_bytes())
        return {
            each.subject.rfc4514_string().removeprefix("CN="): each.not_valid_after_utc.timestamp()
            for each in found
        }

    def wait_for_issuer(self, name):
        until(lambda: all(name in self.chain(machine) for machine in self._folders))

    def warnings(self):
        """What the doctor says against any certificate, with one line for each finding."""
        ran = command.trex("doctor", "--json", env=self._cluster.environment)
        found = [each for each in json.loads(ran.stdout) if each["check"] == "certificates"]
        assert found, ran.stdout
        return "\n".join(
            f"{each['subject']}: {each['words']}. {each['advice']}"
            for each in found
            if each["level"] != "ok"
        )

    def wait_for_warning(self, pattern):
        until(lambda: re.search(pattern, self.warnings()), explain=self.warnings)

    def wait_for_no_warning(self):
        until(lambda: not self.warnings(), 120, explain=self.warnings)

    def check_leases(self):
        """Each member is still the row with which it joined, on the same lease."""
        assert {member: self._admin.member(member) for member in self._members} == self._members

    def check_all_are_admitted(self):
        self.check_leases()
        for folder in self._folders.values():
            with self._connect(folder) as client:
                assert client.member("web/web-7/app")

    def check_none_was_refused(self):
        self.check_all_are_admitted()
        assert "client.refused" not in self._cluster.voter(1).output


@pytest.fixture
def fleet(tmp_path):
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        wait_for_leader(cluster)
        yield Fleet(cluster, stack)


def outlive(end_s):
    until(lambda: time.time() > end_s + 1, 180)


@pytest.mark.timeout(480)
def test_by_the_steps_no_machine_loses_its_lease(fleet):
    fleet.begin(aged_authority(185, 105, 100), "web-7", "web-8")
    first = fleet.chain()
    assert list(first) == ["web-7.web.example.com", "machines-1", "site-1", "root-1"]

    fleet.type(guide.RENEW)
    fleet.type(guide.REPLACE)
    fleet.wait_for_issuer("machines-2")
    assert fleet.chain()["site-1"] > first["site-1"]
    fleet.add_proxy()
    outlive(first["site-1"])
    fleet.check_none_was_refused()

    fleet.type(guide.ADD_ROOT)
    fleet.type(guide.USE_ROOT)
    outlive(max(time.time() + guide.LIFE_S, first["root-1"]))
    fleet.check_none_was_refused()
    fleet.type(guide.REMOVE_ROOT)
    outlive(time.time() + LEASE_S)
    fleet.wait_for_no_warning()
    fleet.check_none_was_refused()


@pytest.mark.timeout(480)
def test_the_doctor_warns_of_each_step_that_is_not_done_yet(fleet):
    fleet.begin(aged_authority(3 * HOUR_S, 2 * HOUR_S, HOUR_S), "web-7")
    fleet.add_proxy()
    make_intermediate, use_intermediate = guide.REPLACE.splitlines()
    fleet.type(make_intermediate)
    fleet.wait_for_warning("machines-1")
    fleet.type(use_intermediate)
    fleet.wait_for_warning("site-1")
    fleet.type(guide.RENEW)
    fleet.wait_for_warning("rule fleet.*root-1")

    fleet.type(guide.ADD_ROOT.replace("fleet proxy", "fleet"))
    fleet.wait_for_warning("rule proxy.*root-1")
    fleet.type(guide.ADD_ROOT.splitlines()[-1])
    fleet.wait_for_warning("root-1")  # all rules have the new root, but no machine has
    fleet.type(guide.USE_ROOT)
    fleet.wait_for_no_warning()
    fleet.check_none_was_refused()


def test_the_doctor_warns_if_vault_uses_a_root_that_the_rule_lacks(fleet):
    """No date announces this: the old root has ten years left."""
    fleet.begin(guide.AUTHORITY, "web-7")
    assert not fleet.warnings()
    make_root, _, trust_root = guide.ADD_ROOT.replace("fleet proxy", "fleet").rpartition("\n")
    fleet.type(make_root)
    fleet.type(guide.USE_ROOT)
    old_ends_s = time.time() + guide.LIFE_S
    fleet.wait_for_warning("client fleet/web-7.* ends in .*trex cert trust")
    fleet.check_leases()

    fleet.type(trust_root)
    outlive(old_ends_s + LEASE_S)
    fleet.wait_for_no_warning()
    fleet.check_all_are_admitted()
