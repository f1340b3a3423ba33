"""The refill: after a start, recovering the history from before the loaded snapshot.

The refill applies the voters' log to a separate replica, from the first slot or else from the
voters' oldest snapshot. Archives serve the refill with the lowest priority, and after each slice
the refill rests for as long as the slice took.
"""

from __future__ import annotations

import logging
import random
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import anyio

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.snapshot import SnapshotError, decode_snapshot
from trex_paxos.core.wire.messages import CatchupEntries, SnapshotOffer
from trex_paxos.etcd.store.errors import LOG
from trex_paxos.etcd.store.events import Revision
from trex_paxos.etcd.store.history import KeyHistory, revisions_of
from trex_paxos.listeners.changes import SlotChanges, counted
from trex_paxos.listeners.machines import MetadataOnly, metadata_in
from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.listeners.source.catchup import CatchupError
from trex_paxos.listeners.source.network import Archives
from trex_paxos.runtime.output.logs import log_event

SLICE_SLOTS: Final = 32
"""Slots applied between two rests. They take about a millisecond."""
REPLAY_SLOTS_MAX: Final = 1 << 20
"""A longer log is not applied: a watcher is better off reading its keys again than waiting."""
PAUSE_S: Final = 0.5
"""The pause when no archive could help, in seconds."""
GIVE_UP_S: Final = 60.0
"""The refill ends when no archive has helped for this many seconds."""


@asynccontextmanager
async def refilling(history: KeyHistory, follower: ListenerReplica) -> AsyncIterator[None]:
    """A block during which a background task refills ``history``: once ``follower`` is ready, the
    task adds older revisions from the voters' log. If no voter sends that log, a warning is logged,
    and those revisions count as compacted."""

    async def refill(archives: Archives) -> None:
        try:
            await follower.ready.wait()
            history.refresh()
            await _Refill(history, follower, archives).run()
        except TimeoutError:
            why = "no voter sends its old log, so older revisions count as compacted"
            log_event(LOG, logging.WARNING, "etcd.history.short", {"why": why})
        finally:
            history.refilled.set()
            with anyio.CancelScope(shield=True):
                await archives.aclose()

    async with anyio.create_task_group() as tasks:
        if (archives := follower.network.past()) is not None:
            history.refilled.clear()
            tasks.start_soon(refill, archives)
        yield
        tasks.cancel_scope.cancel()


class _Refill:
    def __init__(self, history: KeyHistory, follower: ListenerReplica, archives: Archives) -> None:
        self._history, self._follower, self._archives = history, follower, archives
        self._last = history.missing
        voters = follower.network.voters.ids
        self._voters = deque(random.sample(voters, len(voters)))
        machine = MetadataOnly(EMPTY, follower.machine)
        self._past = MachineReplica[MetadataMachine](machine, chain_start(follower.cluster_id))
        self._found: deque[Revision] = deque()
        self._events = self._size_bytes = 0
        self._after = 0
        """All revisions after this one are in ``_found``."""

    async def run(self) -> None:
        """Replay the old log, and prepend the revisions to the history. Adds nothing if the history
        no longer wants them, or the log is gone or longer than REPLAY_SLOTS_MAX. Raises
        ``TimeoutError`` if no voter sends anything of use for GIVE_UP_S seconds."""
        while self._last and self._history.missing == self._last:
            if self._past.applied == self._last:
                self._history.prepend(self._after, self._found)
                return
            answer = await self._ask()
            if answer is None or self._last - self._past.applied > REPLAY_SLOTS_MAX:
                return
            values = answer.values[: self._last - self._past.applied]
            for at in range(0, len(values), SLICE_SLOTS):
                began_s = time.monotonic()
                self._apply(values[at : at + SLICE_SLOTS])
                await anyio.sleep(time.monotonic() - began_s)

    async def _ask(self) -> CatchupEntries | None:
        """Fetch the next log entries from any voter. If no log has them, the refill goes on from
        the oldest snapshot; None if that snapshot is too new. Raises ``TimeoutError`` after
        GIVE_UP_S seconds without progress."""
        ends_s = time.monotonic() + GIVE_UP_S
        while time.monotonic() < ends_s:
            offers = []
            for voter in tuple(self._voters):
                with suppress(CatchupError):
                    match await self._archives.entries(voter, self._past.applied + 1):
                        case CatchupEntries(values=[_, *_], chain_before=self._past.chain) as found:
                            return found
                        case SnapshotOffer() as offer:
                            offers.append(offer)
                        case _:
                            pass
                self._voters.rotate(-1)
            if oldest := min(offers, key=lambda offer: offer.slot, default=None):
                if oldest.slot >= self._last:
                    return None
                with suppress(CatchupError, SnapshotError):
                    data = await self._archives.snapshot(oldest, tuple(self._voters))
                    await anyio.to_thread.run_sync(self._load, data)
                    ends_s = time.monotonic() + GIVE_UP_S
                    continue
            await anyio.sleep(PAUSE_S)
        raise TimeoutError

    def _load(self, data: bytes) -> None:
        held, name = decode_snapshot(data), self._follower.machine
        state, _ = metadata_in(held.machine, name)
        self._past = MachineReplica[MetadataMachine](MetadataOnly(state, name), held.chain)
        self._past.resume(held.slot, held.chain, held.genesis, held.sessions, held.eras)
        self._found.clear()
        self._events = self._size_bytes = 0
        self._after = state.revision or held.slot

    def _apply(self, values: tuple[bytes, ...]) -> None:
        past, machine, slots = self._past, self._past.machine, []
        first, previous = past.applied + 1, machine.state.revision
        run = FixedRun(first, past.chain, values, chain_run(past.chain, first, values))
        for slot, _, _ in past.apply(run):
            changes, machine.changes = machine.changes, ()  # not every slot reaches the machine
            if not previous:  # revisions begin with the raise to level 4
                previous = machine.state.revision
                self._after = slot if self._after or changes else 0
            elif changes:
                slots.append(SlotChanges(slot, changes))
        for each in revisions_of(slots, machine.state, previous, 0):
            self._found.append(each)
            self._events += counted(each.events)
            self._size_bytes += each.size_bytes
        while self._found and not self._history.has_room(self._events, self._size_bytes):
            dropped = self._found.popleft()
            self._after = dropped.revision
            self._events -= counted(dropped.events)
            self._size_bytes -= dropped.size_bytes
