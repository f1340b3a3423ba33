"""Count the entries of 64 Redis streams, each entry once. Start as many workers as you like."""

import json
import os
import signal
from functools import partial

import anyio
from redis.asyncio import Redis

from trex_paxos import connect
from trex_paxos.voters import Client, Partition, do

STREAMS = 64
REDIS_URL = os.environ.get("REDIS_URL", "redis://127.0.0.1:6379")


async def count_entries(client: Client, redis: Redis, partition: Partition) -> None:
    """Follow one stream from its checkpoint, until the partition moves."""
    stream, key = f"events:{partition.name}", f"counts/{partition.name}"
    # The partition is granted, so no former owner can change the checkpoint after this read.
    saved = await client.get(key)
    count, last_id = json.loads(saved.raw) if saved else (0, "0")
    while not partition.stopping.is_set():
        for _, entries in await redis.xread({stream: last_id}, count=1000, block=1000):
            count, last_id = count + len(entries), entries[-1][0]
            # One value has both. If this write is cancelled or raises, it may have happened or
            # not. Either way, the next call reads a count and the id that belongs to it.
            checkpoint = do.put(key, json.dumps([count, last_id]))
            done = await client.txn(compare=[partition.fence], then=[checkpoint])
            if not done.held:
                return  # this worker has lost the partition


async def main() -> None:
    """Work until SIGTERM or Ctrl-C, then hand the streams to the other workers."""
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with connect() as client, Redis.from_url(REDIS_URL, decode_responses=True) as redis:
            work = partial(count_entries, client, redis)
            member = client.partitions.worker("streams", work, count=STREAMS, restart=True)
            async with member as worker:
                print(worker.name, "has joined", flush=True)
                await anext(signals)


if __name__ == "__main__":
    anyio.run(main)
