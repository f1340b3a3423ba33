"""Voters, engines and etcd, with one server on each host, behind one interface."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Protocol

import aetcd

from benchmarks.fleet.machines import WAIT_S, Host, run
from benchmarks.links.engine_voter import SOCKET
from trex_paxos import connect
from trex_paxos.voters import Client, TrexError

DEADLINE_S = 10.0
"""Of a write."""
LISTENING = "0A"
"""The state of a socket in ``/proc/net/tcp``."""
Write = Callable[[str, int], Awaitable[bool]]
"""Writes so many random bytes at a key. False if that has failed."""


class Flag(Protocol):
    """An event of asyncio or of anyio."""

    def is_set(self) -> bool:
        """True once it has happened."""


def random_text(size: int) -> str:
    """A new value, so that no write equals another."""
    return os.urandom(size // 2).hex()


class System(ABC):
    """The servers of one cluster. Its connections end with ``opened``."""

    def __init__(self, hosts: dict[int, Host], opened: AsyncExitStack) -> None:
        self.hosts = hosts
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.deadline_s = DEADLINE_S
        """Of the writes of clients that connect from now on."""
        self._opened = opened

    def start(self, voter: int) -> None:
        """Start a server, for the first time or again."""
        self.processes[voter] = self.hosts[voter].spawn(self._command(voter), Path(f"{voter}.log"))

    def send(self, voter: int, number: signal.Signals) -> None:
        """Send a signal to all processes of a server."""
        os.killpg(self.processes[voter].pid, number)

    def kill(self, voter: int) -> None:
        """End a server. Its files stay."""
        self.send(voter, signal.SIGKILL)
        self.processes.pop(voter).wait()

    async def leader(self) -> int:
        """Wait until all running servers name the same leader."""
        async with asyncio.timeout(WAIT_S):
            while True:
                named = {await self._leader_of(voter) for voter in self.processes}
                if len(named) == 1 and named <= self.processes.keys():
                    return named.pop()
                await asyncio.sleep(0.1)

    def listens(self, voter: int) -> bool:
        """True once a server has opened a port. Unlike a call, this does not need its link."""
        rows = Path(f"/proc/{self.processes[voter].pid}/net/tcp").read_text().splitlines()
        return any(row.split()[3] == LISTENING for row in rows)

    async def followers(self) -> list[int]:
        """The running servers that do not lead."""
        return sorted(self.processes.keys() - {await self.leader()})

    def _count_in_logs(self, text: str) -> int:
        return sum(Path(f"{voter}.log").read_text().count(text) for voter in self.hosts)

    @abstractmethod
    def _command(self, voter: int) -> list[str]: ...

    @abstractmethod
    async def _leader_of(self, voter: int) -> int | None: ...

    @abstractmethod
    async def applied(self, voter: int) -> int | None:
        """How far a server is in the log. None if it does not answer."""

    @abstractmethod
    async def elections(self) -> int:
        """How many elections were won so far."""

    @abstractmethod
    async def connect(self, voter: int) -> Write:
        """A new client at this server."""

    @abstractmethod
    async def hold_leases(self, ttls_s: tuple[int, ...]) -> list[Flag]:
        """Keep leases alive by a new client. Each flag is set if its lease is lost."""


class Voters(System):
    """TRex's voters. The stream is by unicast and has no listener, so it needs no bandwidth."""

    def __init__(self, hosts: dict[int, Host], opened: AsyncExitStack) -> None:
        super().__init__(hosts, opened)
        places = " ".join(f"--host {host.ip}" for host in hosts.values())
        run(f"trex init cluster --voters {len(hosts)} {places} --stream unicast --format")
        os.environ["TREX_CONFIG"] = str(Path("cluster/cluster.toml").resolve())
        self._observer: Client | None = None

    def _command(self, voter: int) -> list[str]:
        return ["trex-voter", "run", "--id", str(voter)]

    async def _client(self) -> Client:
        return await self._opened.enter_async_context(connect(deadline_s=self.deadline_s))

    async def _status(self, voter: int, field: str) -> int | None:
        self._observer = self._observer or await self._client()
        with suppress(TrexError):
            return getattr(await self._observer.driver.status(voter, 2), field)
        return None

    async def _leader_of(self, voter: int) -> int | None:
        return await self._status(voter, "leader")

    async def applied(self, voter: int) -> int | None:
        """How far a voter is in the log."""
        return await self._status(voter, "applied")

    async def elections(self) -> int:
        """How many elections were won so far."""
        return self._count_in_logs('"role": "leader", "was"')

    async def connect(self, voter: int) -> Write:  # noqa: ARG002 - the client finds the leader
        """A new client."""
        client = await self._client()

        async def write(key: str, size: int) -> bool:
            with suppress(TrexError):
                await client.put(key, random_text(size))
                return True
            return False

        await write("connected", 2)
        return write

    async def hold_leases(self, ttls_s: tuple[int, ...]) -> list[Flag]:
        """Keep leases alive by a new client."""
        client, enter = await self._client(), self._opened.enter_async_context
        return [(await enter(client.lease(ttl_s * 1000))).lost for ttl_s in ttls_s]


class Engines(System):
    """TRex's engines. A client's commands begin in the process of its engine."""

    def _command(self, voter: int) -> list[str]:
        program = "from benchmarks.links.engine_voter import main; main()"
        addresses = [host.ip for host in self.hosts.values()]
        return [sys.executable, "-c", program, str(voter), *addresses]

    async def _open(self, voter: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_unix_connection(str(self.hosts[voter].folder / SOCKET))

    async def _status(self, voter: int, field: str) -> int | None:
        with suppress(OSError):
            reader, writer = await self._open(voter)
            writer.write(b'[0, "status", []]\n')
            line = await reader.readline()
            writer.close()
            return json.loads(line)[1][field]
        return None

    async def _leader_of(self, voter: int) -> int | None:
        return await self._status(voter, "leader")

    async def applied(self, voter: int) -> int | None:
        """How far an engine is in the log."""
        return await self._status(voter, "applied")

    async def elections(self) -> int:
        """The most elections that one engine has seen."""
        return max([await self._status(voter, "elections") or 0 for voter in self.processes])

    async def connect(self, voter: int) -> Write:
        """A new connection to this engine's process."""
        reader, writer = await self._open(voter)
        numbers, waiting = itertools.count(), dict[int, asyncio.Queue[bool]]()

        async def read_answers() -> None:
            async for line in reader:
                number, result = json.loads(line)
                waiting.pop(number).put_nowait(result)

        async def write(key: str, size: int) -> bool:
            number = next(numbers)
            answer = waiting[number] = asyncio.Queue()
            writer.write(
                json.dumps([number, "write", [key, size, self.deadline_s]]).encode() + b"\n"
            )
            return await asyncio.wait_for(answer.get(), WAIT_S)

        self._opened.callback(asyncio.create_task(read_answers()).cancel)
        await write("connected", 2)
        return write

    async def hold_leases(self, ttls_s: tuple[int, ...]) -> list[Flag]:  # noqa: ARG002
        """An engine has no leases."""
        return []


class Etcd(System):
    """Debian's etcd, with its default timing."""

    def _command(self, voter: int) -> list[str]:
        peers = {number: f"http://{host.ip}:2380" for number, host in self.hosts.items()}
        clients = f"http://{self.hosts[voter].ip}:2379"
        options = {
            "name": voter,
            "listen-peer-urls": peers[voter],
            "initial-advertise-peer-urls": peers[voter],
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "initial-cluster": ",".join(f"{number}={url}" for number, url in peers.items()),
        }
        return ["etcd", *(f"--{name}={value}" for name, value in options.items())]

    def _client(self, voter: int, timeout_s: float = 0) -> aetcd.Client:
        timeout_s = timeout_s or self.deadline_s
        # Otherwise all clients of a server would share one connection.
        options = {"grpc.use_local_subchannel_pool": 1}
        return aetcd.Client(self.hosts[voter].ip, timeout=timeout_s, options=options)

    async def _status(self, voter: int) -> Any:  # noqa: ANN401 - aetcd has no types
        with suppress(aetcd.ClientError):
            async with self._client(voter, 2) as client:
                return await client.status()
        return None

    async def _leader_of(self, voter: int) -> int | None:
        status = await self._status(voter)
        return int(status.leader.name or 0) if status and status.leader else None

    async def applied(self, voter: int) -> int | None:
        """How far a server has committed."""
        status = await self._status(voter)
        return status.raft_index if status else None

    async def elections(self) -> int:
        """How many elections were won so far."""
        return self._count_in_logs("became leader at term")

    async def connect(self, voter: int) -> Write:
        """A new client at this server."""
        client = await self._opened.enter_async_context(self._client(voter))

        async def write(key: str, size: int) -> bool:
            with suppress(aetcd.ClientError):
                await client.put(key.encode(), random_text(size).encode())
                return True
            return False

        await write("connected", 2)
        return write

    async def hold_leases(self, ttls_s: tuple[int, ...]) -> list[Flag]:
        """Renew leases at a third of their time, as etcd's own client does."""
        client = await self._opened.enter_async_context(self._client(await self.leader()))

        async def keep(lease: int, ttl_s: int, lost: asyncio.Event) -> None:
            while not lost.is_set():
                await asyncio.sleep(ttl_s / 3)
                with suppress(aetcd.ClientError):
                    if (await client.refresh_lease(lease)).TTL <= 0:
                        lost.set()

        flags = [asyncio.Event() for _ in ttls_s]
        for ttl_s, lost in zip(ttls_s, flags, strict=True):
            task = asyncio.create_task(keep((await client.lease(ttl_s)).id, ttl_s, lost))
            self._opened.callback(task.cancel)
        return list(flags)
