"""The guide to following the ring, as it is printed: three machines with two workers each."""

from __future__ import annotations

import os
import re
import shutil
import signal
from contextlib import closing
from functools import partial

import httpx

from tests.e2e.docs.test_workers import PATH, SOON_S, start  # noqa: F401 - a fixture
from tests.readme import README, blocks
from tests.waiting import until
from trex_paxos.dashboard.admin.ports import PortBlock

PAGE = README.parent / "docs" / "guides" / "follow-the-ring.md"
APP = README.parent / "examples" / "follow_ring" / "app.py"
CLUSTER, MACHINES, REQUESTS, GUNICORN, JOINS, BEFORE = blocks("sh", PAGE)
HOOKS = APP.with_name("ring_hooks.py")
WSGI = """
import ring_hooks

def app(environ, start_response):
    owner = ring_hooks.owner_of(environ["QUERY_STRING"])
    start_response("200 OK", [])
    return [owner.id.encode() if owner else b"unknown"]
"""
USERS = [f"user {number}/&" for number in range(40)]


def test_the_page_prints_the_example():
    assert blocks("python", PAGE) == [file.read_text().rstrip() for file in (APP, HOOKS)]


def machines_of(port):
    """The machine that answers for each user, if the one at ``port`` is asked."""
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=SOON_S, trust_env=False) as http:
        answers = [http.get("/profile", params={"user": user}).json() for user in USERS]
    assert [each["profile"] for each in answers] == [f"the profile of {user}" for user in USERS]
    return [each["machine"] for each in answers]


def both_workers(child, pattern, since=0):
    """What follows ``pattern`` in the first such line of each of two workers."""
    first = child.wait_for_line(rf"^(\d+) {pattern}(.*)", SOON_S, since)
    second = child.wait_for_line(rf"^(?!{first[1]} )(\d+) {pattern}(.*)", SOON_S, since)
    return first[2], second[2]


def wait_started(child):
    child.wait_for_line("Application startup complete", SOON_S)
    lines = child.output.splitlines()
    after = next(at for at, line in enumerate(lines) if "startup complete" in line) + 1
    child.wait_for_line("Application startup complete", SOON_S, after)


def test_requests_follow_the_ring_through_a_stop_a_return_and_a_death(tmp_path, start):  # noqa: F811
    shutil.copy(APP, tmp_path)
    shutil.copy(HOOKS, tmp_path)
    (tmp_path / "wsgi.py").write_text(WSGI)
    config = {"TREX_CONFIG": "cluster/cluster.toml"}
    with closing(PortBlock()) as block:
        ports = block.ports[:4]

        def on_our_ports(text):
            return re.sub(r":800(\d)", lambda found: f":{ports[int(found[1]) - 1]}", text)

        def shell(text):
            child = start("bash", "-e", "-c", on_our_ports(text), **config)
            assert child.wait(SOON_S) == 0, child.output
            return child.output

        def background(line):
            command = "exec env " + on_our_ports(line).removesuffix(" &")
            return start("bash", "-c", command, **config)

        voters = start("bash", "-e", "-c", f"{CLUSTER}\necho all set\nwait")
        voters.wait_for_line("^all set", SOON_S)
        lines = MACHINES.splitlines()
        *machines, listener = map(background, lines)
        for machine in machines:
            wait_started(machine)
        listener.wait_for_line("listener.ready", SOON_S)
        said = shell(REQUESTS)
        assert len(set(re.findall(r'"machine":"(.*?)"', said))) == 1, said
        assert "To even them out" not in said
        owners = machines_of(ports[0])
        assert set(owners) == {"app-1", "app-2", "app-3"} and machines_of(ports[1]) == owners

        since = machines[0].line_count
        assert machines[2].terminate(SOON_S) == 0
        both_workers(machines[0], r"members: \['app-1', 'app-2'\]", since)
        taken = machines_of(ports[0])
        assert all(new == old for old, new in zip(owners, taken, strict=True) if old != "app-3")
        assert "app-3" not in taken

        since = machines[0].line_count
        machines[2] = background(lines[2])
        dropped = both_workers(
            machines[0], r"members: \['app-1', 'app-2', 'app-3'\]; dropped:", since
        )
        given_back = [old for old, new in zip(owners, taken, strict=True) if old != new == "app-1"]
        assert sum(map(int, dropped)) == len(given_back) > 0
        wait_started(machines[2])
        assert machines_of(ports[0]) == owners

        since = machines[0].line_count
        os.killpg(machines[1].pid, signal.SIGKILL)
        assert "app-2" not in machines_of(ports[0])
        both_workers(machines[0], r"members: \['app-1', 'app-3'\]", since)
        shell("trex sql --listener here --read linearizable 'SELECT 1'")
        changes = re.findall(r"(app-\d)\W+(insert|delete)", shell(JOINS))
        assert changes[3:] == [("app-3", "delete"), ("app-3", "insert"), ("app-2", "delete")]
        assert re.findall(r"app-\d", shell(BEFORE)) == ["app-1", "app-2", "app-3"]

        since = machines[0].line_count
        threaded = background(GUNICORN)
        threaded.wait_for_line("Booting worker", SOON_S)
        asked = partial(httpx.get, timeout=SOON_S, trust_env=False)
        urls = [f"http://127.0.0.1:{ports[3]}/?{number}" for number in range(40)]
        assert "app-4" in {asked(url).text for url in urls}
        assert threaded.terminate(SOON_S) == 0 and "Traceback" not in threaded.output
        both_workers(machines[0], r"members: \['app-1', 'app-3'\]", since)
        assert re.search(r"app-4\W+delete\W+lease_revoke", shell(JOINS))

        os.killpg(voters.pid, signal.SIGKILL)
        assert set(machines_of(ports[0])) == {"app-1", "app-3"}
        wait_started(background(lines[1]))
        until(lambda: set(machines_of(ports[1])) == {"app-1", "app-3"})
