"""A scene in which the majority needs a server that is still downloading the state."""

from __future__ import annotations

import asyncio
from time import monotonic

from benchmarks.fleet.machines import wait_until
from benchmarks.links.load import SMALL_BYTES, failed, in_turn, longest_pause_s, median_ms, steadily
from benchmarks.links.network import bytes_s, sent_bytes
from benchmarks.links.stage import Stage

CALLERS = 32
SMALL_WRITES = 3000
"""More slots than a leader has in flight, so that the server is far behind by any measure."""
ROUNDS = 3
"""Each key is written so often. An engine then has a snapshot of all keys, and no older slots."""
WRITES_PER_S = 20
PATIENCE = 4
"""Times the least time."""


async def needed(stage: Stage) -> None:
    """A server lacks a state of ``--mb``, and starts on ``--mbit``. Then a majority needs it."""
    system, size, state_bytes = stage.system, stage.asked.bytes, stage.asked.mb * 1e6
    leader = await system.leader()
    late, *others = await system.followers()
    fill = await system.connect(leader)
    system.kill(late)
    await in_turn(fill, SMALL_BYTES, CALLERS, count=SMALL_WRITES)
    for _ in range(ROUNDS):
        await in_turn(fill, size, CALLERS, count=state_bytes / size)
    goal = await system.applied(leader) or 0
    system.deadline_s = stage.asked.deadline
    write = await system.connect(leader)
    stage.limit_uplinks()
    elections, before = await system.elections(), sent_bytes(system.hosts.values())
    system.start(late)
    wait_until("the late server has started", lambda: system.listens(late))
    await system.leader()
    for voter in others[: len(system.hosts) // 2]:
        system.kill(voter)
    began_s, took_s = monotonic(), None
    ends_s = began_s + PATIENCE * state_bytes / bytes_s(stage.asked.mbit)
    async with steadily(write, SMALL_BYTES, WRITES_PER_S) as samples:
        while took_s is None and monotonic() < ends_s:
            await asyncio.sleep(0.5)
            if (await system.applied(late) or 0) >= goal:
                took_s = monotonic() - began_s
    ended_s = monotonic()
    stage.figures |= {
        "caught_up_s": took_s,
        "sent_mb": (sent_bytes(system.hosts.values()) - before) / 1e6,
        "writes": len(samples),
        "failed": failed(samples),
        "small_during_ms": median_ms(samples, began_s, ended_s),
        "pause_s": longest_pause_s(samples, began_s, ended_s),
        "elections": await system.elections() - elections,
    }
