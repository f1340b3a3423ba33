"""Adds and removes the state's rows (keys, members, leases and claims), while maintaining their
indexes and quotas. Commands of all feature levels share these functions.

Each function takes the state as of the command's slot, and may raise ``Rejection`` if a quota is
exceeded.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import msgspec

from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.claims import ended
from trex_paxos.core.metadata.commands import (
    AliasedLease,
    BytesEntry,
    Change,
    Claim,
    ConfigEntry,
    Lease,
    Member,
    Reason,
    Rejection,
    entry_of,
    row_bytes,
    text_bytes,
)
from trex_paxos.core.metadata.kv.commands import SPARE_IDS
from trex_paxos.core.metadata.kv.keys import etcd_key
from trex_paxos.core.metadata.nodes.status import gone_down
from trex_paxos.core.metadata.ordered import grouped, ungrouped
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings.rules import with_rings
from trex_paxos.core.metadata.state import MetadataState, reweighed, token_counts, tokens_of

Applied: TypeAlias = tuple[MetadataState, tuple[Change, ...]]


def value_of(entry: ConfigEntry) -> str | bytes:
    """The value in the stored form, text or bytes. Unlike ``raw``, this copies nothing."""
    return entry.raw if isinstance(entry, BytesEntry) else entry.value


def with_key(state: MetadataState, key: str, value: str | bytes, lease: int) -> Applied:
    """Write a key, on ``lease`` (0: on none), and return the new state and the change. From feature
    level 4 on, the key's version counts the slots that have written the key. Raises
    :class:`Rejection` above a quota, or for an invalid change of a named ring."""
    old = state.config.get(key)
    if old is None or state.level < ETCD_LEVEL:
        new = entry_of(key, value, state.slot, lease)
    else:
        version = old.version + (old.slot != state.slot)
        new = entry_of(key, value, state.slot, lease, old.created, version)
    keys, leased = state.keys, state.leased
    if old is None:
        grown = row_bytes(new)
        if len(state.config) >= limits.CONFIG_KEYS_MAX:
            raise Rejection(Reason.QUOTA, f"over {limits.CONFIG_KEYS_MAX} configuration keys")
        keys = keys.edited((), (key,))
    else:  # same key, so only the size of the value differs
        held = value_of(old)
        grown = 0 if value is held else text_bytes(value) - text_bytes(held)
        if old.lease:
            leased = ungrouped(leased, old.lease, (key,))
    if lease:
        leased = grouped(leased, lease, key)
    after = msgspec.structs.replace(
        state,
        config=state.config.set(key, new),
        keys=keys,
        leased=leased,
        row_bytes=bytes_after(state, grown),
    )
    if key.startswith(SETTING_PREFIX):
        after = with_rings(after, (key,))
        check_tokens(state, after)
    return after, (Change("config", key, old, new),)


def check_room_on_lease(state: MetadataState, lease: int, key: str) -> None:
    """Reject a further key on a full lease."""
    old = state.config.get(key)
    on_it = state.leased.get(lease, ())
    most = limits.lease_keys_max(state.level)
    if len(on_it) >= most and (old is None or old.lease != lease):
        raise Rejection(Reason.QUOTA, f"over {most} keys on one lease")


def with_lease(state: MetadataState, ttl_ms: int, alias: int = 0) -> Applied:
    """Grant a lease, whose id is ``state.slot``, and return the new state and the change. ``alias``
    is a free etcd id for the lease (0: any). Raises :class:`Rejection` above the quota of leases or
    bytes."""
    if len(state.leases) >= limits.LEASES_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.LEASES_MAX} leases")
    slot, aliases = state.slot, state.aliases
    if not alias and slot in aliases:
        alias = SPARE_IDS + slot
        while alias in aliases:
            alias += 1
    new = AliasedLease(ttl_ms, slot, alias) if alias else Lease(ttl_ms, slot)
    after = msgspec.structs.replace(
        state,
        leases=state.leases.set(slot, new),
        aliases=aliases.set(alias, slot) if alias else aliases,
        row_bytes=bytes_after(state, row_bytes(new)),
    )
    return after, (Change("lease", str(slot), None, new),)


def merge_changes(merged: dict[tuple[str, str], Change], changes: Iterable[Change]) -> None:
    """Add ``changes`` to ``merged``, the earlier changes of the same slot. Each row keeps one
    change, in the order of the last writes."""
    for change in changes:
        row = change.kind, change.key
        old = merged.pop(row, change).old
        if old is not None or change.new is not None:
            merged[row] = Change(change.kind, change.key, old, change.new)


def without_keys(state: MetadataState, gone: tuple[ConfigEntry, ...]) -> Applied:
    """Delete the existing keys ``gone``, and return the new state and the changes. Raises
    :class:`Rejection` if that deletes a ring that has members, or leads to too many ring tokens."""
    config, leased, bytes_ = state.config, state.leased, state.row_bytes
    by_lease: dict[int, list[str]] = {}
    for old in gone:
        config = config.delete(old.key)
        if old.lease:
            by_lease.setdefault(old.lease, []).append(old.key)
        bytes_ -= row_bytes(old)
    for lease, some in by_lease.items():
        leased = ungrouped(leased, lease, some)
    names = [old.key for old in gone]
    keys = state.keys.edited(names, ())
    strays = state.strays and state.strays.difference(names)
    after = msgspec.structs.replace(
        state, config=config, keys=keys, leased=leased, row_bytes=bytes_, strays=strays
    )
    if settings := [name for name in names if name.startswith(SETTING_PREFIX)]:
        after = with_rings(after, settings)
        check_tokens(state, after)
    return after, tuple([Change("config", old.key, old, None) for old in gone])


def without_members(state: MetadataState, gone: tuple[Member, ...]) -> MetadataState:
    """``state`` without these members; the caller must update ``state.held``, the members on each
    lease."""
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
    nodes = [member.id for member in gone if member.node]
    return msgspec.structs.replace(
        state,
        members=members,
        ids=state.ids.edited([member.id for member in gone], ()),
        row_bytes=bytes_,
        weights=weights,
        given_tokens=given,
        ring_weights=reweighed(state.rings, state.ring_weights, gone, ()),
        nodes=state.nodes.edited(nodes, ()) if nodes else state.nodes,
    )


def without_lease(state: MetadataState, lease: int) -> Applied:
    """End a lease, and remove the members, keys and claims on that lease. A node of a data store
    goes down instead. Returns the new state and the changes. Raises :class:`Rejection` if there is
    no such lease."""
    old = state.leases.get(lease)
    if old is None:
        raise Rejection(Reason.LEASE_NOT_FOUND, "no such lease")
    on_it = [state.members[name] for name in state.held.get(lease, ())]
    down = {each.id: row for each in on_it if (row := gone_down(each, state.slot))}
    after = without_members(state, tuple(each for each in on_it if each.id not in down))
    after = msgspec.structs.replace(
        after,
        members=after.members.update(down) if down else after.members,
        leases=state.leases.delete(lease),
        aliases=state.aliases.delete(old.alias) if old.alias else state.aliases,
        held=state.held.delete(lease) if on_it else state.held,
        row_bytes=after.row_bytes - row_bytes(old),
    )
    changes = [Change("member", each.id, each, down.get(each.id)) for each in on_it]
    if lease in state.leased:
        names = list(state.leased[lease])
        reserved = (name.startswith(limits.BYTES_PREFIX) for name in names)
        if state.level >= ETCD_LEVEL and any(reserved):
            names.sort(key=lambda name: etcd_key(name) or name.encode())  # as etcd's events are
        after, keys = without_keys(after, tuple(state.config[name] for name in names))
        changes += keys
    if lease in state.claims.on_lease:
        after, claims = without_claims(
            after, [state.claims.rows[id_] for id_ in state.claims.on_lease[lease]]
        )
        changes += claims
    return after, (*changes, Change("lease", str(lease), old, None))


def without_claims(state: MetadataState, gone: list[Claim]) -> Applied:
    """End claims, and grant the claims that waited for them. Returns the new state and the
    changes."""
    claims, changes = ended(state.claims, state.slot, gone)
    bytes_ = state.row_bytes - sum(map(row_bytes, gone))
    return msgspec.structs.replace(state, claims=claims, row_bytes=bytes_), tuple(changes)


def check_tokens(before: MetadataState, after: MetadataState) -> None:
    """Raise :class:`Rejection` if the members have more than TOKENS_MAX ring tokens in ``after``,
    and more than in ``before``."""
    count = tokens_of(after)
    if count > limits.TOKENS_MAX and count > tokens_of(before):
        raise Rejection(Reason.QUOTA, f"over {limits.TOKENS_MAX} tokens of all members")


def bytes_after(state: MetadataState, grown: int) -> int:
    """The size of all rows after growing by ``grown`` bytes. Raises :class:`Rejection` if the rows
    grow beyond STATE_BYTES_MAX. Shrinking never exceeds the quota."""
    if grown > 0 and state.row_bytes + grown > limits.STATE_BYTES_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.STATE_BYTES_MAX} bytes of state")
    return state.row_bytes + grown
