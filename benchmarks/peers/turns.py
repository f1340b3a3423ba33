"""Runs load programs: one alone, or those of several systems in turns.

The speed of a virtual machine drifts by a third within minutes. Systems that take short turns all
get the same share of its fast and slow times.
"""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from benchmarks.peers.systems import START_S, System, within
from benchmarks.processes import cpu_s, memory_mib

Row = dict[str, Any]
SILENT_S_MAX = 300.0
"""Longest that a load program may need to get ready, or to end a turn after its time is over."""


class LoadError(Exception):
    """A load gave no figures that can be compared."""


class Load:
    """The load program of ``system``, connected and ready. It ends with ``opened``. A turn takes
    about ``turn_s`` seconds."""

    def __init__(
        self, system: System, arguments: Sequence[object], opened: ExitStack, turn_s: float = 0.0
    ) -> None:
        self._system = system
        self._command = [*system.load, *map(str, arguments)]
        self._patience_s = turn_s + SILENT_S_MAX
        self._errors = opened.enter_context(tempfile.TemporaryFile("w+"))  # noqa: SIM115 - a stack
        process = subprocess.Popen(
            self._command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,  # etcd's client warns of each write that fails
            text=True,
            env={**os.environ, **system.environment},
        )
        self._process, self.pid = opened.enter_context(process), process.pid
        opened.push(lambda failed, *_: process.kill() if failed else None)
        self._server_s = self._client_s = 0.0
        self._line()

    def _line(self) -> str:
        out = self._process.stdout
        assert out is not None
        readable, _, _ = select.select([out], [], [], self._patience_s)
        if readable and (line := out.readline()):
            return line
        what = "ended early" if readable else f"printed nothing for {self._patience_s:.0f} s"
        self._errors.seek(0)
        last = "".join(self._errors.readlines()[-10:])
        raise LoadError(f"this load program {what}: {' '.join(self._command)}\n{last}")

    def turn(self, meanwhile: Callable[[], None] = lambda: None) -> Any:  # noqa: ANN401 - JSON
        """Have it work once; what it prints then."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # it has ended: said below
            os.write(self._process.stdin.fileno(), b"\n")
        meanwhile()
        return json.loads(self._line())

    def measure(self) -> Row:
        """A turn; with the memory of a server, and the CPU time of a write in all turns."""
        servers, own = self._system.pids(), [self.pid]
        server_s, client_s = cpu_s(servers), cpu_s(own)
        found: Row = self.turn()
        self._server_s += cpu_s(servers) - server_s
        self._client_s += cpu_s(own) - client_s
        return found | {
            "server_us": self._server_s * 1e6 / found["writes"],
            "client_us": self._client_s * 1e6 / found["writes"],
            "memory_mib": memory_mib(servers, self._system.size),
        }


def run_load(system: System, *arguments: object, turn_s: float = 0.0) -> Row:
    """Measure one turn of the load program of ``system``."""
    with ExitStack() as opened:
        return Load(system, arguments, opened, turn_s).measure()


def send_signal(pids: Iterable[int], number: signal.Signals) -> None:
    """Send it to those of the processes that still run."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def stopped(pids: Sequence[int]) -> Iterator[None]:
    """Stop these processes, and continue them when the block ends."""
    try:
        send_signal(pids, signal.SIGSTOP)
        yield
    finally:
        send_signal(pids, signal.SIGCONT)


def write_in_turns(systems: Mapping[str, System], turns: int, *arguments: object) -> dict[str, Row]:
    """The result of all turns of writes at the leader, by system. Servers and load programs are
    stopped between their turns, so that their background work costs no other system time."""
    found: dict[str, Row] = {}
    with ExitStack() as opened:
        leaders = {name: within(START_S, system.leader) for name, system in systems.items()}
        loads = {
            name: Load(system, ("write", system.endpoints(all_of_them=False), *arguments), opened)
            for name, system in systems.items()
        }
        pids = {name: [*system.pids(), loads[name].pid] for name, system in systems.items()}
        with stopped([pid for some in pids.values() for pid in some]):
            for _ in range(turns):
                for name, load in loads.items():
                    send_signal(pids[name], signal.SIGCONT)
                    with suppress(ProcessLookupError):  # said below
                        found[name] = load.measure()
                    send_signal(pids[name], signal.SIGSTOP)
        for name, system in systems.items():
            if set(system.pids()) != set(pids[name][:-1]):
                raise LoadError(f"a process of {name} ended under load. Check the free memory")
            if within(START_S, system.leader) != leaders[name]:
                raise LoadError(
                    f"{name} elected another leader under load, so its figures cannot be compared. "
                    "Run again when this machine has nothing else to do"
                )
    return found
