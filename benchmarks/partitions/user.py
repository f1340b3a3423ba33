"""The worker of the days: a program as a user of version 0.4.0 has written it, so that each release
since then can run it. It has no handler for SIGTERM. :mod:`crew` starts it, with JSON arguments.

It prints ``note begin|end|fail TIME PARTITION``. A call that fails at once has done no work."""

from __future__ import annotations

import asyncio
import json
import signal
import time
from pathlib import Path

from trex_paxos import connect
from trex_paxos.voters import Partition

STEP_S = 0.5
"""One step of the work. Also how long a process lives that is killed after its join."""
DEADLY = "7"
CONNECT_S = 120.0


def _note(kind: str, partition: Partition) -> None:
    print(f"note {kind} {time.monotonic()} {partition.name}", flush=True)


async def be_worker(
    group: str,
    count: int,
    ttl_ms: int,
    switch: str,
    name: str | None = None,
    fault: str = "",
    call_s: float = 0,
) -> None:
    """Work until the process is killed. The worker has its ``fault`` while the file ``switch``
    exists. With the fault "raises", a call ends after ``call_s``."""

    def has(kind: str) -> bool:
        return fault == kind and Path(switch).exists()

    async def work(partition: Partition) -> None:
        if has("no database"):
            _note("fail", partition)
            raise ConnectionRefusedError("the database cannot be reached")
        _note("begin", partition)
        began_s = time.monotonic()
        try:
            while not has("no database"):
                await asyncio.sleep(STEP_S)
                if has("deadly") and partition.name == DEADLY:
                    signal.raise_signal(signal.SIGKILL)
                if has("raises") and time.monotonic() >= began_s + call_s:
                    break
            raise ConnectionResetError("the database has closed the connection")
        finally:
            _note("end", partition)

    async with (
        connect(deadline_s=CONNECT_S) as client,
        client.partitions.worker(group, work, count=count, name=name, ttl_ms=ttl_ms),
    ):
        if fault == "raises after its join":
            raise RuntimeError("a setting of the program is missing")
        if fault == "killed after its join":
            await asyncio.sleep(STEP_S)
            signal.raise_signal(signal.SIGKILL)
        await asyncio.Event().wait()


def main(settings: str) -> None:
    """Be the worker that the JSON text ``settings`` describes."""
    asyncio.run(be_worker(**json.loads(settings)))
