"""A machine for the guide to DNS: its agent, its resolvers and its containers.

Port 53, links and a firewall need a machine of their own. :func:`on_own_machine` makes one in
namespaces without a way out, in which this file runs as a program.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

import pytest

from tests.agent.dns.asking import lookup
from tests.e2e.docs.dns_site import PAGE, dnsmasq, running
from tests.helpers.command import ROOT, trex
from tests.helpers.readme import blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.dashboard.local import Child
from trex_paxos.testing import open_cluster_blocking

AGENT_PAGE = ROOT / "docs" / "agent.md"
_, FILE, CONSUL, _ = blocks("toml", AGENT_PAGE)
AT_LINK, AT_BRIDGE = blocks("toml", PAGE)
LINK_UNIT, DNSMASQ, DNSMASQ_AT_BRIDGES = blocks("ini", PAGE)
(UNBOUND,) = blocks("yaml", PAGE)
_, _, DIG, CURL = blocks("sh", AGENT_PAGE)
BRIDGE = "172.17.0.1"
CONTAINERS = {"docker0": "172.17.0", "br-0a1b2c": "172.18.0", "br-3d4e5f": "192.168.16"}
"""The bridges of `docker run` and of two networks of Compose. Each has a container of its name."""
SITE = "10.9.0.2"
"""The name server for all other names. It knows `host1.site.example` and `host2.site.example`."""
UNBOUND_ALONE = """
server:
    username: ""
    chroot: ""
    directory: ""
    pidfile: ""
    use-syslog: no
"""
_BUS = """
<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <policy context="default">
    <allow user="*"/> <allow own="*"/> <allow send_destination="*"/> <allow receive_sender="*"/>
  </policy>
</busconfig>
"""


def need(*programs):
    if missing := [each for each in programs if not shutil.which(each)]:
        pytest.skip(f"not on the PATH: {missing}")


def on_own_machine(story, folder, *words):
    """Call ``story(folder, *words)`` there."""
    need("unshare", "ip", "nft", "dig", "curl")
    # With its own process ids, so that no program outlives the test.
    alone = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.call([*alone, "ip", "link", "add", "docker0", "type", "bridge"]):
        pytest.skip("namespaces with a bridge need root")
    program = [sys.executable, "-m", __name__, story.__module__, story.__name__, folder, *words]
    ran = subprocess.run([*alone, *program], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


def printed(command):
    environment = {"PATH": os.environ["PATH"]}  # without an HTTP proxy
    return subprocess.run(
        command.split(), stdout=subprocess.PIPE, text=True, env=environment
    ).stdout.strip()


def cover(folder, name, text):
    """Replace a file of /etc, in this namespace only."""
    (folder / name).write_text(text)
    target = Path("/etc", name).resolve()
    if target.is_relative_to("/run"):  # a link into the folder that is now empty
        shell(f"mkdir -p {target.parent}; touch {target}")
    shell(f"mount --bind {folder / name} {target}")


class Agent:
    """The agent of ``cluster``, whose file is in ``folder``."""

    def __init__(self, cluster, folder, run_dir):
        self._cluster, self._folder, self._run_dir = cluster, folder, run_dir
        self.client = cluster.client()

    def start(self):
        # Queries wait only 5 s for a reloaded agent, which a busy machine must not starve.
        command = [shutil.which("nice"), "-n", "-10", sys.executable]
        command += ["-m", "trex_paxos.dashboard.cli", "agent", "run"]
        command += [self._folder / "dns.toml", "--run-dir", self._run_dir]
        command += ["--config", self._cluster.config_path]
        self.process = Child("agent", command, self._folder / "agent.log", {})
        self.process.wait_for_line("agent.run.started", SOON_S)

    def tell(self, *words):
        ran = trex("agent", *words, "--run-dir", self._run_dir)
        assert ran.returncode == 0, ran.stderr

    @contextmanager
    def frozen(self):
        self.process.pause()
        yield
        self.process.resume()

    @contextmanager
    def answering_servfail(self):
        """As on a new machine that reaches no voter."""
        self._cluster.stop(1)
        self.process.kill()
        shutil.rmtree(self._folder / "agent", ignore_errors=True)
        self.start()
        assert lookup(8600, "web.service") == "SERVFAIL"
        yield
        self._cluster.start()


@contextmanager
def agent(folder, text, port=8600):
    """A cluster with the ring `web`, and an agent with the file ``text``."""
    with open_cluster_blocking() as cluster, tempfile.TemporaryDirectory() as run_dir:
        made = Agent(cluster, folder, run_dir)
        made.client.rings.create("web", prefix="web/")
        (folder / "dns.toml").write_text(text.replace("/var/lib/trex/", ""))
        made.start()
        try:
            until(lambda: lookup(port, "web.service") != "SERVFAIL")
            yield made
        finally:
            made.process.kill()


@contextmanager
def dead(*hosts):
    """Nothing comes back from ``hosts``, not even a refusal."""
    rule = f"type filter hook input priority 0; ip daddr {{ {', '.join(hosts)} }} drop;"
    shell(f"nft 'table ip zone {{ chain in {{ {rule} }}; }}'")
    yield
    shell("nft delete table ip zone")


@contextmanager
def losing_first_packets(port):
    """Each new connection to ``port`` loses its first packet, which TCP resends after a second."""
    rules = f"""table ip loss {{
        set seen {{ typeof ip daddr . tcp sport; flags dynamic; }}
        chain in {{
            type filter hook input priority 0
            ip daddr . tcp sport @seen accept
            tcp dport {port} tcp flags syn add @seen {{ ip daddr . tcp sport }} drop
        }}
    }}"""
    shell(f"nft '{rules}'")
    yield
    shell("nft delete table ip loss")


def add_container(bridge, network):
    shell(f"""
        ip link add name {bridge} up type bridge
        ip address add {network}.1/24 dev {bridge}
        ip netns add {bridge}
        ip link add v{bridge} up master {bridge} type veth peer name eth0 netns {bridge}
        ip -n {bridge} link set eth0 up
        ip -n {bridge} address add {network}.2/24 dev eth0
        ip -n {bridge} route add default via {network}.1
    """)


@contextmanager
def _site(folder):
    add_container("site", SITE.removesuffix(".2"))
    hosts = [f"--host-record=host{n}.site.example,10.8.0.{n}" for n in (1, 2)]
    command = "netns exec site dnsmasq -d -C /dev/null --no-resolv --no-hosts --local=/#/"
    with running(folder, "ip", *command.split(), *hosts) as server:
        server.wait_for_line("started", SOON_S)
        yield


@contextmanager
def _resolved(folder):
    cover(folder, "resolv.conf", "nameserver 127.0.0.53\n")
    cover(folder, "passwd", "root:x:0:0::/:\nsystemd-resolve:x:990:990::/:\n")
    shell("mount -t tmpfs none /etc/systemd; mkdir -p /run/systemd /run/dbus")
    Path("/etc/systemd/resolved.conf").write_text(
        "[Resolve]\nFallbackDNS=\nLLMNR=no\nMulticastDNS=no\n"
    )
    (folder / "bus.xml").write_text(_BUS)
    with running(folder, "dbus-daemon", f"--config-file={folder / 'bus.xml'}", "--nofork"):
        until(Path("/run/dbus/system_bus_socket").exists)
        with running(folder, "systemd-resolved"):
            until(lambda: printed("resolvectl dns"))
            shell(f"resolvectl dns site {SITE}")  # as by DHCP
            for key in ("ExecStart", "ExecStopPost", "ExecStart"):  # with a restart of the unit
                for line in re.findall(f"^{key}=(.*)", LINK_UNIT, re.MULTILINE):
                    subprocess.run(line.split(), check=True)
        with running(folder, "systemd-resolved"):  # as after an upgrade
            yield


@contextmanager
def _dnsmasq(folder, *more):
    cover(folder, "resolv.conf", f"nameserver {BRIDGE}\n")
    site = f"server={SITE}", "rebind-domain-ok=/site.example/"
    with dnsmasq(folder, DNSMASQ, DNSMASQ_AT_BRIDGES, *site, *more) as forwarder:
        forwarder.wait_for_line("started", SOON_S)
        for bridge, network in CONTAINERS.items():
            add_container(bridge, network)
        yield


@contextmanager
def _unbound(folder):
    """It validates, and filters private addresses, which the recipe must undo for its domain."""
    cover(folder, "resolv.conf", "nameserver 127.0.0.1\n")
    site = f"""
    trust-anchor: ". DS 1 8 2 {"0" * 64}"
    private-address: 10.0.0.0/8
    private-domain: site.example
    domain-insecure: site.example
forward-zone:
    name: .
    forward-addr: {SITE}
"""
    (folder / "unbound.conf").write_text(f"{UNBOUND_ALONE}{site}{UNBOUND}\n")
    with running(folder, "unbound", "-d", "-c", folder / "unbound.conf") as unbound:
        unbound.wait_for_line("start of service", SOON_S)
        yield


@contextmanager
def _dnsmasq_beside_unbound(folder):
    (line,) = re.findall("Add the line `(.*?)`", PAGE.read_text())
    with _unbound(folder), _dnsmasq(folder, line):
        yield


@contextmanager
def resolver(folder, name):
    """The machine's resolver, with the guide's recipe. 10.8.0.0/24 is free for servers."""
    recipes = {"systemd-resolved": _resolved, "dnsmasq": _dnsmasq, "unbound": _unbound}
    recipes["dnsmasq unbound"] = _dnsmasq_beside_unbound
    shell("ip route add local 10.8.0.0/24 dev lo")
    with _site(folder), recipes[name](folder):
        yield


if __name__ == "__main__":
    assert os.getpid() == 1, "this changes mounts and links, so it needs namespaces of its own"
    shell("mount -t tmpfs none /run; ip link set lo up")
    _, module, name, place, *more = sys.argv
    getattr(import_module(module), name)(Path(place), *more)
