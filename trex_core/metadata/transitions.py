"""State transitions: what each command does to the metadata state.

:func:`apply` is total and deterministic: any bytes in any slot give a state, a result and the
changed rows, the same at every replica. An invalid command gives ``RejectedResult`` and changes no
row. The only exception is ``TooOld``, for a command of a newer feature level.
"""

from __future__ import annotations

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.claims import claimed, ended
from trex_paxos.core.metadata.commands import (
    BytesCas,
    BytesEntry,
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
    ConfigEntry,
    ConfigPut,
    Done,
    KeyPut,
    Lease,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    Member,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    Reason,
    RejectedResult,
    Rejection,
    Row,
    Txn,
    Write,
    decode_command,
    encode_result,
    entry_of,
    level_of,
    row_bytes,
    text_bytes,
    text_or_bytes,
)
from trex_paxos.core.metadata.ordered import grouped, ungrouped
from trex_paxos.core.metadata.quotas import tokens_of
from trex_paxos.core.metadata.ring import (
    SETTING_PREFIX,
    TOKEN_MAX,
    TOKENS_PER_WEIGHT_KEY,
    setting_fault,
)
from trex_paxos.core.metadata.state import MetadataState, token_counts
from trex_paxos.core.metadata.transactions import between, transact

_Applied = tuple[MetadataState, tuple[Change, ...]]


def apply(
    state: MetadataState, slot: int, command: bytes
) -> tuple[MetadataState, bytes, tuple[Change, ...]]:
    """Apply the command in ``slot``. Return the new state, the encoded result and the changed rows.

    Total and deterministic. Raises only :class:`trex_core.machine.TooOld`; the replica must then
    stop.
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
            return _of_level_2(before, command[1], decoded)
        after, changes = _apply_write(before, decoded)  # type: ignore[arg-type]
    except Rejection as rejection:
        return before, encode_result(rejection.result), ()
    return after, encode_result(Done(slot)), changes


def _of_level_2(
    state: MetadataState, needed: int, command: Command
) -> tuple[MetadataState, bytes, tuple[Change, ...]]:
    """As :func:`apply`, for a command that needs a level above 1. Raises :class:`Rejection`."""
    result = Done(state.slot)
    if isinstance(command, LevelRaise):
        after = msgspec.structs.replace(state, level=max(state.level, command.level))
        return after, encode_result(result), ()
    if needed > state.level:
        raise Rejection(
            Reason.LEVEL,
            f"this command needs feature level {needed}, the cluster is at {state.level}; "
            "raise it with trex upgrade raise",
        )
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
    return after, encode_result(result), changes


def _apply_write(state: MetadataState, command: Write) -> _Applied:
    """Apply one write, on its own or as part of a transaction."""
    match command:
        case ConfigPut(key=key, value=value):
            return _config_put(state, key, value)
        case ConfigDelete(key=key):
            return _config_delete(state, key)
        case ConfigDeleteRange(start=start, end=end):
            keys = between(state.keys, start, end)
            return _without_keys(state, tuple(state.config[key] for key in keys))
        case ConfigCas() | BytesCas():
            return _config_cas(state, command)
        case MemberJoin():
            return _member_join(state, command)
        case MemberUpdate():
            return _member_update(state, command)
        case MemberLeave(id=name):
            return _member_leave(state, name)
        case LeaseGrant(ttl_ms=ttl_ms):
            return _lease_grant(state, ttl_ms)
        case LeaseRevoke(lease=lease) | LeaseExpire(lease=lease):
            return _lease_end(state, lease)
        case BytesPut(key=key, value=data, lease=0):
            return _config_put(state, key, data)
        case KeyPut() | BytesPut():  # pragma: no branch - there is no other
            return _key_put(state, command)


# --- configuration -----------------------------------------------------------------------------


def _key_put(state: MetadataState, command: KeyPut | BytesPut) -> _Applied:
    if command.key.startswith(SETTING_PREFIX):  # a deletion by expiry cannot be rejected
        raise Rejection(Reason.INVALID, "key: a setting of the ring cannot live on a lease")
    _check_lease(state, command.lease)
    old = state.config.get(command.key)
    on_it = state.leased.get(command.lease, ())
    if len(on_it) >= limits.LEASE_KEYS_MAX and (old is None or old.lease != command.lease):
        raise Rejection(Reason.QUOTA, f"over {limits.LEASE_KEYS_MAX} keys on one lease")
    return _config_put(state, command.key, command.value, command.lease)


def _config_put(state: MetadataState, key: str, given: str | bytes, lease: int = 0) -> _Applied:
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
        fault = setting_fault(key, value)
        if fault:
            raise Rejection(Reason.INVALID, f"{key}: {fault}")
    old = state.config.get(key)
    new = entry_of(key, value, state.slot, lease)
    keys, leased = state.keys, state.leased
    if old is None:
        grown = row_bytes(new)
        if len(state.config) >= limits.CONFIG_KEYS_MAX:
            raise Rejection(Reason.QUOTA, f"over {limits.CONFIG_KEYS_MAX} configuration keys")
        keys = keys.edited((), (key,))
    else:  # same key, so only the size of the value differs
        grown = size - text_bytes(old.raw if isinstance(old, BytesEntry) else old.value)
        if old.lease:
            leased = ungrouped(leased, old.lease, (key,))
    if lease:
        leased = grouped(leased, lease, key)
    after = msgspec.structs.replace(
        state,
        config=state.config.set(key, new),
        keys=keys,
        leased=leased,
        row_bytes=_bytes_after(state, grown),
    )
    if key == TOKENS_PER_WEIGHT_KEY:
        _check_tokens(state, after)
    return after, (Change("config", key, old, new),)


def _config_delete(state: MetadataState, key: str) -> _Applied:
    old = state.config.get(key)
    if old is None:
        raise Rejection(Reason.NOT_FOUND, "no such key")
    return _without_keys(state, (old,))


def _without_keys(state: MetadataState, gone: tuple[ConfigEntry, ...]) -> _Applied:
    config, leased, bytes_ = state.config, state.leased, state.row_bytes
    for old in gone:
        config = config.delete(old.key)
        if old.lease:
            leased = ungrouped(leased, old.lease, (old.key,))
        bytes_ -= row_bytes(old)
    names = [old.key for old in gone]
    keys = state.keys.edited(names, ())
    after = msgspec.structs.replace(
        state, config=config, keys=keys, leased=leased, row_bytes=bytes_
    )
    if TOKENS_PER_WEIGHT_KEY in names:
        _check_tokens(state, after)
    return after, tuple([Change("config", old.key, old, None) for old in gone])


def _config_cas(state: MetadataState, command: ConfigCas | BytesCas) -> _Applied:
    entry = state.config.get(command.key)
    found = entry.slot if entry is not None else 0
    if found != command.expected_slot:
        raise Rejection(Reason.CAS_FAILED, "the key was written by another slot", found)
    if command.value is not None:
        return _config_put(state, command.key, command.value)
    return _config_delete(state, command.key)


# --- members -----------------------------------------------------------------------------------


def _member_join(state: MetadataState, command: MemberJoin) -> _Applied:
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
    new = Member(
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
    return _member_written(state, None, new)


def _member_update(state: MetadataState, command: MemberUpdate) -> _Applied:
    old = state.members.get(command.id)
    if old is None:
        raise Rejection(Reason.NOT_FOUND, "no such member")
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
    return _member_written(state, old, new)


def _member_written(state: MetadataState, old: Member | None, new: Member) -> _Applied:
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
        held = _detached(held, old_lease, new.id)
    weights, given = token_counts(new)
    old_weights, old_given = token_counts(old)
    after = msgspec.structs.replace(
        state,
        members=state.members.set(new.id, new),
        held=held,
        ids=state.ids if old is not None else state.ids.edited((), (new.id,)),
        row_bytes=_bytes_after(state, _grown(old, new)),
        weights=state.weights + weights - old_weights,
        given_tokens=state.given_tokens + given - old_given,
    )
    _check_tokens(state, after)
    return after, (Change("member", new.id, old, new),)


def _member_leave(state: MetadataState, name: str) -> _Applied:
    old = state.members.get(name)
    if old is None:
        raise Rejection(Reason.NOT_FOUND, "no such member")
    after = _without_members(state, (old,))
    after = msgspec.structs.replace(after, held=_detached(state.held, old.lease, name))
    return after, (Change("member", name, old, None),)


def _without_members(state: MetadataState, gone: tuple[Member, ...]) -> MetadataState:
    """``state`` without these members; ``held`` is left to the caller."""
    members, bytes_, weights, given = (
        state.members,
        state.row_bytes,
        state.weights,
        state.given_tokens,
    )
    for member in gone:
        members = members.delete(member.id)
        bytes_ -= row_bytes(member)
        member_weights, member_given = token_counts(member)
        weights -= member_weights
        given -= member_given
    return msgspec.structs.replace(
        state,
        members=members,
        ids=state.ids.edited([member.id for member in gone], ()),
        row_bytes=bytes_,
        weights=weights,
        given_tokens=given,
    )


def _detached(held: Map[int, tuple[str, ...]], lease: int, name: str) -> Map[int, tuple[str, ...]]:
    if not lease:
        return held
    rest = tuple(other for other in held[lease] if other != name)
    return held.set(lease, rest) if rest else held.delete(lease)


# --- leases ------------------------------------------------------------------------------------


def _lease_grant(state: MetadataState, ttl_ms: int) -> _Applied:
    if not limits.LEASE_TTL_MS_MIN <= ttl_ms <= limits.LEASE_TTL_MS_MAX:
        raise Rejection(
            Reason.INVALID,
            f"ttl_ms: must be {limits.LEASE_TTL_MS_MIN} to {limits.LEASE_TTL_MS_MAX}",
        )
    if len(state.leases) >= limits.LEASES_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.LEASES_MAX} leases")
    new = Lease(ttl_ms, state.slot)
    after = msgspec.structs.replace(
        state,
        leases=state.leases.set(new.id, new),
        row_bytes=_bytes_after(state, row_bytes(new)),
    )
    return after, (Change("lease", str(new.id), None, new),)


def _lease_end(state: MetadataState, lease: int) -> _Applied:
    old = state.leases.get(lease)
    if old is None:
        raise Rejection(Reason.LEASE_NOT_FOUND, "no such lease")
    gone = tuple(state.members[name] for name in state.held.get(lease, ()))
    after = _without_members(state, gone)
    after = msgspec.structs.replace(
        after,
        leases=state.leases.delete(lease),
        held=state.held.delete(lease) if gone else state.held,
        row_bytes=after.row_bytes - row_bytes(old),
    )
    changes = [Change("member", member.id, member, None) for member in gone]
    if lease in state.leased:
        after, keys = _without_keys(after, tuple(state.config[key] for key in state.leased[lease]))
        changes += keys
    if lease in state.claims.on_lease:
        after, claims = _without_claims(
            after, [state.claims.rows[id_] for id_ in state.claims.on_lease[lease]]
        )
        changes += claims
    return after, (*changes, Change("lease", str(lease), old, None))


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
    bytes_ = _bytes_after(state, row_bytes(claim))
    return msgspec.structs.replace(state, claims=claims, row_bytes=bytes_), claim


def _claim_end(state: MetadataState, command: ClaimEnd) -> _Applied:
    claim = state.claims.rows.get(command.id)
    if claim is None or claim.name != command.name:
        raise Rejection(Reason.NOT_FOUND, "no such claim")
    return _without_claims(state, [claim])


def _without_claims(state: MetadataState, gone: list[Claim]) -> _Applied:
    claims, changes = ended(state.claims, state.slot, gone)
    bytes_ = state.row_bytes - sum(map(row_bytes, gone))
    return msgspec.structs.replace(state, claims=claims, row_bytes=bytes_), tuple(changes)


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


def _check_tokens(before: MetadataState, after: MetadataState) -> None:
    count = tokens_of(after)
    if count > limits.TOKENS_MAX and count > tokens_of(before):
        raise Rejection(Reason.QUOTA, f"over {limits.TOKENS_MAX} tokens of all members")


def _grown(old: Row | None, new: Row) -> int:
    """How many bytes more ``new`` has than ``old``, which it replaces."""
    return row_bytes(new) - (row_bytes(old) if old is not None else 0)


def _bytes_after(state: MetadataState, grown: int) -> int:
    """The size of all rows after growing by ``grown`` bytes. Shrinking never exceeds the quota."""
    if grown > 0 and state.row_bytes + grown > limits.STATE_BYTES_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.STATE_BYTES_MAX} bytes of state")
    return state.row_bytes + grown
