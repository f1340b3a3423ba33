"""Writes the journal and the snapshots of a voter that has never run.

TRex's own code applies the commands and encodes the files. Nothing is sent or synced, so a day of
a fleet takes about two seconds.
"""

from __future__ import annotations

import shutil
from collections import deque
from pathlib import Path

import msgspec

from trex_paxos import read_cluster
from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import Command, LevelRaise, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    FixedRecord,
    PromiseRecord,
    Record,
    State,
    first_state,
)
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import LEADER
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Ballot, Genesis, Kind, Value, encode_value
from trex_paxos.voters.config import voter_paths
from trex_paxos.voters.storage import segments
from trex_paxos.voters.storage.journal import format_journal, verify
from trex_paxos.voters.storage.snapshots import Snapshots

VOTER = 1
INCARNATION = 7


class VoterFiles:
    """The files of the only voter of the cluster in ``folder``. Its journal begins at ``state``."""

    def __init__(self, cluster: ClusterConfig, folder: Path, state: State) -> None:
        self._paths = voter_paths(cluster, VOTER, folder)
        self._segment_bytes = cluster.journal.segment_bytes
        journal, cluster_id = self._paths.journal, cluster.cluster_id_bytes
        shutil.rmtree(journal, ignore_errors=True)
        format_journal(journal, cluster_id, VOTER, INCARNATION, after=(state.fixed, state.chain))
        end = verify(journal, cluster_id, VOTER).last.end
        self._who = Identity(cluster_id, VOTER, INCARNATION, 1)
        write, self._tail = segments.open_segment(
            self._who, 2, state, state.fixed, end, self._segment_bytes
        )
        self._segment = bytearray(write.data)

    def add(self, records: tuple[Record, ...], before: State) -> None:
        """Append one batch."""
        write, tail = segments.place(self._who, self._tail, records, before, self._segment_bytes)
        if write.offset == 0:
            self._save_segment()
        self._segment += write.data
        self._tail = tail

    def close(self, snapshots: deque[tuple[int, bytes]]) -> None:
        """End the journal as a clean stop does, and save the snapshots."""
        number, offset = self._tail.number, self._tail.offset
        self._segment += segments.encode_entry(self._who, number, offset, segments.Stop(offset))
        self._save_segment()
        for slot, data in snapshots:
            Snapshots(self._paths.snapshots).save(slot, [data])

    def _save_segment(self) -> None:
        path = self._paths.journal / segments.segment_name(self._tail.number)
        path.write_bytes(self._segment.ljust(self._segment_bytes, b"\0"))
        self._segment.clear()


class Log:
    """Commits commands to copies of one cluster. ``folders`` maps a slot to the folder of the copy
    whose journal begins after that slot. The slots are ``slot_ms`` apart, from ``time_ms`` on."""

    def __init__(self, folders: dict[int, Path], time_ms: int, slot_ms: int) -> None:
        self._cluster, _ = read_cluster(folders[0] / "cluster.toml")
        self._folders, self.time_ms, self._slot_ms = folders, time_ms, slot_ms
        self._state = first_state(self._cluster.cluster_id_bytes)
        self._replica = MachineReplica(MetadataMachine(), self._state.chain)
        self._files = [VoterFiles(self._cluster, folders[0], self._state)]
        self._snapshots: deque[tuple[int, bytes]] = deque(
            maxlen=self._cluster.journal.snapshots_kept
        )
        self._ballot = Ballot(0, 1, VOTER)
        self._unwritten: tuple[Record, ...] = (PromiseRecord(self._ballot),)
        self._sequences: dict[int, int] = {}
        genesis = msgspec.msgpack.encode(Genesis((VOTER,), (INCARNATION,)))
        self._commit(Kind.GENESIS, sequence=LEVEL, command=genesis)
        self._commit(Kind.ENGINE, command=encode_command(LevelRaise(LEVEL)))
        self._leader = self.open_session(LEADER)

    @property
    def slot(self) -> int:
        """The newest slot."""
        return self._replica.applied

    def elect(self) -> None:
        """Begin a new leadership."""
        self.pause()
        self._ballot = Ballot(0, self._ballot.round + 1, VOTER)
        self._unwritten = (PromiseRecord(self._ballot),)
        self._commit(Kind.NOOP)
        self._leader = self.open_session(LEADER)

    def open_session(self, owner: bytes) -> int:
        """Open a session for the certificate named ``owner``."""
        session = self._commit(Kind.OPEN, command=owner)
        self._sequences[session] = 0
        return session

    def close_session(self, session: int) -> None:
        """Close a session."""
        del self._sequences[session]
        self._commit(Kind.CLOSE, session)

    def write(self, session: int, command: Command) -> int:
        """Commit a client's command, and return its slot."""
        self._sequences[session] += 1
        sequence = self._sequences[session]
        return self._commit(Kind.COMMAND, session, sequence, encode_command(command))

    def write_as_leader(self, command: Command) -> int:
        """Commit a command of the leader itself, and return its slot."""
        return self._commit(Kind.ENGINE, self._leader, command=encode_command(command))

    def pause(self) -> None:
        """No command follows immediately, so the record of the last commit is written alone."""
        if self._unwritten:
            self._append()

    def close(self) -> None:
        """Finish the files."""
        self.pause()
        for files in self._files:
            files.close(self._snapshots)

    def _append(self, *records: Record) -> None:
        for files in self._files:
            files.add((*self._unwritten, *records), self._state)
        replica, self._unwritten = self._replica, ()
        self._state = State(self._ballot, replica.applied, replica.chain, (), replica.genesis)

    def _commit(self, kind: Kind, session: int = 0, sequence: int = 0, command: bytes = b"") -> int:
        replica, slot = self._replica, self.slot + 1
        self.time_ms += self._slot_ms
        acknowledged = sequence if kind == Kind.COMMAND else 0
        value = Value(kind, self._ballot, self.time_ms, session, sequence, acknowledged, command)
        values = (encode_value(value),)
        self._append(AcceptRecord(self._ballot, slot, values))
        run = FixedRun(slot, replica.chain, values, chain_run(replica.chain, slot, values))
        for _ in replica.apply(run, (value,)):
            changes, replica.machine.changes = replica.machine.changes, ()
            assert changes or kind != Kind.COMMAND, f"the command in slot {slot} was rejected"
        self._unwritten = (FixedRecord(slot, replica.chain),)
        if slot % self._cluster.journal.snapshot_slots == 0:
            self._snapshots.append((slot, b"".join(replica.capture().encode())))
        if slot in self._folders:
            self.pause()
            self._files.append(VoterFiles(self._cluster, self._folders[slot], self._state))
        return slot
