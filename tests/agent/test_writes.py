"""The socket at which the agent takes writes, locks and registrations."""

from __future__ import annotations

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import anyio
import pytest

from tests.agent.machine import request
from tests.e2e.docs.fleet_site import SERVER_UNIT, WRITES
from tests.helpers.command import Ran
from tests.helpers.readme import run_block
from tests.helpers.releases import VERSIONS, check_out
from tests.helpers.waiting import SOON_S, until, until_async
from tests.listeners.writes.answers import FORBIDDEN
from tests.listeners.writes.languages import NODE, needs_node, open_site
from tests.listeners.writes.served import PATIENT_S, Caller, issued, serving
from trex_paxos import open_listener
from trex_paxos.agent import control, for_proxies, writes
from trex_paxos.agent.port import Port
from trex_paxos.agent.registered import MachineMarker, Unlisting
from trex_paxos.client.marked import LINGER_S
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.members.marks import UNLISTED
from trex_paxos.core.metadata.members.restoring import MISSED_MS, is_missed
from trex_paxos.listeners.writes.holders import Holders
from trex_paxos.listeners.writes.orders import Receipt
from trex_paxos.listeners.writes.receipts import KeyedRequest, Receipts
from trex_paxos.runtime.http import server
from trex_paxos.runtime.http.auth import Guarded
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Guard
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.testing.cluster import open_cluster

BUSY = (503, "busy")
TREX = Path(sys.executable).with_name("trex")
EVERYTHING = """
    const changes = trex.watch("go/");
    const key = async (name) => {
      while (!(await changes.next()).value.changes.some((each) => each.key === name));
    };
    await trex.lock("job", async ({ token }) => {
      console.log("holds", token);
      await key("go/release");
    }, { ttlMs: 60_000 });

    await trex.elect("lead", "me:80", async ({ signal }) => {
      console.log("leads");
      await sleep(600_000, null, { signal });
    }, { ttlMs: 6000 }).catch((error) => console.log(error.code));

    const stop = new AbortController();
    let check = () => true;
    const options = { intervalMs: 20, timeoutMs: 100, lingerMs: 0, signal: stop.signal };
    const registered = trex.register("web/1", { address: "me:80" }, () => check(), options);
    while (!(await trex.pick("k"))) await sleep(20);
    console.log("picked", (await trex.pick("k")).address);
    check = () => new Promise(() => {});
    await key("go/stop");
    stop.abort();
    await registered;
    await changes.return();
"""


# --- the routes, in this process ------------------------------------------------------------------


@pytest.fixture(scope="module")
async def cluster():
    async with open_cluster(1) as made:
        yield made


@pytest.fixture(scope="module")
async def client(cluster):
    return await cluster.client(deadline_s=PATIENT_S)


@pytest.fixture(scope="module")
async def sockets(cluster, tmp_path_factory):
    """Callers of three agents. The first two share a certificate for ``web/``, as a fleet does."""
    config, _ = read_cluster(cluster.config_path)
    fleet = issued(cluster, Grant("web", "writer", ("web/",)))
    unlimited = issued(cluster, Grant("all", "writer"))
    callers, stopping = [], anyio.Event()
    async with AsyncExitStack() as stack:
        ports = []
        for name, credentials in (("here", fleet), ("there", fleet), ("unlimited", unlimited)):
            folder = tmp_path_factory.mktemp(name)
            sock, _ = stack.enter_context(listening("http_write", f"unix:{folder}/s"))
            following = open_listener(config, cluster.credentials("listener"), name=name)
            listener = await stack.enter_async_context(following)
            await listener.wait_ready(PATIENT_S)
            marker = MachineMarker()
            opening = writes.open_writes(listener, config, credentials, folder, marker)
            routes = await stack.enter_async_context(opening)
            ports.append((Port(sock, AsyncExitStack(), [], is_insecure=False), routes))
            callers.append(Caller(folder / "s"))
            callers[-1].marker = marker
        async with anyio.create_task_group() as servers:
            for port, routes in ports:
                servers.start_soon(port.serve, routes, stopping)
            yield callers
            stopping.set()


def txn(*operations):
    return {"then": list(operations)}


@pytest.mark.anyio
async def test_the_agents_certificate_limits_every_write(sockets, client):
    here = sockets[0]
    for prefix, status in (("web/", 200), ("db/", 403)):
        await client.put(f"{prefix}old", "1")
        answers = [
            await here.put(f"config/{prefix}a", b"1"),
            await here.delete(f"config/{prefix}old"),
            await here.post("txn", txn({"put": {"key": f"{prefix}b", "value": "1"}})),
        ]
        answers += [
            await here.put(f"{route}/{prefix}c?lease={await here.grant()}")
            for route in ("locks", "elections", "registrations")
        ]
        lease = (await client.grant(600_000)).slot
        await client.put(f"{prefix}leased", "1", lease=lease)
        answers.append(await here.delete(f"leases/{lease}"))
        assert [each.status for each in answers] == [status] * 7
    assert "The agent's credentials do not allow this" in answers[0].json["message"]
    assert [each.key for each in await client.list("db/")] == ["db/leased", "db/old"]
    assert not await client.locks("db/") and not await client.member("db/c")
    assert (await here.get("config/db/old")).json["value"] == "1", "it reads every key"
    assert (await here.sql("select 1")).error == FORBIDDEN
    for path in ("nodes/web/a/work", "service/method"):
        assert (await here.post(path)).error == (404, "unknown_path")


@pytest.mark.anyio
@pytest.mark.parametrize("grace_ms", [0, 600_000])
@pytest.mark.parametrize("number", [0, 2], ids=["with-prefix", "unlimited"])
async def test_no_caller_changes_another_machines_member(sockets, client, number, grace_ms):
    here, there, name = sockets[number], sockets[1], f"web/{number}-{grace_ms}"
    lease, fields = await there.grant(), {"grace_ms": grace_ms}
    await there.put(f"registrations/{name}?lease={lease}", fields)
    await there.put(f"health/{name}?lease={lease}", {"status": "passing"})
    before = await client.member(name)
    assert before.state == "up"
    never = {"compare": [{"config": "web/none", "exists": True}]}
    for answer in (
        await here.delete(f"members/{name}"),
        await here.put(f"members/{name}", {"state": "down"}),
        await here.post("txn", txn({"leave": {"member": name}})),
        await here.post("txn", never | {"else": [{"leave": {"member": name}}]}),
        await here.post("txn", txn({"revoke": {"lease": lease}})),
        await here.delete(f"leases/{lease}"),
    ):
        assert answer.status == 403, answer.json
    stopped = await here.put(f"health/{name}?lease={lease}", {"status": "stopped"})
    assert stopped.error == (409, "not_held")
    again = await here.put(f"registrations/{name}?lease={lease}", fields | {"weight": 2})
    assert again.error == (409, "lease_in_use")
    assert await client.member(name) == before
    assert (await there.delete(f"leases/{lease}")).status == 200, "its own machine may"
    if grace_ms:
        assert (await register_anew(here, name)).error == (409, "exists")
        assert (await register_anew(there, name)).status == 200


async def register_anew(socket, name):
    """The answer to a registration without a grace period, once the old lease's end has arrived."""
    await socket.get("config?read=linearizable&prefix=web/")
    lease = await socket.grant()
    with anyio.fail_after(SOON_S):
        while (answer := await socket.put(f"registrations/{name}?lease={lease}", {})).status == 503:
            pass  # the leader has just marked the member silent
    return answer


@pytest.mark.anyio
@pytest.mark.full
async def test_a_member_that_a_program_takes_over_is_no_longer_the_sockets(sockets, client):
    here = sockets[0]
    lease = await here.grant()
    await here.put(f"registrations/web/moved?lease={lease}", {"grace_ms": 600_000})
    await here.delete(f"leases/{lease}")
    async with client.registered("web/moved", grace_s=600, linger_s=0):
        lease = (await client.member("web/moved")).attributes["trex.lease"]
        assert (await here.delete(f"leases/{lease}")).error == FORBIDDEN


@pytest.mark.anyio
@pytest.mark.full
async def test_the_agents_mark_leaves_room_for_a_failure_during_a_drain(sockets, client):
    here, lease = sockets[0], await sockets[0].grant()
    for count, status in ((57, 400), (56, 200)):
        fields = {"grace_ms": 600_000, "attributes": dict.fromkeys(map(str, range(count)), "")}
        assert (await here.put(f"registrations/web/full?lease={lease}", fields)).status == status
    await client.update("web/full", state="draining")
    assert (await here.put(f"health/web/full?lease={lease}", {"status": "failing"})).status == 200


@asynccontextmanager
async def unlisted(socket):
    """The whole machine of ``socket`` is unlisted during the block."""
    socket.marker.unlisting = unlisting = Unlisting()
    socket.marker.changed.set()
    try:
        assert await unlisting.unconfirmed(anyio.current_time() + 20) == {}
        yield
    finally:
        socket.marker.unlisting = None
        socket.marker.changed.set()


async def report(socket, name, lease, status="passing", **more):
    """Why the member is not up after the report, which must succeed."""
    answer = await socket.put(f"health/{name}?lease={lease}", {"status": status, **more})
    assert answer.status == 200, answer.json
    return answer.json["why"]


async def serving_member(socket, name, **fields):
    lease = await socket.grant()
    assert (await socket.put(f"registrations/{name}?lease={lease}", fields)).status == 200
    assert await report(socket, name, lease) is None
    return lease


@pytest.mark.anyio
@pytest.mark.parametrize(
    "fields", [{}, {"strict": True}, {"grace_ms": 600_000}], ids=["plain", "strict", "kept"]
)
async def test_an_unlisted_machines_member_serves_again_from_its_next_pass(sockets, client, fields):
    here, name = sockets[0], f"web/unlisted-{''.join(fields)}"
    lease = await serving_member(here, name, **fields)
    await serving_member(sockets[1], f"{name}-there")
    async with unlisted(here):
        stopped = await client.member(name)
        assert stopped.state == "down" and UNLISTED in stopped.attributes
        assert (await client.member(f"{name}-there")).state == "up"
        assert await report(here, name, lease) == "stopped"
        assert await report(here, name, lease, "failing", error="full") == "stopped"
        assert (await here.put(f"registrations/{name}?lease={lease}", fields)).status == 200
        assert await client.member(name) == stopped, "none of these needs a write"
    assert await report(here, name, lease, "failing", error="full") == "starting"
    assert await report(here, name, lease) is None
    assert UNLISTED not in (await client.member(name)).attributes


@pytest.mark.anyio
async def test_a_server_registers_and_stops_while_its_machine_is_unlisted(sockets):
    here, lease = sockets[0], await sockets[0].grant()
    before = await serving_member(here, "web/early")
    await report(here, "web/early", before, "stopped")
    async with unlisted(here):
        assert (await here.put(f"registrations/web/late?lease={lease}")).json["why"] == "stopped"
        assert await report(here, "web/late", lease) == "stopped"
        await report(here, "web/late", lease, "stopped")
    for name, own in (("early", before), ("late", lease)):
        overtaken = await here.put(f"health/web/{name}?lease={own}", {"status": "passing"})
        assert overtaken.error == (409, "not_held")


@pytest.mark.anyio
@pytest.mark.parametrize("more", [{"strict": True}, {"grace_ms": 600_000}], ids=["strict", "kept"])
async def test_an_unlisting_keeps_a_drain_and_needs_no_users_attribute(sockets, client, more):
    here, name = sockets[0], f"web/drained-{''.join(more)}"
    attributes = dict.fromkeys(map(str, range(56)), "")
    lease = await serving_member(here, name, attributes=attributes, **more)
    await client.update(name, state="draining")
    await report(here, name, lease, "failing", error="full")
    async with unlisted(here):
        assert await report(here, name, lease) == "drained"
        await client.update(name, state="up")
        assert await report(here, name, lease) == "stopped"
        await client.update(name, state="draining")
    assert await report(here, name, lease) == "drained"


@pytest.mark.anyio
async def test_an_unlisting_stops_a_silent_member_which_could_get_requests(sockets, client):
    here = sockets[0]
    lease = await serving_member(here, "web/silent", grace_ms=MISSED_MS)
    await here.delete(f"leases/{lease}")
    with anyio.fail_after(SOON_S):
        while (await client.member("web/silent")).state == "up":
            pass
    async with unlisted(here):
        member = await client.member("web/silent")
    assert member.attributes["trex.down"] == "stopped" and not is_missed(member)


@pytest.mark.anyio
async def test_a_report_that_is_on_its_way_cannot_undo_an_unlisting(sockets, client, monkeypatch):
    here, write = sockets[0], Holders.write
    lease = await serving_member(here, "web/racing")
    async with unlisted(here):
        pass
    is_decided, may_send = anyio.Event(), anyio.Event()

    async def late(*arguments):
        is_decided.set()
        await may_send.wait()
        await write(*arguments)

    monkeypatch.setattr(Holders, "write", late)
    passing = here.put(f"health/web/racing?lease={lease}", {"status": "passing"})
    passing = asyncio.create_task(passing)
    await is_decided.wait()
    async with unlisted(here):
        may_send.set()
        assert (await passing).error == BUSY
        assert (await client.member("web/racing")).state == "down"


@pytest.mark.anyio
async def test_a_report_at_a_listener_does_not_relist(sockets, cluster, tmp_path):
    here = sockets[0]
    lease = await serving_member(here, "web/astray", grace_ms=600_000)
    async with serving(cluster, tmp_path) as listener, unlisted(here):
        assert await report(listener, "web/astray", lease) == "stopped"
        await here.delete(f"leases/{lease}")
        await serving_member(listener, "web/astray")  # another process may take the id


CHUNKED = "Transfer-Encoding: chunked"


def upload(framing, body, path="POST /v1/txn"):
    """The bytes of a request, up to the end of ``body``."""
    chunk = b"%x\r\n%b\r\n" % (len(body), body) if framing == CHUNKED else body
    return f"{path} HTTP/1.1\r\nHost: localhost\r\n{framing}\r\n\r\n".encode() + chunk


@pytest.mark.anyio
@pytest.mark.parametrize(
    "framing", [CHUNKED, f"Content-Length: {writes.IN_FLIGHT_BYTES}"], ids=["chunked", "length"]
)
async def test_only_large_writes_wait_for_a_stalled_upload(sockets, client, framing):
    here, large = sockets[0], b" " * (writes.SMALL_BYTES + 1)
    (_, slow), (answer, chunked) = await here.connect(), await here.connect()
    with closing(slow), closing(chunked), anyio.fail_after(20):
        slow.write(upload(framing, large))
        while (await here.put("config/web/probe?wait=20ms", large)).error != BUSY:
            pass  # until the agent has read the start of the upload
        queued = asyncio.create_task(here.put("config/web/queued", large))
        assert (await here.put("config/web/small?wait=15s", large[1:])).status == 200
        assert (await here.delete("config/web/small")).status == 200
        chunked.write(upload(CHUNKED, b"1", "PUT /v1/config/web/chunked?wait=1m") + b"0\r\n\r\n")
        assert b" 200 " in await answer.readline()
        lease = await here.grant()
        assert (await here.put(f"locks/web/busy?lease={lease}")).status == 200
        assert (await here.delete(f"leases/{lease}")).status == 200
        assert not queued.done()
    assert (await queued).status == 200
    assert (await client.get("web/queued")).value == large.decode()
    assert (await client.get("web/chunked")).value == "1"


@pytest.mark.anyio
async def test_no_write_waits_for_a_short_upload_or_at_a_listener(sockets, cluster, tmp_path):
    large = b" " * (writes.SMALL_BYTES + 1)
    async with serving(cluster, tmp_path) as listener:
        for port, sent in ((sockets[0], b"{"), (listener, large)):
            answer, slow = await port.connect()
            with closing(slow), anyio.fail_after(20):
                head = f"Expect: 100-continue\r\n{CHUNKED}"
                slow.write(upload(head, b""))
                assert b" 100 " in await answer.readline(), "it is reading the body"
                slow.write(b"%x\r\n%b\r\n" % (len(sent), sent))
                assert (await port.put("config/web/beside", large)).status == 200


@pytest.mark.anyio
async def test_a_body_that_never_ends_is_rejected(sockets, monkeypatch):
    monkeypatch.setattr(writes, "BODY_S", 0.01)
    answer, slow = await sockets[0].connect()
    with closing(slow):
        slow.write(upload(CHUNKED, b"{"))
        assert b" 408 " in await answer.readline()


@pytest.mark.anyio
async def test_a_budget_serves_in_order_and_forgets_who_gave_up():
    budget, entered, may_leave = writes.Budget(10), [], anyio.Event()

    async def use(size):
        async with budget.taking(size, SOON_S):
            entered.append(size)
            await may_leave.wait()

    async with anyio.create_task_group() as users:
        for size in (4, 5, 99, 1):
            users.start_soon(use, size)
            await anyio.wait_all_tasks_blocked()
        assert entered == [4, 5], "the last would fit, but must not starve the large one"
        with pytest.raises(RefusedError, match="Nothing was done"):
            async with budget.taking(1, 0):
                pass
        may_leave.set()
        await until_async(lambda: entered == [4, 5, 99, 1])
    await use(10)


@pytest.mark.anyio
async def test_a_reload_does_not_wait_for_a_waiter_that_has_just_asked(run_dir, monkeypatch):
    monkeypatch.setattr(server, "DRAIN_S", 3600)
    path, guard = run_dir.with_name("s"), Guard(b"", lambda: None, "", is_local=True)
    waits = anyio.Event()

    async def wait(*_):
        waits.set()
        await anyio.sleep_forever()

    async def ask_during_the_drain(idle):
        with closing(idle):
            waiter = asyncio.create_task(Caller(path).put("locks/a?lease=1&block=true"))
            await waits.wait()
        with pytest.raises((OSError, IndexError)):  # it gets no status line
            await waiter

    with listening("http_write", f"unix:{path}") as (sock, _), anyio.move_on_after(30) as limit:
        async with (
            anyio.create_task_group() as callers,
            server.serving(Guarded(wait, guard), sock.dup(), drains=True),
        ):
            reader, idle = await Caller(path).connect()
            idle.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nOrigin: null\r\n\r\n")
            await reader.readline()  # it is refused, and its connection keeps the drain going
            callers.start_soon(ask_during_the_drain, idle)
    assert waits.is_set() and not limit.cancel_called


@pytest.mark.full
def test_large_responses_cannot_make_the_keys_take_over_64_mib(tmp_path):
    requests = [KeyedRequest(b"%d" % number, b"", b"") for number in range(100)]
    with closing(Receipts(tmp_path / "file", writes.ROOM)) as kept:
        assert all(map(kept.note, requests))
        for each in requests:
            with suppress(sqlite3.OperationalError):
                kept.keep(each, Receipt(200, bytes(1 << 20), 1))
        assert not kept.note(KeyedRequest(b"new", b"", b""))
        assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 64 << 20


# --- the setting ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('http_write = "127.0.0.1:8270"', "every local user could write"),
        ('http_write = "unix:"', "is not a Unix socket"),
        ('http_write = "unix:a"\nhttp = "unix:a"', "Omit `http`"),
    ],
)
def test_only_its_own_unix_socket_will_do(tmp_path, text, why):
    (tmp_path / "a.toml").write_text(text)
    assert why in Ran("agent", "check", str(tmp_path)).err


def test_the_proxy_agent_takes_no_writes(tmp_path, monkeypatch):
    (tmp_path / "a.toml").write_text('http_write = "unix:a"')
    monkeypatch.setenv(for_proxies.VARIABLE, "1")
    assert "http_write: the proxy agent may only" in Ran("agent", "check", str(tmp_path)).err


# --- a real agent ---------------------------------------------------------------------------------


def start(machine):
    """Start the agent with a certificate as in the fleet guide."""
    issue = "cert", "issue", "web", "--role", "writer", "--follow", "--prefix", "web/"
    assert Ran(*issue, "--out", machine.folder / "web").code == 0
    machine.start("--credentials", machine.folder / "web")


def writes_as_nobody(path, groups):
    """The exit code of curl, which is 7 if it cannot connect."""
    request = "-X", "PUT", "http://localhost/v1/config/web/a?wait=1m"
    curl = shutil.which("curl"), "-q", "-fs", "--unix-socket", path, *request
    return subprocess.run(curl, user=65534, group=65534, extra_groups=groups).returncode


@pytest.mark.full
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_the_guides_step_opens_the_socket_only_to_the_group_of_a_setgid_directory(machine, run_dir):
    folder, group, unit = run_dir.with_name("api"), 4711, machine.folder / "trex.conf"
    run_dir.parent.chmod(0o755)
    unit.write_text(SERVER_UNIT)
    machine.member("own", id="web/own")
    start(machine)
    block = WRITES
    for there, here in {
        "/var/lib/trex/api": folder,
        "/etc/trex/agent.d": machine.files,
        "/etc/systemd/system/web.service.d/trex.conf": unit,
        "-o trex -g www-data": f"-g {group}",
        "systemctl": "echo",
        "ssh root@$host": "sh -c",
    }.items():
        block = block.replace(there, str(here))
    path = f"{TREX.parent}:{os.environ['PATH']}"
    run_block(block, machine.folder, MACHINES="web1", PATH=path)
    assert "\nAfter=trex-agent.service" in unit.read_text()
    assert writes_as_nobody(folder / "http.sock", [group]) == 0
    folder.chmod(0o2755)
    assert writes_as_nobody(folder / "http.sock", []) == 7
    folder.chmod(0o755)
    machine.do("reload")
    assert writes_as_nobody(folder / "http.sock", [group]) == 7


@pytest.mark.full
def test_holders_waiters_and_idempotency_keys_survive_a_reload_and_a_crash(
    machine, run_dir, trex_client
):
    machine.member("own", id="web/own")
    caller, run = Caller(run_dir.with_name("a b")), asyncio.run
    machine.write("api", f'http_write = "unix:{caller.address}"')
    start(machine)
    machine.wait(own="up")
    assert run(caller.delete(f"leases/{trex_client.member('web/own').lease}")).error == FORBIDDEN
    status, body = request(machine.port, "/v1/config/web/a", "PUT")
    assert status == 403 and f"unix:{caller.address}" in body.decode()

    first, second, third = (run(caller.grant()) for _ in range(3))
    token = run(caller.put(f"locks/web/job?lease={first}")).json["token"]
    written = run(caller.put("config/web/a", b"1", idempotency_key="once")).json
    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(run, caller.put(f"locks/web/job?lease={second}&block=true"))
        machine.until(lambda: len(trex_client.locks("web/job")) == 2)
        assert run(caller.put(f"locks/web/job?lease={third}")).status == 423
        inode = caller.address.stat().st_ino
        machine.do("reload")
        assert blocked.exception(SOON_S), "the waiter is disconnected"
    assert caller.address.stat().st_ino == inode
    for is_crash in (False, True):
        if is_crash:
            machine.process.kill()
            machine.process.wait()
            machine.start("--credentials", machine.folder / "web")
        assert run(caller.put(f"locks/web/job?lease={first}")).json["token"] == token
        assert run(caller.put("config/web/a", b"1", idempotency_key="once")).json == written
    assert run(caller.delete(f"leases/{first}")).status == 200
    assert run(caller.put(f"locks/web/job?lease={second}&block=true")).json["token"] > token


@pytest.mark.full
def test_unlisting_the_machine_survives_a_reload_a_crash_and_an_outage(
    machine, run_dir, trex_cluster, trex_client
):
    caller, run = Caller(run_dir.with_name("s")), asyncio.run
    machine.member("own", id="web/own")
    machine.write("api", f'http_write = "unix:{caller.address}"')
    start(machine)
    machine.wait(own="up")
    lease = run(serving_member(caller, "web/1"))

    def restart():
        machine.process.kill()
        machine.process.wait()
        machine.start("--credentials", machine.folder / "web")

    def problems():
        return Ran("agent", "status", "--fail-on-warning").err

    assert "\nregistered: web/1 is up\n" in machine.do("status", "--fail-on-warning").out
    machine.do("unlist", "--fail-on-warning", "own")
    assert trex_client.member("web/1").state == "up", "a name means only that table"
    machine.do("unlist", "--fail-on-warning")
    assert trex_client.member("web/1").state == "down"
    assert control.ask(run_dir, "unlist", None, SOON_S)["linger_s"] == LINGER_S
    row = {"id": "web/1", "state": "stopped", "unlisted": True, "error": ""}
    assert machine.status()["registered"] == [row] and not problems()
    machine.files.joinpath("own.toml").unlink()
    for interrupt in (lambda: machine.do("reload"), restart):
        interrupt()
        machine.until(lambda: control.ask(run_dir, "unlist", None, SOON_S)["unconfirmed"] == [])
        assert run(report(caller, "web/1", lease)) == "stopped"
    machine.do("relist")
    assert "registered member web/1" in problems()
    assert run(report(caller, "web/1", lease)) is None

    trex_cluster.stop(1)
    ran = Ran("agent", "unlist", "--fail-on-warning")
    assert ran.code == 1 and "web/1 may still get requests" in ran.err
    restart()
    ran = Ran("agent", "unlist", "--fail-on-warning")
    assert ran.code == 1 and "any server that has registered at the socket may" in ran.err
    trex_cluster.start(1)
    machine.until(lambda: machine.status()["registered"] == [row])  # without any report
    machine.do("relist")
    run(report(caller, "web/1", lease, "stopped"))
    assert not problems(), "a server may stop on purpose"


@pytest.mark.full
@needs_node
def test_the_javascript_of_0_14_works_with_the_agent_and_the_last_releases_voters(
    tmp_path, run_dir
):
    module = check_out(VERSIONS["0.14.0"], tmp_path / "old") / "examples/http/trex.mjs"
    program = f"""
        import {{ setTimeout as sleep }} from "node:timers/promises";
        import {{ Listener }} from "{module.as_uri()}";
        const trex = new Listener(process.argv.slice(1));
    """
    path = run_dir.with_name("s")
    (tmp_path / "agent.toml").write_text(f'http_write = "unix:{path}"')
    with open_site(1, has_old_voters=True) as site:
        client, admin = site.client, site.cluster.credentials()
        command = TREX, "agent", "run", tmp_path / "agent.toml", "--credentials", admin
        site.run("agent", *command, TREX_AGENT_RUN_DIR=str(run_dir))
        until(path.exists)
        node = site.run(
            "node", NODE, "--input-type=module", "-e", program + EVERYTHING, f"unix:{path}"
        )
        node.wait_for_line(r"holds \d+", SOON_S)
        (held,) = client.locks("job")
        lease = asyncio.run(Caller(path).get(f"leases/{held.lease}")).json
        assert 0 < lease["remaining_ms"] <= lease["ttl_ms"] == 60_000
        client.put("go/release", "")
        node.wait_for_line("leads", SOON_S)
        client.revoke(next(iter(client.elections("lead"))).lease)
        node.wait_for_line("picked me:80", SOON_S)
        until(lambda: client.member("web/1").state == "down")
        client.put("go/stop", "")
        assert node.wait(SOON_S) == 0, node.output
        assert client.member("web/1") is None
