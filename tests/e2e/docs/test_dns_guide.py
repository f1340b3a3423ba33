"""The guide to DNS on a good day, with real proxies and a resolver."""

from contextlib import ExitStack, closing

from tests.agent.dns.asking import lookup
from tests.e2e.docs.dns_machine import DNSMASQ, FILE, agent, need
from tests.e2e.docs.dns_site import dnsmasq, proxy, served_by, web_server
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock


def test_nginx_haproxy_and_dnsmasq_follow_the_ring(tmp_path):
    need("nginx", "haproxy", "dnsmasq")
    hosts = ["127.1.0.1", "127.1.0.2", "127.1.0.3"]
    with ExitStack() as stack:
        enter = stack.enter_context
        dns, web, forwarder, nginx, haproxy, *_ = enter(closing(PortBlock())).ports
        client = enter(agent(tmp_path, f'{FILE}\nlisten = ["127.0.0.1:{dns}"]', dns)).client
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
