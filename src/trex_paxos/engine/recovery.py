"""Recovers from the loss of a majority of the voters, by building a saved state from the remaining
storages. A new cluster can start from that state."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.engine.records import count_readable, read_records, refusal
from trex_paxos.core.engine.results import replay_differs, stored_checksums
from trex_paxos.core.engine.saved import saved_state
from trex_paxos.core.engine.store import state_after
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.core.eras import first_eras
from trex_paxos.core.machine import OWN_MACHINE, Machine
from trex_paxos.core.paxos.state import ReplayError, replay
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.seed import Seed, SeedError, SeedTail, merge
from trex_paxos.core.snapshot import SnapshotError, decode_snapshot
from trex_paxos.engine.logs import LOG
from trex_paxos.engine.storage import EngineStorage, ShortenedError, require_blocking
from trex_paxos.runtime.logs import log_event


def salvage(machine: Machine, *storages: EngineStorage | Iterable[bytes]) -> bytes:
    """Recover the state from the storages of stopped voters, after a majority has been lost.

    **Stop all old voters permanently first.** The result is a saved state. To start a new cluster
    from it, pass it to :func:`format_storage` as ``state``. This call writes nothing.

    The state has every command that these voters had accepted, so it may include commands that were
    never acknowledged. If the storages are from only a minority of the voters, acknowledged
    commands may be missing, and the logger ``trex.engine`` warns of that. It also warns if a
    storage records that the voters diverged, and names the voter whose state is used.

    - ``machine``: a new instance of your :class:`Machine`.
    - ``storages``: one open storage for each surviving voter, or a list of its records.

    Raises :class:`EngineStorageError` if a storage is unreadable, or if the storages do not belong
    together.
    """
    seeds: list[Seed] = []
    checksums: dict[int, int] = {}
    differences: list[str] = []
    for place, storage in enumerate(storages, 1):
        try:
            if seed := _seed(storage, checksums, differences):
                seeds.append(seed)
        except EngineStorageError as error:
            reason = str(error).partition(". ")[0]  # the advice that follows is for a start
            raise EngineStorageError(
                f"Storage {place} of {len(storages)} cannot be salvaged. {reason}. Leave it out, "
                "or use a backup"
            ) from error
    # A new disk that was formatted with a state has high slots, and would count as the newest.
    seeds = [seed for seed in seeds if seed.snapshot.formed or seed.tail.accepted] or seeds
    if not seeds:
        raise EngineStorageError("Nothing can be salvaged: no storage has run in a cluster")
    try:
        merged = merge(seeds)
    except SeedError as error:
        raise EngineStorageError(f"The storages of {error}") from None
    base = merged.newest.snapshot
    replica = MachineReplica(machine, base.chain)
    replica.restore(base)
    if values := merged.values:
        chains = chain_run(base.chain, base.slot + 1, values)
        _replay(replica, FixedRun(base.slot + 1, base.chain, values, chains), checksums)
    if differences:
        _warn(
            f"The storages record a divergence: {'; '.join(sorted(differences))}. The state of "
            f"voter {merged.newest.tail.voter} is used. Check it, and if it is wrong, pass only "
            "the storages of correct voters"
        )
    if not merged.is_whole:
        _warn(
            "The intact storages are not a majority of the voters. Acknowledged commands may be "
            "missing, and unacknowledged ones may be included. All old voters must stay stopped "
            "permanently"
        )
    return saved_state(merged.newest.tail.cluster_id, merged.last_slot, replica.capture().machine)


def _replay(replica: MachineReplica[Machine], run: FixedRun, checksums: dict[int, int]) -> None:
    changed = [
        slot
        for slot, _, _ in replica.apply(run)
        if slot in checksums and checksums[slot] != replica.hashes.last_outcome
    ]
    if changed:
        why = f"{replay_differs(changed)}. To keep the earlier results, salvage with the old code"
        log_event(LOG, logging.ERROR, "engine.replay.differs", {"why": why})


def _seed(
    storage: EngineStorage | Iterable[bytes], checksums: dict[int, int], differences: list[str]
) -> Seed | None:
    """What one storage holds; None if it has never had the cluster's state. The checksums of its
    results are added to ``checksums``, and a divergence that it records to ``differences``."""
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
    checksums.update(stored_checksums(stored.records))
    if others := [other for other, _ in stored.marks.differing]:
        differences.append(f"voter {voter} differs from {others}")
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
    return Seed(f"voter {voter}", snapshot, tail)


def _warn(reason: str) -> None:
    log_event(LOG, logging.WARNING, "engine.salvage.doubt", {"why": reason})
