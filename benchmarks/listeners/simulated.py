"""How far the simulator of crowds agrees with real processes, as a table of real / simulated.

Real voters, and real listeners in four processes, go through the simulator's scenarios one after
the other, each for as long as its simulation. The listeners count what they send to the voters. The
bytes are what the archives write, and the stream as one listener receives it by multicast.

- Loss is made by dropping datagrams where listeners receive them. So requests are never lost, and
  unicast, where TCP would repeat them, has no such scenario.
- Relays die by SIGSTOP of a process that has a tenth of the listeners: nothing closes a connection.
- A switch that fails is not made, because that needs a firewall.

Hundreds of listeners share a core here, so trust the counts more than the times. The listeners of a
process open, verify and decode each datagram only once. The last column is the longest pause of
their loops: a row with more than a second shows this machine's overload, and not the protocol.

The simulated times hold at best for listeners that have a free core, because those that share one
read late. After a datagram that was lost for all, many of them therefore ask for its repair,
whereas in the simulator one asks and the others hear that.

    python -m benchmarks.listeners.simulated [--listeners 200 500] [--way multicast unicast]
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import math
import multiprocessing
import os
import random
import resource
import signal
import tempfile
import time
from collections import Counter
from dataclasses import replace as changed
from functools import lru_cache, partial
from itertools import accumulate, product
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import anyio
import anyio.to_thread
from msgspec.structs import replace

from benchmarks.listeners.relays import told
from benchmarks.processes import START_S, tree
from tests.listeners.carrier import source_of
from tests.simulator.crowd.world import FAULT_MS, SCENARIOS, WAYS, Options, simulate
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.stream import roster
from trex_paxos.core.wire import crypto
from trex_paxos.core.wire.crypto import StreamOpener
from trex_paxos.core.wire.frames import decode_stream
from trex_paxos.core.wire.messages import VOTER_ID_MAX, CatchupRequest, StreamRun
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import Listener, open_listener
from trex_paxos.listeners.source import verifier
from trex_paxos.listeners.source.catchup import CatchupConnection
from trex_paxos.listeners.source.receiver import Sockets
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters import Client, connect, read_cluster

ORDER = {
    "multicast": ("start", "datagram", "loss", "relays"),
    "unicast": ("start", "datagram", "relays"),
}
COLUMNS = {
    "requests": "repair requests",
    "reports": "reports",
    "handshakes": "handshakes",
    "catchups": "catch-ups",
    "kb_out": "kB out",
    "depth": "depth",
    "last_ms": "last listener, ms",
}
SNAPSHOT_SLOTS = 2048
SNAPSHOT_BYTES = 500
HISTORY = SNAPSHOT_SLOTS + 20
"""So many slots that new listeners begin with a snapshot, which has one key."""
WRITERS = 100
VALUE = "x" * 150
VALUE_BYTES = 200
"""About the size of a slot that holds VALUE."""
SETTLE_S = 10.0
"""The time after the start in which the schedules of reports mix."""
LATE_S = 20.0
"""A listener that lacks a slot this long after a scenario makes its time infinite."""
LOOK_S = 0.05


class Told(NamedTuple):
    """What has happened in a process of listeners since it was last asked."""

    counts: Counter[str]
    depth: int
    had_s: dict[int, float]
    """When the last of its listeners had each slot."""
    applied: int
    """The slot that all of them have."""
    pause_s: float


class Fleet:
    """The listeners of one process, and their observer. One that ``taps`` counts the bytes of the
    stream."""

    def __init__(self, config: ClusterConfig, keys: Path, *, taps: bool) -> None:
        self._config, self._taps = config, taps
        self._held = Credentials(keys, config.cluster_id_bytes)
        assert self._held.keys.stream is not None
        self._opener = StreamOpener(config.cluster_id_bytes, self._held.keys.stream)
        self._listeners: list[Listener] = []
        self._counts: Counter[str] = Counter()
        self._had_s: dict[int, float] = {}
        self._loss, self._lost_slot, self._pause_s = 0.0, 0, 0.0

    def heard(self, *_: object) -> None:
        """Of no interest."""

    reported = jumped = heard

    def delivered(self, run: FixedRun) -> None:
        """Note the time."""
        self._had_s[max(run.first, HISTORY)] = time.monotonic()

    def _keep(self, number: int, data: bytes) -> bool:
        if self._taps and not number:
            self._counts["bytes_out"] += len(data)
        if self._lost_slot:
            message = decode_stream(self._opener.open(data).body)
            if isinstance(message, StreamRun) and not message.repair:
                return message.first != self._lost_slot
        return random.random() >= self._loss

    async def _listen(self, number: int, after_s: float) -> None:
        await anyio.sleep(after_s)
        name, keep = f"node-{os.getpid()}-{number}", partial(self._keep, number)
        own = Sockets(self._config, self._held, name, None, keep, helps=True)
        async with open_listener(self._config, name=name, network=own, observer=self) as listener:
            self._listeners.append(listener)
            await anyio.sleep_forever()

    async def _time_pauses(self) -> None:
        while True:
            due_s = time.monotonic() + LOOK_S
            await anyio.sleep(LOOK_S)
            self._pause_s = max(self._pause_s, time.monotonic() - due_s)

    def _share_work(self) -> None:
        """Remember the results of pure functions that all listeners call with the same bytes."""
        for module, name in (
            (crypto, "crypto_sign_open"),
            (verifier, "decode_stream"),
            (verifier, "values_good"),
            (roster, "is_address"),
        ):
            patch.object(module, name, lru_cache(4096)(getattr(module, name))).start()
        opened = lru_cache(4096)(self._opener._open)  # noqa: SLF001 - all have the same key
        patch.object(StreamOpener, "_open", staticmethod(opened)).start()

    def _tell(self, count: int) -> Told:
        counts, depth, had_s, pause_s = self._counts, 0, self._had_s, self._pause_s
        self._counts, self._had_s, self._pause_s = Counter(), {}, 0.0
        for each in self._listeners:
            source = source_of(each)
            counts["requests"] += source.counters.pop("repairs_sent", 0)
            counts["reports"] += source.counters.pop("reports_sent", 0)
            if (feed := source._following.feed) is not None:  # noqa: SLF001 - not public
                depth = max(depth, len(feed.path))
        applied = [each.applied for each in self._listeners]
        return Told(counts, depth, had_s, min(applied) if len(applied) == count else 0, pause_s)

    async def obey(self, count: int, talk: Connection) -> None:
        """Carry out orders for ever, and answer each."""
        ports = {each.archive_port for each in self._config.voters}
        hear, open_connection = CatchupConnection.hear, asyncio.open_connection

        async def asking(link: CatchupConnection, helper: int, request: Any) -> Any:  # noqa: ANN401
            answer = await hear(link, helper, request)
            to_voter = helper <= VOTER_ID_MAX and isinstance(request, CatchupRequest)
            self._counts["catchups"] += to_voter
            return answer

        async def connecting(host: str, port: int, **options: Any) -> Any:  # noqa: ANN401
            opened = await open_connection(host, port, **options)
            self._counts["handshakes"] += port in ports
            return opened

        patch.object(CatchupConnection, "hear", asking).start()
        patch.object(asyncio, "open_connection", connecting).start()
        self._share_work()
        async with anyio.create_task_group() as group:
            group.start_soon(self._time_pauses)
            while True:
                await anyio.wait_readable(talk.fileno())
                order = talk.recv()
                self._loss = order.get("loss", self._loss)
                self._lost_slot = order.get("lost_slot", self._lost_slot)
                for number in range(count if "start_s" in order else 0):
                    group.start_soon(self._listen, number, random.random() * order["start_s"])
                for each in self._listeners if "hang_up" in order else ():
                    archives = each._replica.network.archives  # noqa: SLF001 - not public
                    assert isinstance(archives, CatchupConnection)
                    await archives.hang_up()
                talk.send(self._tell(count))


def follow(config: ClusterConfig, keys: Path, count: int, taps: bool, talk: Connection) -> None:
    """Run a process of listeners."""
    logging.disable()
    gc.set_threshold(50_000)  # a full collection would stop all listeners at once
    anyio.run(Fleet(config, keys, taps=taps).obey, count, talk, backend_options=loop_options())


class Stage:
    """Real voters, a client that writes, and the processes of the listeners."""

    def __init__(self, cluster: LocalCluster, options: Options) -> None:
        config, _ = read_cluster(cluster.config_path)
        mode = "auto" if options.way == "multicast" else "unicast"
        config = replace(config, stream=replace(config.stream, mode=mode))
        self._archives = [tree(cluster.voter(each).pid)[1] for each in cluster.voter_ids]
        self._fixed_s: dict[int, float] = {}
        self._talks: list[Connection] = []
        self.children = []
        spawn, tenth = multiprocessing.get_context("spawn"), options.listeners // 10
        shares = [(options.listeners - tenth + number) // 3 for number in range(3)]
        for share in (*shares, tenth):
            ours, theirs = spawn.Pipe()
            taps = options.way == "multicast" and not self._talks
            given = (config, cluster.credentials("listener"), share, taps, theirs)
            self.children.append(spawn.Process(target=follow, args=given, daemon=True))
            self.children[-1].start()
            self._talks.append(ours)

    async def write(self, client: Client, rate: float) -> None:
        """Write for ever, and note when each slot was acknowledged."""
        while True:
            due_s = anyio.current_time() + 1 / rate
            slot = (await client.put("key", VALUE)).slot
            self._fixed_s[slot] = time.monotonic()
            await anyio.sleep_until(due_s)

    async def order(self, **order: float) -> list[Told]:
        """Send an order to all processes, and return what they have to tell."""
        for talk in self._talks:
            talk.send(order)
        with anyio.CancelScope(shield=True):  # else the answers would go to the next order
            return [await anyio.to_thread.run_sync(told, talk) for talk in self._talks]

    def _written(self) -> int:
        texts = (Path(f"/proc/{pid}/io").read_text() for pid in self._archives)
        return sum(int(text.partition("wchar:")[2].split()[0]) for text in texts)

    async def _fail(self, options: Options) -> list[Told]:
        match options.scenario:
            case "start":
                self._fixed_s = {HISTORY: time.monotonic()}
                return await self.order(start_s=options.start_s)
            case "datagram":
                return await self.order(lost_slot=max(self._fixed_s) + round(options.rate) + 1)
        heard = await self.order(loss=options.loss * (options.way == "multicast"))
        if options.scenario == "relays":
            self._talks.pop()
            os.kill(self.children[-1].pid or 0, signal.SIGSTOP)
        return heard

    async def play(self, options: Options, seconds: float) -> dict[str, float]:
        """The figures of one scenario. Like its simulation, it begins without the connections of
        earlier catch-ups."""
        await self.order(loss=0, lost_slot=0, hang_up=True)
        self._fixed_s.clear()
        written, until_s = self._written(), anyio.current_time() + seconds
        await anyio.sleep(FAULT_MS / 1000)
        while not self._fixed_s:
            await anyio.sleep(LOOK_S)
        heard = await self._fail(options)
        while anyio.current_time() < until_s:
            await anyio.sleep(min(1, until_s - anyio.current_time()))
            heard += await self.order()
        counts = sum((each.counts for each in heard), Counter[str]())
        counts["bytes_out"] += self._written() - written
        slots = sorted(self._fixed_s)
        with anyio.move_on_after(LATE_S) as waiting:
            while min(each.applied for each in heard[-len(self._talks) :]) < slots[-1]:
                await anyio.sleep(LOOK_S)
                heard += await self.order()
        had_s = accumulate((max(each.had_s.get(slot, 0) for each in heard) for slot in slots), max)
        waits_s = [at - self._fixed_s[slot] for slot, at in zip(slots, had_s, strict=True)]
        return {
            **{name: counts[name] for name in COLUMNS},
            "kb_out": counts["bytes_out"] / 1000,
            "depth": max(each.depth for each in heard),
            "last_ms": math.inf if waiting.cancelled_caught else max(waits_s) * 1000,
            "pause_ms": max(each.pause_s for each in heard) * 1000,
        }


def figures(row: dict[str, Any]) -> dict[str, float]:
    """The same figures of a simulation. Requests and reports reach every voter, and count once."""
    every = row["all_voters"]
    return {
        **{name: row["total"][name] for name in ("requests", "reports")},
        "handshakes": every["handshakes"] - every["handshakes_in_vain"],
        "catchups": every["catchups"],
        "kb_out": every["bytes_out"] / 1000,
        "depth": row["depth"],
        "last_ms": row["last_ms"]["max"],
    }


def cell(real: float, simulated: float) -> str:
    """Both figures, and their ratio if there is one."""
    both = f"{real:,.0f} / {simulated:,.0f}"
    return f"{both} = {real / simulated:.2f}" if simulated else both


async def fill(client: Client, slot: int) -> None:
    """Write until the log reaches ``slot``."""
    while (await client.put("key", VALUE)).slot < slot:
        pass


async def compare(cluster: LocalCluster, options: Options) -> None:
    """Print a row for each scenario."""
    cases = [changed(options, scenario=each) for each in ORDER[options.way]]
    with patch("tests.simulator.crowd.voters.SNAPSHOT_SLOTS", SNAPSHOT_SLOTS):
        rows = [simulate(each) for each in cases]
    cluster.start_voters()
    for voter in cluster.voter_ids:
        cluster.voter(voter).wait_for_line("voter.archive.ready", START_S)
    stage = Stage(cluster, options)
    try:
        async with (
            connect(cluster.config_path, deadline_s=START_S) as client,
            anyio.create_task_group() as group,
        ):
            async with anyio.create_task_group() as writers:
                for _ in range(WRITERS):
                    writers.start_soon(fill, client, HISTORY - WRITERS)
            await fill(client, HISTORY)
            await stage.order()
            group.start_soon(stage.write, client, options.rate)
            for case, row in zip(cases, rows, strict=True):
                real, simulated = await stage.play(case, row["simulated_s"]), figures(row)
                cells = " | ".join(cell(real[name], simulated[name]) for name in COLUMNS)
                name = f"{case.way}, {SCENARIOS[case.scenario]}"
                print(
                    f"| {name} | {case.listeners} | {cells} | {real['pause_ms']:,.0f} |", flush=True
                )
                await anyio.sleep(SETTLE_S if case.scenario == "start" else 0)
            group.cancel_scope.cancel()
    finally:
        for child in stage.children:
            child.kill()
            child.join()


async def main(asked: argparse.Namespace) -> None:
    """Compare, and print the table."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    print(f"| real / simulated | listeners | {' | '.join(COLUMNS.values())} | pause, ms |")
    print("| --- " * (3 + len(COLUMNS)) + "|", flush=True)
    for way, listeners in product(asked.way, asked.listeners):
        options = Options(
            listeners,
            way,
            "start",
            voters=asked.voters,
            rate=asked.rate,
            value_bytes=VALUE_BYTES,
            seconds=asked.seconds,
            history=HISTORY,
            snapshot_bytes=SNAPSHOT_BYTES,
            start_s=asked.start_s,
        )
        with (
            tempfile.TemporaryDirectory(prefix="trex-simulated-") as scratch,
            LocalCluster(
                Path(scratch), asked.voters, journal={"snapshot_slots": SNAPSHOT_SLOTS}
            ) as cluster,
        ):
            await compare(cluster, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--listeners", type=int, nargs="+", default=[200, 500])
    parser.add_argument("--way", nargs="+", choices=WAYS, default=WAYS)
    parser.add_argument("--voters", type=int, default=3, help="few, so that listeners must relay")
    parser.add_argument("--rate", type=float, default=5.0, help="commits a second")
    parser.add_argument("--seconds", type=float, default=10.0, help="of each scenario, at least")
    parser.add_argument("--start-s", type=float, default=5.0, help="over which listeners start")
    anyio.run(main, parser.parse_args(), backend_options=loop_options())
