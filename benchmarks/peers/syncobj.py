"""One node of PySyncObj, for ``benchmarks.voters.service``. It runs in a Python that has it.

    python syncobj.py batched|unbatched OWN_ADDRESS OTHER_ADDRESS...

For each line "CALLERS SECONDS" of its input, the leader calls for so long and prints the number of
calls; any other node prints 0. The callers are callbacks in the leader's own process, and the log
is in memory: the cheapest case for PySyncObj.
"""

from __future__ import annotations

import queue
import sys
import time
from collections import Counter

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

DEADLINE_S = 60


class Balances(SyncObj):
    """The work of ``Accounts.add``."""

    def __init__(self, mode: str, own: str, *others: str) -> None:
        super().__init__(own, others, SyncObjConf(appendEntriesUseBatch=mode == "batched"))
        self.balances = Counter[str]()

    @replicated
    def add(self, name: str, amount: int) -> int:
        """Change a balance, and return it."""
        self.balances[name] += amount
        return self.balances[name]


def turn(node: Balances, callers: int, seconds: float) -> int:
    """Keep ``callers`` calls in flight for ``seconds``. Returns how many succeeded."""
    ends_s, counts = time.monotonic() + seconds, queue.SimpleQueue[int]()

    def call(name: str, count: int) -> None:
        def done(_result: object, error: int) -> None:
            if error == FAIL_REASON.SUCCESS and time.monotonic() < ends_s:
                call(name, count + 1)
            else:
                counts.put(count + (error == FAIL_REASON.SUCCESS))

        node.add(name, 1, callback=done)

    for number in range(callers):
        call(str(number), 0)
    return sum(counts.get(timeout=DEADLINE_S) for _ in range(callers))


def main() -> None:
    """Serve until the input ends."""
    node = Balances(*sys.argv[1:])
    for line in sys.stdin:
        callers, seconds = line.split()
        leads = node.getStatus()["leader"] == node.selfNode
        print(turn(node, int(callers), float(seconds)) if leads else 0, flush=True)


if __name__ == "__main__":
    main()
