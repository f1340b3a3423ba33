"""Ties together a listener's DuckDB file and the three components that use it: the writer, users'
queries, and the *backfill*, which adds the history of skipped slots.

Importing this module imports DuckDB, so a listener that has no directory for such a file never
imports it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.vitals import StoreVitals
from trex_paxos.core.replica import MachineReplica
from trex_paxos.listeners.machines import followed_by
from trex_paxos.listeners.source.open_network import OpenNetwork
from trex_paxos.listeners.sql.queries import Queries, SqlUnavailableError
from trex_paxos.listeners.store.backfill import Backfill
from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.listeners.store.space import Disk
from trex_paxos.listeners.store.writer import PAUSE_S_MAX, StoreWriter
from trex_paxos.runtime.aio.disk_calls import DiskPoll


class Storage:
    """An open store with the writer and the queries. Collects the slots that the listener applies
    in one turn, and passes them to the writer as one batch.

    ``tip`` returns the newest slot that is known to be committed.
    """

    def __init__(self, store: Store, tip: Callable[[], int], network: OpenNetwork) -> None:
        self.store: Final = store
        self.writer: Final = StoreWriter(store)
        self.queries: Final = Queries(store.connect, tip=tip)
        self.backfill: Backfill | None = None
        """Adds the history of skipped slots; None if this listener does not backfill."""
        if store.fills and (past := network.past()) is not None:
            cluster_id = network.voters.cluster.cluster_id_bytes
            self.backfill = Backfill(
                cluster_id, self.writer, past, lambda: network.voters.ids, store.path.parent
            )
        self._tip: Final = tip
        self._slots: list[AppliedSlot] = []
        self._sizes: tuple[int, Disk | None] = 0, None
        self._poll: DiskPoll[tuple[int, Disk | None]] = DiskPoll(store.path.parent)
        store.relieve = self.queries.relieve

    @property
    def may_skip(self) -> bool:
        """True if slots can be skipped without losing history that the user wants."""
        return self.backfill is not None or not self.store.keeps_history

    def check_stored(self, slot: int) -> None:
        """Raise :class:`SqlUnavailableError` if the store has stopped before the applied ``slot``.
        Call this after :meth:`StoreWriter.flush`."""
        if self.store.slot < slot:
            raise SqlUnavailableError(
                f"the store has stopped at slot {self.store.slot} of {slot}: "
                f"{self.writer.refusal}. To accept a stale result, pass --read stale (in a "
                "program or over HTTP: read=stale)"
            )

    async def pause(self, during: Callable[[int], Awaitable[None]], *, needs_history: bool) -> None:
        """Leave the store's files as they are while ``during`` is awaited with the stored slot.
        Raises :class:`SqlUnavailableError` if the pause was cut short or, with ``needs_history``,
        if the history is incomplete."""

        async def if_complete() -> None:
            if needs_history and self.store.filled is not None:
                raise SqlUnavailableError(
                    "the store is still backfilling its history: it has reached slot "
                    f"{self.store.filled} of {self.store.slot}. Try again after the listener logs "
                    "listener.history.filled"
                )
            await during(self.store.slot)

        if not await self.writer.pause(if_complete):
            raise SqlUnavailableError(
                f"the store could not stay paused until the copy was complete: {PAUSE_S_MAX:g} s "
                "had passed, too many writes were waiting, or the listener was closed. Try again, "
                "save to a faster disk, or stop the listener before you save its store"
            )

    def vitals(self) -> StoreVitals:
        """The figures of the store and its disk, for the metrics. While the disk does not answer,
        the sizes are the last known ones."""
        store = self.store
        size_bytes, disk = self._sizes = self._poll(self._measure, self._sizes)
        return StoreVitals(
            size_bytes=size_bytes,
            free_bytes=None if disk is None else disk.free_bytes,
            reserve_bytes=None if disk is None else disk.reserve_bytes,
            oldest_slot=store.held.oldest_slot,
            missing_slots=store.held.missing_slots - store.held.skipped_slots,
        )

    def _measure(self) -> tuple[int, Disk | None]:
        return self.store.size_bytes, self.store.disk()

    def add(
        self, replica: MachineReplica[MetadataMachine], data: bytes, changes: tuple[Change, ...]
    ) -> None:
        """Collect the slot that ``replica`` has just applied. ``data`` is the slot's encoded
        value.
        """
        self._slots.append(AppliedSlot.of(replica, data, changes))

    def flush(self, replica: MachineReplica[MetadataMachine], tip: int) -> None:
        """Pass the collected slots to the writer. Without slots, pass on ``tip`` (the newest
        committed slot) if that is newer than the one that the listener knows."""
        if self._slots or tip > self._tip():
            slots, self._slots = tuple(self._slots), []
            state, name = replica.machine.state, followed_by(replica.machine)
            self.writer.add(StoreBatch(slots, replica.sessions, state, replica.applied, tip, name))

    def reset(self, replica: MachineReplica[MetadataMachine]) -> None:
        """Have the writer replace the content of the store with the whole state of ``replica``."""
        self._slots = []
        self.writer.reset(Stored.of(replica), self._tip())
