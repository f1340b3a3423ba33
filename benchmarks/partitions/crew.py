"""The worker processes of one day, which run :mod:`user`, and their supervisor."""

from __future__ import annotations

import json
import math
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from benchmarks.partitions.calls import Call
from benchmarks.partitions.group import QUIET_S, SETTLE_S
from trex_paxos.dashboard.local import Child

PROGRAM = "import sys; from benchmarks.partitions import user; user.main(sys.argv[1])"
RESTART_S = 1.0
LOOK_S = 0.1
_STARTING = threading.Lock()
"""The days start their first workers in turn, because a start keeps a processor busy."""


class Process:
    """One life of a worker. A supervisor starts ``lives_left`` more after this one."""

    def __init__(self, crew: Crew, arguments: dict[str, object], lives_left: float) -> None:
        self.arguments = arguments
        self.lives_left = lives_left
        self.number = len(crew.processes)
        self.ended_s = math.inf
        self._calls: list[Call] = []
        self._latest: dict[str, int] = {}
        """For each partition, the place of its latest call in ``_calls``."""
        settings = json.dumps(crew.settings | arguments)
        command = [sys.executable, "-c", PROGRAM, settings]
        name = f"{crew.group}-{self.number}"
        log = crew.place / f"{name}.log"
        self.child = Child(name, command, log, crew.environment, on_line=self._take)

    @property
    def calls(self) -> list[Call]:
        """The calls so far. The end of the process has ended all of them."""
        return [call._replace(end_s=min(call.end_s, self.ended_s)) for call in self._calls.copy()]

    def _take(self, line: bytes) -> None:
        if not line.startswith(b"note "):
            return
        _, kind, time_text, partition = line.decode().split()
        time_s = float(time_text)
        if kind == "end":
            latest = self._latest[partition]
            self._calls[latest] = self._calls[latest]._replace(end_s=time_s)
        else:
            self._latest[partition] = len(self._calls)
            end_s = time_s if kind == "fail" else math.inf
            self._calls.append(Call(time_s, end_s, partition, self.number))


class Crew:
    """The workers of ``group``. The supervisor acts only during :meth:`wait`."""

    def __init__(
        self, group: str, place: Path, environment: dict[str, str], count: int, ttl_ms: int
    ) -> None:
        self.group = group
        self.place = place
        self.environment = environment
        self.count = count
        self.switch = place / f"{group}.switch"
        """The workers have their faults while this file exists."""
        self.settings = {"group": group, "count": count, "ttl_ms": ttl_ms}
        self.settings["switch"] = str(self.switch)
        self.processes: list[Process] = []

    @property
    def calls(self) -> list[Call]:
        """The calls of all processes so far."""
        return [call for process in self.processes for call in process.calls]

    @property
    def deaths(self) -> int:
        """The number of processes that have ended."""
        return sum(process.ended_s < math.inf for process in self.processes)

    def close(self) -> None:
        """Kill all workers."""
        for process in self.processes:
            process.child.kill()

    def start(self, lives: float = 1, **arguments: object) -> Process:
        """Start a worker, and again RESTART_S after each end, until it has had its ``lives``."""
        self.processes.append(Process(self, arguments, lives - 1))
        return self.processes[-1]

    def begin(self, workers: int, *, has_fixed_names: bool = False, **arguments: object) -> float:
        """Start the first workers, and wait until their shares are even. Returns the time then."""
        with _STARTING:
            for number in range(workers):
                self.start(name=f"worker-{number}" if has_fixed_names else None, **arguments)
            if not self.wait(SETTLE_S, until=lambda: self.deaths > 0 or self._is_even(workers)):
                raise TimeoutError(f"{self.group} has not settled after {SETTLE_S:g} s")
        if self.deaths:
            output = "\n".join(process.child.output[-2000:] for process in self.processes)
            raise ChildProcessError(f"a worker of {self.group} has ended at its start:\n{output}")
        self.wait(QUIET_S)
        return time.monotonic()

    def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Supervise for ``seconds``. Returns True as soon as ``until`` does."""
        ends_s = time.monotonic() + seconds
        while (now_s := time.monotonic()) < ends_s:
            for process in self.processes.copy():
                if process.ended_s == math.inf and not process.child.running:
                    process.ended_s = time.monotonic()
                if process.lives_left and now_s >= process.ended_s + RESTART_S:
                    self.start(process.lives_left, **process.arguments)
                    process.lives_left = 0
            if until():
                return True
            time.sleep(LOOK_S)
        return False

    def shares(self) -> Counter[int]:
        """For each process that works now, the number of its partitions."""
        return Counter(call.worker for call in self.calls if call.end_s == math.inf)

    def _is_even(self, workers: int) -> bool:
        shares = [self.shares()[number] for number in range(workers)]
        return sum(shares) == self.count and max(shares) - min(shares) <= 1
