"""The authorisation service of the examples: its README, a crash, and what operators do to it."""

from __future__ import annotations

import ast
import http.client
import itertools
import json
import re
import shutil
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path

import pytest

from tests.helpers import waiting
from tests.helpers.readme import README, blocks, run_block
from trex_paxos import connect_blocking, connect_service_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child
from trex_paxos.testing import check_deterministic

EXAMPLE = README.parent / "examples" / "authorisation"
PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin"
IDS = (1, 2, 3)
SOON_S = 90
PASSWORD = {"password": "correct horse"}


@pytest.fixture
def rights(monkeypatch):
    monkeypatch.syspath_prepend(str(EXAMPLE))
    return import_module("rights").Rights


@pytest.fixture
def ports():
    """The HTTP port of each process. The cluster's own ports follow the last."""
    with closing(PortBlock()) as block:
        yield dict(zip(IDS, block.ports, strict=False))


def lines_about_trex(source):
    """Each line of code that imports TRex, or uses what it gave: the voter and the proxy too."""
    tree = ast.parse(source)
    names, lines = {"opening", "voter", "raises"}, set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom) and "trex" in ast.unparse(node):
            names |= {(each.asname or each.name).partition(".")[0] for each in node.names}
            lines |= set(range(node.lineno, node.end_lineno + 1))
    for node in ast.walk(tree):
        if isinstance(node, ast.Name | ast.Attribute | ast.Call):
            text = ast.unparse(node)
            if re.match(rf"({'|'.join(names)}|app\.state\.rights)\b", text):
                lines |= set(range(node.lineno, node.end_lineno + 1))
    return lines


def test_at_most_15_lines_are_about_trex():
    count = sum(len(lines_about_trex((EXAMPLE / n).read_text())) for n in ("app.py", "rights.py"))
    assert count <= 15
    assert f"have {count} lines about TRex" in (EXAMPLE / "README.md").read_text()


def test_the_class_is_deterministic(rights):
    ann = ("sign_up", "ann", b"salt", b"hash")
    roles = [("grant", "ann", role) for role in ("admin", "editor", "owner")]
    other = ("sign_up", "ann", b"other", b"other")
    check_deterministic(rights, [ann, ann, other, *roles, ("add_token", "ann", "t", 1.5)])


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_the_commands_of_the_readme_print_what_it_shows(tmp_path, ports):
    (tmp_path / "examples").symlink_to(EXAMPLE.parent)
    page = EXAMPLE / "README.md"
    start, use = blocks("sh", page)
    start = start.replace("--format", f"--format --base-port {ports[3] + 1}")
    start = f"trap 'kill -9 $(jobs -p) 2>&- || true' EXIT\n{start}"
    typed = f"{start}\n{{\n{use}\n}} >said".replace("800$id", f"$(({ports[1]} + id - 1))")
    run_block(
        re.sub(r":800(\d)", lambda shown: f":{ports[int(shown[1])]}", typed), tmp_path, PATH=PATH
    )
    said = (tmp_path / "said").read_text()
    repeated = (
        r'\{"detail":"Not available now[^}]*\}'  # curl also prints the answers that it retries
    )
    assert re.sub(repeated, "", said).strip() == blocks("text", page)[0]


class Deployment:
    """The three processes, an operator's shell, and an HTTP client as the README describes it."""

    def __init__(self, folder, ports):
        self.folder, self.ports, self.processes, self.config = folder, ports, {}, None

    def shell(self, commands):
        return run_block(commands, self.folder, PATH=PATH, TREX_CONFIG=str(self.config))

    def insist(self, command):
        """For a command that is refused while a voter is slow to answer, and safe to repeat."""
        self.shell(f"until {command}; do [ $SECONDS -lt {SOON_S} ]; done")

    def create(self, name, options=""):
        self.config = self.folder / name / "cluster.toml"
        self.shell(
            f"trex init {name} --voters 3 --format --base-port {self.ports[3] + 1} {options}"
        )
        self.start(*IDS)

    def start(self, *ids, program="app.py"):
        for each in ids:
            command = [sys.executable, EXAMPLE / program, str(each), str(self.ports[each])]
            log = self.folder / f"{each}.log"
            self.processes[each] = Child(log.stem, command, log, {"TREX_CONFIG": str(self.config)})
        for each in ids:
            self.processes[each].wait_for_line("Uvicorn running", SOON_S)

    def stop(self, *ids):
        for each in ids:
            self.processes[each].terminate(SOON_S)

    def leader(self):
        with connect_blocking(self.config, deadline_s=SOON_S) as client:
            client.get("any")
            return until(lambda: client.status(1).leader)

    def send(self, to, method, path, body=None, token="", key=""):
        """Send a request, and return the connection on which its answer will come."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[to], timeout=SOON_S)
        headers = {
            "Content-Type": "application/json",
            "Idempotency-Key": key or str(uuid.uuid4()),
            "Authorization": f"Bearer {token}",
        }
        try:
            connection.request(method, path, body and json.dumps(body), headers)
        except OSError:
            connection.close()
            raise
        return connection

    def once(self, to, *request, **options):
        """The status and body of the answer, or None if none came."""
        try:
            with closing(self.send(to, *request, **options)) as connection:
                answer = connection.getresponse()
                return answer.status, json.loads(answer.read() or "null")
        except OSError, http.client.HTTPException:
            return None

    def ask(self, *request, at=IDS, key="", **options):
        """Send the same request to one process after the other, until one answers it."""
        key, processes = key or str(uuid.uuid4()), itertools.cycle(at)

        def attempt():
            answer = self.once(next(processes), *request, key=key, **options)
            return answer if answer and answer[0] != 503 else None

        return until(attempt)

    def log_in(self, name, **options):
        status, body = self.ask("POST", f"/users/{name}/tokens", PASSWORD, **options)
        assert status == 201, body
        return body["token"]


until = partial(waiting.until, within_s=SOON_S)


class Visitors:
    """Three clients that add users, each first at its own process. Any wrong answer fails."""

    def __init__(self, site, admin):
        self.site, self.admin = site, admin
        self.numbers, self.tokens = {}, {}
        self._names = itertools.count()

    def visit(self, at):
        name, ask = f"user-{next(self._names)}", self.site.ask
        status, body = ask("POST", f"/users/{name}", PASSWORD, at=at)
        assert status == 201, body
        self.numbers[name] = body["number"]
        token = self.site.log_in(name, at=at)
        assert ask("GET", "/check/editor", token=token, at=at)[0] == 403
        granted = ask("PUT", f"/users/{name}/roles/editor", token=self.admin, at=at)
        assert granted == (200, {"roles": ["editor"]})
        assert ask("GET", "/check/editor", token=token, at=at[::-1]) == (200, {"user": name})
        self.tokens[name] = token

    @contextmanager
    def coming(self):
        """Each client makes a whole visit before the block, and one after it."""
        enough = threading.Event()

        def keep_visiting(at):
            while not enough.is_set():
                self.visit(at)
            self.visit(at)

        orders = [IDS[n:] + IDS[:n] for n in range(3)]
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(self.visit, orders))
            clients = [pool.submit(keep_visiting, at) for at in orders]
            try:
                yield
            finally:
                enough.set()
            for client in clients:
                client.result()

    def assert_each_was_served_once(self, rights):
        assert sorted(self.numbers.values()) == list(range(1, len(self.numbers) + 1))
        with connect_service_blocking(rights, self.site.config, deadline_s=SOON_S) as service:
            for name, number in self.numbers.items():
                user = service.user(name)
                assert (user.number, len(user.tokens)) == (number, 1), name
        for name, token in self.tokens.items():
            assert self.site.ask("GET", "/check/editor", token=token) == (200, {"user": name})


@pytest.fixture
def site(tmp_path, ports):
    site = Deployment(tmp_path, ports)
    yield site
    for process in site.processes.values():
        process.kill()


def kill_the_leader(site, visitors, rights):
    """Two requests are certain to be cut off: both were done, and their client read no answer."""
    key = str(uuid.uuid4())
    with (
        visitors.coming(),
        connect_service_blocking(rights, site.config, deadline_s=SOON_S) as service,
    ):
        leader = site.leader()
        with closing(site.send(leader, "POST", "/users/bob", PASSWORD, key=key)):
            number = until(lambda: service.user("bob")).number
            with closing(site.send(leader, "POST", "/users/bob/tokens", PASSWORD, key=key)):
                until(lambda: service.user("bob").tokens)
                site.processes[leader].kill()
        assert site.ask("POST", "/users/bob", PASSWORD, key=key) == (201, {"number": number})
        assert site.ask("GET", "/check/admin", token=site.log_in("bob", key=key))[0] == 403
        assert site.ask("POST", "/users/bob", PASSWORD)[0] == 409
        assert site.ask("POST", "/users/bob", {"password": "another one"}, key=key)[0] == 409
        visitors.numbers["bob"] = number
    site.start(leader)


def back_up_and_restore(site, visitors):
    site.shell("trex snapshot save auth.backup --deadline 60; trex snapshot verify auth.backup")
    saved = (site.folder / "auth.backup").read_bytes()
    assert b"user-0" in saved
    assert not any(each.encode() in saved for each in (*PASSWORD.values(), visitors.admin))
    site.stop(*IDS)
    shutil.rmtree(site.config.parent)
    site.create("restored", "--seed auth.backup")


def replace_a_disk(site, visitors):
    with visitors.coming():
        site.processes[3].kill()
        shutil.rmtree(site.config.parent / "voter-3")
        site.shell("trex-voter format --id 3 --seed restored/life.seed")
        site.start(3)
        site.insist("trex voters replace 3")
    site.stop(1)  # now the majority needs the new disk
    visitors.visit((3, 2))
    site.start(1)


def revoke_a_certificate(site, visitors):
    check = ("GET", "/check/admin")
    site.shell("trex cert revoke voter-2 --deadline 60")
    until(lambda: site.once(2, *check, token=visitors.admin)[0] == 503)
    site.processes[2].wait_for_line("WARNING:app:.*revoked", SOON_S)
    visitors.visit((2, 3, 1))
    site.shell("trex cert issue --role voter voter-2")
    site.stop(2)
    site.start(2)
    assert site.ask(*check, token=visitors.admin, at=[2]) == (200, {"user": "ann"})


def upgrade(site, visitors):
    with visitors.coming():
        for each in IDS:
            site.stop(each)
            site.start(each, program="app_2.py")
        assert site.once(1, "DELETE", "/token", token=visitors.admin)[0] == 503
        assert site.ask("GET", "/check/admin", token=visitors.admin)[0] == 200
        site.insist("trex upgrade raise")
    assert site.ask("DELETE", "/token", token=visitors.admin) == (204, None)
    for each in IDS:
        assert site.ask("GET", "/check/admin", token=visitors.admin, at=[each])[0] == 401


def test_no_request_is_lost_or_done_twice_in_a_crash_or_by_what_operators_do(site, rights):
    site.create("auth")
    assert site.ask("POST", "/users/ann", PASSWORD) == (201, {"number": 1})
    site.shell("trex call grant ann admin --deadline 60")
    visitors = Visitors(site, site.log_in("ann"))
    visitors.numbers["ann"] = 1
    assert site.ask("POST", "/users/ann/tokens", {"password": "another one"})[0] == 401
    assert site.ask("POST", "/users/nobody/tokens", PASSWORD)[0] == 401
    assert site.ask("GET", "/check/admin", token="ann.invented")[0] == 401
    assert site.ask("PUT", "/users/nobody/roles/editor", token=visitors.admin)[0] == 404

    kill_the_leader(site, visitors, rights)
    visitors.assert_each_was_served_once(rights)
    assert site.ask("PUT", "/users/user-0/roles/admin", token=visitors.tokens["user-0"])[0] == 403

    back_up_and_restore(site, visitors)
    replace_a_disk(site, visitors)
    revoke_a_certificate(site, visitors)
    upgrade(site, visitors)
    visitors.assert_each_was_served_once(rights)
