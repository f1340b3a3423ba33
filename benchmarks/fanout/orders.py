"""The processes that play followers, real or lean, and how the benchmark talks to them.

An order is a line of a process's input. The process answers with a JSON array of :class:`Row`.

    start NAME FOLDER ...   start a follower for each pair of a name and a folder of credentials
    look                    only report
    arrivals SLOT           report, and say when the slots from SLOT on have arrived
    leave                   end all followers

Older releases import this module too, so it imports nothing of the product.
"""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterable
from pathlib import Path
from typing import Protocol

import msgspec

from benchmarks.fleet.machines import Host
from tests.helpers.releases import ROOT


def offer_a_quick_curve() -> None:
    """Some machines' ``openssl.cnf`` prefers P-384, which triples the cost of a handshake."""
    from trex_paxos.runtime.identity import credentials

    new_context = credentials.new_context

    def with_quick_curve(protocol: int) -> ssl.SSLContext:
        context: ssl.SSLContext = new_context(protocol)
        context.set_ecdh_curve("prime256v1")
        return context

    credentials.new_context = with_quick_curve


class Row(msgspec.Struct):
    """What one follower says of itself."""

    name: str
    way: str
    """As ``stream`` in a listener's status; "" until the follower is ready."""
    applied: int
    arrivals: list[tuple[int, float]]
    """The newest slot of each step forward, and its time by ``time.monotonic``."""
    counts: dict[str, int]
    """How often something has happened since the start, such as "catch_ups"."""

    @property
    def has_stream(self) -> bool:
        """False if the follower only polls."""
        return self.way.startswith(("unicast", "multicast"))


class Follower(Protocol):
    """One follower inside its process."""

    def run(self) -> Coroutine[None, None, None]:
        """Follow until cancelled."""

    def row(self) -> Row:
        """Its state, with all arrivals."""


async def take_orders(make: Callable[[str, Path], Follower]) -> None:
    """Serve the benchmark until it ends this process. So does any error of a follower."""
    running: dict[Follower, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            since = sys.maxsize
            match line.split():
                case ["start", *words]:
                    for name, folder in zip(words[::2], words[1::2], strict=True):
                        follower = make(name, Path(folder))
                        running[follower] = tasks.create_task(follower.run())
                case ["arrivals", slot]:
                    since = int(slot)
                case ["leave"]:
                    while running:
                        running.popitem()[1].cancel()
            rows = [follower.row() for follower in running]
            for row in rows:
                row.arrivals = [each for each in row.arrivals if each[0] >= since]
            print(msgspec.json.encode(rows).decode(), flush=True)


class Group:
    """A process on ``host`` that plays the followers ``names``, with the product in ``code``.
    ``program`` is a module of this folder, with its arguments."""

    def __init__(self, host: Host, code: str, program: str, names: list[str]) -> None:
        self.host = host
        self.names = names
        module, *arguments = program.split()
        on_host = ["nsenter", f"--net=/run/netns/{host.name}", "env", f"PYTHONPATH={code}:{ROOT}"]
        self.process = subprocess.Popen(
            [*on_host, sys.executable, "-m", f"benchmarks.fanout.{module}", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,  # as the voters: Linux shares the processor among sessions
        )

    def start(self, folder_of: Callable[[str], Path]) -> None:
        """Start the followers, without waiting for them."""
        order([self], " ".join(["start", *(f"{name} {folder_of(name)}" for name in self.names)]))


def order(groups: Iterable[Group], words: str) -> list[Row]:
    """Give these processes an order, and join their answers."""
    processes = [group.process for group in groups]
    for process in processes:
        print(words, file=process.stdin, flush=True)
    answers = [process.stdout.readline() for process in processes]
    if not all(answers):
        sys.exit("A process of followers has ended. Its error is above.")
    return [row for answer in answers for row in msgspec.json.decode(answer, type=list[Row])]
