"""DNS from a running agent."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from random import Random

import pytest

from tests.agent.dns.asking import connected, framed, lookup, query, read_frame
from tests.agent.dns.test_bad_input import damaged
from tests.agent.machine import request
from tests.helpers.command import Ran
from trex_paxos.admin.ports import PortBlock

FOUND = ["127.1.0.1"]
LOG_IMPORTS = """
sys.addaudithook(lambda event, of: event == "import" and sys.stderr.write(f"import {of[0]}\\n"))
"""


@pytest.fixture
def port(machine, trex_client):
    trex_client.rings.create("web", prefix="web/")
    trex_client.join("web/1", address="127.1.0.1:80")
    with closing(PortBlock()) as block:
        machine.write("dns", f'[dns]\nlisten = ["127.0.0.1:{block.ports[0]}"]')
        yield block.ports[0]


def start(machine, port):
    machine.start()
    machine.until(lambda: lookup(port, "web.service") == FOUND)


@contextmanager
def repeating(*steps, pause_s=0.0):
    over = threading.Event()

    def repeat(step):
        while not over.wait(pause_s):
            step()

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(repeat, each) for each in steps]
        try:
            yield
        finally:
            over.set()
    for each in running:
        each.result()


def test_status_and_metrics_and_no_late_import(machine, port, trex_client):
    trex_client.rings.create("Web", prefix="Web/")
    trex_client.join("other", address="db.example:80")
    machine.install("logging", LOG_IMPORTS)
    machine.start()
    machine.until(lambda: machine.status()["ring"]["slot"])
    imports = machine.log().count("import dns")
    assert lookup(port, "no.service") == "NXDOMAIN"
    metrics = request(machine.port, "/metrics")[1].decode()
    assert 'trex_dns_answers_total{code="NXDOMAIN"} 1.0' in metrics
    assert "trex_dns_cut_answers_total 0.0" in metrics
    shown = machine.do("status", "--fail-on-warning").out
    assert f"dns: 127.0.0.1:{port}" in shown and "ring Web has no DNS label" in shown
    assert "ring default have host names" in shown and "ring web" not in shown
    with connected(port, socket.SOCK_DGRAM) as sock:
        for seed in range(60):
            sock.send(damaged(Random(seed))[0][:1300])
    assert lookup(port, "default.service", "SRV") == ["1 256 80 db.example."]
    assert machine.log().count("import dns") == imports > 0


def test_without_the_table_no_module_of_dns_is_loaded(machine):
    machine.install("logging", LOG_IMPORTS)
    machine.start()
    machine.until(lambda: request(machine.port, "/readyz")[0] == 200)
    assert machine.status()["dns"] is None
    assert b"trex_dns" not in request(machine.port, "/metrics")[1]
    imports = [each for each in machine.log().splitlines() if each.startswith("import ")]
    assert imports and [each for each in imports if "dns" in each] == []


def test_a_reload_loses_no_query(machine, port):
    def look(*, tcp):
        assert lookup(port, "web.service", tcp=tcp) == FOUND

    patient = "import trex_paxos.agent.dns.port as port\nport.HOLD_S, port.DRAIN_S = 60, 10"
    machine.install("patient", patient)
    start(machine, port)
    with repeating(partial(look, tcp=False), partial(look, tcp=True), pause_s=0.002):
        machine.write("dns", f'[dns]\nlisten = ["127.0.0.1:{port}", "127.0.0.1:{port + 1}"]')
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", port + 1))
            assert "Address already in use" in Ran("agent", "reload").err
        machine.do("reload", "--fail-on-warning")
        assert lookup(port + 1, "web.service") == FOUND
    machine.write("dns", "# nothing")
    assert "has no tables" in Ran("agent", "reload", "--fail-on-warning").err
    assert f"Stopped serving DNS at 127.0.0.1:{port}" in machine.do("reload").err
    with socket.socket(type=socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", port))
    assert "Traceback" not in machine.log()


@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_store", [False, True])
def test_without_voters(machine, port, trex_cluster, has_store):
    machine.write("top", 'store = "store"' if has_store else "# no port")
    start(machine, port)
    trex_cluster.stop(1)
    assert "cannot reach the voters" in Ran("agent", "reload").err
    assert (lookup(port, "web.service"), lookup(port, "no.service")) == (FOUND, "NXDOMAIN")
    machine.process.kill()
    machine.process.wait()
    machine.start()
    assert lookup(port, "key.web.pick") == (FOUND if has_store else "SERVFAIL")
    assert lookup(port, "no.service") == "SERVFAIL"
    assert ("answered from the on-disk store" in Ran("agent", "status").out) == has_store
    if has_store:
        assert "cannot reach the voters" in Ran("agent", "reload").err
    trex_cluster.start()
    machine.until(lambda: lookup(port, "no.service") == "NXDOMAIN")


@pytest.mark.full
def test_a_flood_fails_no_check_and_ends_no_lease(machine, port, trex_client):
    checks = machine.folder / "checks"
    machine.member(
        "app", ttl=5, check_command=f"echo >>{checks}", check_failures=1, check_timeout=3
    )
    start(machine, port)
    machine.wait(app="up")
    before = list(trex_client.members())
    form = query("XXXXXXXXX.web.pick", "SRV").to_wire()
    numbers = count()

    def new_query():
        return form.replace(b"XXXXXXXXX", b"%09d" % next(numbers))

    def pipeline():
        with connected(port) as sock, sock.makefile("rb") as stream:
            sock.sendall(b"".join(framed(new_query()) for _ in range(500)))
            assert all(read_frame(stream) for _ in range(500))

    with (
        connected(port, socket.SOCK_DGRAM) as udp,
        repeating(lambda: udp.send(new_query()), pipeline),
    ):
        machine.until(lambda: checks.stat().st_size > 15)  # three times the lease
        assert list(trex_client.members()) == before  # with leases and slots
        trex_client.join("web/2", address="127.1.0.2:80")
        machine.until(lambda: lookup(port, "web.service", tcp=True) == [*FOUND, "127.1.0.2"])
