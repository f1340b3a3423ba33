"""Many commands of one keeper, each with all processes that it has started: its *tree*.

No further process watches a command. While it runs, its orphans become its own children. When it
has ended, they become the keeper's, and their session tells whose they are. One whose session
nobody has seen counts for every command that has ended. So a tree may end late, but never early.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
from contextlib import suppress
from typing import Final

import anyio

from trex_paxos.dashboard.cli.wrapper import processes
from trex_paxos.dashboard.cli.wrapper.job import CallerSignals, start_apart
from trex_paxos.voters.client.leases import DRIFT, HeldLease
from trex_paxos.voters.driver.connection_state import clock_s

KILLED_S: Final = 2.0
"""A process that still exists this many seconds after SIGKILL cannot be ended."""


def last_chance_s(ttl_ms: int) -> float:
    """Seconds from the loss of a lease to SIGKILL: half of the margin by which a client gives a
    lease up before the voters end it. The other half is left for the drift of clocks."""
    return ttl_ms / 1000 * DRIFT / 2


class Tree:
    """The command with the id ``pid``, which may run while ``lease`` lasts."""

    def __init__(self, pid: int, lease: HeldLease) -> None:
        self.pid: Final = pid
        self.code: int | None = None
        """The command's exit code, or minus the number of a signal, once it is collected."""
        self.must_end = False
        self.was_killed = False
        self.ended: Final = asyncio.Event()
        """No process of it is left."""
        self.sessions: Final = {pid}
        self.lease: Final = lease
        self._kill_at_s: float | None = None

    def signal(self, members: list[int], kill_after_s: float) -> None:
        """Send its ``members`` SIGTERM at the first call, and SIGKILL when their time is up."""
        now_s, lease = clock_s(), self.lease
        if self._kill_at_s is None:
            self._kill_at_s = now_s + kill_after_s
            for pid in members:
                processes.terminate(pid)
        if not lease.held:
            lost_s = min(now_s, lease.sure_until_s)
            self._kill_at_s = min(self._kill_at_s, lost_s + last_chance_s(lease.ttl_ms))
        if now_s >= self._kill_at_s:
            self.was_killed = True
            for pid in members:
                processes.send(pid, signal.SIGKILL)


class Trees:
    """All children of this process, which must adopt orphans. :meth:`run` must be running."""

    def __init__(self, signals: CallerSignals, kill_after_s: float) -> None:
        self._signals = signals
        self._kill_after_s = kill_after_s
        self._trees: set[Tree] = set()
        self._wake = asyncio.Event()

    def start(self, command: list[str], variables: dict[str, str], lease: HeldLease) -> Tree:
        """Start a command. When it exits, what it leaves behind is ended."""
        tree = Tree(start_apart(command, variables, self._signals), lease)
        self._trees.add(tree)
        return tree

    async def end(self, tree: Tree) -> None:
        """End all processes of ``tree``, and wait for that."""
        tree.must_end = True
        self._wake.set()
        await tree.ended.wait()

    async def end_all(self) -> None:
        """End the trees that are left when their leases are gone, as far as SIGKILL can."""
        left = list(self._trees)
        patience_s = max((last_chance_s(tree.lease.ttl_ms) for tree in left), default=0)
        with anyio.move_on_after(patience_s + KILLED_S, shield=True):
            for tree in left:
                await self.end(tree)

    async def run(self) -> None:
        """Collect and end processes until cancelled."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGCHLD, self._wake.set)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
        while True:
            self._wake.clear()
            self._reap()
            ending = [tree for tree in self._trees if tree.must_end]
            if ending:
                self._sweep(ending)
            with anyio.move_on_after(processes.POLL_S if ending else math.inf):
                await self._wake.wait()

    def _running(self) -> dict[int, Tree]:
        return {tree.pid: tree for tree in self._trees if tree.code is None}

    def _reap(self) -> None:
        running = self._running()
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = ended
                if tree := running.pop(pid, None):
                    tree.code, tree.must_end = os.waitstatus_to_exitcode(status), True

    def _sweep(self, ending: list[Tree]) -> None:
        """One look at the machine serves all trees. It misses none, however quickly processes come
        and go: each is below a child of this process, which stays until :meth:`_reap`."""
        census, running = processes.census(), self._running()
        orphans = {
            pid: census.sessions[pid]
            for pid in census.children.get(os.getpid(), ())
            if pid not in running
        }
        known = {session for tree in self._trees for session in tree.sessions}
        for tree in ending:
            roots = [pid for pid, session in orphans.items() if session in tree.sessions]
            if tree.code is None:
                roots.insert(0, tree.pid)
                tree.sessions.update(census.sessions[pid] for pid in census.below([tree.pid]))
            else:
                roots += [pid for pid, session in orphans.items() if session not in known]
            if roots:
                tree.signal(roots + census.below(roots), self._kill_after_s)
            else:
                self._trees.remove(tree)
                tree.ended.set()
