"""A site that the previous release's guides have built is upgraded by today's manual, goes back, is
upgraded again, and then loses a majority. Its programs work all the time."""

import re
import shlex
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.helpers.readme import blocks
from tests.helpers.releases import VERSIONS, check_out
from tests.machines.debian import OWN
from tests.machines.installed import UPGRADE, installed
from tests.machines.programs import Program, until
from trex_paxos.version import OLDEST_PEER, VERSION

NODE = shutil.which("node")
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.full,
    pytest.mark.timeout(3000),
    pytest.mark.skipif(not (NODE and shutil.which("dig")), reason="needs node and dig"),
]
UNITS = {
    **{f"trex-voter@{number}": f"trex{number}" for number in (1, 2, 3)},
    "trex-listener@app1": "app1",
    "trex-agent": "app1",
}
WITH_AGENT = f"{UPGRADE.strip()} && install_on app1 trex-agent"
BACK = "back_all && back_on app1 trex-agent"
SQL = 'trex sql --read linearizable --deadline 60 "SELECT value FROM config"'
BIN = '"$(readlink -f /opt/trex)"/bin'
"""The programs of the version that is installed when a command starts."""
CERTIFICATES = """trex ring create web --prefix web/ --tokens-per-weight 64
trex cert issue web --role writer --follow --prefix web/ && send app1 trex web
trex cert issue etcd --role writer && send app1 trex etcd"""
START_HTTP = """mkdir /etc/systemd/system/trex-listener@app1.service.d &&
cat > /etc/systemd/system/trex-listener@app1.service.d/http.conf <<'END' &&
[Service]
ExecStart=
ExecStart=/opt/trex/bin/trex-listener run --name %i --dir /var/lib/trex/listener-%i \
--http unix:/var/lib/trex/listener-%i/http.sock --http-write
END
systemctl restart trex-listener@app1"""
START_AGENT = """mkdir /etc/trex/agent.d && cd /etc/trex/agent.d && cat > agent.toml <<'END' &&
store = "/var/lib/trex/agent"
[members.web]
id = "web/app1"
ring = "web"
address = "127.0.0.1:8000"
check = "http://127.0.0.1:8000/"
check_timeout = "5s"
grace = "2m"
[dns]
[files.upstream]
template = "upstream.j2"
to = "/var/lib/trex/upstream.conf"
END
cat > upstream.j2 <<'END' &&
# {{ config.get("step") }}
{% for member in serving("web") %}
server {{ member.ip }}:{{ member.port }} weight={{ member.weight }};
{% endfor %}
END
echo TREX_CREDENTIALS=/etc/trex/credentials/web > /etc/trex/agent.env &&
systemctl enable --now trex-agent"""
LOOKUPS = """while sleep 0.5; do
  echo "$(dig @127.0.0.1 -p 8600 +short SRV web.service.trex.internal | grep -c ' 800[01] ')" \\
    "$(grep -c '^server' /var/lib/trex/upstream.conf)"
done"""
"""Prints the number of servers in DNS, and in the proxy's file."""
JOB = f"""while sleep 1; do
  {BIN}/trex lock --ttl 60 job -- sh -c 'echo "token $TREX_FENCING_TOKEN"; exec sleep 3000'
done"""
"""The loop stands for a service manager, which the manual asks for."""
SHOP = """
import time
from trex_paxos import connect_blocking, open_listener_blocking

FILES = "/etc/trex/cluster.toml", "/etc/trex/credentials/shop"
with connect_blocking(*FILES) as client, open_listener_blocking(*FILES, name="shop") as listener:
    listener.wait_ready(60)
    with client.registered("shop/two", address="127.0.0.1:8000", check=lambda: True, grace_s=120):
        while True:
            member = listener.pick("cart-7", ring="shop")
            print(listener.state.config["step"].value, member and member.id)
            time.sleep(0.5)
"""
DEPOSITS = """
import time
from accounts import Accounts
from trex_paxos import connect_service_blocking

with connect_service_blocking(Accounts, deadline_s=120) as accounts:
    while True:
        print(accounts.deposit("ann", 1))
        time.sleep(0.5)
"""
ENGINES = "CLUSTER_ID=6f1c1f0e-7d0b-4a55-9d0c-2f6f3f1b8a01 CLUSTER_KEY=" + "5e" * 32
IN_BANK = "cd /run/shared/release/examples && export TREX_CONFIG=~/bank/cluster.toml"
COUNTER = f"{ENGINES} {BIN}/python /run/shared/release/examples/engine/counter.py"


def as_user(name):
    """Unlike runuser, this keeps the process id."""
    return f"setpriv --reuid {name} --regid {name} --init-groups"


class Site:
    """What runs on app1 beside the units."""

    def __init__(self, operator):
        self.operator = operator
        self.programs = {}
        self.engine_total = 0

    def start(self, name, command):
        self.programs[name] = Program(self.operator.machines, "app1", name, command)

    def build(self):
        self.operator.put("step", "built")
        self.operator.do(CERTIFICATES)
        self.start("server", "python3 -m http.server 8000 --bind 127.0.0.1")
        self.operator.on("app1", START_HTTP)
        self.operator.on("app1", START_AGENT)
        self.start_shop()
        variables = "TREX_CONFIG=/etc/trex/cluster.toml TREX_CREDENTIALS=/etc/trex/credentials/etcd"
        self.start("job", f"cd /; {variables} {as_user('trex')} bash -c {shlex.quote(JOB)}")
        self.operator.on("app1", f"for id in 1 2 3; do {COUNTER} $id --format; done")
        self.operator.on("app1", "trex init ~/bank --voters 3 --format")
        for number in (1, 2, 3):
            self.start(f"engine-{number}", f"{COUNTER} {number}")
            self.start_bank(number)
        # The upgrades delete old environments, so a program that never stops gets a copy.
        self.operator.on("app1", "cp -a /opt/shop /opt/old")
        self.start("deposits", f"{IN_BANK}; /opt/old/bin/python -uc {shlex.quote(DEPOSITS)}")

    def start_shop(self):
        self.start(
            "shop", f"cd /; {as_user('www-data')} /opt/shop/bin/python -uc {shlex.quote(SHOP)}"
        )

    def start_bank(self, number):
        run = f"{BIN}/trex-voter run --id {number} --service accounts:Accounts"
        self.start(f"bank-{number}", f"{IN_BANK}; {run}")

    def move_programs(self, version):
        """Restart the programs on the version that app1 now has."""
        self.programs["shop"].stop()
        install = "/opt/shop/bin/pip install --quiet --constraint /opt/trex/deploy/constraints.txt"
        self.operator.on("app1", f"{install} /opt/trex/wheel/trex_paxos-{version}-*.whl")
        self.start_shop()
        for number in (1, 2, 3):
            assert self.programs[f"engine-{number}"].stop() == 0
            self.start(f"engine-{number}", f"{COUNTER} {number} 1")
            self.engine_total += 1
            assert self.programs[f"engine-{number}"].line(r"\d+") == str(self.engine_total)
            assert self.programs[f"bank-{number}"].stop() == 0
            self.start_bank(number)
            self.wait_for_bank(number, version)
            self.programs["deposits"].next_line(r"\d+")

    def wait_for_bank(self, number, version):
        test = f'any(.voter == {number} and .version == "{version}") and all(.may_stop)'
        script = f"{IN_BANK}; trex status --json | jq -e {shlex.quote(test)}"
        until(lambda: self.operator.machines.run("app1", script).stdout.endswith("true\n"))

    def pid_of(self, unit):
        state, pid = self.operator.on(UNITS[unit], f"cat /run/units/{unit}.service").split()
        assert state == "active"
        return pid

    def leases(self):
        rows = self.operator.rows("members list")
        return {row["id"]: row["lease"] for row in rows if row["id"].startswith("web/")}

    def tokens(self):
        found = re.findall(r"^token (\d+)$", self.programs["job"].output(), re.MULTILINE)
        return [int(each) for each in found]

    def check_all_follow(self, step, version):
        operator = self.operator
        assert len(operator.healthy_voters()) == 3
        assert [row["version"] for row in operator.rows("status")] == [version] * 3
        assert f'"version":"{version}"' in operator.on("app1", "trex agent status --json | jq -c")
        operator.put("step", step)
        until(lambda: step in operator.machines.run("app1", SQL).stdout)
        until(lambda: step in operator.on("app1", "cat /var/lib/trex/upstream.conf"))
        self.programs["shop"].next_line(f"{step} shop/.*")
        self.programs["lookups"].next_line("2 2")
        operator.on("app1", "systemctl start trex-backup")


@contextmanager
def node_server(machines, place):
    """The example's server on its copied files. The machines have no Node.js, so it runs here, in
    app1's network."""
    pid = (machines.shared / "pids" / "app1").read_text().strip()
    script = machines.shared / "release/examples/http/server.mjs"
    command = ["nsenter", "--target", pid, "--net", NODE, script, "web/node", "127.0.0.1:8001"]
    folder = place / "app1/var/lib/trex/listener-app1"
    # Its only listener restarts, which can outlast the default lease on a busy machine.
    variables = {"TTL_MS": "60000"}
    with subprocess.Popen([*command, "unix:http.sock"], cwd=folder, env=variables) as server:
        try:
            yield
            assert server.poll() is None
        finally:
            server.kill()


def check_one_machine_without_python_stops_the_upgrade_at_once(site):
    before = [site.pid_of(unit) for unit in UNITS]
    site.operator.on("trex3", "mv /usr/local/bin/python3.15 /var/tmp")
    for command in (UPGRADE, "install_on trex3 trex-voter@3"):
        site.operator.refused(command, "trex3: TRex needs the command python3.15")
    site.operator.on("trex3", "mv /var/tmp/python3.15 /usr/local/bin")
    assert [site.pid_of(unit) for unit in UNITS] == before


def check_a_rejected_template_stops_the_upgrade_of_its_machine(site):
    template, link = "/etc/trex/agent.d/upstream.j2", "readlink /opt/trex"
    before = site.operator.on("app1", link)
    site.operator.on("app1", f"sed -i '1i {{{{ 1 if config.step }}}}' {template}")
    site.operator.refused("install_on app1", "upstream.j2, line 1")
    assert site.operator.on("app1", link) == before
    site.operator.on("app1", f"sed -i 1d {template}")


def check_the_upgrades_disturb_nothing(site):
    leases, tokens = site.leases(), until(site.tokens)
    steps = (WITH_AGENT, VERSION), (BACK, OLDEST_PEER), (WITH_AGENT, VERSION)
    for number, (command, version) in enumerate(steps):
        site.operator.do(command)
        site.move_programs(version)
        site.check_all_follow(f"step-{number}", version)
        assert (site.leases(), site.tokens()) == (leases, tokens)
    assert len(site.operator.on("trex1", "ls /opt/trex-versions").split()) == 2
    assert set(site.programs["lookups"].output().partition("2 2\n")[2].splitlines()) == {"2 2"}
    balances = site.programs["deposits"].output().splitlines()
    assert balances == [str(count + 1) for count in range(len(balances))]


def check_a_recovery_needs_no_restart(site):
    fleet = "trex-listener@app1", "trex-agent"
    pids, (token,) = [site.pid_of(unit) for unit in fleet], site.tokens()
    for voter in (2, 3):
        site.operator.lose_disk(voter)
    site.operator.do("recover_majority", typed="\nLOST\n")
    # The job had the longest lease. Once it has its lock again, no old lease keeps a server listed.
    until(lambda: site.tokens()[-1] > token)
    site.check_all_follow("recovered", VERSION)
    assert [site.pid_of(unit) for unit in fleet] == pids
    assert [name for name, each in site.programs.items() if not each.is_running()] == []


def test_the_site_is_upgraded_goes_back_is_upgraded_again_and_recovers(tmp_path):
    old = check_out(VERSIONS[OLDEST_PEER], tmp_path / "release")
    *steps, _ = blocks("sh", old / "docs" / "install.md")
    with installed(tmp_path, 3, steps, release=old) as operator:
        site = Site(operator)
        site.build()
        with node_server(operator.machines, tmp_path):
            site.start("lookups", f"bash -c {shlex.quote(LOOKUPS)}")
            site.check_all_follow("begun", OLDEST_PEER)
            operator.on(OWN, "cp -a ~/trex/venv ~/old-venv")
            with operator.writing("~/old-venv/bin/python"):
                check_one_machine_without_python_stops_the_upgrade_at_once(site)
                check_a_rejected_template_stops_the_upgrade_of_its_machine(site)
                check_the_upgrades_disturb_nothing(site)
            check_a_recovery_needs_no_restart(site)
