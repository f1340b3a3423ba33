"""A machine for tests: an installation of TRex, its agent, servers, and steady requests."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock


def request(port, path, method="GET", link=None, **options):
    """The status and the body of one request, without a retry."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=SOON_S)) as new:
        link = link or new
        link.request(method, path, **options)
        response = link.getresponse()
        return response.status, response.read()


class _Hello(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"hello")

    def log_message(self, *_):
        pass


class Server:
    """An application's server."""

    def __init__(self, port):
        self.port = port
        self.start()

    def start(self):
        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), _Hello)
        threading.Thread(target=self._server.serve_forever, args=(0.02,)).start()

    def stop(self):
        self._server.shutdown()
        self._server.server_close()


class Machine:
    def __init__(self, folder: Path, stack: ExitStack):
        self.folder, self._stack = folder, stack
        self._ports = iter(stack.enter_context(closing(PortBlock())).ports)
        self.port = next(self._ports)
        self.files = folder / "agent.d"
        self.files.mkdir()
        self.write("top", f'http = "127.0.0.1:{self.port}"')
        self.install("first")

    def install(self, name, code=""):
        """Switch a link to a new installation, whose program runs ``code`` first."""
        program = self.folder / name / "trex"
        program.parent.mkdir()
        main = "from trex_paxos.commands import trex\ntrex()"
        program.write_text(f"#!{sys.executable}\nimport sys\n{code}\n{main}\n")
        program.chmod(0o755)
        (self.folder / "opt").unlink(missing_ok=True)
        (self.folder / "opt").symlink_to(name)

    def write(self, name, text):
        (self.files / f"{name}.toml").write_text(text)

    def member(self, name, **keys):
        keys = {"id": name, "ttl": 60, "linger": 0} | keys
        lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
        self.write(name, "\n".join([f"[members.{name}]", *lines]))

    def server(self, name, **keys):
        server = Server(next(self._ports))
        self._stack.callback(server.stop)
        address = f"127.0.0.1:{server.port}"
        self.member(name, address=address, check=f"http://{address}", check_timeout=60, **keys)
        return server

    def start(self, *flags):
        with (self.folder / "log").open("a") as log:
            command = [self.folder / "opt/trex", "agent", "run", self.files, *flags]
            self.process = self._stack.enter_context(subprocess.Popen(command, stderr=log))
        self._stack.callback(self.process.kill)
        self.until(lambda: self.process.poll() or Ran("agent", "status").code == 0)

    def log(self):
        return (self.folder / "log").read_text()

    def until(self, look):
        return until(look, explain=self.log)

    def do(self, *words):
        ran = Ran("agent", *words)
        assert ran.code == 0, ran.err + self.log()
        return ran

    def status(self):
        return self.do("status", "--json").rows

    def row(self, name):
        status = self.status()
        return next(each for each in status["members"] + status["files"] if each["name"] == name)

    def wait(self, **states):
        self.until(lambda: all(self.row(name)["state"] == states[name] for name in states))

    @contextmanager
    def steady_requests(self, ring="default"):
        """Two routers pick and ask servers, one on a kept connection. No request may fail. Yields a
        function that waits for some more requests."""
        over, counts = threading.Event(), [0, 0]
        pick = f"/v1/ring/pick?ring={ring}&key="

        def route(number, link):
            while not over.wait(0.01):
                status, body = request(self.port, f"{pick}{counts[number]}", link=link)
                assert status == 200, body
                port = int(json.loads(body)["address"].split(":")[1])
                assert request(port, "/") == (200, b"hello")
                counts[number] += 1

        def more():
            wanted = [count + 15 for count in counts]
            for number, router in enumerate(routers):
                until(lambda n=number, r=router: r.done() or counts[n] >= wanted[n])

        self.until(lambda: request(self.port, f"{pick}a")[0] == 200)
        kept = HTTPConnection("127.0.0.1", self.port, timeout=SOON_S)
        with closing(kept), ThreadPoolExecutor() as pool:
            routers = [pool.submit(route, 0, None), pool.submit(route, 1, kept)]
            try:
                more()
                yield more
                more()
            finally:
                over.set()
        for router in routers:
            router.result()
