"""The conditions that a transaction (``client.txn``) can test.

A condition holds if all of the arguments that you pass to it match.
"""

from __future__ import annotations

from collections.abc import Mapping

from trex_paxos.core.metadata.commands import (
    BytesCompare,
    ConfigCompare,
    ConfigRangeCompare,
    LeaseCompare,
    MemberCompare,
    MemberRangeCompare,
    range_of,
    text_or_bytes,
)

__all__ = ["config", "configs", "lease", "member", "members"]


def config(
    key: str,
    *,
    exists: bool | None = None,
    slot: int | None = None,
    value: str | bytes | None = None,
) -> ConfigCompare:
    """Compare whether ``key`` exists, the ``slot`` of the key's last write (0: the key is absent),
    or the key's ``value``.
    """
    held = None if value is None else text_or_bytes(value)
    if isinstance(held, bytes):
        return BytesCompare(key, exists, slot, held)
    return ConfigCompare(key, exists, slot, held)


def configs(
    prefix: str = "",
    *,
    start: str = "",
    end: str = "",
    exists: bool | None = None,
    slot_max: int | None = None,
) -> ConfigRangeCompare:
    """Compare the keys that begin with ``prefix``, optionally only from ``start`` up to but
    excluding ``end``: whether any ``exists``, and that none was written after ``slot_max``. (A
    deleted key is not noticed.)"""
    return ConfigRangeCompare(*range_of(prefix, start, end), exists, slot_max)


def member(
    member: str,
    *,
    exists: bool | None = None,
    slot: int | None = None,
    address: str | None = None,
    zone: str | None = None,
    weight: int | None = None,
    state: str | None = None,
    attributes: Mapping[str, str | None] | None = None,
    tokens: tuple[int, ...] | None = None,
    lease: int | None = None,
) -> MemberCompare:
    """Compare whether a member exists, the ``slot`` of the member's last write (0: no such member),
    or the member's fields. An empty ``address``, ``zone`` or ``tokens``, and ``lease=0``, match a
    member that has none. Only the named ``attributes`` are compared, and None matches a missing
    attribute.
    """
    given = None if attributes is None else dict(attributes)
    return MemberCompare(member, exists, slot, address, zone, weight, state, given, tokens, lease)


def members(
    prefix: str = "",
    *,
    start: str = "",
    end: str = "",
    exists: bool | None = None,
    slot_max: int | None = None,
) -> MemberRangeCompare:
    """As :func:`configs`, for the ids of members."""
    return MemberRangeCompare(*range_of(prefix, start, end), exists, slot_max)


def lease(lease: int, *, alive: bool = True) -> LeaseCompare:
    """Compare whether a lease is alive: granted, and neither revoked nor expired."""
    return LeaseCompare(lease, alive)
