"""The agent as a real process: its start, unlisting, reloads, and its stop."""

import shutil
import signal
import socket
from pathlib import Path

from tests.agent.machine import request
from tests.helpers.command import Ran, trex
from trex_paxos.core.metadata.members.conditions import condition_of


def test_a_reload_with_a_new_member_fails_no_request(machine, trex_client):
    machine.server("a", grace="2m")
    machine.server("b")
    machine.write("list", '[files.list]\ntemplate = "t"\nto = "out"\nthen = "cp out seen"')
    template, seen = machine.files / "t", machine.files / "seen"
    template.write_text("old")
    machine.start()
    machine.wait(a="up", b="up")
    trex_client.update("a", weight=3)
    before = [trex_client.member(name) for name in "ab"]
    with machine.steady_requests():
        machine.server("c")
        template.write_text("{{ serving() | join(' ', 'id') }}")
        machine.do("reload")
        machine.wait(a="up", b="up", c="up")
    assert [trex_client.member(name) for name in "ab"] == before
    machine.until(lambda: seen.exists() and seen.read_text() == "a b c")
    assert "member a: a is up\n  output: hello" in machine.do("status").out
    assert "duckdb" not in Path(f"/proc/{machine.process.pid}/maps").read_text()


def test_a_restart_of_one_of_two_servers_fails_no_request(machine, trex_client):
    server = machine.server("a", grace="2m", linger=3)
    machine.server("b", grace="2m")
    machine.start()
    machine.wait(a="up", b="up")
    with machine.steady_requests() as more:
        machine.do("unlist", "a")
        assert condition_of(trex_client.member("a")).why == "stopped"
        server.stop()
        machine.do("relist", "a")  # as a unit does, before the server listens
        machine.wait(a="starting")
        more()
        server.start()
        machine.wait(a="up")
    assert "client.member.unlisted" in machine.log() and "client.member.lost" not in machine.log()
    mistyped = Ran("agent", "unlist", "aa")
    assert mistyped.code == 1 and "Its members are: a, b" in mistyped.err


def test_only_a_sound_file_and_installation_are_taken_up(machine, trex_client):
    def refusal():
        ran = Ran("agent", "reload")
        assert ran.code == 1 and "Reload rejected" in ran.err
        return ran.err

    server = machine.server("a")
    machine.start()
    machine.wait(a="up")
    before = trex_client.member("a")
    with machine.steady_requests():
        machine.member("b", wieght=2)
        assert "b.toml: members.b: wieght" in refusal()
        machine.member("b", check_command="false")
        machine.write("top", f'http = "127.0.0.1:{server.port}"')
        assert "cannot listen" in refusal()
        machine.write("top", 'store = "a.toml/store"')
        assert "is not a writable directory" in refusal()
        machine.write("top", f'http = "127.0.0.1:{machine.port}"')
        machine.install("broken", "sys.modules['uvicorn'] = None")
        assert "uvicorn" in refusal()
        (machine.folder / "opt").unlink()
        assert "cannot be run" in refusal()
        assert "agent.reload.started" not in machine.log()
        machine.install("new", "import trex_paxos.version as v; v.VERSION = '9.9.9'")
        machine.process.send_signal(signal.SIGHUP)
        machine.until(lambda: machine.status()["version"] == "9.9.9")
        machine.wait(a="up", b="starting")
    assert trex_client.member("a") == before


def test_a_reload_changes_only_what_the_file_changes(machine, trex_cluster, trex_client):
    for name in ("heavier", "sick", "longer", "gone", "unlisted", "removed"):
        machine.member(name, grace="2m")
    closed = machine.server("closed", check_interval="50ms")
    machine.start()
    machine.until(lambda: all(each["state"] == "up" for each in machine.status()["members"]))
    closed.stop()
    trex_client.leave("removed")
    machine.do("unlist", "unlisted")
    machine.wait(closed="failing", removed="removed")
    machine.until(lambda: "out of order" in condition_of(trex_client.member("closed")).error)
    before = [trex_client.member(name) for name in ("closed", "unlisted")]
    changes = trex_cluster.listener().changes(kind="member", prefix="heavier")
    machine.member("heavier", grace="2m", weight=2, check_command="true", check_timeout=60)
    machine.member("sick", grace="2m", check_command="false", check_failures=1000)
    machine.member("longer", grace="2m", ttl=90)
    (machine.files / "gone.toml").unlink()
    machine.do("reload")
    machine.wait(heavier="up", sick="starting", longer="up", removed="up", closed="failing")
    first = next(changes).changes[0].new
    assert (first.state, first.weight) == ("up", 2)
    assert condition_of(trex_client.member("gone")).why == "stopped"
    lease = int(trex_client.member("longer").attributes["trex.lease"])
    assert trex_client.lease_info(lease).ttl_ms == 90_000
    assert [trex_client.member(name) for name in ("closed", "unlisted")] == before


def test_no_check_outlasts_an_unlisting_or_a_reload(machine):
    def running_check():
        pid = machine.until(note.read_text).strip()
        note.write_text("")
        return Path("/proc", pid)

    note = machine.files / "pid"
    note.touch()
    machine.member("a", check_command="echo $$ > pid; exec sleep 300", check_timeout=300)
    machine.start()
    first = running_check()
    machine.do("unlist")
    machine.do("relist")
    second = running_check()
    machine.do("reload")
    third = running_check()
    machine.process.terminate()
    assert machine.process.wait(120) == 0
    machine.until(lambda: not any(each.exists() for each in (first, second, third)))


def test_sigterm_unlists_all_together_and_serves_on(machine, trex_client):
    machine.server("a", linger="1h")
    machine.server("b", linger="1h")
    trex_client.join("elsewhere", address=f"127.0.0.1:{machine.server('c').port}")
    (machine.files / "c.toml").unlink()
    machine.start()
    machine.wait(a="up", b="up")
    with machine.steady_requests():
        machine.process.terminate()
        machine.wait(a="stopped", b="stopped")


def test_sigterm_in_the_middle_of_a_reload_leaves_nothing_behind(machine, trex_client):
    machine.member("a", grace="2m")
    machine.member("b")
    machine.start()
    machine.wait(a="up", b="up")
    machine.install("new", "import os\nif 'run' in sys.argv: os.kill(os.getpid(), 15)")
    machine.process.send_signal(signal.SIGHUP)
    assert machine.process.wait(120) == 0, machine.log()
    assert [(m.id, condition_of(m).why) for m in trex_client.members()] == [("a", "stopped")]
    assert not list(trex_client.leases())


def test_it_starts_without_a_certificate_or_voters(machine, trex_cluster, trex_client):
    trex_client.join("taken")
    trex_cluster.stop(1)
    machine.server("a")
    machine.member("taken")
    machine.member("web", id="web/1", ring="web")
    machine.write("list", '[files.list]\ntemplate = "t"\nto = "out"')
    (machine.files / "t").write_text("{% if %}")
    assert "No agent runs" in machine.do("unlist").err
    machine.start("--credentials", machine.folder / "late")
    assert [request(machine.port, path)[0] for path in ("/livez", "/readyz")] == [200, 503]
    machine.until(lambda: str(machine.folder / "late") in machine.row("a")["error"])
    shutil.copytree(trex_cluster.credentials(), machine.folder / "late")
    machine.until(lambda: "voters" in machine.row("a")["error"])
    assert "Run `trex agent relist`" in machine.do("relist", "a").err
    trex_cluster.start(1)
    machine.wait(a="stopped")
    machine.do("relist")
    machine.wait(a="up")
    for name, why in {"taken": "exists", "web": "Create that ring", "list": "line 1"}.items():
        machine.until(lambda name=name, why=why: why in machine.row(name)["error"])
    trex_client.rings.create("web", prefix="web/")
    machine.wait(web="up")
    machine.until(lambda: request(machine.port, "/readyz")[0] == 200)


def test_without_voters_it_keeps_its_ring_and_notes_an_unlisting(machine, trex_cluster):
    machine.server("a")
    machine.start()
    with machine.steady_requests():
        trex_cluster.stop(1)
        refusal = Ran("agent", "reload").err
        assert "cannot reach the voters" in refusal and "A restart would also lose" in refusal
        assert "have not confirmed" in machine.do("unlist").err
    assert machine.status()["ring"]["age_s"] > 10
    trex_cluster.start(1)
    machine.wait(a="stopped")


def test_a_store_and_a_unix_socket_outlast_a_reload(machine, run_dir):
    machine.write("top", f'http = "unix:{run_dir}/http"\nstore = "{run_dir}/store"')
    machine.member("a")
    machine.start()
    machine.wait(a="up")
    machine.do("reload")
    with socket.socket(socket.AF_UNIX) as link:
        link.connect(f"{run_dir}/http")
        link.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
        assert b" 200 " in link.recv(100)
    query = "sql", "--dir", f"{run_dir}/store", "--json", "select id from members"
    machine.until(lambda: Ran(*query).rows == [{"id": "a"}])
    assert "another agent is already running" in trex("agent", "run", machine.files).stderr
    machine.process.terminate()
    assert machine.process.wait(120) == 0
    assert all(line.startswith("{") for line in machine.log().splitlines()), machine.log()


def test_a_wrong_ring_and_an_old_file_are_reported(machine):
    machine.member("a", id="web/a", check_command="printf %0100d 0", check_timeout=60)
    machine.start()
    machine.wait(a="up")
    assert f"output: {'0' * 60}...\n" in machine.do("status").out
    machine.member("a", id="web/a", ring="web")
    machine.write("list", '[files.list]\ntemplate = "t"\nto = "out"\nthen = "false"')
    (machine.files / "t").write_text("{{ serving()[0].id }}")
    assert "out is not up to date" in machine.do("reload").err
    machine.until(
        lambda: "`then` exited with code 1. Its output is in" in machine.row("list")["error"]
    )
    machine.until(lambda: "could not rejoin" in machine.row("a")["error"])
    machine.until(lambda: "could not rejoin" in machine.log())
    machine.wait(a="up")
    machine.member("a", id="web/a", ring="default")
    machine.do("reload")
    machine.until(lambda: not machine.row("a")["error"])
    assert "out is not up to date" in machine.do("unlist").err
    machine.until(lambda: "`allow_empty = true`" in machine.row("list")["error"])


def test_after_a_crash_it_names_its_old_lease(machine, trex_client):
    machine.member("a", ttl=600)
    machine.start()
    machine.wait(a="up")
    machine.process.kill()
    machine.process.wait()
    machine.start()
    machine.until(lambda: "old lease" in machine.row("a")["error"])
    ran = Ran("agent", "unlist")
    assert ran.code == 1 and "a may still get requests" in ran.err and "old lease" in ran.err
    trex_client.revoke(trex_client.member("a").lease)
    machine.wait(a="stopped")


def test_with_a_store_it_routes_after_a_start_without_voters(machine, trex_cluster, run_dir):
    machine.write("top", f'http = "127.0.0.1:{machine.port}"\nstore = "{run_dir}/store"')
    machine.server("a")
    machine.start()
    query = "sql", "--dir", f"{run_dir}/store", "--json", "select state from members"
    machine.until(lambda: (ran := Ran(*query)).code == 0 and ran.rows == [{"state": "up"}])
    trex_cluster.stop(1)
    machine.process.kill()
    machine.process.wait()
    machine.start()
    machine.until(lambda: request(machine.port, "/v1/ring/pick?key=a&read=stale")[0] == 200)
    assert request(machine.port, "/v1/ring/pick?key=a")[0] == 503
