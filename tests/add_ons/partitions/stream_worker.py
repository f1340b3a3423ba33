"""A worker that runs the function of examples/streams, and prints a note of all that it does:
``stream_worker.py GROUP NAME TTL_MS GRACE_S``. After SIGUSR1, it stops itself with SIGSTOP at the
worst moment: just before it sends its next checkpoint."""

import asyncio
import json
import os
import runpy
import signal
import sys
import time
from pathlib import Path

import anyio
from redis.asyncio import Redis

from trex_paxos import connect

EXAMPLE = Path(__file__).parents[3] / "examples" / "streams" / "worker.py"
must_pause = asyncio.Event()


def note(kind, partition, **fields):
    grant = {"partition": partition.name, "token": partition.token}
    print("note", json.dumps({"kind": kind, "time_s": time.monotonic()} | grant | fields))


class NotingClient:
    """What the example gets as its client, for one partition."""

    def __init__(self, client, partition):
        self.get = client.get
        self._client = client
        self._partition = partition

    async def txn(self, **parts):
        if not must_pause.is_set():
            return await self._write("write", parts)
        must_pause.clear()
        note("pause", self._partition)
        os.kill(os.getpid(), signal.SIGSTOP)
        # The worker now cancels the function. This write must reach the voters all the same.
        return await asyncio.shield(self._write("late write", parts))

    async def _write(self, kind, parts):
        done = await self._client.txn(**parts)
        (put,) = parts["then"]
        count, last_id = json.loads(put.value)
        note(kind, self._partition, held=done.held, slot=done.slot, count=count, last_id=last_id)
        return done


async def main(group, name, ttl_ms, grace_s):
    example = runpy.run_path(str(EXAMPLE))
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, must_pause.set)

    async def work(partition):
        note("begin", partition)
        try:
            await example["count_entries"](NotingClient(client, partition), redis, partition)
        finally:
            note("end", partition)

    settings = {"name": name, "ttl_ms": int(ttl_ms), "grace_s": float(grace_s)}
    with anyio.open_signal_receiver(signal.SIGTERM) as signals:
        async with (
            connect() as client,
            Redis.from_url(example["REDIS_URL"], decode_responses=True) as redis,
            client.partitions.worker(group, work, count=example["STREAMS"], **settings),
        ):
            await anext(signals)


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:])
