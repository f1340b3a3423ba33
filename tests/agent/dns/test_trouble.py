"""No trouble of its store stops an agent, and no failure of its DNS is silent."""

import fcntl
import re
from contextlib import closing

import anyio
import duckdb
import pytest

from tests.agent.dns.asking import lookup
from tests.agent.dns.test_agent import FOUND, port, start
from tests.agent.machine import request
from tests.agent.test_failed_start import faults, refused, troubles
from tests.helpers.command import Ran
from tests.helpers.hung_disk import hanging
from tests.helpers.waiting import SOON_S, until, until_async
from trex_paxos.agent import failed_start
from trex_paxos.agent.reading import read_settings
from trex_paxos.agent.store import AgentStore
from trex_paxos.core.stream.roster import FORGET_MS_MIN
from trex_paxos.listeners.source import lone_report
from trex_paxos.listeners.store import stalls
from trex_paxos.listeners.store.database import Store
from trex_paxos.runtime.identity.cluster_file import find_cluster

__all__ = ["port"]


@pytest.fixture
def store(machine, run_dir):
    """The folder of the store of the agent `edge`."""
    folder = run_dir.with_name("store")
    folder.mkdir(0o700)
    machine.write("store", f'name = "edge"\nstore = "{folder}"')
    return folder


def stored_members(store):
    ran = Ran("sql", "--dir", str(store), "--json", "SELECT id FROM members")
    return [] if ran.code else [row["id"] for row in ran.rows]


def metrics(machine):
    status, body = request(machine.port, "/metrics")
    assert status == 200
    return body.decode()


@pytest.mark.full
def test_a_new_host_name_keeps_the_store(machine, port, store, trex_cluster):
    start(machine, port)
    machine.until(lambda: stored_members(store))
    machine.process.terminate()
    machine.process.wait()
    trex_cluster.stop(1)
    machine.write("store", f'name = "renamed"\nstore = "{store}"')
    start(machine, port)
    trex_cluster.start()
    machine.until(lambda: troubles() == [("renamed", [])])
    assert machine.status()["old_stores"] == []


@pytest.mark.full
def test_another_clusters_files_stay_until_the_voters_answer(machine, port, store, trex_cluster):
    Store.open(store / "store.duckdb", b"x" * 16, "edge").close()
    for name in ("history.state", "contradiction.json"):
        (store / name).write_text(name)
    trex_cluster.stop(1)
    machine.start()
    assert lookup(port, "web.service") == "SERVFAIL"
    machine.until(lambda: "no voter was heard" in machine.status()["ring"]["error"])
    shown = Ran("agent", "status", "--fail-on-warning")
    assert shown.code == 1 and "belongs to cluster 7878" in shown.out
    assert "gets SERVFAIL" in shown.out
    assert "trex_agent_reaches_voters 0.0" in metrics(machine)
    assert not list(store.glob("*.old*"))
    trex_cluster.start()
    machine.until(lambda: stored_members(store) == ["web/1"])
    assert lookup(port, "web.service") == FOUND
    machine.until(lambda: "trex_agent_reaches_voters 1.0" in metrics(machine))
    old = f"{store}/store.duckdb.old"
    machine.until(lambda: old in machine.log())
    machine.do("reload")
    machine.until(lambda: Ran("agent", "status", "--fail-on-warning").code == 0)
    assert old in machine.do("status").out
    for name in ("history.state", "contradiction.json"):
        assert (store / f"store.duckdb.old.{name}").read_text() == name


def lock(store):
    held = (store / "store.duckdb.lock").open("w")
    fcntl.flock(held, fcntl.LOCK_EX)
    (store / "sql.sock").write_text("of the other listener")

    def mend():
        assert (store / "sql.sock").read_text() == "of the other listener"
        (store / "sql.sock").unlink()
        held.close()

    return mend


def make_too_new(store):
    def add_to_format(number):
        with closing(duckdb.connect(store / "store.duckdb")) as connection:
            connection.execute(f"UPDATE internal.identity SET format = format + {number}")

    cluster, _ = find_cluster(None, None, "listener")
    Store.open(store / "store.duckdb", cluster.cluster_id_bytes, "edge").close()
    add_to_format(1000)
    return lambda: add_to_format(-1000)


def open_to_others(store):
    store.chmod(0o755)
    return lambda: store.chmod(0o700)


def put_a_file_there(store):
    store.rmdir()
    store.touch()
    return store.unlink


@pytest.mark.full
@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (lock, "in use by another process"),
        (make_too_new, "Upgrade TRex"),
        (open_to_others, "with mode 0700"),
        (put_a_file_there, "is a file"),
    ],
)
def test_an_unusable_store_is_reported_and_tried_at_a_reload(machine, port, store, spoil, why):
    mend = spoil(store)
    machine.write("list", '[files.list]\ntemplate = "t"\nto = "out"')
    (machine.files / "t").write_text("text")
    start(machine, port)
    machine.until((machine.files / "out").exists)
    assert request(machine.port, "/v1/ring/pick?ring=web&key=a")[0] == 200
    assert "trex_store_failed 1.0" in metrics(machine)
    machine.until(lambda: troubles() == [("edge", ["store_stopped"])])
    machine.do("reload")
    machine.until(lambda: why in machine.status()["ring"]["error"] and why in machine.log())
    mend()
    machine.do("reload")
    machine.until(lambda: stored_members(store) and "store_stopped" not in faults())


@pytest.mark.full
@pytest.mark.usefixtures("trex_cluster")
async def test_a_store_on_a_hung_disk_is_left_out(tmp_path, monkeypatch):
    monkeypatch.setattr(stalls, "LOOK_S", 0.01)
    monkeypatch.setattr(stalls, "STALL_S", 0.01)
    monkeypatch.setattr(stalls, "left_open", set())
    store = AgentStore(tmp_path / "store", "auto")
    with hanging(store.folder):
        async with store.listening(*find_cluster(None, None, "listener"), name="edge") as listener:
            await listener.wait_ready(SOON_S)
            assert "does not answer" in listener.status.store_error and store.is_stalled
    await until_async(lambda: not store.is_stalled)


@pytest.mark.full
def test_a_listener_that_cannot_start_is_named_until_it_starts_or_stops(machine, port, store):
    (evidence := store / "contradiction.json").touch()
    machine.start()
    machine.until(lambda: refused() == ["edge"])
    assert lookup(port, "web.service") == "SERVFAIL"
    assert 'trex_dns_answers_total{code="SERVFAIL"} 1.0' in metrics(machine)
    assert "trex_agent_reaches_voters 0.0" in metrics(machine)
    doctor = Ran("doctor")
    assert doctor.code == 1 and "cannot start its listener" in " ".join(doctor.out.split())
    machine.process.terminate()
    machine.process.wait()
    until(lambda: "reload_refused" not in faults(), FORGET_MS_MIN / 2000)  # before it is forgotten
    machine.start()
    machine.until(lambda: refused() == ["edge"])
    evidence.unlink()
    machine.until(lambda: lookup(port, "web.service") == FOUND and troubles() == [("edge", [])])


@pytest.mark.full
def test_a_listener_that_cannot_join_the_group_is_named(machine, trex_cluster):
    text = trex_cluster.config_path.read_text()
    stream = '[stream]\nmode = "multicast"\ninterface = "missing0"\n'
    own = trex_cluster.config_path.with_name("own.toml")
    own.write_text(re.sub(r"(?m)^(mode|interface) = .*\n", "", text).replace("[stream]\n", stream))
    machine.write("name", 'name = "edge"')
    machine.start("--config", own)
    machine.until(lambda: refused() == ["edge"])
    assert "missing0" in machine.status()["ring"]["error"]


def test_the_reports_back_off_but_the_voters_never_forget_the_alarm(monkeypatch):
    now_s, sent_s = [0], []

    async def send_alone(*_):
        sent_s.append(now_s[0])
        raise OSError("no way to the voters")

    monkeypatch.setattr(lone_report, "send_alone", send_alone)
    monkeypatch.setattr(anyio, "current_time", lambda: now_s[0])
    alarm = failed_start.ListenerAlarm("edge", bool)

    async def fail():
        for now_s[0] in range(0, 80, 2):
            await alarm.report(None, None)

    anyio.run(fail)
    assert sent_s == [0, 2, 6, 14, 30, 50, 70]


@pytest.mark.parametrize(
    ("tables", "warns"),
    [
        ("[dns]", True),
        ('[dns]\n[members.a]\nid = "a"', False),
        ('[dns]\n[members.a]\nid = "a"\n[files.a]\ntemplate = "t"\nto = "out"', True),
        ('http = "127.0.0.1:8270"', False),
    ],
)
def test_whose_silence_is_a_warning(tmp_path, tables, warns):
    (tmp_path / "a.toml").write_text(tables)
    assert read_settings(tmp_path).must_be_heard() is warns


@pytest.mark.full
def test_a_killed_agent_with_dns_alone_is_a_warning(machine, port):
    def run(name):
        machine.write("name", f'name = "{name}"')
        start(machine, port)
        machine.until(lambda: (name, []) in troubles())
        return machine.process

    def kill(process):
        process.kill()
        process.wait()

    process = run("stopped")
    process.terminate()
    process.wait()
    process = run("unlisted")
    machine.do("unlist")
    kill(process)
    machine.do("relist")
    machine.member("app")
    kill(run("spot"))
    (machine.files / "app.toml").unlink()
    kill(run("edge"))
    machine.until(lambda: ("edge", ["silent_agent", "silent"]) in troubles())
    assert [name for name, codes in troubles() if "silent_agent" in codes] == ["edge"]
    assert Ran("doctor").code == 1


@pytest.mark.full
def test_status_notes_an_unknown_zone_and_mixed_families(machine, port, trex_client):
    machine.write("dns", f'[dns]\nlisten = ["127.0.0.1:{port}"]\nzone = "A"')
    trex_client.join("web/6", address="[::1]:80", zone="a")
    trex_client.join("other", address="[::1]:80")
    start(machine, port)
    machine.until(lambda: Ran("agent", "status", "--fail-on-warning").code == 0)
    shown = machine.do("status").out
    assert "no member is in the zone 'A'" in shown
    assert "ring web has both IPv4 and IPv6" in shown and "ring default" not in shown
    trex_client.leave("web/6")
    trex_client.join("web/2", address="127.1.0.2:80", zone="A")
    machine.until(lambda: machine.do("status").out.count("dns: ") == 1)
