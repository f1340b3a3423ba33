"""What routing costs a listener, with three named rings and picks in all.

    python -m benchmarks.listeners.routing [--tries 3]

Prints JSON lines: for 300 members of 384 tokens in each ring, for 3,000 of 64, and the ratio of the
two. Times are processor times, and each figure is a median. Needs Linux.
"""

from __future__ import annotations

import argparse
import multiprocessing
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from statistics import median

from uhashring import HashRing  # type: ignore[import-untyped]

from benchmarks.listeners.pick import KEYS, START_S, get_node_us, pick_us, show
from trex_paxos import connect_blocking, open_listener_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import BlockingListener
from trex_paxos.voters.client.blocking import BlockingClient

RINGS = ("app", "cache", "web")


def memory_mib(field: str) -> float:
    """A figure of this process's memory."""
    return int(Path("/proc/self/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def first_picks(config: Path, threads: int) -> dict[str, float]:
    """In a new process: what it costs that ``threads`` begin to pick together."""
    gate = threading.Barrier(threads)

    def pick_in_all(_thread: int) -> None:
        gate.wait(START_S)
        for ring in RINGS:
            listener.pick("key", ring=ring)

    with (
        open_listener_blocking(config, name="new") as listener,
        ThreadPoolExecutor(threads) as pool,
    ):
        listener.wait_ready(START_S)
        Path("/proc/self/clear_refs").write_text("5")  # forgets the peak of the start
        before_mib, began_s = memory_mib("VmRSS"), time.process_time()
        list(pool.map(pick_in_all, range(threads)))
        took_s = time.process_time() - began_s
        for ring in RINGS:
            for key in KEYS:
                listener.pick(key, ring=ring)
        return {
            "first_picks_s": took_s,
            "added_mib": memory_mib("VmRSS") - before_mib,
            "peak_mib": memory_mib("VmHWM") - before_mib,
        }


def in_new_process(config: Path, threads: int) -> dict[str, float]:
    """The result of :func:`first_picks`."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(first_picks, config, threads).result()


def write_all(write: Callable[[str], object], names: Sequence[str]) -> None:
    """One write for each name, many at a time."""
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(write, names))


def losses_s(
    client: BlockingClient, listener: BlockingListener, names: Sequence[str], tries: int
) -> list[float]:
    """The times to read the changes, with a pick after each, when ``names`` leave one by one."""
    readers = [listener.ring_changes("app") for _ in range(tries)]
    write_all(client.leave, names)
    listener.barrier(START_S)
    times = []
    for changes in readers:
        began_s = time.process_time()
        for change in islice(changes, len(names)):
            change.after.pick(change.member)
        times.append(time.process_time() - began_s)
    return times


def measure(config: Path, members: int, tokens: int, tries: int) -> dict[str, list[float]]:
    """Each figure of each try."""
    figures: dict[str, list[float]] = defaultdict(list, tokens=[len(RINGS) * members * tokens])
    names = [f"{ring}/{number}" for ring in RINGS for number in range(members)]
    with connect_blocking(config, deadline_s=START_S) as client:
        for ring in RINGS:
            client.rings.create(ring, prefix=f"{ring}/")
            client.put(f"ring/{ring}/tokens_per_weight", str(tokens))
        write_all(client.join, names)
        for _ in range(tries):
            one, many = in_new_process(config, 1), in_new_process(config, 32)
            for name, value in one.items():
                figures[name].append(value)
            figures["32_threads_to_one"].append(many["first_picks_s"] / one["first_picks_s"])
            figures["32_threads_peak_mib"].append(many["peak_mib"])
        with open_listener_blocking(config, name="router") as listener:
            listener.wait_ready(START_S)
            peer = HashRing(names[:members])
            for _ in range(5 * tries):
                figures["pick_to_uhashring"].append(pick_us(listener, KEYS) / get_node_us(peer))
            figures["losses_s"] = losses_s(client, listener, names[: members * 5 // 6], tries)
    return figures


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tries", type=int, default=3)
    tries, results = parser.parse_args().tries, []
    for members, tokens in ((300, 384), (3000, 64)):
        with (
            tempfile.TemporaryDirectory() as folder,
            LocalCluster(Path(folder) / "rex", voters=1) as cluster,
        ):
            cluster.start_voters()
            results.append(measure(cluster.config_path, members, tokens, tries))
        show(f"{members} members, of which {members * 5 // 6} are lost", **results[-1])
    small, large = results
    show("ratio", **{name: [median(large[name]) / median(small[name])] for name in small})


if __name__ == "__main__":
    main()
