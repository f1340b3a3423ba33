"""Voters, engines and etcd, with one server on each host, behind one interface."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tomllib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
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
LISTENING, ESTABLISHED = "0A", "01"
"""States of a socket in ``/proc/net/tcp``."""
CLUSTER_FILE = Path("cluster/cluster.toml")
ETCD_PORT = 2379
ETCD_RETRY_S = 0.5
Write = Callable[[str, int], Awaitable[bool]]
"""Writes so many random bytes at a key. False if that has failed."""
Read = Write
"""Reads a key linearizably, and ignores the size. So each load of writes can be one of reads."""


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
        return LISTENING in self._sockets(voter)

    def connections(self, voter: int) -> int:
        """How many TCP connections a server has."""
        return self._sockets(voter).count(ESTABLISHED)

    def _sockets(self, voter: int) -> list[str]:
        rows = Path(f"/proc/{self.processes[voter].pid}/net/tcp").read_text().splitlines()
        return [row.split()[3] for row in rows]

    def client_port(self, voter: int) -> int:
        """Where a server takes the calls of clients."""
        raise NotImplementedError

    def snapshot_every(self, slots: int) -> None:
        """Set how often the servers write a snapshot, before they start."""
        raise NotImplementedError

    def snapshots(self) -> int:
        """How many snapshots all servers have written so far."""
        raise NotImplementedError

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
    async def connect(self, *servers: int) -> Write:
        """A new client. If it does not find the leader itself, it calls these servers."""

    @abstractmethod
    async def reader(self, *servers: int) -> Read:
        """A new client that reads."""

    @abstractmethod
    async def hold_leases(self, ttls_s: tuple[int, ...], *servers: int) -> list[Flag]:
        """Keep leases alive by a new client. Each flag is set if its lease is lost."""


class Voters(System):
    """TRex's voters. The stream is by unicast and has no listener, so it needs no bandwidth."""

    def __init__(self, hosts: dict[int, Host], opened: AsyncExitStack) -> None:
        super().__init__(hosts, opened)
        places = " ".join(f"--host {host.ip}" for host in hosts.values())
        run(f"trex init cluster --voters {len(hosts)} {places} --stream unicast --format")
        os.environ["TREX_CONFIG"] = str(CLUSTER_FILE.resolve())
        for voter, host in hosts.items():  # the host's folder may be a disk of its own
            shutil.move(f"cluster/voter-{voter}", host.folder / "data")
            self._edit(f'directory = "voter-{voter}"', f'directory = "../{host.folder}/data"')
        self._observer: Client | None = None

    def _edit(self, old: str, new: str) -> None:
        CLUSTER_FILE.write_text(CLUSTER_FILE.read_text().replace(old, new))

    def client_port(self, voter: int) -> int:
        """Where a voter takes the calls of clients."""
        return tomllib.loads(CLUSTER_FILE.read_text())["voters"][voter - 1]["client_port"]

    def snapshot_every(self, slots: int) -> None:
        """Set how often the voters write a snapshot."""
        self._edit("\n[journal]\n", f"\n[journal]\nsnapshot_slots = {slots}\n")

    def snapshots(self) -> int:
        """How many snapshots all voters have written so far."""
        return self._count_in_logs("snapshot.written")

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

    async def connect(self, *_servers: int) -> Write:
        """A new client."""
        client = await self._client()

        async def write(key: str, size: int) -> bool:
            with suppress(TrexError):
                await client.put(key, random_text(size))
                return True
            return False

        await write("connected", 2)
        return write

    async def reader(self, *_servers: int) -> Read:
        """A new client that reads."""
        client = await self._client()

        async def read(key: str, _size: int) -> bool:
            with suppress(TrexError):
                await client.get(key)
                return True
            return False

        await read("connected", 0)
        return read

    async def hold_leases(self, ttls_s: tuple[int, ...], *_servers: int) -> list[Flag]:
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

    async def connect(self, *servers: int) -> Write:
        """A new connection to the process of the first of these engines."""
        return await self._caller(servers[0], "write")

    async def reader(self, *servers: int) -> Read:
        """The same, for queries."""
        return await self._caller(servers[0], "read")

    async def _caller(self, voter: int, method: str) -> Write:
        reader, writer = await self._open(voter)
        numbers, waiting = itertools.count(), dict[int, asyncio.Queue[bool]]()

        async def read_answers() -> None:
            async for line in reader:
                number, result = json.loads(line)
                waiting.pop(number).put_nowait(result)

        async def call(key: str, size: int) -> bool:
            number = next(numbers)
            answer = waiting[number] = asyncio.Queue()
            writer.write(
                json.dumps([number, method, [key, size, self.deadline_s]]).encode() + b"\n"
            )
            return await asyncio.wait_for(answer.get(), WAIT_S)

        self._opened.callback(asyncio.create_task(read_answers()).cancel)
        await call("connected", 2)
        return call

    async def hold_leases(self, ttls_s: tuple[int, ...], *_servers: int) -> list[Flag]:  # noqa: ARG002
        """An engine has no leases."""
        return []


class Etcd(System):
    """Debian's etcd, with its default timing."""

    _snapshot_count = 100_000
    """etcd's default."""

    def client_port(self, voter: int) -> int:  # noqa: ARG002
        """Where a server takes the calls of clients."""
        return ETCD_PORT

    def snapshot_every(self, slots: int) -> None:
        """Set how often the servers write a snapshot. That of etcd does not hold the keys."""
        self._snapshot_count = slots

    def snapshots(self) -> int:
        """How many snapshots all servers have written so far."""
        return self._count_in_logs("saved snapshot at index")

    def _command(self, voter: int) -> list[str]:
        peers = {number: f"http://{host.ip}:2380" for number, host in self.hosts.items()}
        clients = f"http://{self.hosts[voter].ip}:{ETCD_PORT}"
        options = {
            "name": voter,
            "snapshot-count": self._snapshot_count,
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

    async def _clients(self, servers: tuple[int, ...]) -> Iterator[aetcd.Client]:
        """Connections to the running ones of these servers, in turns, as in etcd's own client."""
        enter = self._opened.enter_async_context
        clients = {voter: await enter(self._client(voter)) for voter in servers}
        return (clients[voter] for voter in itertools.cycle(servers) if voter in self.processes)

    async def connect(self, *servers: int) -> Write:
        """A new client at these servers."""
        clients = await self._clients(servers)

        async def write(key: str, size: int) -> bool:
            with suppress(aetcd.ClientError):
                await next(clients).put(key.encode(), random_text(size).encode())
                return True
            return False

        await write("connected", 2)
        return write

    async def reader(self, *servers: int) -> Read:
        """A new client that reads at these servers."""
        clients = await self._clients(servers)

        async def read(key: str, _size: int) -> bool:
            with suppress(aetcd.ClientError):
                await next(clients).get(key.encode())
                return True
            return False

        await read("connected", 0)
        return read

    async def hold_leases(self, ttls_s: tuple[int, ...], *servers: int) -> list[Flag]:
        """Renew leases at a third of their time, and give one up after its whole time without a
        renewal, as etcd's own client does. After an error, ask the next server."""
        clients = await self._clients(servers)
        client = next(clients)

        async def renew(lease: int) -> bool:
            nonlocal client
            while True:
                with suppress(aetcd.ClientError):
                    return (await client.refresh_lease(lease)).TTL > 0
                client = next(clients)
                await asyncio.sleep(ETCD_RETRY_S)

        async def keep(lease: int, ttl_s: int, lost: asyncio.Event) -> None:
            is_held = True
            with suppress(TimeoutError):
                while is_held:
                    async with asyncio.timeout(ttl_s):
                        await asyncio.sleep(ttl_s / 3)
                        is_held = await renew(lease)
            lost.set()

        flags = [asyncio.Event() for _ in ttls_s]
        for ttl_s, lost in zip(ttls_s, flags, strict=True):
            task = asyncio.create_task(keep((await client.lease(ttl_s)).id, ttl_s, lost))
            self._opened.callback(task.cancel)
        return list(flags)
