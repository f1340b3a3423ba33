"""A group of worker processes of either system, and the interruptions that their notes show."""

from __future__ import annotations

import itertools
import json
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path

from trex_paxos.dashboard.local import Child

ROOT = Path(__file__).resolve().parents[2]
SETTLE_S = 300.0
QUIET_S = 1.0
"""A group has settled if its shares are even, and no worker has printed a note for so long."""
PROGRAM = (
    "import json, sys; from benchmarks.partitions import workers; "
    "getattr(workers, sys.argv[1])(**json.loads(sys.argv[2]))"
)


def show(case: str, **figures: object) -> None:
    """Print one line of results."""
    rounded = {
        name: round(value, 3) if isinstance(value, float) else value
        for name, value in figures.items()
    }
    print(json.dumps({"case": case} | rounded), flush=True)


class Group:
    """Runs ``program``, a function of :mod:`workers`, with ``settings``. All processes of a machine
    have the same monotonic clock."""

    def __init__(
        self, program: str, logs: Path, environment: dict[str, str], **settings: object
    ) -> None:
        self.last_note_s = 0.0
        self.grants = 0
        self._program = program
        self._logs = logs
        self._environment = environment | {"PYTHONPATH": str(ROOT)}
        self._settings = settings
        self._names = (f"worker-{number}" for number in itertools.count(1))
        self._workers: dict[Child, list[str]] = {}
        self._lock = threading.Lock()
        self._owned: dict[str, set[str]] = defaultdict(set)
        self._times: dict[str, dict[str, list[float]]] = {}
        """For "begin" and "end": the times of each partition since the last change began."""
        self._forget_times()

    def close(self) -> None:
        """Kill all workers."""
        for child in self._workers:
            child.kill()

    def start(self, workers: int = 1) -> Child:
        """Start one process that runs the given number of workers."""
        names = list(itertools.islice(self._names, workers))
        settings = json.dumps(self._settings | {"names": names})
        command = [sys.executable, "-c", PROGRAM, self._program, settings]
        log = self._logs / f"{self._program}-{names[0]}.log"
        child = Child(names[0], command, log, self._environment, on_line=self._take)
        self._workers[child] = names
        return child

    def stop(self, child: Child) -> None:
        """End a process with SIGTERM."""
        if child.terminate(SETTLE_S):
            raise ChildProcessError(f"{child.name} has failed:\n{child.output[-2000:]}")
        del self._workers[child]

    def kill(self, child: Child) -> None:
        """End a process with SIGKILL."""
        child.kill()
        for name in self._workers.pop(child):
            self._note("end", time.monotonic(), name, list(self._owned[name]))

    def settle(self) -> None:
        """Wait until all partitions are owned, in even shares."""
        ends_s = time.monotonic() + SETTLE_S
        while time.monotonic() < self.last_note_s + QUIET_S or not self._is_even():
            for child in self._workers:
                if not child.running:
                    raise ChildProcessError(f"{child.name} has ended:\n{child.output[-2000:]}")
            if time.monotonic() > ends_s:
                shares = Counter(self._shares().values())
                raise TimeoutError(f"not settled after {SETTLE_S:g} s. Workers by share: {shares}")
            time.sleep(0.1)

    def measure(self, change: Callable[[], object]) -> dict[str, float]:
        """Make a change of one worker, and return the interruptions until the group has settled."""
        before = self._shares()
        self._forget_times()
        change()
        self.settle()
        after = self._shares()
        gaps_s = [
            sum(self._times["begin"][partition]) - sum(ends)
            for partition, ends in self._times["end"].items()
        ]
        return {
            # A new worker needs only the smaller of the two even shares.
            "must_move": sum(before[name] for name in before.keys() - after.keys())
            or min(after.values()),
            "interrupted": len(gaps_s),
            "longest_s": max(gaps_s),
            "sum_s": sum(gaps_s),
        }

    def _forget_times(self) -> None:
        self._times = {"begin": defaultdict(list), "end": defaultdict(list)}

    def _shares(self) -> dict[str, int]:
        with self._lock:
            names = itertools.chain(*self._workers.values())
            return {name: len(self._owned[name]) for name in names}

    def _is_even(self) -> bool:
        shares = self._shares().values()
        return sum(shares) == self._settings["count"] and max(shares) - min(shares) <= 1

    def _take(self, line: bytes) -> None:
        if line.startswith(b"note "):
            _, kind, time_s, worker, *partitions = line.decode().split()
            self._note(kind, float(time_s), worker, partitions)

    def _note(self, kind: str, time_s: float, worker: str, partitions: Iterable[str]) -> None:
        with self._lock:
            self.last_note_s = max(self.last_note_s, time_s)
            for partition in partitions:
                self._times[kind][partition].append(time_s)
                if kind == "begin":
                    self._owned[worker].add(partition)
                    self.grants += 1
                else:
                    self._owned[worker].remove(partition)
