"""What all scenes share: the fleet, the waits, the writes whose delay counts, and a line."""

from __future__ import annotations

import math
import threading
import time
from argparse import Namespace
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NamedTuple

from benchmarks.apart import Figures
from benchmarks.fanout.fleet import Fleet
from benchmarks.fanout.meter import Meter
from benchmarks.fanout.orders import Row, order
from benchmarks.latency import percentile
from trex_paxos.runtime.net.fanout import SILENCE_S
from trex_paxos.voters import BlockingClient

LOOK_S = 0.5
STEADY_S = 12
"""If as many followers have polled for so long, nobody waits for their stream any more."""
DETOURS = {"multicast": ("archive", "relay", "overflow"), "relays": ("multicast", "overflow")}
"""The ways on which no listener should stay in a network. In the others that is only "multicast",
which a new listener tries first."""
LATE_S = 3
"""An agent's default `linger`: a router that is later than this may call a stopped server."""
SMALL_BYTES = 150


class Write(NamedTuple):
    """An acknowledged write."""

    slot: int
    at_s: float


def way_of(row: Row) -> str:
    """How a listener gets the stream, as one word."""
    if not row.has_stream:
        return "polls" if row.way else "starts"
    if row.way.startswith("multicast"):
        return "multicast"
    if "overflow" in row.way:
        return "overflow"
    return "archive" if row.way.startswith("unicast through voter") else "relay"


def delay_s(row: Row, write: Write, now_s: float) -> float:
    """From an acknowledgment until a follower has that write, or until now if it still lacks it."""
    at = bisect_left(row.arrivals, (write.slot,))
    arrived_s = row.arrivals[at][1] if at < len(row.arrivals) else now_s
    return max(0.0, arrived_s - write.at_s)


def delays(rows: Sequence[Row], writes: Sequence[Write], now_s: float) -> Figures:
    """The delays of all these writes at all these listeners."""
    of_each = [[delay_s(row, write, now_s) for write in writes] for row in rows]
    together = [delay for own in of_each for delay in own]
    return {
        "delay_s": max(together),
        "p50_s": percentile(together, 50),
        "p99_s": percentile(together, 99),
        "late": sum(max(own) > LATE_S for own in of_each),
        "behind": sum(row.applied < writes[-1].slot for row in rows),
    }


class Stage:
    """A fleet, and the figures of the current scene. Counts run from one :meth:`take` to the next,
    so no lost lease is missed between two scenes."""

    def __init__(self, fleet: Fleet, client: BlockingClient, asked: Namespace) -> None:
        self.fleet = fleet
        self.client = client
        self.asked = asked
        self.figures: Figures = {}
        self._counted = Counter[str]()
        self._written: list[Write] = []

    def wait(self, what: str, holds: Callable[[], object], pause_s: float = LOOK_S) -> None:
        """Wait for a condition. If that takes too long, the line says so, and the scene goes on."""
        ends_s = time.monotonic() + self.asked.wait
        while not holds():
            if time.monotonic() > ends_s:
                self.figures.setdefault("timed_out", what)
                return
            time.sleep(pause_s)

    def ways(self) -> Counter[str]:
        """How many real listeners get the stream in which way."""
        return Counter(sorted(map(way_of, self.fleet.rows())))

    def wait_settled(self) -> None:
        """Wait until all followers have the best way that the network allows. Some may go on
        polling, since a full archive turns them away."""
        unwanted = {"starts", *DETOURS.get(self.asked.network, ["multicast"])}
        polling, changed_s = 0, time.monotonic()

        def is_settled() -> bool:
            nonlocal polling, changed_s
            lean = self.fleet.lean_rows()
            ways = self.ways() + Counter(way_of(row) for row in lean if not row.has_stream)
            if ways["polls"] != polling or ways["starts"]:
                polling, changed_s = ways["polls"], time.monotonic()
            is_steady = not polling or time.monotonic() > changed_s + STEADY_S
            return is_steady and unwanted.isdisjoint(ways)

        self.wait("all have their best way", is_settled)

    def write(self, size: int = SMALL_BYTES) -> Write:
        """Write one value."""
        write = Write(self.client.put("probe", "x" * size).slot, time.monotonic())
        self._written.append(write)
        return write

    def wait_all_have(self, write: Write) -> None:
        """Wait until all followers have this write."""

        def have_all() -> bool:
            rows = self.fleet.rows() + self.fleet.lean_rows()
            return all(row.applied >= write.slot for row in rows)

        self.wait("all have the last write", have_all)

    def wait_renewed(self, times: int) -> None:
        """Wait until each machine has renewed so often, and so knows if its lease has ended."""

        def renewals() -> dict[str, int]:
            return {row.name: row.counts.get("renewals", 0) for row in self.fleet.rows()}

        if self.asked.leases:
            due = {name: count + times for name, count in renewals().items()}
            self.wait("all renew", lambda: all(n >= due[name] for name, n in renewals().items()))

    def wait_recovered(self) -> None:
        """Wait until the fleet is over a fault that has just happened."""
        self.write()
        time.sleep(SILENCE_S + 2 * LOOK_S)  # until then, a dead feed still counts as a way
        self.wait_settled()
        self.wait_all_have(self.write())
        self.wait_renewed(2)  # a late first renewal leaves less time for the next

    @contextmanager
    def metered(self) -> Iterator[None]:
        """Report what is used during the block."""
        meter = Meter(self.fleet)
        yield
        self.figures |= meter.figures()

    @contextmanager
    def probed(self, per_s: float = 1) -> Iterator[list[Write]]:
        """Write small values during the block, and report the use and the delays. The block's own
        writes count too, so one that follows a fault at once shows the longest delay."""
        writes = self._written = []
        is_over = threading.Event()

        def write_on() -> None:
            due_s = time.monotonic()
            while not is_over.wait(due_s - time.monotonic()) or not writes:
                self.write()
                due_s = max(due_s + 1 / per_s, time.monotonic())

        with self.metered(), ThreadPoolExecutor(1) as thread:
            writing = thread.submit(write_on)
            try:
                yield writes
            finally:
                is_over.set()
            writing.result()
        self.report_delays(sorted(writes))

    def report_delays(self, writes: Sequence[Write]) -> None:
        """Wait until all followers have these writes, and report how long that has taken."""
        self.wait_all_have(writes[-1])
        words = f"arrivals {writes[0].slot}"
        self.figures |= delays(order(self.fleet.real, words), writes, time.monotonic())
        # A lean follower has arrivals only by catch-up. What came after its last was streamed.
        fetched_s = [
            delay_s(row, write, -math.inf)
            for row in order(self.fleet.lean, words)
            for write in writes
        ]
        if any(fetched_s):
            self.figures["lean_delay_s"] = max(fetched_s)

    def take(self) -> Figures:
        """The figures since the last call."""
        lean = self.fleet.lean_rows()
        counts = sum((Counter(row.counts) for row in lean + self.fleet.rows()), Counter[str]())
        new, self._counted = counts - self._counted, counts
        figures, self.figures = self.figures | {"ways": self.ways()}, {}
        if lean:
            figures["lean_streams"] = sum(row.has_stream for row in lean)
            figures |= {f"lean_{name}": new[name] for name in ("catch_ups", "failed_catch_ups")}
        if self.asked.leases:
            figures |= {name: new[name] for name in ("lapsed", "ended")}
        return figures | {"metrics": self.fleet.gauges()}
