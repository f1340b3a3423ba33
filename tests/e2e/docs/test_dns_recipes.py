"""Each recipe of the guide to DNS on each bad day, with the real programs.

The days are a crashed server, a dead zone, packet loss, an empty ring, and an agent that reloads,
freezes or answers SERVFAIL. Each story runs on a machine of its own.
"""

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from tests.agent.dns.asking import lookup
from tests.e2e.docs.dns_machine import (
    AT_BRIDGE,
    AT_LINK,
    BRIDGE,
    CONSUL,
    CONTAINERS,
    CURL,
    DIG,
    FILE,
    UNBOUND_ALONE,
    add_container,
    agent,
    dead,
    losing_first_packets,
    need,
    on_own_machine,
    printed,
    resolver,
)
from tests.e2e.docs.dns_site import (
    HAPROXY_RECIPE,
    NGINX_RECIPE,
    PRIMARY_RECIPE,
    proxy_with,
    running,
    served_by,
    web_server,
)
from tests.e2e.docs.proxy_site import HAPROXY_TEMPLATE, NGINX_TEMPLATE
from tests.helpers.command import trex as run_trex
from tests.helpers.waiting import SOON_S, until
from trex_paxos.testing import open_cluster_blocking

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]
NGINX, HAPROXY, PRIMARY, CONTROL = 8080, 8081, 8082, 8083
HOSTS = [f"127.1.0.{number}" for number in range(1, 7)]


def served(port, count=30):
    """Who answers ``count`` requests that are sent at once. "" stands for a failure."""
    with ThreadPoolExecutor(count) as pool:
        return set(pool.map(partial(served_by, timeout_s=SOON_S), [port] * count))


def start_proxy(stack, folder, port, name, recipe):
    (folder / str(port)).mkdir()
    text = recipe.replace(":8080", f":{port}")
    return stack.enter_context(proxy_with(folder / str(port), name, text))


def start_servers(stack, hosts):
    """Closing the result for a host crashes its server."""
    servers = {host: stack.enter_context(ExitStack()) for host in hosts}
    for host, server in servers.items():
        server.enter_context(web_server(host, 8000))
    return servers


def during_a_reload(trex, ask):
    """All results of ``ask``, which is called without a pause."""
    with ThreadPoolExecutor(1) as pool:
        reload, results = pool.submit(trex.tell, "reload"), set()
        while not reload.done():
            results |= ask()
        reload.result()
    return results | ask()


def servers_fail_behind_proxies(folder):
    """The members have no lease and no check, so DNS never drops one."""
    with agent(folder, FILE) as trex, ExitStack() as stack:
        servers = start_servers(stack, HOSTS)
        for host in HOSTS:
            trex.client.join(f"web/{host}", address=f"{host}:8000")
        start_proxy(stack, folder, NGINX, "nginx", NGINX_RECIPE)
        start_proxy(stack, folder, HAPROXY, "haproxy", HAPROXY_RECIPE)

        def wait_for(hosts):
            until(lambda: served(NGINX) == served(HAPROXY) == set(hosts))

        wait_for(HOSTS)
        with losing_first_packets(8000):
            assert served(HAPROXY) | served(NGINX) <= set(HOSTS)
        with dead(*HOSTS[:3]):
            assert served(HAPROXY) | served(NGINX) <= set(HOSTS[3:])
        wait_for(HOSTS)
        servers[HOSTS[0]].close()
        assert served(HAPROXY) | served(NGINX) <= set(HOSTS[1:])


def agent_fails_behind_proxies(folder):
    (host,) = hosts = {HOSTS[0]}
    with agent(folder, FILE) as trex, ExitStack() as stack:
        start_servers(stack, hosts)
        trex.client.join("web/1", address=f"{host}:8000")
        start_proxy(stack, folder, NGINX, "nginx", NGINX_RECIPE)
        start_proxy(stack, folder, HAPROXY, "haproxy", HAPROXY_RECIPE)
        start_proxy(stack, folder, PRIMARY, "haproxy", PRIMARY_RECIPE)
        # When this one has lost its servers, the trouble has outlasted HAProxy's default times.
        start_proxy(stack, folder, CONTROL, "haproxy", re.sub("hold .*", "", HAPROXY_RECIPE))
        ports = NGINX, HAPROXY, PRIMARY, CONTROL

        def by_all():
            return {served_by(port, SOON_S) for port in ports}

        def check_that_only_the_usual_haproxy_serves():
            until(lambda: not served_by(PRIMARY))
            assert served_by(CONTROL), "the recipe for a primary is no quicker than the default"
            until(lambda: not served_by(CONTROL), every_s=0.5)
            assert (served(HAPROXY), served(NGINX)) == (hosts, {""})

        until(lambda: by_all() == hosts)
        with losing_first_packets(8000):
            assert by_all() == hosts
        assert during_a_reload(trex, by_all) == hosts
        for trouble in (trex.frozen, trex.answering_servfail):
            with trouble():
                check_that_only_the_usual_haproxy_serves()
            until(lambda: by_all() == hosts)
        trex.client.leave("web/1")
        check_that_only_the_usual_haproxy_serves()


def a_primary_changes(folder):
    old, new = HOSTS[:2]
    tables = "".join(
        f"""
        [members.db{host[-1]}]
        id = "web/{host}"
        address = "{host}:8000"
        strict = true
        check_command = "test -e {host}"
        check_failures = 1
        check_timeout = "30s"
        """
        for host in (old, new)
    )
    # So only the demotion can end an idle connection.
    recipe = PRIMARY_RECIPE.replace("retries", "timeout client 1h\ntimeout server 1h\nretries")
    (folder / old).touch()
    with agent(folder, FILE + tables), ExitStack() as stack:
        servers = start_servers(stack, (old, new))
        start_proxy(stack, folder, PRIMARY, "haproxy", recipe)
        until(lambda: served(PRIMARY) == {old})
        with socket.create_connection(("127.0.0.1", PRIMARY), SOON_S) as connection:
            assert served_by(PRIMARY) == old
            (folder / old).unlink()
            assert connection.recv(1) == b""
        assert served(PRIMARY) == {""}

        (folder / new).touch()
        until(lambda: served(PRIMARY) == {new})
        with dead(new):
            assert served(PRIMARY) == {""}
        until(lambda: served(PRIMARY) == {new})
        servers[new].close()
        assert served(PRIMARY) == {""}
        (folder / new).rename(folder / old)
        until(lambda: served(PRIMARY) == {old})


def servers_fail_behind_rendered_files(folder):
    """The templates of the guide to proxies, which use no DNS."""
    hosts = HOSTS[:3]
    with open_cluster_blocking() as cluster, ExitStack() as stack:
        servers, client = start_servers(stack, hosts), cluster.client()
        client.rings.create("web", prefix="web/")
        for host in hosts:
            client.join(f"web/{host}", address=f"{host}:8000")
        for name, port, text in (
            ("nginx", NGINX, "daemon off;" + NGINX_TEMPLATE),
            ("haproxy", HAPROXY, HAPROXY_TEMPLATE),
        ):
            template, file = folder / f"{name}.j2", folder / f"{name}.conf"
            template.write_text(text.replace(":8000", f":{port}"))
            ran = run_trex(
                "render", template, "--to", file, "--once", "--config", cluster.config_path
            )
            assert ran.returncode == 0, ran.stderr
            words = ["-p", folder, "-e", "stderr", "-c"] if name == "nginx" else ["-db", "-f"]
            stack.enter_context(running(folder, name, *words, file))

        until(lambda: served(NGINX) == served(HAPROXY) == set(hosts))
        with losing_first_packets(8000):
            assert served(HAPROXY) | served(NGINX) <= set(hosts)
        with dead(*hosts):
            assert served(NGINX) == {""}
        assert served(NGINX) <= set(hosts), "nginx still avoids all servers after the loss"
        with dead(hosts[0]):
            assert {served_by(port, SOON_S) for port in [NGINX, HAPROXY] * 3} <= set(hosts[1:])
        servers[hosts[0]].close()
        assert {served_by(port, SOON_S) for port in [NGINX, HAPROXY] * 3} <= set(hosts[1:])


@pytest.mark.parametrize(
    "story",
    [
        servers_fail_behind_proxies,
        agent_fails_behind_proxies,
        a_primary_changes,
        servers_fail_behind_rendered_files,
    ],
)
def test_proxies(tmp_path, story):
    need("nginx", "haproxy")
    on_own_machine(story, tmp_path)


def addresses(name, place="", timeout_s=30):
    """What the C library finds, on the machine or in the container ``place``. Its default of 5 s
    is too short for a reload on a busy machine."""
    enter = f"ip netns exec {place}" if place else ""
    options = f"env RES_OPTIONS=timeout:{timeout_s}"
    lines = printed(f"{enter} {options} getent ahostsv4 {name}").splitlines()
    return frozenset(line.split()[0] for line in lines)


def bad_days_behind(folder, name):
    hosts = [f"10.8.0.{number}" for number in (1, 2, 3)]
    tables = "".join(
        f"""
        [members.web{host[-1]}]
        id = "web/{host}"
        address = "{host}:8000"
        check = "http://{host}:8000/"
        check_timeout = "5s"
        ttl = "20s"
        strict = true
        """
        for host in hosts
    )
    places = ["", *CONTAINERS] if "dnsmasq" in name else [""]
    file = FILE.replace("[dns]", AT_LINK) if name == "systemd-resolved" else FILE

    def found():
        return {addresses("web.service.trex.internal", place) for place in places}

    def wait_for(expected):
        until(lambda: found() == {frozenset(expected)}, explain=found)

    def check_that_other_names_are_found():
        assert all(addresses("host1.site.example", place) == {hosts[0]} for place in places)
        assert "NXDOMAIN" in printed("dig +tries=1 none.site.example")

    with resolver(folder, name), ExitStack() as stack:
        servers = start_servers(stack, hosts)
        trex = stack.enter_context(agent(folder, file + tables))
        wait_for(hosts)
        with losing_first_packets(8000):
            assert printed(CURL) in hosts
        assert sorted(printed(DIG).split()) == hosts
        assert printed(CURL) in hosts
        assert all(printed(f"ip netns exec {place} {CURL}") in hosts for place in places[1:])
        assert addresses("user_4-2.x.web.pick.trex.internal")
        assert not addresses("user:42.web.pick.trex.internal")
        assert during_a_reload(trex, found) == {frozenset(hosts)}

        with trex.frozen():
            check_that_other_names_are_found()
            assert not addresses("web.service.trex.internal", timeout_s=5)
        wait_for(hosts)
        with trex.answering_servfail():
            check_that_other_names_are_found()
            wait_for([])
        wait_for(hosts)

        with dead(*hosts[:2]):
            wait_for(hosts[2:])
        wait_for(hosts)
        servers[hosts[0]].close()
        wait_for(hosts[1:])
        trex.tell("unlist")
        wait_for([])
        trex.tell("relist")
        wait_for(hosts[1:])


@pytest.mark.parametrize("name", ["systemd-resolved", "dnsmasq", "unbound", "dnsmasq unbound"])
def test_resolvers(tmp_path, name):
    helpers = ["resolvectl", "dbus-daemon"] if name == "systemd-resolved" else []
    need(*name.split(), "dnsmasq", *helpers)
    on_own_machine(bad_days_behind, tmp_path, name)


def containers_ask_the_agent(folder):
    with agent(folder, AT_BRIDGE) as trex:
        for bridge, network in {**CONTAINERS, "other": "10.7.0"}.items():
            add_container(bridge, network)
        trex.client.join("web/1", address="10.8.0.1:8000")
        until(lambda: printed(DIG))
        for way in ("+notcp", "+tcp"):
            dig = f"{DIG.replace('127.0.0.1', BRIDGE)} {way}"
            assert {printed(f"ip netns exec {each} {dig}") for each in CONTAINERS} == {"10.8.0.1"}
            assert "status: REFUSED" in printed(f"ip netns exec other {dig.replace('+short', '')}")


def test_containers_of_every_network_may_ask_the_agent(tmp_path):
    on_own_machine(containers_ask_the_agent, tmp_path)


def host_names_behind_unbound(folder):
    hosts = {"10.8.0.1", "10.8.0.2"}
    with resolver(folder, "unbound"), agent(folder, FILE) as trex, ExitStack() as stack:
        for number in (1, 2):
            trex.client.join(f"web/{number}", address=f"host{number}.site.example:8000")
        until(lambda: len(lookup(8600, "web.service", "SRV")) == 2)
        for name in ("_web._tcp", "_web._tcp.service", "web.service"):
            lookup(53, name)  # an alias in the cache must not hide SRV
            assert lookup(53, name, "SRV") == lookup(8600, name, "SRV"), name
        (picked,) = addresses("web.pick.trex.internal")
        assert picked in hosts

        start_servers(stack, hosts)
        start_proxy(stack, folder, NGINX, "nginx", NGINX_RECIPE.replace(":8600", ":53"))
        recipe = HAPROXY_RECIPE.replace("127.0.0.1:8600", "tcp@127.0.0.1:53")
        start_proxy(stack, folder, HAPROXY, "haproxy", recipe)
        until(lambda: served(HAPROXY) == hosts)
        assert served(NGINX) <= hosts


def parents_first(folder):
    """With a stub zone, unbound asks for each parent of a name first, in random letter case."""
    (folder / "unbound.conf").write_text(f"""{UNBOUND_ALONE}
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
    """)
    with (
        agent(folder, CONSUL) as trex,
        running(folder, "unbound", "-d", "-c", folder / "unbound.conf") as unbound,
    ):
        trex.client.join("web/1", address="127.1.0.1:8000", attributes={"tags": "v1.2"})
        until(lambda: lookup(8600, "web.service.consul.") == ["127.1.0.1"])
        unbound.wait_for_line("start of service", SOON_S)
        for name in ("v1.2.web.service", "_web._tcp.service.dc1", "a.b.web.pick", "7f010001.addr"):
            assert lookup(53, f"{name}.consul.") == ["127.1.0.1"], name

        trex.client.leave("web/1")
        trex.client.join("web/2", address="host.example:8000")
        name, records = "_web._tcp.service.consul.", ["1 256 8000 host.example."]
        until(lambda: lookup(8600, name, "SRV") == records)
        assert lookup(53, name, "SRV") == records


@pytest.mark.parametrize("story", [host_names_behind_unbound, parents_first])
def test_unbound(tmp_path, story):
    need("unbound", "dnsmasq", "nginx", "haproxy")
    on_own_machine(story, tmp_path)
