"""A cluster of 0.5.0 is upgraded under load, goes back and is upgraded again."""

from __future__ import annotations

import pytest

from tests.e2e.harness import DEADLINE_S
from tests.e2e.operations.upgrade_site import (
    GRACE,
    WRITERS,
    admit_a_machine_of_another_authority,
    assert_refused,
    issue_and_revoke,
    site_of,
)
from tests.waiting import until
from trex_paxos.dashboard.health.evidence.evidence import holding_lease

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(1200)]


def fail_a_check_and_recover(site):
    sign = site.cluster.directory / "serves"
    sign.touch()
    site.hold("checked", "--check-command", f"test -e '{sign}'", *GRACE)
    sign.unlink()
    site.until_state("checked", "down")
    site.check_all()
    sign.touch()
    site.until_state("checked", "up")


def drain_and_stop_a_member(site):
    site.hold("drained", *GRACE)
    site.trex("members", "drain", "drained")
    site.stop("drained")
    assert site.state_of("drained") == "draining"


def let_a_grace_time_end(site):
    site.hold("brief", "--grace", "1s", "--linger", "0")
    site.stop("brief")
    site.until_state("brief", None)


def take_a_member_back(site, member):
    """The rollback of docs/ring.md, to a program without a check and a grace time."""
    site.stop(member)
    site.trex("members", "leave", member)
    site.hold(member)


def test_a_cluster_of_0_5_0_is_upgraded_goes_back_and_is_upgraded_again(tmp_path, monkeypatch):
    monkeypatch.setenv("TREX_DEADLINE", str(DEADLINE_S))
    with site_of("0.5.0", tmp_path) as site:
        tell_the_story(site)


def tell_the_story(site):
    joined = site.admin.member("application")
    (first_key,) = site.stream_keys()

    site.upgrade()
    fail_a_check_and_recover(site)
    drain_and_stop_a_member(site)
    site.hold("crashing", "--ttl", "3", *GRACE)
    machine = admit_a_machine_of_another_authority(site)
    revoked = issue_and_revoke(site, "stolen")
    site.rotate_one_step()
    site.rotate_one_step()
    site.check_all()

    site.go_back()
    assert site.state_of("checked") == "up"
    take_a_member_back(site, "checked")
    assert_refused(site, revoked, "was revoked")
    # Voters of 0.5.0 know neither rules nor grace times.
    assert_refused(site, machine, "the server runs TRex 0.5.0 or older")
    lease = holding_lease(site.admin.member("crashing"))
    site.cluster.children["crashing"].kill()
    until(lambda: site.admin.lease_info(lease) is None, DEADLINE_S)
    assert site.state_of("crashing") == "up"

    site.upgrade()
    site.until_state("crashing", "down")
    assert site.put_as(machine).code == 0
    assert_refused(site, revoked, "was revoked")
    let_a_grace_time_end(site)
    site.rotate_one_step()
    assert site.stream_keys() == [first_key + 1]
    site.check_all()
    assert site.admin.member("application") == joined, "the application has lost its lease"

    site.stop("application")
    site.start_application()
    site.stop("old-store")
    site.start_store("old-store", site.old)
    site.until_more_writes()
    for name in WRITERS:
        site.stop(name)
    site.stop_worker()
    site.check_all()
    assert {each.id: each.state for each in site.admin.members()} == {
        "application": "up",
        "checked": "up",
        "crashing": "down",
        "drained": "draining",
    }
