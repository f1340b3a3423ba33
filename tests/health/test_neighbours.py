"""The doctor and the kernel's tables of neighbours. No test changes a setting of the machine."""

import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.health.evidence import HERE, evidence
from tests.helpers.waiting import until
from trex_paxos.health.evidence.evidence import Neighbours
from trex_paxos.health.gather import neighbours
from trex_paxos.health.show import doctor

LIMITS_PAGE = Path(__file__).parents[2] / "docs/limits.md"
on_a_host = pytest.mark.skipif(
    not Path("/proc/sys/net/ipv6/neigh/default").exists(),
    reason="only a Linux host with IPv6 has both tables in /proc",
)


def warnings(*tables):
    diagnosis = doctor.examine(evidence(here=replace(HERE, neighbours=tables)))
    found = [each for each in diagnosis.findings if each.code == "many_neighbours"]
    assert diagnosis.exit_code == bool(found)
    return found


def advised(protocol):
    (found,) = warnings(Neighbours(protocol, 820, 1024))
    assert f"{protocol} neighbours has 820 of 1,024" in found.words
    return dict(re.findall(r"(net\.\S+)=(\d+)", found.advice))


@pytest.mark.parametrize("protocol", ["IPv4", "IPv6"])
def test_a_nearly_full_table_is_a_warning_until_the_advice_is_taken(protocol):
    assert not warnings(Neighbours(protocol, 819, 1024))
    limit = advised(protocol)[f"net.{protocol.lower()}.neigh.default.gc_thresh3"]
    assert not warnings(Neighbours(protocol, 1024, int(limit)))


@on_a_host
def test_the_advice_and_the_manual_name_the_same_settings_of_the_kernel():
    names = {*advised("IPv4"), *advised("IPv6")}
    assert names == set(re.findall(r"^(net\.\S+neigh\S+) =", LIMITS_PAGE.read_text(), re.MULTILINE))
    assert all(Path("/proc/sys", *each.split(".")).exists() for each in names)


@on_a_host
def test_the_tables_are_read_as_proc_has_them(monkeypatch):
    monkeypatch.setattr(neighbours, "_exempt", lambda _: 0)

    def in_proc(protocol, cache):
        entries = Path("/proc/net/stat", cache).read_text().splitlines()[1].split()[0]
        limit = Path("/proc/sys/net", protocol.lower(), "neigh/default/gc_thresh3").read_text()
        return Neighbours(protocol, int(entries, 16), int(limit))

    caches = ("IPv4", "arp_cache"), ("IPv6", "ndisc_cache")
    until(lambda: neighbours.neighbour_tables() == tuple(in_proc(*each) for each in caches))


def test_a_family_without_a_table_is_left_out(monkeypatch):
    monkeypatch.setattr(neighbours, "FAMILIES", {"none": socket.AF_UNIX})
    assert neighbours.neighbour_tables() == ()


COUNT_ENTRIES = """
import socket, subprocess
from trex_paxos.health.gather.neighbours import _exempt
# Without a carrier, the kernel soon flushes the entries that are not permanent.
commands = ["link add one up type veth peer name two", "link set two up"]
for host in range(900):  # more than fit into one answer of the kernel
    state = ("permanent", "stale extern_learn", "permanent")[host % 3] if host > 2 else "stale"
    address = f"10.0.{host // 250}.{host % 250 + 1}"
    commands.append(f"neigh add {address} dev one lladdr 02:00:00:00:00:01 nud {state}")
subprocess.run(["ip", "-batch", "-"], input="\\n".join(commands), text=True, check=True)
print(_exempt(socket.AF_INET), _exempt(socket.AF_INET6))
"""


def test_entries_that_the_limit_ignores_are_found():
    apart = ["unshare", "--net", "--map-root-user"]
    if not shutil.which("ip") or subprocess.run([*apart, "true"]).returncode:
        pytest.skip("needs iproute2 and a network namespace")
    counted = subprocess.check_output([*apart, sys.executable, "-c", COUNT_ENTRIES], text=True)
    assert counted.split() == ["897", "0"]


@on_a_host
def test_entries_that_the_limit_ignores_are_not_counted(monkeypatch):
    def entries(exempt):
        monkeypatch.setattr(neighbours, "_exempt", lambda _: exempt)
        return neighbours.neighbour_tables()[0].entries

    until(lambda: entries(0) - entries(7) == 7)
