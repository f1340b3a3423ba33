"""Look at the stacks of threads whose garbage has finalizers. Run this module with a number.

Closing a SQLite connection lets other threads run. That must not crash or deadlock a look during
which the collector finds such a connection.
"""

import asyncio
import faulthandler
import gc
import random
import sqlite3
import sys
import time

from trex_paxos.partitions.client import pool_threads
from trex_paxos.runtime.aio.daemon_threads import call_in_thread

DEADLOCK_S = 20


class Session:
    def __init__(self):
        self.database = sqlite3.connect(":memory:", check_same_thread=False)
        self.itself = self  # so only the collector frees the connection


def batch():
    time.sleep(random.uniform(0, 0.02))
    return [list(row) for row in Session().database.execute("SELECT 1 UNION SELECT 2")]


async def work(in_thread):
    while True:
        await in_thread(batch)


async def main(looks):
    ways = [call_in_thread] * 56 + [asyncio.to_thread] * 8
    tasks = [asyncio.create_task(work(way)) for way in ways]
    for look in range(looks):
        if look % 10 == 0:
            faulthandler.dump_traceback_later(DEADLOCK_S, exit=True)
        pool_threads.marks_of_threads()
        await asyncio.sleep(0)
    assert not any(task.done() for task in tasks)
    print(looks, "looks")


if __name__ == "__main__":
    faulthandler.enable()
    gc.set_threshold(50)  # the fault is then soon met
    asyncio.run(main(int(sys.argv[1])))
