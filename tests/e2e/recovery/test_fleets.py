"""Running applications, listeners and agents follow a recovery, without new files or a restart."""

import json
import urllib.error
import urllib.request
from contextlib import closing, suppress
from functools import partial

import anyio
import pytest

from tests.e2e.harness import stored_rows
from tests.e2e.recovery.site import FAR, SOON_S, eventually
from trex_paxos.admin.ports import PortBlock

pytestmark = pytest.mark.full

FLEETS = pytest.mark.parametrize(
    ("release", "site"),
    [("old", {"stream": "multicast"}), ("new", {"stream": "unicast"})],
    ids=["old-multicast", "new-unicast"],
    indirect=True,
)
OTHER_FLEETS = pytest.mark.parametrize(
    ("release", "site"),
    [("old", {"stream": "unicast"}), ("new", {"stream": "multicast"})],
    ids=["old-unicast", "new-multicast"],
    indirect=True,
)
AGENT = """
[members.marked]
id = "marked"
address = "127.0.0.1:1"
grace = "10m"

[members.plain]
id = "plain"
address = "127.0.0.1:2"
"""


async def start_store(site, release, name="l", *options):
    words = ("run", "--name", name, "--dir", site.directory / name, *options)
    child = site.cluster.start(name, "trex_paxos.listeners", *words, extra=release)
    await eventually(lambda: "listener.started" in child.output, lambda: child.output)
    return child


async def stored_keys(site, slot):
    sql = "SELECT key FROM config WHERE key LIKE 'k/%' ORDER BY 1"
    return [key.removeprefix("k/") for (key,) in await stored_rows(site.cluster, sql, slot)]


class Fleet:
    """An application with leases, a listener with a store, and an agent with two members."""

    def __init__(self, site, release):
        self.site, self.release = site, release

    async def start(self):
        site = self.site
        await site.do("cert", "issue", "agent", "--role", "writer", "--follow")
        (site.directory / "agent.toml").write_text(AGENT)
        words = ("agent", "run", "agent.toml", "--run-dir", "agent")
        own = ("--credentials", site.credentials("agent"))
        agent = ("trex_paxos.dashboard.cli", *words, *own)
        self.agent = site.cluster.start("agent", *agent, extra=self.release)
        self.store = await start_store(site, self.release)
        self.app = await site.application(self.release, "leases")
        await self.app.says("has a lease")
        await self.app.says("token")
        await self._members_are_up()
        return self

    async def _members_are_up(self):
        async def are_up():
            told = await self.site.do("members", "--json")
            return [each["state"] for each in json.loads(told)] == ["up", "up"]

        await eventually(are_up, lambda: self.agent.output)

    async def see_lost_writes(self):
        """Write what the recovery will lack, and wait until the whole fleet has it."""
        slot = await self.site.put("lost")
        await self.app.says("has the mutex")
        assert await stored_keys(self.site, slot) == ["kept", "lost"]

    async def follows(self, slot):
        await self.app.writes(above=slot)
        assert await stored_keys(self.site, await self.site.put("after")) == ["after", "kept"]
        await self.app.reads("after", "kept")
        await self.app.says("has lost the mutex")
        await self._members_are_up()
        assert self.app.was_reset
        assert all(child.running for child in (self.app.child, self.store, self.agent))


@FLEETS
async def test_the_survivor_has_missed_writes(site, release):
    """The disks are written by the fleet's release, and all voters are processes."""
    await site.form(release)
    fleet = await Fleet(site, release).start()
    await site.follow(1, slot=fleet.app.slots[-1])
    await site.kill(1)
    await fleet.see_lost_writes()
    await site.kill(2, 3)
    site.wipe(2, 3)

    slot = await site.recover(1)
    await site.start(1, 2, 3, release={})
    await site.are_dormant(1)
    await site.watch(1)
    await fleet.app.is_unmoved("kept", "lost")
    assert await stored_keys(site, 1) == ["kept", "lost"]
    assert [(await site.status(each)).fixed for each in (2, 3)] == [0, 0]

    await site.add(2, 3)
    await fleet.follows(slot)
    left = "SELECT * FROM member_events WHERE id = 'marked' AND event = 'left'"
    assert await stored_rows(site.cluster, left, slot) == []
    assert "Nothing to change" in await site.add(2, 3)

    await site.kill(1)
    await fleet.app.writes()
    fleet.store.kill()
    await start_store(site, release)
    assert await stored_keys(site, await site.put("end")) == ["after", "end", "kept"]
    await fleet.app.until(lambda: fleet.app.tokens[-1] > slot, 2 * SOON_S)


@OTHER_FLEETS
async def test_only_a_backup_is_left_from_before_other_keys_and_voters(site, release):
    await site.form()
    fleet = await Fleet(site, release).start()
    await site.do("cert", "issue", "thief", "--role", "writer")
    await site.do("snapshot", "save", "old.backup")
    await site.do("cert", "revoke", "thief")

    async def rotates():
        return (await site.trex("keys", "rotate")).code == 0

    for _ in range(3):
        await eventually(rotates)
    await site.do("voters", "remove", 3)
    await site.add(3)
    await fleet.see_lost_writes()
    await site.kill(1, 2, 3)
    site.wipe(1)

    await site.recover_is_refused("--seed", 1)
    sources = ("--seed", "old.backup", "--revoked", "authority/revoked.json")
    await fleet.follows(await site.go_on_with(1, *sources))
    assert await site.is_revoked("thief")
    await site.kill(1)
    await site.recover_is_refused("works|majority", 1, *sources)


@pytest.mark.parametrize("release", ["old"], indirect=True)
async def test_a_recovery_is_lost_too_and_an_older_disk_is_recovered(site, release):
    await site.form()
    app = await site.application(release)
    await site.kill(2)
    await site.follow(1, slot=await site.put("lost"))
    await site.kill(1, 3)
    site.wipe(3)
    first = await site.recover(1)
    await site.start(1, 3)
    await site.add(3)
    await app.writes(above=first)
    await site.put("also-lost")
    await app.reads("also-lost", "kept", "lost")
    await site.kill(1, 3)

    await app.writes(above=await site.go_on_with(2))
    await app.reads("kept")


def http(port, method, key, **headers):
    """The status code of a request for a key; 0 if nobody listens."""
    url, body = f"http://127.0.0.1:{port}/v1/config/k%2F{key}", b"2" if method == "PUT" else None
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(ConnectionError, urllib.error.URLError):
        try:
            answer = opener.open(urllib.request.Request(url, body, headers, method=method))
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status
    return 0


@pytest.mark.parametrize("release", ["old"], indirect=True)
async def test_listeners_that_serve_http_were_off_or_are_new(site, release):
    with closing(PortBlock()) as block:
        port = block.ports[0]

        async def answers(code, *request, **headers):
            return await anyio.to_thread.run_sync(partial(http, port, *request, **headers)) == code

        await site.form()
        writes = ("--http-write", "--http-insecure", "--write-credentials", site.credentials())
        await start_store(site, release, "http", "--http", f"127.0.0.1:{port}", *writes)
        off = await start_store(site, release)
        await site.kill(1)
        lost_version = await site.put("kept")
        assert await stored_keys(site, await site.put("lost")) == ["kept", "lost"]
        await eventually(partial(answers, 200, "GET", "lost"))
        off.kill()
        await site.kill(2, 3)
        site.wipe(2)

        await site.recover(1)
        await site.start(1, 2)
        await start_store(site, release)
        new = await site.listener()
        await site.watch(1)
        assert new.status.applied == 0
        assert await stored_keys(site, 1) == ["kept", "lost"]

        await site.add(2)
        assert await stored_keys(site, await site.put("after")) == ["after", "kept"]
        await eventually(partial(answers, 200, "GET", "after"))
        assert await answers(404, "GET", "lost")
        assert await answers(412, "PUT", "kept", **{"If-Match": f'"{lost_version}"'})
        await eventually(lambda: new.status.applied > FAR)
