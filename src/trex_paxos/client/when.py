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
    """A condition on one key. Pass at least one of the following. All that you pass must match.

    - ``exists``: whether the key exists.
    - ``slot``: the key's version, which is the slot of its last write. 0 matches a key that does
      not exist.
    - ``value``: the key's value.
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
    """A condition on all the keys that start with ``prefix``. Pass ``exists``, ``slot_max`` or
    both. All that you pass must match.

    - ``start``, ``end``: consider only the keys from ``start`` up to but excluding ``end``.
    - ``exists``: whether there is any such key.
    - ``slot_max``: none of the keys was written after this slot. This does not detect deletions.
    """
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
    """A condition on one member. Pass at least one keyword argument. All that you pass must match.

    - ``exists``: whether the member exists.
    - ``slot``: the slot of the member's last write. 0 matches a member that does not exist.
    - ``attributes``: only the attributes that you list are compared. A value of None matches a
      missing attribute.

    The other arguments are compared with the member's fields. An empty ``address``, ``zone`` or
    ``tokens``, or ``lease=0``, matches a member that does not have that field set.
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
    """A condition on all the members whose ids start with ``prefix``. The arguments work as for
    :func:`configs`."""
    return MemberRangeCompare(*range_of(prefix, start, end), exists, slot_max)


def lease(lease: int, *, alive: bool = True) -> LeaseCompare:
    """A condition that the lease with this id is alive: it was granted, and has neither expired nor
    been revoked. ``alive=False`` tests the opposite."""
    return LeaseCompare(lease, alive)
