"""The operations of a transaction (``client.txn``). Each has the name and the arguments of the
client's method that does the same outside a transaction.

As a lease argument, ``GRANTED`` stands for the lease that the transaction granted earlier.
"""

from __future__ import annotations

from collections.abc import Mapping

from trex_paxos.core.metadata.commands import (
    GRANTED,
    BytesPut,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigGet,
    ConfigPut,
    ConfigRange,
    KeyPut,
    LeaseGet,
    LeaseGrant,
    LeaseRevoke,
    MemberGet,
    MemberJoin,
    MemberLeave,
    MemberRange,
    MemberUpdate,
    range_of,
    text_or_bytes,
)

__all__ = [
    "GRANTED",
    "delete",
    "delete_all",
    "get",
    "grant",
    "join",
    "lease_info",
    "leave",
    "list",
    "member",
    "members",
    "put",
    "revoke",
    "update",
]


def put(key: str, value: str | bytes, *, lease: int = 0) -> ConfigPut | KeyPut | BytesPut:
    """Write ``value`` at ``key``. With ``lease``, the key is deleted when that lease expires or is
    revoked. Without it, the key becomes permanent."""
    held = text_or_bytes(value)
    if isinstance(held, bytes):
        return BytesPut(key, held, lease)
    return KeyPut(key, held, lease) if lease else ConfigPut(key, held)


def delete(key: str) -> ConfigDelete:
    """Remove ``key``. If the key is absent, the transaction is rejected with the reason
    not_found.
    """
    return ConfigDelete(key)


def delete_all(prefix: str, *, start: str = "", end: str = "") -> ConfigDeleteRange:
    """Remove all keys that begin with ``prefix``, optionally only from ``start`` up to but
    excluding ``end``. The range may be empty. The result's ``keys`` is the number of keys removed.

    The voters refuse a range that would remove the cluster's own keys (``trex/``, ``ring/``) along
    with others, as an empty prefix does.
    """
    return ConfigDeleteRange(*range_of(prefix, start, end))


def get(key: str) -> ConfigGet:
    """Read ``key``. The result is the key's entry, or None."""
    return ConfigGet(key)


def list(  # noqa: A001 - as the method of the client
    prefix: str = "", *, start: str = "", end: str = "", limit: int = 0
) -> ConfigRange:
    """Read the entries whose key starts with ``prefix``. The result has ``entries``, and its
    ``more`` is true if there are further entries.

    - ``start``, ``end``: read only the keys from ``start`` up to but excluding ``end``.
    - ``limit``: the maximum number of entries. 0 reads all of them.

    If the transaction reads too many rows or bytes, it is rejected with the reason ``quota``.
    """
    return ConfigRange(*range_of(prefix, start, end), limit)


def join(
    member: str,
    *,
    address: str | None = None,
    zone: str | None = None,
    weight: int = 1,
    state: str = "up",
    attributes: Mapping[str, str] | None = None,
    tokens: tuple[int, ...] | None = None,
    lease: int = 0,
) -> MemberJoin:
    """Add a member. If the id is taken, the transaction is rejected with the reason "exists"."""
    return MemberJoin(member, address, zone, weight, state, dict(attributes or {}), tokens, lease)


def update(
    member: str,
    *,
    address: str | None = None,
    zone: str | None = None,
    weight: int | None = None,
    state: str | None = None,
    attributes: Mapping[str, str] | None = None,
    tokens: tuple[int, ...] | None = None,
    lease: int | None = None,
) -> MemberUpdate:
    """Change the fields of a member that are not given as None. If the member is absent, the
    transaction is rejected with the reason not_found.
    """
    given = None if attributes is None else dict(attributes)
    return MemberUpdate(member, address, zone, weight, state, given, tokens, lease)


def leave(member: str) -> MemberLeave:
    """Remove a member. If the member is absent, the transaction is rejected with the reason
    not_found.
    """
    return MemberLeave(member)


def member(member: str) -> MemberGet:
    """Read one member. The result is None if there is no such member."""
    return MemberGet(member)


def members(prefix: str = "", *, start: str = "", end: str = "", limit: int = 0) -> MemberRange:
    """Read members by id, as :func:`list` reads entries by key. The result has ``members``."""
    return MemberRange(*range_of(prefix, start, end), limit)


def grant(ttl_ms: int) -> LeaseGrant:
    """Create a lease. A transaction can create at most one.

    The lease's id is the transaction's slot. Later operations in the same transaction can refer to
    it as ``do.GRANTED``.
    """
    return LeaseGrant(ttl_ms)


def revoke(lease: int) -> LeaseRevoke:
    """End a lease, and remove the members, keys and claims (on locks and elections) on that lease.
    If the lease is absent, the transaction is rejected with the reason lease_not_found.
    """
    return LeaseRevoke(lease)


def lease_info(lease: int) -> LeaseGet:
    """Read one lease. The result is None if there is no such lease."""
    return LeaseGet(lease)
