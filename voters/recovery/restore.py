"""Builds the initial snapshot of a new cluster from the data of an old one.

In the code, this snapshot is represented by the class :class:`Life`.

The snapshot contains the old cluster's state and sessions, so a retried command is still applied
only once. Its slot is higher than any slot that the old cluster can have reported. Its hash chain
is computed from the new cluster's id, that slot and the data, so voters that start with different
data cannot form a cluster.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple, TypeAlias

import msgspec

from trex_paxos.add_ons import load_add_on
from trex_paxos.client.machines import in_words, is_named
from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX, Machine
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.members.restoring import without_holders
from trex_paxos.core.metadata.nodes.restoring import without_sources
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.replica import Capture, name_of
from trex_paxos.core.seed import (
    Merged,
    SeedTail,
    commands_in,
    encode_seed,
    machine_in,
    machine_of,
    name_to_record,
    split_seed,
)
from trex_paxos.core.snapshot import (
    NOT_FORMED,
    Snapshot,
    SnapshotError,
    decode_snapshot,
    snapshot_digest,
)
from trex_paxos.core.wire.messages import Kind, Value
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.recovery.seed_file import read_seed_file
from trex_paxos.voters.server.admin.replay_check import ReplayCheck, has_run, replay_check_for
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.snapshot_writer import why_unwritable
from trex_paxos.voters.storage.journal import format_journal
from trex_paxos.voters.storage.machine_file import write_machine
from trex_paxos.voters.storage.results import ResultFiles
from trex_paxos.voters.storage.snapshots import Snapshots

Judge: TypeAlias = Callable[[ReplayCheck], None]
"""Takes the comparison of a replay with the first run, and raises if it is not acceptable."""
AfterCommand: TypeAlias = Callable[[int, Value, bytes], None]
"""A callback that gets the slot, the value and the result of each command that a replay has run."""


class Life(msgspec.Struct, frozen=True):
    """The snapshot that a new cluster begins with, decoded and as bytes, and the machine's name."""

    snapshot: Snapshot
    data: bytes
    machine: str


class MachineNeeded(ValueError):  # noqa: N818 - it asks for something
    """A restore needs the user's class, or a different class than the one given. The message says
    how to give the class.
    """


class UnopenedMachine:
    """A stand-in for the machine ``name``, whose class is not available. Keeps the state as
    bytes.
    """

    undo = False

    def __init__(self, name: str) -> None:
        self.name = name
        self._data = b""

    def apply(self, slot: int, command: bytes) -> bytes:
        """Never called: commands need the class."""
        raise NotImplementedError

    def query(self, query: bytes) -> bytes:
        """Never called: queries need the class."""
        raise NotImplementedError

    def snapshot(self) -> list[bytes]:
        """The bytes that were restored."""
        return [self._data]

    def restore(self, data: bytes) -> None:
        """Keep ``data``. Raises ``StateError`` if the metadata in ``data`` is damaged."""
        if self.name != OWN_MACHINE:
            state_from(split_state(data)[1])  # the metadata of a service must be sound
        self._data = data


def first_life(
    merged: Merged,
    machine: Machine | None = None,
    warn: Callable[[str], None] = lambda _: None,
    judge: Judge = lambda _: None,
) -> Replica:
    """Rebuild the old cluster's state: a replica with the snapshot and the values of ``merged``
    (the merged backups or salvaged files) applied. A service or a user's ``Machine`` must be given
    only if there are commands to apply. ``warn`` gets each reason why the state may differ from the
    old cluster's, and ``judge`` may reject the replay by raising. Raises :class:`MachineNeeded` if
    the machine is missing or is not the data's, ``TooOld`` if the data needs a newer version, and
    whatever the state machine raises.
    """
    snapshot, values = merged.newest.snapshot, merged.values
    name = merged.machine or machine_of(snapshot, values)
    if machine is not None:
        check_machine(machine, merged.machine, name)
    elif name == METADATA:
        machine = MetadataMachine()
    elif (commands := commands_in(values)) or not snapshot.slot:
        raise MachineNeeded(_how_to_apply(name, len(commands), is_sure=bool(merged.machine)))
    else:
        machine = UnopenedMachine(name)
    if isinstance(machine, BaseServiceMachine):
        replica: Replica = load_add_on("service.voter.restoring").first_life(
            merged, machine, warn, judge
        )
        return replica
    replica = replayed_life(merged, machine, warn, judge)
    if name_of(machine) == OWN_MACHINE:
        _require_snapshot(replica)
    return replica


def replayed_life(
    merged: Merged,
    machine: Machine,
    warn: Callable[[str], None],
    judge: Judge,
    after_command: AfterCommand = lambda *_: None,
) -> Replica:
    """A replica of a new ``machine`` with all of ``merged`` (the merged backups or salvaged files)
    applied. ``warn`` gets a message if the replay may have made a different state than the first
    run. ``after_command`` gets the slot, the value and the result of each command that has run.
    """
    snapshot, tail = merged.newest.snapshot, merged.newest.tail
    recorded = ResultFiles(Path(), tail.incarnation, copy=tail.results)
    replica, check = replayed(snapshot, merged.values, machine, recorded, after_command)
    judge(check)
    if doubt := check.doubt:
        warn(f"{doubt}. Unless you want that, restore again with the code that the voters ran.")
    return replica


def check_machine(machine: Machine, recorded: str, judged: str) -> None:
    """Raise :class:`MachineNeeded` if the data does not belong to ``machine``. ``recorded`` is the
    machine name stored with the data, or "". ``judged`` is the name inferred from the data's bytes,
    which may be wrong but never misses a service.
    """
    given = name_of(machine)
    name = recorded or (judged if given.startswith(SERVICE_PREFIX) else given)
    if not is_named(given, name):
        raise MachineNeeded(f"the data belongs to {in_words(name)}, not to {in_words(given)}")


class Replayed(NamedTuple):
    """A replica, and how the results of the replayed commands compare with the original results."""

    replica: Replica
    check: ReplayCheck


def replayed(
    snapshot: Snapshot,
    values: tuple[bytes, ...],
    machine: Machine,
    recorded: ResultFiles,
    after_command: AfterCommand = lambda *_: None,
) -> Replayed:
    """Restore ``snapshot`` into a new ``machine``, and apply the ``values`` that follow the
    snapshot. Returns the replica, and the comparison of the results with those ``recorded`` by the
    first run. ``after_command`` gets the slot, the value and the result of each command that has
    run.
    """
    replica = Replica(machine, snapshot.chain)
    check = replay_check_for(replica, recorded)
    if snapshot.slot:
        replica.restore(snapshot)
    if values:
        chains = chain_run(snapshot.chain, snapshot.slot + 1, values)
        run = FixedRun(snapshot.slot + 1, snapshot.chain, values, chains)
        for slot, _, delivered in replica.apply(run):
            check.replayed(slot, delivered)
            value = replica.value
            is_command = value.kind in (Kind.COMMAND, Kind.ENGINE)
            if is_command and delivered is not None and has_run(slot, delivered):
                after_command(slot, value, delivered.body)
    check.check_meaning(is_from_start=not snapshot.slot)
    return Replayed(replica, check)


def _require_snapshot(replica: Replica) -> None:
    try:
        deque(replica.capture().machine, 0)
    except Exception as error:
        raise MachineNeeded(
            f"{why_unwritable(error)}. Use a version of the machine whose `snapshot` works, and "
            "whose `apply` is unchanged"
        ) from error


def _how_to_apply(name: str, commands: int, *, is_sure: bool) -> str:
    held = f"commands that no snapshot holds yet ({commands:,})" if commands else "no snapshot"
    text = f"it has {held}, so it needs the code of {in_words(name)}. "
    if name != OWN_MACHINE:
        return text + "Add --service MODULE:CLASS"
    text += (
        "Add --machine MODULE:CLASS, which must be a class or function that creates it without "
        "arguments"
    )
    return text if is_sure else f"{text}. If the cluster ran the built-in one: --machine {METADATA}"


def machine_name(replica: Replica) -> str:
    """The name of the state machine whose state ``replica`` holds, even if the machine's class was
    not loaded."""
    machine = replica.machine
    return machine.name if isinstance(machine, UnopenedMachine) else name_of(machine)


def encode_life(replica: Replica, slot: int, cluster: ClusterConfig) -> Iterator[bytes]:
    """Encode the initial snapshot of the new ``cluster``, which continues after ``slot`` with the
    state of ``replica``."""
    captured = replica.capture()
    state = b"".join(captured.machine)
    if machine_name(replica) != OWN_MACHINE:
        state = b"".join(_with_revision(state, slot))

    def capture(chain: bytes) -> Capture:
        return msgspec.structs.replace(
            captured, slot=slot, chain=chain, genesis=NOT_FORMED, machine=[state], eras=None
        )

    data = b"".join(capture(chain_start(cluster.cluster_id_bytes)).encode())
    name = name_to_record(machine_name(replica), decode_snapshot(data))
    tail = SeedTail(cluster.cluster_id_bytes, cluster.name, machine=name)
    yield from encode_seed(capture(snapshot_digest(data)).encode(), tail)


def _with_revision(data: bytes, slot: int) -> Iterable[bytes]:
    """The state ``data``, with ``slot`` as the only revision that etcd's clients may ask for. So a
    watcher of the old cluster has to read again: writes that the watcher has seen may be undone.
    For the same reason, no node of a data store counts as a source to copy from, and no member
    with a check or a grace time counts as serving.
    """
    head, metadata, service = split_state(data)
    state = state_from(metadata)
    if state.level >= ETCD_LEVEL:
        state = msgspec.structs.replace(state, slot=slot, revision=slot, compacted=slot, deleted=())
    time_ms = time.time_ns() // 1_000_000
    chunks = state_chunks(without_holders(without_sources(state, time_ms), time_ms))
    return chunks if head is None else joined_state(head, chunks, [service])


def read_life(path: Path, cluster: ClusterConfig) -> Life:
    """Read the initial snapshot (the seed file) that was made for ``cluster``. Raises
    :class:`ConfigError` if the file is unreadable, damaged or made for another cluster.
    """
    try:
        data, tail = split_seed(read_seed_file(path))
        snapshot = decode_snapshot(data)
    except OSError as error:
        raise ConfigError(f"cannot read the seed {path}: {error.strerror}") from error
    except SnapshotError as error:
        raise ConfigError(f"{path} is not a valid seed file: {error}") from error
    if tail.cluster_id != cluster.cluster_id_bytes or snapshot.genesis != NOT_FORMED:
        raise ConfigError(
            f"{path} was not made for this cluster, {cluster.name}. Use the life.seed that `trex "
            "init` wrote beside its cluster file. To begin with other data, make a new cluster: "
            f"`trex init DIR --seed {path}`"
        )
    return Life(snapshot, data, tail.machine or machine_in(snapshot))


def format_files(
    paths: VoterPaths,
    cluster_id: bytes,
    voter: int,
    life: Life | None = None,
    *,
    only_joins: bool = False,
) -> int:
    """Create the journal of a new voter and the initial snapshot ``life``, if given. Returns the
    journal's incarnation, a random number that identifies this disk. Raises ``JournalError`` if a
    journal exists, and ``OSError`` if writing fails. With ``only_joins``, the voter cannot start a
    new cluster.
    """

    def begin() -> None:
        snapshots = Snapshots(paths.snapshots)
        if life is not None:
            snapshots.save(life.snapshot.slot, [life.data])

    after = (life.snapshot.slot, life.snapshot.chain) if life is not None else None
    incarnation = format_journal(
        paths.journal, cluster_id, voter, after=after, prepare=begin, only_joins=only_joins
    )
    if life is not None:
        write_machine(paths.directory, life.machine, incarnation)
    return incarnation
