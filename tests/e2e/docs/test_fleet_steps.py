"""The steps of the fleet's guide work as they are pasted, on empty machines behind its firewall."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.e2e.docs.fleet_site import GUIDE, SERVER_UNIT, STEPS, command_of
from tests.helpers.waiting import until
from tests.machines.debian import OWN
from tests.machines.installed import VOTERS_ONLY

VOTERS, MACHINES = ("trex1", "trex2", "trex3"), ("web1", "web2")
SETTINGS = ". ~/trex/settings.sh"
LOOKUP = STEPS[3]


def close_firewall(machines, host):
    """Let nothing pass but what the guide's table names."""
    outwards, inwards = re.findall(r"\| (\d[\d, -]+) \|$", GUIDE.read_text(), re.MULTILINE)
    voters = ", ".join(VOTERS)
    machines.output(
        host,
        f"""nft -f - <<END
        table inet guide {{
            chain in {{
                type filter hook input priority 0; policy drop
                iif lo accept
                ip saddr {{ {voters} }} tcp sport {{ {outwards} }} accept
                tcp dport {inwards} accept
            }}
            chain out {{
                type filter hook output priority 0; policy drop
                oif lo accept
                ip daddr {{ {voters} }} tcp dport {{ {outwards} }} accept
                tcp sport {inwards} accept
            }}
        }}\nEND""",
    )


def test_the_guide_has_at_most_six_steps():
    assert 0 < len(re.findall(r"^## \d+\. ", GUIDE.read_text(), re.MULTILINE)) <= 6


@pytest.mark.e2e
@pytest.mark.full
@pytest.mark.timeout(3000)
@pytest.mark.skipif(not (shutil.which("nft") and shutil.which("dig")), reason="needs nft and dig")
def test_the_steps_lead_from_running_voters_to_the_first_lookup(sites):
    with sites.running(len(VOTERS), VOTERS_ONLY, spare=MACHINES) as operator:
        machines = operator.machines
        for host in MACHINES:
            close_firewall(machines, host)
            machines.output(host, "touch health; python3 -m http.server 8000 &> server.log &")
        addresses = [machines.output(host, "hostname -I").split()[0] for host in MACHINES]

        # Root's files must be readable for the user `trex`, also if the reader's are private.
        print(shown := machines.output(OWN, "\n".join(["set -e; umask 077", SETTINGS, *STEPS])))
        assert sorted(shown.split()[-2:]) == addresses
        until(
            lambda: machines.run(OWN, f"{SETTINGS}; trex doctor").returncode == 0,
            explain=lambda: machines.run(OWN, f"{SETTINGS}; trex doctor").stdout,
        )
        listeners = machines.output(OWN, f"{SETTINGS}; trex listeners")
        assert all(f"agent-{host}" in listeners for host in MACHINES)

        unit = machines.output("web2", "cat /etc/systemd/system/web.service.d/trex.conf")
        assert unit == SERVER_UNIT
        machines.output("web2", command_of(unit, "ExecStop"))
        assert re.findall(r"^[\d.]+$", machines.output(OWN, LOOKUP), re.MULTILINE) == addresses[:1]
