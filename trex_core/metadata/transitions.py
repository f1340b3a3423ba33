"""State transitions: what each command does to the metadata state.

:func:`apply` is total and deterministic: any bytes in any slot give a state, a result and the
changed rows, the same at every replica. An invalid command gives ``RejectedResult`` and changes no
row. The only exception is ``TooOld``, for a command of a newer feature level.
"""

from __future__ import annotations

import msgspec

from trex_paxos.core.levels import ETCD_LEVEL, GROUP_GUARD_LEVEL, STAMPS_LEVEL
from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.claims import claimed
from trex_paxos.core.metadata.commands import (
    BytesCas,
    BytesPut,
    Change,
    Claim,
    Claimed,
    ClaimEnd,
    ClaimPut,
    Command,
    CommandError,
    ConfigCas,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigPut,
    Done,
    KeyPut,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    Member,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    NodeHold,
    NodeRename,
    NodeUpdate,
    Reason,
    RejectedResult,
    Rejection,
    Row,
    SettingsApply,
    Txn,
    Write,
    decode_command,
    encode_result,
    level_of,
    row_bytes,
    text_bytes,
    text_or_bytes,
    with_node,
)
from trex_paxos.core.metadata.kv.commands import KvDone, Level4
from trex_paxos.core.metadata.kv.keys import strays_in
from trex_paxos.core.metadata.kv.transitions import apply_kv
from trex_paxos.core.metadata.nodes import asked_settings
from trex_paxos.core.metadata.nodes import transitions as nodes
from trex_paxos.core.metadata.partitions import guard as groups
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX, TOKEN_MAX
from trex_paxos.core.metadata.rings.rules import check_settings
from trex_paxos.core.metadata.rings.specs import key_fault
from trex_paxos.core.metadata.rows import (
    Applied,
    bytes_after,
    check_room_on_lease,
    check_tokens,
    with_key,
    with_lease,
    without_claims,
    without_keys,
    without_lease,
    without_members,
)
from trex_paxos.core.metadata.state import MetadataState, reweighed, token_counts
from trex_paxos.core.metadata.transactions import between, transact


def apply(
    state: MetadataState, slot: int, command: bytes
) -> tuple[MetadataState, bytes, tuple[Change, ...]]:
    """Apply the command in ``slot``. Return the new state, the encoded result and the changed rows.

    Total and deterministic. Raises only :class:`trex_core.machine.TooOld`, for a feature level that
    this program does not know; the replica must then stop. An invalid or refused command changes no
    row, and its result says why.
    """
    before = msgspec.structs.replace(state, slot=slot)
    try:
        decoded = decode_command(command)
    except CommandError:
        known = max(1, level_of(command))
        result = RejectedResult(Reason.MALFORMED, f"no command of a level up to {known}")
        return before, encode_result(result), ()
    try:
        if command[1] > 1:
            after, done, changes = _of_later_level(before, command[1], decoded)
        else:
            done, (after, changes) = Done(slot), _apply_write(before, decoded)  # type: ignore[arg-type]
        keys = [each for each in changes if each.kind == "config"]
        if settings := [each.key for each in keys if each.key.startswith(SETTING_PREFIX)]:
            check_settings(after, settings)
        if command[1] >= STAMPS_LEVEL and isinstance(decoded, Txn):
            asked_settings.check_not_asked_again(after, decoded)
        if before.nodes or after.nodes:
            nodes.check_changes(before, after, decoded, changes)
        if before.level >= GROUP_GUARD_LEVEL:
            groups.check_changes(before, after, decoded, keys)
    except Rejection as rejection:
        return before, encode_result(rejection.result), ()
    if after.level >= ETCD_LEVEL and keys:
        deleted = tuple([each.key for each in keys if each.new is None])
        kept = deleted if len(deleted) <= limits.TXN_ROWS_MAX else None
        after = msgspec.structs.replace(after, revision=slot, deleted=kept)
    return after, encode_result(done), changes


def _of_later_level(
    state: MetadataState, needed: int, command: Command
) -> tuple[MetadataState, Done | KvDone, tuple[Change, ...]]:
    """Apply a command that needs the feature level ``needed``, which is above 1. Returns the new
    state, the result and the changed rows. Raises :class:`Rejection` if the cluster is below that
    level, or the command is refused."""
    result = Done(state.slot)
    if isinstance(command, LevelRaise):
        if state.level < ETCD_LEVEL <= command.level:
            strays = strays_in(state.keys)
            state = msgspec.structs.replace(state, revision=state.slot, strays=strays)
        level = max(state.level, command.level)
        return msgspec.structs.replace(state, level=level), result, ()
    if needed > state.level:
        raise Rejection(
            Reason.LEVEL,
            f"this command needs feature level {needed}, the cluster is at {state.level}; "
            "raise it with trex upgrade raise",
        )
    if isinstance(command, Level4):
        return apply_kv(state, command)
    match command:
        case Txn():
            after, result, changes = transact(state, command, _apply_write)
        case ClaimPut():
            after, claim = _claim_put(state, command)
            result = Claimed(state.slot, claim.token)
            changes = (Change("claim", str(claim.id), None, claim),)
        case ClaimEnd():
            after, changes = _claim_end(state, command)
        case _:
            after, changes = _apply_write(state, command)
    return after, result, changes


def _apply_write(state: MetadataState, command: Write) -> Applied:  # noqa: C901 - a case for each
    """Apply one write, alone or as part of a transaction. Returns the new state and the changed
    rows. Raises :class:`Rejection` if the write is refused."""
    match command:
        case ConfigPut(key=key, value=value):
            return _config_put(state, key, value)
        case ConfigDelete(key=key):
            return _config_delete(state, key)
        case ConfigDeleteRange(start=start, end=end):
            keys = between(state.keys, start, end)
            return without_keys(state, tuple(state.config[key] for key in keys))
        case ConfigCas() | BytesCas():
            return _config_cas(state, command)
        case MemberJoin():
            return _member_written(state, None, _new_member(state, command))
        case NodeHold():
            return _node_hold(state, command)
        case NodeUpdate():
            return _node_update(state, command)
        case NodeRename(id=name, old=old):
            heir = _member(state, name)
            return _member_written(state, heir, nodes.renamed(state, _member(state, old), heir))
        case SettingsApply(key=key):
            return _settings_apply(state, key)
        case MemberUpdate():
            return _member_update(state, command)
        case MemberLeave(id=name):
            leaving = _member(state, name)
            nodes.check_leave(leaving)
            return _member_leave(state, leaving)
        case LeaseGrant(ttl_ms=ttl_ms):
            return _lease_grant(state, ttl_ms)
        case LeaseRevoke(lease=lease):
            nodes.check_revocable(state, lease)
            return without_lease(state, lease)
        case LeaseExpire(lease=lease):
            return without_lease(state, lease)
        case BytesPut(key=key, value=data, lease=0):
            return _config_put(state, key, data)
        case KeyPut() | BytesPut():  # pragma: no branch - there is no other
            return _key_put(state, command)


# --- configuration -----------------------------------------------------------------------------


def _key_put(state: MetadataState, command: KeyPut | BytesPut) -> Applied:
    if command.key.startswith(SETTING_PREFIX):  # a deletion by expiry cannot be rejected
        raise Rejection(Reason.INVALID, "key: a setting of the ring cannot live on a lease")
    _check_lease(state, command.lease)
    check_room_on_lease(state, command.lease, command.key)
    return _config_put(state, command.key, command.value, command.lease)


def _config_put(state: MetadataState, key: str, given: str | bytes, lease: int = 0) -> Applied:
    _check_text("key", key, limits.KEY_BYTES_MAX)
    value = text_or_bytes(given)
    size = text_bytes(value)
    if size > limits.CONFIG_VALUE_BYTES_MAX:
        raise Rejection(Reason.QUOTA, f"value: over {limits.CONFIG_VALUE_BYTES_MAX} bytes")
    if isinstance(value, bytes):
        if key.startswith(limits.TEXT_PREFIXES):
            named = " or ".join(limits.TEXT_PREFIXES)
            raise Rejection(
                Reason.INVALID, f"value: must be text for a key that begins with {named}"
            )
    elif key.startswith(SETTING_PREFIX):
        fault = key_fault(key, value, state.level)
        if fault:
            raise Rejection(Reason.INVALID, f"{key}: {fault}")
    if state.level >= ETCD_LEVEL and key.startswith(limits.BYTES_PREFIX):
        raise Rejection(
            Reason.INVALID, f"key: only etcd's clients write the keys in {limits.BYTES_PREFIX}"
        )
    return with_key(state, key, value, lease)


def _config_delete(state: MetadataState, key: str) -> Applied:
    old = state.config.get(key)
    if old is None:
        raise Rejection(Reason.NOT_FOUND, "no such key")
    return without_keys(state, (old,))


def _config_cas(state: MetadataState, command: ConfigCas | BytesCas) -> Applied:
    entry = state.config.get(command.key)
    found = entry.slot if entry is not None else 0
    if found != command.expected_slot:
        raise Rejection(Reason.CAS_FAILED, "the key was written by another slot", found)
    if command.value is not None:
        return _config_put(state, command.key, command.value)
    return _config_delete(state, command.key)


def _settings_apply(state: MetadataState, key: str) -> Applied:
    after, changes = _config_delete(state, key)
    for setting, value in asked_settings.writes_of(state, key):
        after, written = _config_put(after, setting, value)
        changes += written
    return after, changes


# --- members -----------------------------------------------------------------------------------


def _member(state: MetadataState, name: str) -> Member:
    member = state.members.get(name)
    if member is None:
        raise Rejection(Reason.NOT_FOUND, "no such member")
    return member


def _new_member(state: MetadataState, command: MemberJoin) -> Member:
    _check_text("id", command.id, limits.NAME_BYTES_MAX)
    old = state.members.get(command.id)
    if old is not None:
        raise Rejection(Reason.EXISTS, "a member with this id is there", old.updated_slot)
    if len(state.members) >= limits.MEMBERS_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.MEMBERS_MAX} members")
    if command.address is not None:
        _check_text("address", command.address, limits.NAME_BYTES_MAX)
    if command.zone is not None:
        _check_text("zone", command.zone, limits.NAME_BYTES_MAX)
    return Member(
        id=command.id,
        address=command.address,
        zone=command.zone,
        weight=command.weight,
        state=command.state,
        attributes=_checked_attributes(command.attributes),
        tokens=None if command.tokens is None else _checked_tokens(command.tokens),
        lease=command.lease,
        joined_slot=state.slot,
        updated_slot=state.slot,
    )


def _member_update(state: MetadataState, command: MemberUpdate) -> Applied:
    old = _member(state, command.id)
    nodes.check_update(old, command)
    return _member_written(state, old, _updated(state, old, command))


def _updated(state: MetadataState, old: Member, command: MemberUpdate) -> Member:
    address, zone, tokens = old.address, old.zone, old.tokens
    if command.address is not None:
        address = command.address or None
        _check_text("address", address or "-", limits.NAME_BYTES_MAX)
    if command.zone is not None:
        zone = command.zone or None
        _check_text("zone", zone or "-", limits.NAME_BYTES_MAX)
    if command.tokens is not None:
        tokens = _checked_tokens(command.tokens) if command.tokens else None
    new = Member(
        id=old.id,
        address=address,
        zone=zone,
        weight=old.weight if command.weight is None else command.weight,
        state=old.state if command.state is None else command.state,
        attributes=(
            old.attributes
            if command.attributes is None
            else _checked_attributes(command.attributes)
        ),
        tokens=tokens,
        lease=old.lease if command.lease is None else command.lease,
        joined_slot=old.joined_slot,
        updated_slot=state.slot,
    )
    return with_node(new, old.node) if old.node else new


def _node_hold(state: MetadataState, hold: NodeHold) -> Applied:
    _check_lease(state, hold.lease)
    if hold.disk:
        _check_text("disk", hold.disk, limits.NAME_BYTES_MAX)
    old = state.members.get(hold.id)
    if old is not None:
        new = nodes.returned(old, hold, state.slot)
        update = MemberUpdate(hold.id, hold.address or "", attributes=hold.attributes)
        return _member_written(state, old, _updated(state, new, update))
    fields = hold.address, hold.zone, hold.weight, "joining", hold.attributes or {}
    new = _new_member(state, MemberJoin(hold.id, *fields, lease=hold.lease))
    after, changes = _member_written(state, None, nodes.joined(state, new, hold))
    return msgspec.structs.replace(after, nodes=state.nodes.edited((), (hold.id,))), changes


def _node_update(state: MetadataState, update: NodeUpdate) -> Applied:
    old = _member(state, update.id)
    new = nodes.after_event(old, update.event, state.slot)
    return _member_leave(state, old) if new is None else _member_written(state, old, new)


def _member_written(state: MetadataState, old: Member | None, new: Member) -> Applied:
    if not 1 <= new.weight <= limits.WEIGHT_MAX:
        raise Rejection(Reason.INVALID, f"weight: must be 1 to {limits.WEIGHT_MAX}")
    if new.state not in limits.MEMBER_STATES:
        raise Rejection(Reason.INVALID, f"state: must be one of {', '.join(limits.MEMBER_STATES)}")
    held = state.held
    old_lease = old.lease if old is not None else 0
    if new.lease != old_lease:
        if new.lease:
            _check_lease(state, new.lease)
            on_it = held.get(new.lease, ())
            if len(on_it) >= limits.LEASE_MEMBERS_MAX:
                raise Rejection(
                    Reason.QUOTA, f"over {limits.LEASE_MEMBERS_MAX} members on one lease"
                )
            held = held.set(new.lease, tuple(sorted((*on_it, new.id))))
        held = detached(held, old_lease, new.id)
    weights, given = token_counts(new)
    old_weights, old_given = token_counts(old)
    after = msgspec.structs.replace(
        state,
        members=state.members.set(new.id, new),
        held=held,
        ids=state.ids if old is not None else state.ids.edited((), (new.id,)),
        row_bytes=bytes_after(state, _grown(old, new)),
        weights=state.weights + weights - old_weights,
        given_tokens=state.given_tokens + given - old_given,
        ring_weights=reweighed(state.rings, state.ring_weights, (old,) if old else (), (new,)),
    )
    check_tokens(state, after)
    return after, (Change("member", new.id, old, new),)


def _member_leave(state: MetadataState, old: Member) -> Applied:
    after = without_members(state, (old,))
    after = msgspec.structs.replace(after, held=detached(state.held, old.lease, old.id))
    return after, (Change("member", old.id, old, None),)


def detached(held: Map[int, tuple[str, ...]], lease: int, name: str) -> Map[int, tuple[str, ...]]:
    """``held``, the members on each lease, without the member ``name`` on ``lease``."""
    if not lease:
        return held
    rest = tuple(other for other in held[lease] if other != name)
    return held.set(lease, rest) if rest else held.delete(lease)


# --- leases ------------------------------------------------------------------------------------


def _lease_grant(state: MetadataState, ttl_ms: int) -> Applied:
    if not limits.LEASE_TTL_MS_MIN <= ttl_ms <= limits.LEASE_TTL_MS_MAX:
        raise Rejection(
            Reason.INVALID,
            f"ttl_ms: must be {limits.LEASE_TTL_MS_MIN} to {limits.LEASE_TTL_MS_MAX}",
        )
    return with_lease(state, ttl_ms)


# --- claims ------------------------------------------------------------------------------------


def _claim_put(state: MetadataState, command: ClaimPut) -> tuple[MetadataState, Claim]:
    if command.kind not in limits.CLAIM_KINDS:
        raise Rejection(Reason.INVALID, f"kind: must be {' or '.join(limits.CLAIM_KINDS)}")
    _check_text("name", command.name, limits.CLAIM_NAME_BYTES_MAX)
    _check_text("value", command.value or "-", limits.CLAIM_VALUE_BYTES_MAX)
    if not 1 <= command.permits <= limits.NAME_CLAIMS_MAX:
        raise Rejection(Reason.INVALID, f"permits: must be 1 to {limits.NAME_CLAIMS_MAX}")
    if (command.permits > 1) + command.shared + (command.kind == "election") > 1:
        raise Rejection(
            Reason.INVALID, "a name is for an election, for shared claims, or has permits over 1"
        )
    _check_lease(state, command.lease)
    claims, claim = claimed(state.claims, state.slot, command)
    bytes_ = bytes_after(state, row_bytes(claim))
    return msgspec.structs.replace(state, claims=claims, row_bytes=bytes_), claim


def _claim_end(state: MetadataState, command: ClaimEnd) -> Applied:
    claim = state.claims.rows.get(command.id)
    if claim is None or claim.name != command.name:
        raise Rejection(Reason.NOT_FOUND, "no such claim")
    return without_claims(state, [claim])


# --- checks ------------------------------------------------------------------------------------


def _check_lease(state: MetadataState, lease: int) -> None:
    if lease not in state.leases:
        raise Rejection(Reason.LEASE_NOT_FOUND, "no such lease")


def _check_text(name: str, text: str, bytes_max: int) -> None:
    if not text:
        raise Rejection(Reason.INVALID, f"{name}: must not be empty")
    if text_bytes(text) > bytes_max:
        raise Rejection(Reason.QUOTA, f"{name}: over {bytes_max} bytes")


def _checked_attributes(attributes: dict[str, str]) -> dict[str, str]:
    if len(attributes) > limits.ATTRIBUTES_MAX:
        raise Rejection(Reason.QUOTA, f"attributes: over {limits.ATTRIBUTES_MAX}")
    size = sum(text_bytes(name) + text_bytes(value) for name, value in attributes.items())
    if size > limits.ATTRIBUTE_BYTES_MAX:
        raise Rejection(Reason.QUOTA, f"attributes: over {limits.ATTRIBUTE_BYTES_MAX} bytes")
    return dict(sorted(attributes.items()))


def _checked_tokens(tokens: tuple[int, ...]) -> tuple[int, ...]:
    if not tokens:
        raise Rejection(Reason.INVALID, "tokens: must not be empty; leave them out to derive them")
    if len(tokens) > limits.MEMBER_TOKENS_MAX:
        raise Rejection(Reason.QUOTA, f"tokens: over {limits.MEMBER_TOKENS_MAX}")
    ascending = tuple(sorted(set(tokens)))
    if len(ascending) != len(tokens):
        raise Rejection(Reason.INVALID, "tokens: must be distinct")
    if ascending[0] < 0 or ascending[-1] > TOKEN_MAX:
        raise Rejection(Reason.INVALID, "tokens: must be unsigned 64-bit numbers")
    return ascending


def _grown(old: Row | None, new: Row) -> int:
    """How many bytes the row grows when ``new`` replaces ``old``."""
    return row_bytes(new) - (row_bytes(old) if old is not None else 0)
