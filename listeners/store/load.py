"""Reading the replicated state back from the tables of a store."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.core.eras import eras_after
from trex_paxos.core.levels import BYTES_LEVEL, ETCD_LEVEL, NODES_LEVEL, TXN_LEVEL
from trex_paxos.core.metadata.commands import (
    AliasedLease,
    Claim,
    Lease,
    Member,
    NodeState,
    entry_of,
    with_node,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import MetadataState, state_of
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import Sessions, decode_session, sessions_of
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import (
    Eras,
    Genesis,
)
from trex_paxos.listeners.machines import MetadataOnly, followed_by
from trex_paxos.listeners.store.file import FORMAT, MOVE_AWAY, StoreDamagedError, StoreFile
from trex_paxos.listeners.store.schema import HAS_MACHINE

_genesis_decoder: Final = msgspec.msgpack.Decoder(Genesis)
_eras_decoder: Final = msgspec.msgpack.Decoder(Eras)
_deleted_decoder: Final = msgspec.msgpack.Decoder(tuple[str, ...] | None)
_attributes_decoder: Final = msgspec.json.Decoder(dict[str, str])


class Stored(NamedTuple):
    """The state at ``slot``, from which a listener can continue. ``machine`` is the name of the
    cluster's state machine, as in :class:`MetadataOnly`."""

    slot: int
    chain: bytes
    genesis: Genesis
    sessions: Sessions
    metadata: MetadataState
    eras: Eras | None = None
    machine: str = ""

    @classmethod
    def of(cls, replica: MachineReplica[MetadataMachine]) -> Stored:
        """The current state of ``replica``."""
        machine = replica.machine
        return cls(
            replica.applied,
            replica.chain,
            replica.genesis or NOT_FORMED,
            replica.sessions,
            machine.state,
            replica.eras,
            followed_by(machine),
        )

    def replica(self) -> MachineReplica[MetadataMachine]:
        """A new replica that continues from this state."""
        replica = MachineReplica[MetadataMachine](
            MetadataOnly(self.metadata, self.machine), self.chain
        )
        replica.resume(self.slot, self.chain, self.genesis, self.sessions, self.eras)
        return replica


class StoredPosition(NamedTuple):
    """The stored position in the log, from ``internal.cursor``. ``genesis`` is still encoded."""

    slot: int
    chain: bytes
    genesis: bytes
    metadata_slot: int


def load_cursor(file: StoreFile) -> StoredPosition:
    """The stored position. Raises :class:`StoreDamagedError` if the file has none."""
    rows = file.rows("SELECT slot, chain, genesis, metadata_slot FROM internal.cursor")
    if len(rows) != 1:
        raise StoreDamagedError(
            f"{file.path} is damaged: it does not record which slot it has reached. {MOVE_AWAY}"
        )
    return StoredPosition(*rows[0])


def load_state(file: StoreFile, cursor: StoredPosition) -> Stored:
    """The whole state at ``cursor``. Requires that at least one slot is stored."""
    node = "node" if file.level >= NODES_LEVEL else "NULL"
    members = tuple(
        _member_of(row)
        for row in file.rows(
            "SELECT id, address, zone, weight, state, attributes, tokens, joined_slot,"  # noqa: S608
            f" updated_slot, lease, {node} FROM main.members"
        )
    )
    leased: dict[str, int] = {}
    claims: tuple[Claim, ...] = ()
    if file.level >= TXN_LEVEL:
        leased.update(file.rows("SELECT key, lease FROM main.leased"))
        claims = tuple(
            Claim(*row)
            for row in file.rows(
                "SELECT kind, name, claim, lease, shared, permits, value, coalesce(token, 0)"
                " FROM internal.claims"
            )
        )
    raw = "from_base64(value_base64)" if file.level >= BYTES_LEVEL else "NULL"
    counts, alias = (
        ("created, version", "alias") if file.level >= ETCD_LEVEL else ("slot, 1", "NULL")
    )
    config = tuple(
        entry_of(key, value if raw is None else raw, slot, leased.get(key, 0), created, version)
        for key, value, slot, raw, created, version in file.rows(
            f"SELECT key, value, slot, {raw}, {counts} FROM main.config"  # noqa: S608 - our texts
        )
    )
    leases = tuple(
        Lease(ttl_ms, slot) if alias is None else AliasedLease(ttl_ms, slot, alias)
        for ttl_ms, slot, alias in file.rows(
            f"SELECT ttl_ms, granted_slot, {alias} FROM main.leases"  # noqa: S608 - our texts
        )
    )
    sessions = sessions_of(
        (name, decode_session(state))
        for name, state in file.rows("SELECT session, state FROM internal.sessions")
    )
    metadata = state_of(cursor.metadata_slot, (*config, *members, *leases, *claims), file.level)
    if file.level >= ETCD_LEVEL:
        ((revision, compacted, deleted),) = file.rows(
            "SELECT revision, compacted, deleted FROM internal.cursor"
        )
        keys = _deleted_decoder.decode(deleted) if deleted else ()
        metadata = msgspec.structs.replace(
            metadata, revision=revision, compacted=compacted, deleted=keys
        )
    genesis = _genesis_decoder.decode(cursor.genesis)
    encoded = None
    if file.format >= FORMAT:
        ((encoded,),) = file.rows("SELECT eras FROM internal.cursor")
    eras = None if encoded is None else _eras_decoder.decode(encoded)
    eras = eras_after(eras, None if genesis == NOT_FORMED else genesis, cursor.slot + 1, ())
    chain = bytes(cursor.chain)
    return Stored(cursor.slot, chain, genesis, sessions, metadata, eras, _load_machine(file))


def _member_of(row: tuple[Any, ...]) -> Member:
    member = Member(
        row[0],
        row[1],
        row[2],
        row[3],
        row[4],
        dict(sorted(_attributes_decoder.decode(row[5]).items())),
        None if row[6] is None else tuple(row[6]),
        row[9] or 0,
        row[7],
        row[8],
    )
    if row[10] is None:
        return member
    return with_node(member, NodeState(**msgspec.json.decode(row[10])))


def _load_machine(file: StoreFile) -> str:
    """The name of the cluster's state machine, if that is more than the metadata; else ""."""
    if not file.rows(HAS_MACHINE):
        return ""
    return max((name for (name,) in file.rows("SELECT name FROM internal.machine")), default="")


def load_voter_ids(file: StoreFile) -> frozenset[int]:
    """The ids of all past, present and announced voters; none in a file of FIRST_FORMAT."""
    if file.format < FORMAT:
        return frozenset()
    return frozenset(voter for (voter,) in file.rows("SELECT id FROM main.voters"))
