"""What routing costs a listener, with three named rings and picks in all.

    python -m benchmarks.listeners.routing [--tries 3]

Prints JSON lines: for 300 members of 384 tokens in each ring, for 3,000 of 64, and the ratio of the
two. The two take turns. Times are CPU times, and each figure is a median. Needs Linux.
"""

from __future__ import annotations

import argparse
import multiprocessing
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from statistics import median

from uhashring import HashRing  # type: ignore[import-untyped]

from benchmarks.listeners.pick import KEYS, START_S, get_node_us, pick_us, show
from trex_paxos import connect_blocking, open_listener_blocking
from trex_paxos.dashboard.local import LocalCluster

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


def measure(members: int, tokens: int, tries: int) -> Iterator[dict[str, float]]:
    """The figures of each try. At the end, five of six members of one ring leave one by one."""
    names = [f"{ring}/{number}" for ring in RINGS for number in range(members)]
    lost = names[: members * 5 // 6]
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(Path(folder) / "rex", voters=1) as cluster,
    ):
        cluster.start_voters()
        config = cluster.config_path
        with (
            connect_blocking(config, deadline_s=START_S) as client,
            open_listener_blocking(config, name="router") as listener,
        ):
            for ring in RINGS:
                client.rings.create(ring, prefix=f"{ring}/")
                client.put(f"ring/{ring}/tokens_per_weight", str(tokens))
            write_all(client.join, names)
            yield {"tokens": len(names) * tokens, "lost": len(lost)}
            for _ in range(tries):
                one, many = in_new_process(config, 1), in_new_process(config, 32)
                yield one | {"32_threads_to_one": many["first_picks_s"] / one["first_picks_s"]}
            listener.barrier(START_S)
            peer = HashRing(names[:members])
            for _ in range(5 * tries):
                yield {"pick_to_uhashring": pick_us(listener, KEYS) / get_node_us(peer)}
            readers = [listener.ring_changes("app") for _ in range(tries)]
            write_all(client.leave, lost)
            listener.barrier(START_S)
            for changes in readers:
                began_s = time.process_time()
                for change in islice(changes, len(lost)):
                    change.after.pick(change.member)
                yield {"ring_changes_ms": 1000 * (time.process_time() - began_s)}


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tries", type=int, default=3)
    tries = parser.parse_args().tries
    small: dict[str, list[float]] = defaultdict(list)
    large: dict[str, list[float]] = defaultdict(list)
    for of_small, of_large in zip(measure(300, 384, tries), measure(3000, 64, tries), strict=True):
        for name in of_small:
            small[name].append(of_small[name])
            large[name].append(of_large[name])
    show("300 members", **small)
    show("3,000 members", **large)
    show("ratio", **{name: [median(large[name]) / median(small[name])] for name in small})


if __name__ == "__main__":
    main()
