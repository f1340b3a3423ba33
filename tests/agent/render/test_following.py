"""``trex render`` on a real cluster, by a listener of its own and through a port."""

from __future__ import annotations

import signal
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest

from tests.agent.render.test_template import member
from tests.client.watch.ports import Ports
from tests.helpers.command import TREX, Ran, trex
from tests.helpers.waiting import until, until_async
from trex_paxos.agent.render import kept_file, renderer, sources
from trex_paxos.agent.render.options import FileOptions, RenderError
from trex_paxos.agent.render.target import TargetFile
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.client.watch.addresses import addresses_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import Change, LeaseExpire, encode_command
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.listeners.listener import replica_of
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.testing import open_cluster

SERVERS = "{{ serving('web') | join(' ', 'address') }}"


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(renderer, "QUIET_S", 0.02)
    monkeypatch.setattr(sources, "PAUSE_S", 0.02)
    (tmp_path / "t").write_text("{{ config.color }}")
    (tmp_path / "f").write_text("old")
    return tmp_path / "f"


@pytest.fixture
async def ports():
    async with open_cluster(1) as cluster, AsyncExitStack() as stack:
        admin = await cluster.client()
        await admin.rings.create("web", prefix="web/")
        await admin.join("web/1", address="a:1")
        yield Ports(cluster, admin, stack)


@asynccontextmanager
async def rendering(source, file, text=SERVERS, then=None):
    with closing(TargetFile(FileOptions(Path("t"), file, then=then))) as target:
        running = renderer.Renderer(FileTemplate(text, "t"), target)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(running.run)
            tasks.start_soon(sources.follow, source, running)
            yield
            tasks.cancel_scope.cancel()


async def source_of(ports, file, way):
    if way == "via":
        return sources.PortSource(addresses_of(await ports.serve("http", None)), None)
    own = sources.own_listener(ports.config, ports.cluster.credentials(), file, reports=True)
    return await ports.stack.enter_async_context(own)


async def holds(file, text):
    await until_async(lambda: file.read_text() == text)


async def logged(caplog, event):
    await until_async(lambda: event in map(event_of, caplog.records))
    caplog.clear()


@pytest.mark.parametrize("way", ["own", "via"])
async def test_the_file_follows_and_the_last_good_one_stays(ports, file, caplog, way):
    async with rendering(await source_of(ports, file, way), file, "{{ config.color }} " + SERVERS):
        await logged(caplog, "render.file.kept")
        assert file.read_text() == "old"
        await ports.admin.put("color", "red")
        await holds(file, "red a:1")
        await ports.admin.join("web/2")
        await logged(caplog, "render.member.omitted")
        await ports.admin.leave("web/1")
        await logged(caplog, "render.file.kept")
        assert file.read_text() == "red a:1"
        await ports.admin.join("web/3", address="c:3")
        await holds(file, "red c:3")


@pytest.mark.parametrize("way", ["own", "via"])
async def test_new_rings_and_keys_are_listed(ports, file, way):
    async with rendering(await source_of(ports, file, way), file, "{{ rings() }} {{ keys('a/') }}"):
        await holds(file, "['web'] {}")
        await ports.admin.rings.create("db", prefix="db/")
        await holds(file, "['db', 'web'] {}")
        await ports.admin.put("a/b", "c")
        await holds(file, "['db', 'web'] {'b': 'c'}")


@pytest.mark.parametrize("way", ["own", "via", "limited"])
async def test_an_empty_ring_keeps_the_members_that_expired_one_by_one(ports, file, way):
    async def expire(name):
        command = encode_command(LeaseExpire(leases[name]))
        await ports.cluster._propose(await ports.cluster._leader(), command)

    admin, leases = ports.admin, {}
    for name in "bcde":
        leases[name] = (await admin.grant(600_000)).slot
        await admin.join(f"web/{name}", address=f"{name}:1", lease=leases[name])
    if way == "limited":
        reader = ports.issue(read_prefixes=("web/",))
        source = sources.PortSource(addresses_of(await ports.serve("http")), reader)
    else:
        source = await source_of(ports, file, way)
    async with rendering(source, file):
        await holds(file, "a:1 b:1 c:1 d:1 e:1")
        await admin.leave("web/1")
        await admin.revoke(leases["b"])
        await expire("c")
        await holds(file, "d:1 e:1")
        await expire("d")
        await holds(file, "e:1")
        await expire("e")
        await holds(file, "c:1 d:1 e:1")


async def test_a_kept_file_outlasts_its_faults_and_a_restart_runs_no_command(
    ports, file, monkeypatch
):
    monkeypatch.setattr(kept_file, "RESTART_S", 0.02)
    listener = (await source_of(ports, file, "own"))._listener
    options = FileOptions(Path("late"), Path("sub/f"), then="echo ran >>runs")
    first, second = kept_file.KeptFile(options), kept_file.KeptFile(options)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(first.run, listener)
        await until_async(lambda: "late cannot be read" in first.error)
        file.with_name("t").rename("late")
        await until_async(lambda: "cannot be written" in first.error)
        file.with_name("sub").mkdir()
        await until_async(lambda: "no key 'color'" in first.error)
        await ports.admin.put("color", "red")
        await until_async(lambda: not first.error)
        tasks.cancel_scope.cancel()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(second.run, listener)
        await until_async(lambda: not second.error)
        tasks.cancel_scope.cancel()
    assert (options.to.read_text(), file.with_name("runs").read_text()) == ("red", "ran\n")


def test_a_kept_file_needs_a_check_of_the_new_file(file):
    kept_file.check_file(FileOptions(Path("t"), file, check='./check "$TREX_FILE"'))
    with pytest.raises(RenderError, match="does not mention"):
        kept_file.check_file(FileOptions(Path("t"), file, check="nginx -t"))


async def test_a_failed_then_is_tried_again(ports, file, monkeypatch):
    monkeypatch.setattr(renderer, "RETRY_S_MIN", 0.01)
    then = "test -e tried && touch loaded || { touch tried; false; }"
    async with rendering(await source_of(ports, file, "own"), file, then=then):
        await until_async(file.with_name("loaded").exists)


@pytest.mark.parametrize("way", ["own", "via"])
async def test_a_state_that_no_voter_confirms_is_not_used(ports, file, way):
    source = await source_of(ports, file, way) if way == "via" else None
    await ports.cluster.stop(1)
    source = source or await source_of(ports, file, way)
    with pytest.raises(Unavailable):
        async with source.following(0.5):
            pass


async def test_a_lost_listener_is_replaced_by_the_next(ports, file, caplog):
    address = await ports.serve("http", None)
    relay = await ports.relay(address)
    async with rendering(sources.PortSource(addresses_of([relay.address, address]), None), file):
        await holds(file, "a:1")
        relay.cut()
        await logged(caplog, "render.cluster.lost")
        await ports.admin.join("web/2", address="b:2")
        await holds(file, "a:1 b:2")


@pytest.mark.parametrize("way", ["own", "via"])
async def test_an_old_state_is_noticed(ports, file, monkeypatch, way):
    source = await source_of(ports, file, way)
    async with source.following(60):
        listener = ports.here.listener if way == "via" else source._listener
        monkeypatch.setattr(replica_of(listener), "age_ms", lambda: 11_000)
        with pytest.raises(Unavailable, match="no voter has confirmed"):
            await source.check()


async def test_a_limited_reader_gets_a_whole_ring_or_none(ports):
    addresses = addresses_of(await ports.serve("http"))

    async def text_for(*prefixes, text=SERVERS):
        source = sources.PortSource(addresses, ports.issue(read_prefixes=prefixes))
        async with source.following(60):
            return FileTemplate(text, "t").text(source.facts())

    for text in (SERVERS, "{{ members() }}"):
        with pytest.raises(RenderError, match="not allowed to read all"):
            await text_for("ring/", "web/1", text=text)
    assert await text_for("web/") == b"a:1"


async def test_a_key_that_is_hidden_from_the_reader_does_not_look_missing(ports):
    addresses = addresses_of(await ports.serve("http"))
    source = sources.PortSource(addresses, ports.issue(read_prefixes=("app/",)))
    async with source.following(60):
        state = source.facts()
    for use in ("config.get('db/tls', 0)", "'tls' in keys('db/')", "keys('db/') | list"):
        with pytest.raises(RenderError, match="may only read what begins with 'app/'"):
            FileTemplate(f"{{{{ {use} }}}}", "t").text(state)
    readable = "{{ config.get('app/tls', 0) }} {{ keys('app/') | list }} {{ keys('a') | list }}"
    assert FileTemplate(readable, "t").text(state) == b"0 [] []"


async def test_an_etcd_port_is_refused(ports):
    source = sources.PortSource(addresses_of(await ports.serve("etcd", None)), None)
    with pytest.raises(ConfigError, match="needs a listener's HTTP port"):
        async with source.following(60):
            pass


def test_a_burst_is_written_once_and_steady_changes_postpone_nothing_for_ever():
    def writes(change, for_s):
        burst, count = renderer.Burst(), 1
        for now_s in (for_s * number / 300 for number in range(300)):
            if now_s >= burst.due_s:
                burst, count = renderer.Burst(), count + 1
            burst.add(change, now_s)
        return count

    join, leave = Change("member", "", None, member()), Change("member", "", member(), None)
    assert writes(join, 2) == writes(leave, 0.5) == 1
    assert writes(join, 10) == 4 and writes(leave, 10) >= 10


def test_a_reload_that_was_owed_at_a_kill_is_made_up_for(trex_client, file):
    trex_client.put("color", "red")
    words = "render", "t", "--to", "f", "--then"
    assert trex(*words, "kill -9 $PPID").returncode == -signal.SIGKILL
    assert file.read_text() == "red"
    with subprocess.Popen([TREX, *words, "touch loaded"]) as process:
        try:
            until(file.with_name("loaded").exists)
        finally:
            process.terminate()
    assert process.returncode == 0


def test_once_has_honest_exit_codes(trex_cluster, trex_client, file):
    def once(*more):
        return trex("render", "t", "--to", "f", "--once", *more).returncode, file.read_text()

    assert once() == (1, "old")
    trex_client.put("color", "red")
    assert once("--check", "kill $PPID; sleep 60") == (130, "old")
    assert once("--then", "false") == (1, "red")
    assert once("--then", "touch loaded") == (0, "red") and file.with_name("loaded").exists()
    trex_cluster.stop(1)
    assert once("--deadline", "0.2") == (4, "red")


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("t --to t", 2),
        ("t --to -", 2),
        ("t --to f --then=", 2),
        ("t --to f --var a", 2),
        ("t --to f --pause soon", 2),
        ("x --to f", 1),
        ("t --to x/f", 3),
    ],
)
def test_bad_arguments_are_refused(file, words, code):
    assert Ran("render", *words.split(), "--via", "unix:none").code == code
    assert file.read_text() == "old"
