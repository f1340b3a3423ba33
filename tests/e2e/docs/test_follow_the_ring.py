"""The guide to following the ring, as it is printed, with each row of "What happens when"."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import httpx
import pytest

from tests.e2e.docs.test_workers import SOON_S, start  # noqa: F401 - a fixture
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.listeners import BlockingListener

PAGE = README.parent / "examples" / "follow_ring" / "README.md"
APP = README.parent / "examples" / "follow_ring" / "app.py"
CLUSTER, MACHINES, REQUESTS, GUNICORN, OTHER_SERVER = blocks("sh", PAGE)
COMMANDS = dict(enumerate([*MACHINES.splitlines(), GUNICORN, OTHER_SERVER], start=1))
USERS = [f"user {number}/&" for number in range(30)]
LEASE_S = 10
DATABASE = """
import pathlib, time

def load(user):
    if user == "slow":
        slow = pathlib.Path("slow")
        slow.touch()
        while slow.exists():
            time.sleep(0.05)
    return pathlib.Path("value").read_text()
"""
WSGI = """
import json, urllib.parse
import database, ring_hooks

def app(environ, start_response):
    user = dict(urllib.parse.parse_qsl(environ["QUERY_STRING"])).get("user", "")
    picked = ring_hooks.pick(user)
    answer = {"profile": ring_hooks.cached(user, database.load), "machine": picked and picked.id}
    start_response("200 OK", [])
    return [json.dumps(answer).encode()]
"""


class Fleet:
    """The guide's processes. A machine is known by its number."""

    def __init__(self, folder, start_process, ports, http):
        self.folder = folder
        self.machines = {}
        self.voters = None
        self.listener = None
        self._start_process = start_process
        self._ports = ports
        self._http = http

    def background(self, text):
        text = re.sub(r"\b800(\d)", lambda found: str(self._ports[int(found[1])]), text)
        return self._start_process("bash", "-e", "-c", text, TREX_CONFIG="cluster/cluster.toml")

    def shell(self, text):
        child = self.background(text)
        assert child.wait(SOON_S) == 0, child.output
        return child.output

    def start(self, number):
        self.machines[number] = self.background("exec env " + COMMANDS[number].removesuffix(" &"))

    def workers(self, number):
        pattern = r"(?:Started server process \[|Booting worker with pid: )(\d+)"
        return [int(pid) for pid in re.findall(pattern, self.machines[number].output)]

    def member(self, number):
        return self.listener.state.members.get(f"app-{number}")

    def wait(self, number, condition):
        """Wait until a machine is "up", or is down for the reason ``condition``."""

        def is_reached():
            member = self.member(number)
            return member and (marks_of(member).down or "up") == condition

        until(is_reached, SOON_S)

    def is_listening(self, number):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._ports[number])) == 0

    def ask(self, number, user, **more):
        url = f"http://127.0.0.1:{self._ports[number]}/profile"
        return self._http.get(url, params={"user": user, **more}).raise_for_status().json()

    def picks(self):
        return [self.listener.pick(user).id for user in USERS]

    def users_of(self, number):
        return [user for user in USERS if self.listener.pick(user).id == f"app-{number}"]

    def values_at(self, number):
        return {self.ask(number, user, forwarded=True)["profile"] for user in self.users_of(number)}

    def wait_routed(self, *numbers):
        """Wait until the first of these machines routes as ``pick`` does, to exactly these."""

        def is_routed():
            picks = self.picks()
            if set(picks) != {f"app-{number}" for number in numbers}:
                return False
            return [self.ask(numbers[0], user)["machine"] for user in USERS] == picks

        until(is_routed)

    def store(self, value):
        (self.folder / "value").write_text(value)


@pytest.fixture
def fleet(tmp_path, start):  # noqa: F811
    load = 'await __import__("asyncio").to_thread(__import__("database").load, user)'
    (tmp_path / "app.py").write_text(APP.read_text().replace('f"the profile of {user}"', load))
    shutil.copy(APP.with_name("ring_hooks.py"), tmp_path)
    (tmp_path / "wsgi.py").write_text(WSGI)
    (tmp_path / "database.py").write_text(DATABASE)
    with (
        closing(PortBlock()) as block,
        httpx.Client(timeout=SOON_S, trust_env=False, headers={"Connection": "close"}) as http,
    ):
        fleet = Fleet(tmp_path, start, block.ports, http)
        fleet.store("first")
        fleet.voters = fleet.background(f"{CLUSTER}\necho all set\nwait")
        fleet.voters.wait_for_line("^all set", SOON_S)
        with BlockingListener(tmp_path / "cluster" / "cluster.toml", name="test") as fleet.listener:
            fleet.listener.wait_ready(SOON_S)
            yield fleet


@contextmanager
def paused(*pids):
    """A negative number is a group of processes."""

    def send(number):
        for pid in pids:
            with suppress(ProcessLookupError):  # a worker that was replaced
                os.kill(pid, number)

    send(signal.SIGSTOP)
    yield
    send(signal.SIGCONT)


def stop_during_a_slow_request(fleet, number):
    machine, slow = fleet.machines[number], fleet.folder / "slow"
    with ThreadPoolExecutor(1) as threads:
        request = threads.submit(fleet.ask, number, "slow", forwarded=True)
        until(slow.exists)
        machine.send(signal.SIGTERM)
        fleet.wait(number, "stopped")
        assert fleet.ask(number, "late", forwarded=True)["profile"]
        machine.wait_for_line("Shutting down|Handling signal: term", SOON_S)
        slow.unlink()
        assert request.result()["profile"]
    assert machine.wait(SOON_S) == 0 and "Traceback" not in machine.output, machine.output


def machines_start(fleet):
    for number in (1, 2, 3):
        fleet.start(number)
    for number in (1, 2, 3):
        fleet.wait(number, "up")
        assert fleet.ask(number, "early", forwarded=True)["machine"] == f"app-{number}"
    fleet.wait_routed(1, 2, 3)
    said = fleet.shell(REQUESTS)
    assert len(set(re.findall(r'"machine":"(.*?)"', said))) == 1, said
    assert "To even them out" not in said


def parent_gets_sigterm(fleet):
    before, joined = fleet.picks(), fleet.member(3).joined_slot
    stop_during_a_slow_request(fleet, 3)
    fleet.wait_routed(1, 2)
    assert all(old in (new, "app-3") for old, new in zip(before, fleet.picks(), strict=True))
    fleet.start(3)
    fleet.wait_routed(1, 2, 3)
    assert (fleet.picks(), fleet.member(3).joined_slot) == (before, joined)


def all_processes_get_a_signal(fleet):
    os.killpg(fleet.machines[3].pid, signal.SIGINT)
    fleet.wait(3, "stopped")
    assert fleet.machines[3].wait(SOON_S) == 0


def drained_machine_restarts(fleet):
    fleet.shell("trex members drain app-3")
    fleet.start(3)
    fleet.wait(3, "up")
    fleet.wait_routed(1, 2)
    fleet.shell("trex members drain app-3 --undo")
    fleet.wait_routed(1, 2, 3)


def worker_dies(fleet):
    until(lambda: fleet.machines[1].output.count("startup complete") >= 2)
    member, workers = fleet.member(1), fleet.workers(1)
    os.kill(workers[-1], signal.SIGKILL)
    until(lambda: len(fleet.workers(1)) > len(workers))
    assert fleet.member(1) == member


def workers_hang(fleet):
    pid = fleet.machines[2].pid
    with paused(-pid):
        os.kill(pid, signal.SIGCONT)  # only the parent runs, and renews the lease
        fleet.wait(2, "failing")
        fleet.wait_routed(1, 3)
    fleet.wait_routed(1, 2, 3)


def machine_returns(fleet, number=2):
    assert fleet.values_at(number) == {"first"}
    with paused(-fleet.machines[number].pid):
        fleet.wait(number, "silent")
        fleet.store("second")
    fleet.wait(number, "up")
    until(lambda: all(fleet.values_at(number) == {"second"} for _ in range(3)))


def most_machines_are_silent(fleet):
    before = fleet.picks()
    with paused(fleet.machines[2].pid, fleet.machines[3].pid):  # their workers serve on
        fleet.wait(2, "silent")
        fleet.wait(3, "silent")
        fleet.wait_routed(1, 2, 3)
        assert fleet.picks() == before
        fleet.shell("trex members leave --silent")
        fleet.wait_routed(1)
    fleet.wait_routed(1, 2, 3)


def machine_dies(fleet):
    users = fleet.users_of(3)
    os.killpg(fleet.machines[3].pid, signal.SIGKILL)
    assert fleet.ask(1, users[0])["machine"] != "app-3"
    fleet.wait(3, "silent")
    fleet.wait_routed(1, 2)


def voters_go_away_and_a_machine_starts(fleet):
    before = fleet.member(1), fleet.member(2)
    cached = fleet.values_at(1)
    with paused(-fleet.voters.pid):
        fleet.start(3)
        until(lambda: fleet.is_listening(3), SOON_S)  # uvicorn's "startup complete" comes earlier
        assert fleet.ask(3, "early")["profile"]
        until(lambda: fleet.listener.status.age_s > LEASE_S + 2)
        fleet.wait_routed(1, 2)
        fleet.store("third")
    fleet.wait_routed(1, 2, 3)
    assert (fleet.member(1), fleet.member(2)) == before, "so the stamps are the same"
    until(lambda: fleet.values_at(1) & cached)  # the kernel chooses the worker


ROWS = {
    "a machine starts": machines_start,
    "the parent gets SIGTERM": parent_gets_sigterm,
    "all processes get a signal, as by Ctrl-C": all_processes_get_a_signal,
    "you run `trex members drain app-3`": drained_machine_restarts,
    "a worker dies": worker_dies,
    "all workers hang": workers_hang,
    "a machine returns from a pause or a network partition": machine_returns,
    "two thirds of the machines are silent or failing": most_machines_are_silent,
    "a machine dies": machine_dies,
    "the voters go away": voters_go_away_and_a_machine_starts,
    "a machine starts without voters": voters_go_away_and_a_machine_starts,
}


def test_each_row_of_the_table_has_a_step():
    _heading, _line, *rows = re.findall(r"(?m)^\| (.*?) \|", PAGE.read_text())
    assert set(rows) == set(ROWS)


@pytest.mark.full
@pytest.mark.timeout(600)
def test_what_happens_when(fleet):
    for step in dict.fromkeys(ROWS.values()):
        print(step.__name__)
        step(fleet)


def test_gunicorn_forgets_old_values_and_is_unlisted_before_it_stops(fleet):
    fleet.start(4)
    fleet.wait(4, "up")
    fleet.wait_routed(4)
    machine_returns(fleet, 4)
    stop_during_a_slow_request(fleet, 4)


def test_a_command_holds_the_member_of_another_server(fleet):
    fleet.start(5)
    fleet.wait(5, "stopped")
    (fleet.folder / "health").touch()
    server = fleet.background("exec python -m http.server --bind 127.0.0.1 8005")
    fleet.wait(5, "up")
    server.kill()
    fleet.wait(5, "stopped")  # its port is closed


@pytest.mark.full
@pytest.mark.skipif(shutil.which("memcached") is None, reason="memcached is not installed")
def test_memcached_is_emptied_after_a_hang_but_not_for_silent_voters(fleet):
    program, node = shutil.which("memcached"), APP.parents[1] / "memcached_ring" / "node.py"
    server = fleet.background(f'exec {program} -vv -l 127.0.0.1 -p 8001 -u "$(id -un)"')
    server.wait_for_line("server listening", SOON_S)
    fleet.background(f"exec python {node} app-1 127.0.0.1:8001")
    fleet.wait(1, "up")

    def wait_for_checks(count):
        wanted = server.output.count("version") + count
        until(lambda: server.output.count("version") >= wanted)

    with paused(-fleet.voters.pid):
        wait_for_checks(6)  # twice as long as the lease
    wait_for_checks(4)
    assert server.output.count("flush_all") == 1
    with paused(server.pid):
        fleet.wait(1, "failing")
    fleet.wait(1, "up")
    until(lambda: server.output.count("flush_all") > 1)
