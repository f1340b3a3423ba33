"""How soon all follow again after relays were killed in a running tree, as JSON.

Listeners in four processes follow a pretend backbone (``tests/listeners/carrier.py``: real frames
and connections, no consensus) whose archives accept only a few, so the others follow each other.
While it writes, one process is killed with kill -9. Of the listeners that are left, printed are

- how many lost their upstream, and how deep the tree was before;
- the time from the kill until all have an upstream again, and the latest that a write was applied;
- how many slots any of them missed (which must be 0).

    python -m benchmarks.listeners.relays [--listeners 60] [--room 4] [--rate 50] [--rounds 3]
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import time
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any

import anyio
import anyio.to_thread

import trex_paxos.core.stream.roster
import trex_paxos.listeners.source.forwarding
from tests.helpers.credentials import folder
from tests.listeners.carrier import Carrier, source_of
from tests.listeners.workload import put
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.listeners import Listener, open_listener

PROCESSES = 4
START_S = 120.0
AFTER_S = 10.0
"""How long is written after the kill."""
LOOK_S = 0.005


class Watched:
    """One listener: when it applied each slot, and when it last had no upstream."""

    def __init__(self, listener: Listener) -> None:
        self._source = source_of(listener)
        self.listener = listener
        self.applied: dict[int, float] = {}
        self.unfed: list[float] = []

    @property
    def depth(self) -> int:
        """Its distance from the voters; 0: it has no upstream now."""
        feed = self._source._following.feed  # noqa: SLF001 - nothing public says it that soon
        return len(feed.path) if feed is not None else 0

    async def write_down(self) -> None:
        """Note each slot, for ever."""
        async for change in self.listener.changes():
            self.applied[change.slot] = time.monotonic()  # type: ignore[union-attr]


def follow(config: ClusterConfig, keys: Path, room: int, count: int, talk: Connection) -> None:
    """Run some listeners. Reports when all have an upstream and, on request, what they saw."""
    trex_paxos.listeners.source.forwarding.FOLLOWERS_MAX = room  # type: ignore[misc]
    trex_paxos.core.stream.roster.REPORT_MS_MIN = 200  # type: ignore[misc] # the tree grows by reports

    async def main() -> None:
        watched: list[Watched] = []

        async def one(name: str) -> None:
            async with open_listener(config, keys, name="relays", seed=id(name)) as listener:
                watched.append(Watched(listener))
                await watched[-1].write_down()

        async with anyio.create_task_group() as group:
            for number in range(count):
                group.start_soon(one, f"bench-{id(talk)}-{number}")
            while len(watched) < count or not all(each.depth for each in watched):
                await anyio.sleep(LOOK_S)
            depth = max(each.depth for each in watched)
            talk.send(depth)
            while not talk.poll():
                now = time.monotonic()
                for each in watched:
                    if not each.depth:
                        each.unfed.append(now)
                await anyio.sleep(LOOK_S)
            last = talk.recv()
            for each in watched:
                await each.listener.wait_applied(last, START_S)
            await anyio.sleep(0.1)  # until the last changes are noted, too
            talk.send([(each.applied, each.unfed) for each in watched])
            group.cancel_scope.cancel()

    anyio.run(main)


def told(talk: Connection) -> Any:  # noqa: ANN401 - both ends are in this file
    """The next report of a process."""
    if not talk.poll(START_S):
        raise TimeoutError("listeners do not answer")
    return talk.recv()


async def write(backbone: Carrier, rate: float, seconds: float) -> dict[int, float]:
    """Write at that rate; when each slot was sent."""
    sent = {}
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        slot = backbone.append(put("key", "x" * 256))
        sent[slot] = time.monotonic()
        backbone.stream(slot, slot)
        await anyio.sleep(1 / rate)
    return sent


async def measure(asked: argparse.Namespace) -> dict[str, float]:
    """One tree, one kill."""
    backbone = Carrier(followers_max=asked.room)
    spawn = multiprocessing.get_context("spawn")
    talks, children = [], []
    try:
        async with backbone.serving():
            for _ in range(PROCESSES):
                ours, theirs = spawn.Pipe()
                keys = folder(backbone.cluster, "listener")
                some = (backbone.cluster, keys, asked.room, asked.listeners // PROCESSES, theirs)
                children.append(spawn.Process(target=follow, args=some, daemon=True))
                children[-1].start()
                talks.append(ours)
            hear = [partial(anyio.to_thread.run_sync, told, talk) for talk in talks]
            depth = max([await each() for each in hear])
            await write(backbone, asked.rate, 1.0)
            killed = time.monotonic()
            children[0].kill()
            sent = await write(backbone, asked.rate, AFTER_S)
            last = max(sent)
            for talk in talks[1:]:
                talk.send(last)
            found = [one for each in hear[1:] for one in await each()]
    finally:
        for child in children:
            child.kill()
            child.join()
        backbone.close()
    lost = [unfed for _, unfed in found if unfed and unfed[-1] > killed]
    late = [
        applied[slot] - at for applied, _ in found for slot, at in sent.items() if slot in applied
    ]
    return {
        "depth": depth,
        "lost_theirs": len(lost),
        "again_ms": max([unfed[-1] - killed for unfed in lost], default=0.0) * 1000,
        "latest_ms": max(late) * 1000,
        "missed": sum(
            slot not in applied for applied, _ in found for slot in range(min(sent), last + 1)
        ),
    }


async def main(asked: argparse.Namespace) -> None:
    """Measure, and print one JSON object."""
    found = [await measure(asked) for _ in range(asked.rounds)]
    figures = {name: round(median(each[name] for each in found), 1) for name in found[0]}
    print(json.dumps({"benchmark": "relays", "listeners": asked.listeners} | figures))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Relays killed in a running tree.")
    parser.add_argument("--listeners", type=int, default=60)
    parser.add_argument("--room", type=int, default=4)
    parser.add_argument("--rate", type=float, default=50.0)
    parser.add_argument("--rounds", type=int, default=3)
    anyio.run(main, parser.parse_args())
