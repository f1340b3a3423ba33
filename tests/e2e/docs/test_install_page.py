"""docs/install.md works as it is pasted, on empty machines."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.helpers.readme import README, blocks
from tests.helpers.waiting import until
from tests.machines.debian import OWN, SERVERS, open_machines, why_not
from trex_paxos.version import VERSION

*INSTALL, UPGRADE = blocks("sh", README.parent / "docs" / "install.md")
NEXT = f"{VERSION}.post1"
SETTINGS = ". ~/trex/settings.sh"

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(3000)]


def status(machines):
    return json.loads(machines.output(OWN, f"{SETTINGS}; trex status --json --deadline 60"))


def check_all_units_run_as_their_users(machines):
    assert [row["problems"] for row in status(machines)] == [[]] * 5
    for number, host in enumerate(SERVERS[:5], 1):
        state, pid = machines.output(host, f"cat /run/units/trex-voter@{number}.service").split()
        assert (state, machines.output(host, f"stat --format %U /proc/{pid}")) == (
            "active",
            "trex\n",
        )
        assert "Read-only" in machines.run(host, f"nsenter -t {pid} -m touch /etc/trex/new").stdout
        assert machines.output(host, "find /var/lib/trex ! -user trex") == ""
    machines.output("trex1", "env -u TREX_CONFIG runuser -u trex -- trex status")  # a shared ssh
    assert "shop/" in machines.output(OWN, f"{SETTINGS}; trex ring list")
    machines.output("app1", "systemctl is-active trex-listener@app1 trex-backup.timer")
    machines.output("app1", "trex snapshot verify /var/lib/trex-backup/trex-*.backup")


def check_voters_and_listeners_serve_metrics(machines):
    for target, name in (
        ("trex1:9080", "voter"),
        ("trex5:9080", "voter"),
        ("app1:9081", "listener"),
    ):
        get = f"import urllib.request as r; print(r.urlopen('http://{target}/metrics').read())"
        assert f"trex_{name}_" in machines.output(OWN, f'python3 -c "{get}"')


def check_every_block_can_be_repeated(machines):
    machines.output("trex1", "systemctl disable --now trex-voter@1")  # as if its start had failed
    shown = machines.output(OWN, "\n".join(INSTALL))
    assert "may start a new cluster" not in shown and "belongs to a cluster" not in shown, shown
    assert "cart-7 is served by shop/one" in shown, shown
    until(lambda: [row["problems"] for row in status(machines)] == [[]] * 5, 120)


def check_systemd_accepts_the_units(machines):
    if not shutil.which("systemd-analyze", path="/usr/bin"):
        pytest.skip("all else has passed, but systemd-analyze is not installed")
    units = "trex-voter@1.service trex-listener@app1.service /etc/systemd/system/trex-backup*"
    assert machines.output("app1", f"systemd-analyze verify {units}") == ""


def check_each_user_can_read_only_its_own_key_and_no_server_has_the_authority(machines):
    def keys(host, user):
        find = (
            "find /etc /opt /var/lib /root /home /tmp -readable -name node.key -o -name authority"
        )
        lines = machines.run(host, f"runuser -u {user} -- {find} 2>/dev/null").stdout.split()
        return sorted(line.removeprefix("/etc/trex/credentials/").split("/")[0] for line in lines)

    for number, host in enumerate(SERVERS[:5], 1):
        assert keys(host, "root") == keys(host, "trex") == [f"voter-{number}"]
    assert keys("app1", "root") == ["backup", "listener", "shop"]
    assert keys("app1", "trex") == ["listener"]
    assert keys("app1", "www-data") == ["shop"]


def check_sql_finds_the_listener_of_a_unit_and_of_no_other_cluster(machines):
    machines.output(OWN, f"{SETTINGS}; trex config put shop/open yes")
    query = "--read linearizable --deadline 60 'SELECT key FROM config'"
    for command in (
        "trex sql",
        "trex sql --listener app1",
        "env -u TREX_CONFIG /opt/trex/bin/trex sql",
        "runuser -u trex -- trex sql",
    ):
        assert "shop/open" in machines.output("app1", f"{command} {query}")
    machines.output("app1", "trex init /var/tmp/other --voters 1")
    for command, words in (
        ("trex sql --listener typo", "under systemd on this machine: app1"),
        ("runuser -u www-data -- trex sql", "`runuser -u trex --`"),
        ("trex sql --config /var/tmp/other/cluster.toml", "no listener runs in /var/tmp/other"),
    ):
        ran = machines.run("app1", f"{command} {query}")
        assert ran.returncode == 1 and words in ran.stdout, ran.stdout


def check_a_renewed_certificate_is_sent_to_a_running_voter(machines):
    machines.output(OWN, f"{SETTINGS}; trex cert renew --all && send trex1 trex voter-1")
    until(
        lambda: "voter.credentials.read" in machines.output("trex1", "journalctl -u trex-voter@1")
    )


def versions(machines):
    return [row["version"] for row in status(machines)]


def process_of(machines, host, unit):
    state, *pid = machines.output(host, f"cat /run/units/{unit}.service").split()
    assert state == "active"
    return pid


def publish(machines, path, old, new):
    file = machines.repository / path
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))
    machines.commit()


def check_an_upgrade_without_a_package_index_changes_nothing(machines):
    def state():
        installed = machines.output("app1", "ls /opt/trex-versions; readlink /opt/trex")
        return installed, process_of(machines, "app1", "trex-listener@app1")

    before = state()
    machines.output("app1", "echo PIP_FIND_LINKS=/nowhere >> /etc/environment")
    ran = machines.run(OWN, UPGRADE)
    machines.output("app1", "sed -i /nowhere/d /etc/environment")
    assert ran.returncode and "No matching distribution" in ran.stdout, ran.stdout
    assert state() == before


def check_the_upgrade_renews_certificates_and_restarts_the_leader_last(machines):
    def certificates():
        command = "cat /etc/trex/credentials/voter-*/node.pem"
        return {machines.output(host, command) for host in SERVERS[:5]}

    (leader,) = (row["voter"] for row in status(machines) if row["leads"])
    before = certificates()
    publish(machines, "src/trex_paxos/version.py", f'"{VERSION}"', f'"{NEXT}"')
    print(shown := machines.output(OWN, UPGRADE))
    assert shown.count(NEXT) >= 6
    assert not before & certificates()

    def started_at(number):
        file = f"/run/units/trex-voter@{number}.service"
        return int(machines.output(f"trex{number}", f"stat --format %Y {file}"))

    assert max(range(1, 6), key=started_at) == leader
    assert versions(machines) == [NEXT] * 5
    assert "green" in machines.output(OWN, f"{SETTINGS}; trex config get colour")


def check_the_way_back_needs_no_package_index(machines):
    for host in SERVERS:
        machines.output(host, "echo PIP_FIND_LINKS=/nowhere >> /etc/environment")
    machines.output(OWN, f"{SETTINGS}; back_on trex1 trex-voter@1 && back_all")
    assert versions(machines) == [VERSION] * 5
    assert machines.output("app1", "trex --version").split()[-1] == VERSION


def test_the_page_is_pasted_into_empty_machines(tmp_path):
    """One test, because each worker of pytest would install its own machines."""
    if reason := why_not():
        pytest.skip(reason)
    with open_machines(tmp_path) as machines:
        # One terminal. `set -e` misses a failure in the middle of `a && b`: the checks see it.
        print(shown := machines.output(OWN, "\n".join(["set -e", *INSTALL])))
        assert "cart-7 is served by shop/one" in shown
        check_all_units_run_as_their_users(machines)
        check_voters_and_listeners_serve_metrics(machines)
        check_every_block_can_be_repeated(machines)
        check_each_user_can_read_only_its_own_key_and_no_server_has_the_authority(machines)
        check_sql_finds_the_listener_of_a_unit_and_of_no_other_cluster(machines)
        check_a_renewed_certificate_is_sent_to_a_running_voter(machines)
        check_an_upgrade_without_a_package_index_changes_nothing(machines)
        check_the_upgrade_renews_certificates_and_restarts_the_leader_last(machines)
        check_the_way_back_needs_no_package_index(machines)
        check_systemd_accepts_the_units(machines)
