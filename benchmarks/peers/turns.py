"""Runs load programs: one alone, or those of several systems in turns.

The speed of a virtual machine drifts by a third within minutes. Systems that take short turns all
get the same share of its fast and slow times.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from benchmarks.peers.systems import SERVERS, START_S, System, within
from benchmarks.processes import cpu_s, memory_mib

Row = dict[str, Any]


class Load:
    """The load program of ``system``, connected and ready. It ends with ``opened``."""

    def __init__(self, system: System, arguments: Sequence[object], opened: ExitStack) -> None:
        self._system = system
        self._command = [*system.load, *map(str, arguments)]
        process = subprocess.Popen(
            self._command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,  # etcd's client warns of each write that fails
            text=True,
            env={**os.environ, **system.environment},
        )
        self._process = opened.enter_context(process)
        self._server_s = self._client_s = 0.0
        self._line()

    def _line(self) -> str:
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"this load program ended early: {' '.join(self._command)}")
        return line

    def turn(self, meanwhile: Callable[[], None] = lambda: None) -> Any:  # noqa: ANN401 - JSON
        """Have it work once; what it prints then."""
        print(file=self._process.stdin, flush=True)
        meanwhile()
        return json.loads(self._line())

    def measure(self) -> Row:
        """A turn; with the memory of a server, and the processor time of a write in all turns."""
        servers, own = self._system.pids(), [self._process.pid]
        server_s, client_s = cpu_s(servers), cpu_s(own)
        found: Row = self.turn()
        self._server_s += cpu_s(servers) - server_s
        self._client_s += cpu_s(own) - client_s
        return found | {
            "server_us": self._server_s * 1e6 / found["writes"],
            "client_us": self._client_s * 1e6 / found["writes"],
            "memory_mib": memory_mib(servers, SERVERS),
        }


def run_load(system: System, *arguments: object) -> Row:
    """Measure one turn of the load program of ``system``."""
    with ExitStack() as opened:
        return Load(system, arguments, opened).measure()


def _signal(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        os.kill(pid, number)


@contextmanager
def _stopped(pids: Sequence[int]) -> Iterator[None]:
    try:
        _signal(pids, signal.SIGSTOP)
        yield
    finally:
        _signal(pids, signal.SIGCONT)


def write_in_turns(systems: Mapping[str, System], turns: int, *arguments: object) -> dict[str, Row]:
    """By system: the result of so many turns of writes at its leader. Servers are stopped between
    their turns, so that their timers and background work cost no other system anything."""
    found: dict[str, Row] = {}
    with ExitStack() as opened:
        leaders = {name: within(START_S, system.leader) for name, system in systems.items()}
        loads = {
            name: Load(system, ("write", system.endpoints(all_of_them=False), *arguments), opened)
            for name, system in systems.items()
        }
        pids = {name: system.pids() for name, system in systems.items()}
        with _stopped([pid for some in pids.values() for pid in some]):
            for _ in range(turns):
                for name, load in loads.items():
                    _signal(pids[name], signal.SIGCONT)
                    found[name] = load.measure()
                    _signal(pids[name], signal.SIGSTOP)
        for name, system in systems.items():
            if within(START_S, system.leader) != leaders[name]:
                raise RuntimeError(
                    f"{name} elected another leader under load, so its figures cannot be compared. "
                    "Run again when this machine has nothing else to do"
                )
    return found
