"""Read through a ring of memcached servers while one joins, one crashes and one is unlisted."""

import getpass
import itertools
import signal
import socket
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import anyio
from cache import Cache

from trex_paxos import connect, open_listener
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.voters import Client

KEYS = [f"key-{number}" for number in range(40)]
WAIT_S = 30
PAUSE_S = 0.03


class Server:
    """A memcached server on a free port, and the program that keeps it in the ring."""

    def __init__(self, here: LocalCluster, name: str) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = str(free.getsockname()[1])
        options = ["-vv", "-l", "127.0.0.1", "-p", port, "-u", getpass.getuser()]
        self.name = name
        self.memcached = self._start(
            here, f"{name}-memcached", "/usr/bin/env", "memcached", *options
        )
        self.memcached.wait_for_line("server listening", WAIT_S)
        node = Path(__file__).with_name("node.py")
        self.node = self._start(here, name, sys.executable, node, name, f"127.0.0.1:{port}")

    def _start(self, here: LocalCluster, name: str, *command: str | Path) -> Child:
        log = here.directory / "logs" / f"{name}.log"
        child = here.children[name] = Child(name, command, log, here.environment)
        return child


class Load:
    """Requests for one key after the other, with counts of their outcomes."""

    def __init__(self, client: Client, cache: Cache) -> None:
        self._client = client
        self._cache = cache
        self._keys = itertools.cycle(KEYS)

    async def run(self, event: str, is_over: Callable[[], bool]) -> None:
        """Go on until ``is_over``, and then once more through all keys."""
        counts: Counter[str] = Counter()
        with anyio.fail_after(WAIT_S):
            while not is_over():
                await self._request(next(self._keys), counts)
        for _ in KEYS:
            await self._request(next(self._keys), counts)
        hits = 100 * counts["hit"] // counts["all"]
        wrong, silent = counts["misrouted"], counts["unanswered"]
        print(f"{event}: {hits} % hits, {wrong} misrouted, {silent} unanswered")

    async def _right_server(self, key: str) -> list[str]:
        """The first owner of ``key`` that is up, as the voters see it."""
        up = {member.id for member in await self._client.members() if member.state == "up"}
        return [name for name in (await self._client.owner(key)).replicas if name in up][:1]

    async def _request(self, key: str, counts: Counter[str]) -> None:
        owners = await self._right_server(key)
        asked = self._cache.owner(key).id
        try:
            if await self._cache.get(key) is None:
                await self._cache.set(key, b"a value")
            else:
                counts["hit"] += 1
        except OSError:
            counts["unanswered"] += 1
        if asked not in owners:  # the ring may have changed after the first lookup
            owners = await self._right_server(key)
        counts["misrouted"] += asked not in owners
        counts["all"] += 1
        await anyio.sleep(PAUSE_S)


async def main(here: LocalCluster) -> None:
    """Run the load while servers join, crash and stop."""
    async with (
        connect(here.config_path, deadline_s=WAIT_S) as client,
        open_listener(here.config_path, name="load") as listener,
    ):

        def ring_is(*servers: Server) -> bool:
            up = {name for name, each in listener.state.members.items() if each.state == "up"}
            return up == {server.name for server in servers}

        await listener.wait_ready(WAIT_S)
        first, second = Server(here, "cache-1"), Server(here, "cache-2")
        with anyio.fail_after(WAIT_S):
            while not ring_is(first, second):
                await anyio.sleep(PAUSE_S)
        load = Load(client, Cache(listener))
        await load.run("cache-1 and cache-2 are empty", lambda: True)
        third = Server(here, "cache-3")
        await load.run("cache-3 joins", lambda: ring_is(first, second, third))
        first.node.kill()  # as if the machine had died: the server does not leave the ring itself
        first.memcached.kill()
        await load.run("cache-1 crashes", lambda: ring_is(second, third))
        second.node.send(signal.SIGTERM)
        await load.run("cache-2 is unlisted", lambda: not second.node.running)
        second.memcached.terminate()
        await load.run("cache-2 is stopped", lambda: True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place, LocalCluster(Path(place), voters=1) as cluster:
        cluster.start_voters()
        anyio.run(main, cluster)
        cluster.stop()
