"""A cluster of 0.6.0 is upgraded under load, goes back and is upgraded again.

Holders and a renderer of 0.6.0 run on throughout, beside the site's listeners of 0.5.0.
"""

from __future__ import annotations

import tempfile
from contextlib import ExitStack, closing

import pytest

from tests.agent.machine import Server
from tests.e2e.harness import DEADLINE_S
from tests.e2e.operations.upgrade_site import (
    GRACE,
    NEW,
    WRITERS,
    admit_a_machine_of_another_authority,
    assert_refused,
    issue_and_revoke,
    site_of,
)
from tests.waiting import until
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.health.evidence.evidence import holding_lease

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(1200)]

STEADY, CHECKED, MOVING = "web-steady", "web-checked", "web-moving"
"""The holders of the first two stay on 0.6.0. The third is held by the agent while there is one."""
ALL = {STEADY, CHECKED, MOVING}
FILES = ("old.txt", "moving.txt")
"""The renderer of the first stays on 0.6.0. The second is kept by the agent while there is one."""
LEASE_S = 60
"""A busy machine must not end a lease, because the story shows that the upgrade ends none."""

TEMPLATE = '{% for member in serving("web") %}{{ member.id }} {% endfor %}\n'
AGENT = """
[members.web]
id = "{member}"
address = "{address}"
check = "http://{address}"
check_timeout = "30s"
ttl = {ttl}
grace = "1h"
linger = 0

[files.web]
template = "web.j2"
to = "{file}"
"""


class Fleet:
    """The members of the ring ``web``, and the files that list those that serve."""

    def __init__(self, site, stack):
        self.site = site
        self.folder = site.cluster.directory
        self.sign = self.folder / "serves"
        """The check of CHECKED passes while this file exists."""
        self.history = self.folder / "history"
        """A line for each text that the first file has had."""
        self.server = Server(stack.enter_context(closing(PortBlock())).ports[0])
        stack.callback(self.server.stop)
        self.address = f"127.0.0.1:{self.server.port}"
        # A socket's path has at most 107 bytes.
        self.run_dir = stack.enter_context(tempfile.TemporaryDirectory())

    def start(self):
        self.site.trex("ring", "create", "web", "--prefix", "web-")
        (self.folder / "web.j2").write_text(TEMPLATE)
        self.sign.touch()
        self.hold(STEADY)
        self.hold(CHECKED, "--check-command", f"test -e '{self.sign}'")
        self.render(
            FILES[0], "--then", f"(cat '{self.folder / FILES[0]}'; echo) >> '{self.history}'"
        )
        self.start_commands()
        self.until_files_list(ALL)

    def hold(self, member, *options):
        self.site.hold(member, "--ttl", str(LEASE_S), *GRACE, *options)

    def render(self, file, *options):
        words = "render", self.folder / "web.j2", "--to", self.folder / file, *options
        self.site.start_trex(file, self.site.old, *words)

    def start_commands(self):
        self.hold(MOVING, "--address", self.address, "--check", f"http://{self.address}")
        self.render(FILES[1])

    def move_to_the_agent(self):
        self.site.stop(MOVING)
        self.site.stop(FILES[1])
        file = self.folder / "agent.toml"
        file.write_text(
            AGENT.format(member=MOVING, address=self.address, ttl=LEASE_S, file=FILES[1])
        )
        self.site.start_trex("agent", NEW, "agent", "run", file, "--run-dir", self.run_dir)
        self.site.until_state(MOVING, "up")
        self.until_files_list(ALL)

    def listed(self):
        paths = (self.folder / file for file in FILES)
        return [set(path.read_text().split()) if path.exists() else None for path in paths]

    def until_files_list(self, members):
        until(lambda: self.listed() == [members, members], DEADLINE_S, explain=self.listed)

    def why(self, member):
        rows = self.site.rows("members", "list", "--ring", "web")
        return next(row["why"] for row in rows if row["id"] == member)

    def until_why(self, member, why):
        until(lambda: self.why(member) == why, DEADLINE_S, explain=lambda: self.why(member))

    def lease_of(self, member):
        return holding_lease(self.site.admin.member(member))


def fail_a_check_and_recover(fleet):
    fleet.sign.unlink()
    fleet.until_why(CHECKED, "failing")
    fleet.until_files_list(ALL - {CHECKED})
    fleet.site.check_all()
    fleet.sign.touch()
    fleet.until_files_list(ALL)


def drain_and_undo(fleet):
    fleet.site.trex("members", "drain", CHECKED)
    fleet.until_files_list(ALL - {CHECKED})
    fleet.site.trex("members", "drain", CHECKED, "--undo")
    fleet.until_files_list(ALL)


def lose_a_holder(fleet):
    """The leader marks the member of a holder that has crashed, and removes it in time."""
    site, member = fleet.site, "web-crashing"
    words = "members", "join", member, "--keep", "--ttl", "5", "--grace", "10s"
    holder = site.start_trex(member, site.old, *words)
    fleet.until_files_list(ALL | {member})
    holder.kill()
    site.until_state(member, "down")
    fleet.until_files_list(ALL)
    site.until_state(member, None)


def live_a_day(fleet):
    fail_a_check_and_recover(fleet)
    drain_and_undo(fleet)
    lose_a_holder(fleet)
    fleet.site.check_all()


def test_a_cluster_of_0_6_0_is_upgraded_goes_back_and_is_upgraded_again(tmp_path, monkeypatch):
    monkeypatch.setenv("TREX_DEADLINE", str(DEADLINE_S))
    with site_of("0.6.0", tmp_path) as site, ExitStack() as stack:
        tell_the_story(site, Fleet(site, stack))


def tell_the_story(site, fleet):
    fleet.start()
    machine = admit_a_machine_of_another_authority(site)
    untouched = {each: site.admin.member(each) for each in ("application", STEADY)}
    lease = fleet.lease_of(CHECKED)

    site.upgrade()
    fleet.move_to_the_agent()
    live_a_day(fleet)
    assert site.put_as(machine).code == 0
    revoked = issue_and_revoke(site, "stolen")
    # The member goes back with a mark that 0.6.0 does not know: the cause in its error.
    fleet.server.stop()
    fleet.until_why(MOVING, "failing")
    fleet.until_files_list(ALL - {MOVING})

    site.go_back()
    assert fleet.why(MOVING) == "stopped"
    site.stop("agent")
    fleet.server.start()
    fleet.start_commands()
    fleet.until_files_list(ALL)
    live_a_day(fleet)
    assert site.put_as(machine).code == 0
    assert_refused(site, revoked, "was revoked")

    site.upgrade()
    fleet.move_to_the_agent()
    live_a_day(fleet)
    assert site.put_as(machine).code == 0
    assert_refused(site, revoked, "was revoked")

    assert {each: site.admin.member(each) for each in untouched} == untouched
    assert fleet.lease_of(CHECKED) == lease
    texts = [line.split() for line in fleet.history.read_text().splitlines() if line]
    assert texts
    assert [text for text in texts if STEADY not in text] == []
    for name in (*WRITERS, "agent", FILES[0], CHECKED, STEADY):
        site.stop(name)
    site.check_all()
