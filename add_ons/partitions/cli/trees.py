"""Tracking the commands that one process, the keeper, runs for its partitions. A *tree* is a
command with all of its descendants.

No extra process watches a command. A running command is the subreaper of its descendants. When the
command has ended, the orphans become children of the keeper, and an orphan's session tells which
command the orphan belongs to. An orphan with an unknown session counts for every command that has
ended. So a tree may be reported as ended late, but never early.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
from contextlib import suppress
from typing import Final

import anyio

from trex_paxos.cli.wrapper import processes
from trex_paxos.cli.wrapper.job import CallerSignals, start_apart
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.leases import DRIFT, HeldLease

KILLED_S: Final = 2.0
"""A process that still exists this many seconds after SIGKILL cannot be ended."""


def last_chance_s(ttl_ms: int) -> float:
    """Seconds from the loss of a lease to SIGKILL. This is half of the margin by which a client
    gives up a lease before the voters end the lease. The other half is left for clock drift.
    """
    return ttl_ms / 1000 * DRIFT / 2


class Tree:
    """The process tree of the command ``pid``, which may run while ``lease`` lasts."""

    def __init__(self, pid: int, lease: HeldLease) -> None:
        self.pid: Final = pid
        self.code: int | None = None
        """The command's exit code, or minus the number of a signal. None until it is reaped."""
        self.must_end = False
        self.was_killed = False
        self.ended: Final = asyncio.Event()
        """Set when no process of the tree is left."""
        self.sessions: Final = {pid}
        self.lease: Final = lease
        self._kill_at_s: float | None = None

    def signal(self, members: list[int], kill_after_s: float) -> None:
        """Send the tree's processes ``members`` SIGTERM at the first call. A call ``kill_after_s``
        or more after the first sends SIGKILL. That time comes sooner if the lease is lost."""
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
    """The process trees of all children of this process. This process must adopt orphans, and
    :meth:`run` must be running.
    """

    def __init__(self, signals: CallerSignals, kill_after_s: float) -> None:
        self._signals = signals
        self._kill_after_s = kill_after_s
        self._trees: set[Tree] = set()
        self._wake = asyncio.Event()

    def start(self, command: list[str], variables: dict[str, str], lease: HeldLease) -> Tree:
        """Start a command that may run while ``lease`` lasts, with the further environment
        ``variables``, and return the command's process tree. When the command exits, the processes
        left behind are ended."""
        tree = Tree(start_apart(command, variables, self._signals), lease)
        self._trees.add(tree)
        return tree

    async def end(self, tree: Tree) -> None:
        """End all processes of ``tree``, and wait until they are gone."""
        tree.must_end = True
        self._wake.set()
        await tree.ended.wait()

    async def end_all(self) -> None:
        """End the process trees that are left when their leases are gone, as far as SIGKILL can."""
        left = list(self._trees)
        patience_s = max((last_chance_s(tree.lease.ttl_ms) for tree in left), default=0)
        with anyio.move_on_after(patience_s + KILLED_S, shield=True):
            for tree in left:
                await self.end(tree)

    async def run(self) -> None:
        """Reap and end processes until cancelled."""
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
        """Signal the processes of the ``ending`` trees, and remove the trees that have none left.

        One scan of the machine's processes serves all trees. No tree is taken for empty too early,
        however quickly processes come and go: each process is below a child of this process, and
        that child stays until :meth:`_reap`.
        """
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
