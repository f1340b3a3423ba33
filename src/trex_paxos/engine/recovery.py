"""Recovers from the loss of a majority of the voters, by building a saved state from the remaining
storages. A new cluster can start from that state."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Sequence
from itertools import permutations
from typing import NamedTuple

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.engine.marks import Marks, judge
from trex_paxos.core.engine.records import count_readable, read_records, refusal
from trex_paxos.core.engine.results import replay_differs, stored_checksums
from trex_paxos.core.engine.saved import saved_state
from trex_paxos.core.engine.status import name_voters
from trex_paxos.core.engine.store import state_after
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.core.eras import first_eras
from trex_paxos.core.machine import OWN_MACHINE, Machine
from trex_paxos.core.paxos.state import ReplayError, replay
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.seed import Merged, Seed, SeedError, SeedTail, merge
from trex_paxos.core.snapshot import SnapshotError, decode_snapshot
from trex_paxos.core.wire.messages import Compared
from trex_paxos.engine.logs import LOG
from trex_paxos.engine.storage import EngineStorage, ShortenedError, require_blocking
from trex_paxos.runtime.output.logs import log_event


class _Disk(NamedTuple):
    """What one storage holds: its ``seed``, the checksums of its results by slot, and its marks."""

    seed: Seed
    incarnation: int
    checksums: dict[int, int]
    marks: Marks

    @property
    def voter(self) -> int:
        return self.seed.tail.voter

    def differs_from(self, other: _Disk) -> bool:
        """True if this storage records a divergence from ``other``, or has other results."""
        compared = Compared(other.voter, other.incarnation)
        _, is_marked = judge(self.incarnation, self.marks, other.marks, compared, self.seed.slot)
        return (
            is_marked
            or (other.voter, other.incarnation) in self.marks.differing
            or any(other.checksums.get(slot, own) != own for slot, own in self.checksums.items())
        )


def salvage(
    machine: Machine,
    *storages: EngineStorage | Iterable[bytes],
    strict_replay: bool = True,
    state_of: int | None = None,
) -> bytes:
    """Recover the state from the storages of stopped voters, after a majority has been lost.

    **Stop all old voters permanently first.** The result is a saved state. To start a new cluster
    from it, pass it to :func:`format_storage` as ``state``. This call writes nothing.

    The state has every command that these voters had accepted, so it may include commands that were
    never acknowledged. If the storages are from only a minority of the voters, acknowledged
    commands may be missing, and the logger ``trex.engine`` warns of that. It also warns if the
    state is that of a voter that had diverged from others.

    - ``machine``: a new instance of your :class:`Machine`.
    - ``storages``: one open storage for each surviving voter, or a list of its records.
    - ``strict_replay``: pass False to accept that replayed commands give different results than
      they did originally.
    - ``state_of``: if the voters had diverged, the id of a voter whose state is correct. The other
      storages then contribute only their commands.

    Raises :class:`EngineStorageError` if a storage is unreadable, if the storages do not belong
    together or differ from each other, or if a replayed command gives a different result.
    """
    disks = _read_all(storages)
    try:
        merged = merge([disk.seed for disk in disks])
    except SeedError as error:
        raise EngineStorageError(f"The storages of {error}") from None
    if state_of is None:
        _require_agreement(disks)
        trusted, source, values = disks, merged.newest, merged.values
    else:
        trusted = [disk for disk in disks if disk.voter == state_of][:1]
        if not trusted:
            voters = name_voters({disk.voter for disk in disks})
            raise EngineStorageError(f"state_of is {state_of!r}, but the data is from {voters}")
        source = trusted[0].seed
        values = _values_after(source, disks, merged)
    base = source.snapshot
    replica = MachineReplica(machine, base.chain)
    replica.restore(base)
    if values:
        run = FixedRun(
            base.slot + 1, base.chain, values, chain_run(base.chain, base.slot + 1, values)
        )
        checksums = {slot: each for disk in trusted for slot, each in disk.checksums.items()}
        _replay(replica, run, checksums, is_strict=strict_replay)
    if others := {other for disk in trusted for other, _ in disk.marks.differing}:
        _warn(
            f"The state of voter {source.tail.voter} is used, which had diverged from "
            f"{name_voters(others)}. Check the data"
        )
    if not merged.is_whole:
        _warn(
            "The intact storages are not a majority of the voters. Acknowledged commands may be "
            "missing, and unacknowledged ones may be included. All old voters must stay stopped "
            "permanently"
        )
    return saved_state(merged.newest.tail.cluster_id, merged.last_slot, replica.capture().machine)


def _read_all(storages: Sequence[EngineStorage | Iterable[bytes]]) -> list[_Disk]:
    disks: list[_Disk] = []
    for place, storage in enumerate(storages, 1):
        try:
            if disk := _read(storage):
                disks.append(disk)
        except EngineStorageError as error:
            reason = str(error).partition(". ")[0]  # the advice that follows is for a start
            raise EngineStorageError(
                f"Storage {place} of {len(storages)} cannot be salvaged. {reason}. Leave it out, "
                "or use a backup"
            ) from error
    if not disks:
        raise EngineStorageError("Nothing can be salvaged: no storage has run in a cluster")
    # A new disk that was formatted with a state has high slots, and would count as the newest.
    return [disk for disk in disks if disk.seed.snapshot.formed or disk.seed.tail.accepted] or disks


def _require_agreement(disks: list[_Disk]) -> None:
    for one, other in permutations(disks, 2):
        if one.differs_from(other):
            raise EngineStorageError(
                f"The storages of voters {one.voter} and {other.voter} differ, because these "
                "voters gave different results. Salvage each storage alone to inspect its data. "
                "Then pass all of them again, with state_of set to the id of a correct voter"
            )


def _values_after(source: Seed, disks: list[_Disk], merged: Merged) -> tuple[bytes, ...]:
    """The log from the snapshot of ``source`` to the end of ``merged``. Voters that have diverged
    still have the same log."""
    log = dict(enumerate(merged.values, merged.newest.snapshot.slot + 1))
    for disk in disks:
        log.update(enumerate(disk.seed.tail.fixed, disk.seed.snapshot.slot + 1))
    slots = range(source.snapshot.slot + 1, merged.newest.snapshot.slot + len(merged.values) + 1)
    if missing := next((slot for slot in slots if slot not in log), None):
        raise EngineStorageError(
            f"Voter {source.tail.voter} is behind, and the other storages hold slot {missing} only "
            "as part of their own state. Either choose another voter and correct its data "
            f"afterwards, or pass only the storage of voter {source.tail.voter}, which lacks the "
            "newest commands"
        )
    return tuple(log[slot] for slot in slots)


def _replay(
    replica: MachineReplica[Machine], run: FixedRun, checksums: dict[int, int], *, is_strict: bool
) -> None:
    changed = [
        slot
        for slot, _, _ in replica.apply(run)
        if slot in checksums and checksums[slot] != replica.hashes.last_outcome
    ]
    if changed:
        why = f"{replay_differs(changed)}. To keep the earlier results, salvage with the old code"
        if is_strict:
            raise EngineStorageError(f"{why}. To accept the new results, pass strict_replay=False")
        log_event(LOG, logging.ERROR, "engine.replay.differs", {"why": why})


def _read(storage: EngineStorage | Iterable[bytes]) -> _Disk | None:
    """What one storage holds; None if it has never had the cluster's state."""
    if isinstance(storage, str | bytes | os.PathLike):
        raise TypeError("salvage takes storages, such as FileStorage(path), and not their paths")
    doubt = ""
    try:
        records = list(require_blocking(storage.load()) if hasattr(storage, "load") else storage)
    except ShortenedError as error:
        records, doubt = error.records, "has lost its newest writes"
    if not records:
        raise EngineStorageError("It is empty, so its path may be wrong")
    if not all(isinstance(record, bytes | bytearray | memoryview) for record in records):
        raise TypeError("Each storage must be an open storage, or a list of its records")
    records = list(map(bytes, records))
    if 0 < (count := count_readable(records)) < len(records):
        records, doubt = records[:count], f"is damaged from record {count} onwards"
    stored = read_records(records)
    voter, fixed = stored.writer.sender, list[bytes]()
    if not stored.snapshot:
        return None
    try:
        snapshot = decode_snapshot(b"".join(stored.snapshot))
        state, chains = state_after(snapshot), list[tuple[int, bytes]]()
        for record in stored.records:
            state, runs = replay(state, record)
            for run in runs:
                fixed += run.values
                chains += enumerate(run.chains, run.first)
    except (SnapshotError, ReplayError) as error:
        raise refusal(f"they contradict each other ({error})") from None
    if stored.founding.is_joining and state.genesis is None:
        return None
    if stored.halted:
        doubt = "has halted"
    if doubt:
        _warn(f"The storage of voter {voter} {doubt}. Its remaining records are used")
    tail = SeedTail(
        cluster_id=stored.writer.cluster_id,
        voter=voter,
        incarnation=0 if doubt else stored.writer.incarnation,  # it counts for no majority
        last_slot=state.last_accepted,
        accepted=state.accepted,
        chains=tuple(chains),
        machine=OWN_MACHINE,
        fixed=tuple(fixed),
    )
    if snapshot.formed is None and state.genesis is not None:
        # So that a storage of another history is recognised, whichever slots it has.
        snapshot = msgspec.structs.replace(
            snapshot, genesis=state.genesis, eras=first_eras(state.genesis)
        )
    seed = Seed(f"voter {voter}", snapshot, tail)
    return _Disk(seed, stored.writer.incarnation, stored_checksums(stored.records), stored.marks)


def _warn(reason: str) -> None:
    log_event(LOG, logging.WARNING, "engine.salvage.doubt", {"why": reason})
