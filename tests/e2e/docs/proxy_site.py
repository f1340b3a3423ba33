"""The processes of the guide to proxies, started by its own commands. A benchmark uses them too."""

from __future__ import annotations

import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from tests.e2e.docs.manual import BIN
from tests.e2e.harness import wait_for_leader
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

PAGE = README.parent / "docs" / "proxies.md"
RING, SERVER, NGINX_COMMANDS, HAPROXY_COMMANDS, TRAEFIK_COMMANDS, SETTINGS_COMMANDS, _ = (
    block.replace("\\\n", "").splitlines() for block in blocks("sh", PAGE)
)
NGINX_TEMPLATE, HAPROXY_TEMPLATE, TRAEFIK_TEMPLATE, SETTINGS_TEMPLATE = (
    block + "\n" for block in blocks("jinja", PAGE)
)
NUMBERS = range(1, 6)
RELOADED = "render.then.succeeded"
PROXIED = "through-the-proxy"
"""Tells a request from a check in a server's log."""
CLIENTS = 2
PAUSE_S = 0.02


class Proxy(NamedTuple):
    file: str
    template: str
    commands: list[str]
    retries_on: str
    retries_off: str


PROXIES = {
    "nginx": Proxy(
        file="nginx.conf",
        template=NGINX_TEMPLATE,
        commands=NGINX_COMMANDS,
        retries_on="proxy_next_upstream error timeout;",
        retries_off="proxy_next_upstream off;",
    ),
    "haproxy": Proxy(
        file="haproxy.cfg",
        template=HAPROXY_TEMPLATE,
        commands=HAPROXY_COMMANDS,
        retries_on="retries 5\n    option redispatch 1",
        retries_off="retries 0",
    ),
}


class Answer(NamedTuple):
    status: int | str
    at_s: float


def with_ports(text, ports):
    """``text`` with free ports in place of those of the guide."""
    return re.sub(r"\b800(\d)\b", lambda found: str(ports[int(found[1])]), text)


class Site:
    """A reader's folder and processes. A server is known by its number."""

    def __init__(self, folder, cluster, ports, stack):
        self.folder = folder
        self.cluster = cluster
        self.ports = ports
        self.servers = {}
        self.holders = {}
        self.render = None
        self._stack = stack

    def type(self, line):
        """Run a line of the guide. Unless the line ends with &, wait for its success."""
        command = with_ports(line, self.ports).removesuffix(" &")
        shell = ["/bin/sh", "-c", f'cd "$0" && exec {command}', self.folder]
        environment = self.cluster.environment | {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "TREX_DEADLINE": str(SOON_S),
        }
        child = Child(command, shell, self.folder / "all.log", environment)
        is_proxy = command.split()[0] in PROXIES  # a kill would leave the proxy's workers behind
        self._stack.callback(child.terminate if is_proxy else child.kill)
        if not line.endswith("&"):
            assert child.wait(SOON_S) == 0, child.output
        return child

    def _type_for(self, number, line):
        return self.type(line.replace("8001", f"800{number}").replace("web/1", f"web/{number}"))

    def start_server(self, number):
        self.servers[number] = self._type_for(number, SERVER[0])

    def start_holder(self, number):
        self.holders[number] = self._type_for(number, SERVER[1])

    def start_all(self, proxy, client):
        """Start five servers behind ``proxy``. Its retries are off, since they hide failures."""
        assert proxy.retries_on in proxy.template
        template = proxy.template.replace(proxy.retries_on, proxy.retries_off)
        (self.folder / f"{proxy.file}.j2").write_text(with_ports(template, self.ports))
        self.type(*RING)
        *first, last = NUMBERS
        for number in first:
            self.start_server(number)
            self.start_holder(number)
        until(lambda: all(state_of(client, number) == "up" for number in first))
        write_once, start_proxy, follow = proxy.commands
        self.type(write_once)
        process = self.type(start_proxy)
        until(lambda: self.ask() == 200, explain=lambda: process.output)
        self.render = self.type(follow)
        # The reload for the last server shows that `trex render` follows.
        self.start_server(last)
        self.start_holder(last)
        self.render.wait_for_line(RELOADED, SOON_S)

    def wait_for_request(self, number):
        self.servers[number].wait_for_line(PROXIED, SOON_S)

    def restart_each(self):
        """Restart one server after the other, as the guide says. Needs steady requests."""
        for number in NUMBERS:
            self.wait_for_request(number)
        for number in NUMBERS:
            assert self.holders[number].terminate(SOON_S) == 0
            self.servers[number].kill()
            self.start_holder(number)
            self.start_server(number)
            self.wait_for_request(number)

    @property
    def reloads(self):
        return self.render.output.count(RELOADED)

    def ask(self):
        """The status of one request on a new connection, or its error."""
        with closing(HTTPConnection("127.0.0.1", self.ports[0], timeout=SOON_S)) as connection:
            try:
                connection.request("GET", f"/?{PROXIED}")
                response = connection.getresponse()
                response.read()
            except (OSError, HTTPException) as error:
                return repr(error)
            return response.status

    @contextmanager
    def steady_requests(self):
        """Send requests during the block. Yields the growing list of answers."""
        answers, ended = [], threading.Event()

        def send():
            while not ended.wait(PAUSE_S):
                answers.append(Answer(self.ask(), time.monotonic()))

        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(send) for _ in range(CLIENTS)]
            try:
                yield answers
            finally:
                ended.set()
        for each in clients:
            each.result()


def state_of(client, number):
    member = client.member(f"web/{number}")
    return member and member.state


def failed(answers):
    return [each for each in answers if each.status != 200]


@contextmanager
def open_site(folder, voters=1):
    with (
        LocalCluster(folder / "cluster", voters) as cluster,
        closing(PortBlock()) as block,
        ExitStack() as stack,
    ):
        cluster.start_voters()
        wait_for_leader(cluster)
        (folder / "site").mkdir()
        yield Site(folder / "site", cluster, block.ports, stack)
