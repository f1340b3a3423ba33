"""The guide to DNS, with real proxies and resolvers.

Port 53 and a bridge need a machine of their own. It is made in namespaces without a way out, in
which this file runs as a program.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from tests.command import ROOT
from tests.dashboard.agent.dns.asking import lookup
from tests.e2e.docs.dns_site import PAGE, dnsmasq, proxy, running, served_by, web_server
from tests.readme import blocks
from tests.waiting import SOON_S, until
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child
from trex_paxos.testing import open_cluster_blocking

FILE, CONSUL, AT_BRIDGE = blocks("toml", PAGE)
RESOLVED, DNSMASQ, DNSMASQ_AT_BRIDGE = blocks("ini", PAGE)
DIG, CURL = blocks("sh", PAGE)
BRIDGE = "172.17.0.1"
UNBOUND = """
server:
    username: ""
    chroot: ""
    directory: ""
    pidfile: ""
    use-syslog: no
    module-config: iterator
    do-not-query-localhost: no
    qname-minimisation-strict: yes
    use-caps-for-id: yes
stub-zone:
    name: consul
    stub-addr: 127.0.0.1@8600
forward-zone:
    name: .
    forward-addr: 127.0.0.1@8600
"""


def need(*programs):
    if missing := [each for each in programs if not shutil.which(each)]:
        pytest.skip(f"not on the PATH: {missing}")


@contextmanager
def agent(folder, text, port=8600):
    """A cluster with the ring `web`, and an agent with the file ``text``. Yields a client."""
    with open_cluster_blocking() as cluster, tempfile.TemporaryDirectory() as run_dir:
        client = cluster.client()
        client.rings.create("web", prefix="web/")
        (folder / "dns.toml").write_text(text.replace("/var/lib/trex/", ""))
        command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "agent", "run"]
        command += [folder / "dns.toml", "--run-dir", run_dir, "--config", cluster.config_path]
        child = Child("agent", command, folder / "agent.log", {})
        try:
            child.wait_for_line("agent.run.started", SOON_S)
            until(lambda: lookup(port, "web.service") != "SERVFAIL")
            yield client
        finally:
            child.kill()


def test_nginx_haproxy_and_dnsmasq_follow_the_ring(tmp_path):
    need("nginx", "haproxy", "dnsmasq")
    hosts = ["127.1.0.1", "127.1.0.2", "127.1.0.3"]
    with ExitStack() as stack:
        enter = stack.enter_context
        dns, web, forwarder, nginx, haproxy, *_ = enter(closing(PortBlock())).ports
        client = enter(agent(tmp_path, f'{FILE}\nlisten = ["127.0.0.1:{dns}"]', dns))
        for host in hosts:
            enter(web_server(host, web))
        for host in hosts[:2]:
            client.join(f"web/{host}", address=f"{host}:{web}")
        enter(proxy(tmp_path, "nginx", nginx, dns, web))
        enter(proxy(tmp_path, "haproxy", haproxy, dns, web))
        place = f"port={forwarder}", "listen-address=127.0.0.1", "bind-interfaces"
        child = enter(dnsmasq(tmp_path, DNSMASQ.replace("8600", str(dns)), *place))
        child.wait_for_line("started", SOON_S)

        def wait_for(expected):
            until(lambda: lookup(forwarder, "web.service") == expected)
            until(lambda: {served_by(nginx) for _ in range(20)} == set(expected))
            until(lambda: {served_by(haproxy) for _ in range(20)} == set(expected))

        wait_for(hosts[:2])
        client.join("web/new", address=f"{hosts[2]}:{web}")
        client.leave(f"web/{hosts[0]}")
        wait_for(hosts[1:])
        assert len(lookup(forwarder, "_web._tcp", "SRV", tcp=True)) == 2


@pytest.mark.full
@pytest.mark.parametrize("resolver", ["systemd-resolved", "dnsmasq", "unbound"])
def test_a_machine_with_a_resolver_at_port_53(tmp_path, resolver):
    need(resolver, "unshare", "ip", "dig", "curl")
    # With its own process ids, so that no program outlives the test.
    alone = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.call([*alone, "ip", "link", "add", "docker0", "type", "bridge"]):
        pytest.skip("namespaces with a bridge need root")
    program = [sys.executable, "-m", "tests.e2e.docs.test_dns_guide", tmp_path, resolver]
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


def add_container():
    shell(f"""
        ip link add docker0 up type bridge
        ip address add {BRIDGE}/16 dev docker0
        ip address add 172.18.0.1/16 dev docker0
        ip netns add box
        ip link add outer up master docker0 type veth peer name inner netns box
        ip -n box link set inner up
        ip -n box address add 172.17.0.2/16 dev inner
        ip -n box address add 172.18.0.2/16 dev inner
    """)


def through_resolved(folder):
    cover(folder, "resolv.conf", "nameserver 127.0.0.53\n")
    cover(folder, "passwd", "root:x:0:0::/:\nsystemd-resolve:x:990:990::/:\n")
    shell("mount -t tmpfs none /etc/systemd; mkdir -p /etc/systemd/resolved.conf.d /run/systemd")
    Path("/etc/systemd/resolved.conf").write_text(
        "[Resolve]\nFallbackDNS=\nLLMNR=no\nMulticastDNS=no\n"
    )
    Path(RESOLVED.split()[1]).write_text(RESOLVED)
    add_container()  # a routable link
    with agent(folder, FILE) as client, running(folder, "systemd-resolved") as resolved:
        for host in ("127.1.0.1", "127.1.0.2"):
            with web_server(host, 8000):
                client.join("web/1", address=f"{host}:8000")
                until(
                    lambda host=host: printed(DIG) == printed(CURL) == host,
                    explain=lambda: resolved.output,
                )
                client.leave("web/1")


def from_a_container(folder):
    cover(folder, "resolv.conf", f"nameserver {BRIDGE}\n")
    with agent(folder, AT_BRIDGE) as client, dnsmasq(folder, DNSMASQ, DNSMASQ_AT_BRIDGE):
        add_container()
        client.join("web/1", address=f"{BRIDGE}:8000")
        with web_server(BRIDGE, 8000):
            until(lambda: printed(CURL) == printed(f"ip netns exec box {CURL}") == BRIDGE)
        for way in ("+notcp", "+tcp"):
            dig = f"ip netns exec box {DIG.replace('127.0.0.1', BRIDGE)} {way}"
            assert printed(dig) == BRIDGE
            assert "status: REFUSED" in printed(f"{dig.replace('+short', '')} -b 172.18.0.2")


def through_unbound(folder):
    """It asks for each parent of a name first, in random letter case."""
    (folder / "unbound.conf").write_text(UNBOUND)
    with (
        agent(folder, CONSUL) as client,
        running(folder, "unbound", "-d", "-c", folder / "unbound.conf") as unbound,
    ):
        client.join("web/1", address="127.1.0.1:8000", attributes={"tags": "v1.2"})
        until(lambda: lookup(8600, "web.service.consul.") == ["127.1.0.1"])
        unbound.wait_for_line("start of service", SOON_S)
        for name in ("v1.2.web.service", "_web._tcp.service.dc1", "a.b.web.pick", "7f010001.addr"):
            assert lookup(53, f"{name}.consul.") == ["127.1.0.1"], name


if __name__ == "__main__":
    assert os.getpid() == 1, "this changes mounts and links, so it needs namespaces of its own"
    shell("mount -t tmpfs none /run; ip link set lo up")
    stories = {
        "systemd-resolved": through_resolved,
        "dnsmasq": from_a_container,
        "unbound": through_unbound,
    }
    stories[sys.argv[2]](Path(sys.argv[1]))
