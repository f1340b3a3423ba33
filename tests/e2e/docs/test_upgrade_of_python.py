"""A site that 0.13.0's install page has built on Debian's Python moves to today's, and back."""

import pytest

from tests.helpers.readme import blocks
from tests.helpers.releases import VERSIONS, check_out
from tests.helpers.waiting import until
from tests.machines.debian import OWN, PYTHON
from tests.machines.installed import UPGRADE, installed
from trex_paxos.version import VERSION

pytestmark = [pytest.mark.e2e, pytest.mark.full, pytest.mark.timeout(3000)]
UNITS = {
    **{f"trex-voter@{number}": f"trex{number}" for number in (1, 2, 3)},
    "trex-listener@app1": "app1",
    "trex-agent": "app1",
}
START_AGENT = """mkdir /etc/trex/agent.d && cat > /etc/trex/agent.d/agent.toml <<'END' &&
store = "/var/lib/trex/agent"
[members.web]
id = "shop/web"
ring = "shop"
address = "127.0.0.1:8000"
END
echo TREX_CREDENTIALS=/etc/trex/credentials/edge > /etc/trex/agent.env &&
systemctl enable --now trex-agent"""
WITH_AGENT = f"{UPGRADE.strip()} && install_on app1 trex-agent"
SQL = 'trex sql --read linearizable --deadline 60 "SELECT value FROM config"'


def pid_of(operator, unit):
    state, pid = operator.on(UNITS[unit], f"cat /run/units/{unit}.service").split()
    assert state == "active"
    return pid


def leases_of_the_agent(operator):
    return [row["lease"] for row in operator.rows("members list") if row["id"] == "shop/web"]


def check_all_run(operator, version, python):
    assert len(operator.healthy_voters()) == 3
    assert [row["version"] for row in operator.rows("status")] == [version] * 3
    for unit, host in UNITS.items():
        operator.on(host, f"[ /proc/{pid_of(operator, unit)}/exe -ef $(command -v {python}) ]")
    operator.put("version", version)
    assert version in operator.on("app1", SQL)
    operator.on("app1", "systemctl start trex-backup")


def check_one_machine_without_the_new_python_stops_the_upgrade_at_once(operator):
    before = [pid_of(operator, unit) for unit in UNITS]
    operator.on("trex3", "mv /usr/local/bin/python3.15 /var/tmp")
    for command in (UPGRADE, "install_on trex3 trex-voter@3"):
        operator.refused(command, "trex3: TRex needs the command python3.15")
    operator.on("trex3", "mv /var/tmp/python3.15 /usr/local/bin")
    assert [pid_of(operator, unit) for unit in UNITS] == before


def test_the_site_is_upgraded_taken_back_and_upgraded_again_under_writes(tmp_path):
    old = check_out(VERSIONS["0.13.0"], tmp_path / "release")
    *steps, _ = blocks("sh", old / "docs" / "install.md")
    with installed(tmp_path, 3, steps, release=old) as operator:
        operator.do("trex cert issue --role writer --follow edge && send app1 trex edge")
        operator.on("app1", START_AGENT)
        (lease,) = until(lambda: leases_of_the_agent(operator))
        check_all_run(operator, "0.13.0", PYTHON)
        # The upgrade replaces the environment, so the writer gets a copy of the old one.
        operator.on(OWN, "cp -a ~/trex/venv ~/old-venv")
        with operator.writing("~/old-venv/bin/python"):
            check_one_machine_without_the_new_python_stops_the_upgrade_at_once(operator)
            for command, version, python in (
                (WITH_AGENT, VERSION, "python3.15"),
                ("back_all && back_on app1 trex-agent", "0.13.0", PYTHON),
                (WITH_AGENT, VERSION, "python3.15"),
            ):
                operator.do(command)
                check_all_run(operator, version, python)
                assert leases_of_the_agent(operator) == [lease]
        assert len(operator.on("trex1", "ls /opt/trex-versions").split()) == 2
        shop = "runuser -u www-data -- /opt/shop/bin/python /opt/shop/shop.py"
        assert "cart-7 is served by" in operator.on("app1", shop)
