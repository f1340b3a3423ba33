"""``trex-voter`` with a timer in its event loop, which prints how long each long turn held it."""

from __future__ import annotations

import asyncio
import gc
import os
import time

from trex_paxos.voters.__main__ import main as voter_main
from trex_paxos.voters.server.voter import Voter

PROBE_S = 0.002
"""The interval of the timer. A measured time is too long by at most this."""
SHOWN_S = 0.005
"""A voter prints only longer turns."""


def main() -> None:
    """Run ``trex-voter``, and print the end, duration and CPU time of each long turn."""
    start = Voter.start

    def probe(before_s: float, cpu_before_s: float) -> None:
        now_s, cpu_s = time.monotonic(), time.thread_time()
        if now_s - before_s > SHOWN_S:
            os.write(1, f"turn {now_s} {now_s - before_s} {cpu_s - cpu_before_s}\n".encode())
        asyncio.get_running_loop().call_later(PROBE_S, probe, now_s, cpu_s)

    def begin() -> None:
        probe(time.monotonic(), time.thread_time())

    def started(*arguments: object) -> None:
        start(*arguments)
        asyncio.get_running_loop().call_later(PROBE_S, begin)

    Voter.start = started
    gc.enable()
    voter_main()


if __name__ == "__main__":
    main()
