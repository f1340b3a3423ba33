"""The commands of level 4. They are etcd's writes; ``kv.transitions`` defines what they do.

A key is bytes. A range is a ``key`` and an ``end`` as in etcd: an empty ``end`` means only ``key``,
TO_LAST means all keys from ``key`` on, and any other ``end`` is an exclusive upper bound. A lease
is named by its etcd id (``Lease.alias``, or else the slot of the grant). A *revision* is a slot
that changed a key.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

TO_LAST: Final = b"\0"
NESTING_MAX: Final = 16
"""Maximum depth of transactions. A deeper transaction counts as malformed, like bytes that cannot
be decoded, because replicas differ in the depth at which decoding fails."""
TTL_S_MIN: Final = 2
"""A lease that is granted for fewer seconds gets this many."""
TTL_S_MAX: Final = 9_000_000_000
REVOKE_PREFIXES_MAX: Final = 64
"""Maximum number of prefixes in a :class:`KvRevoke`: enough for the prefixes of two
certificates."""
COMPARED_ROW_BYTES: Final = 4096
"""A comparison of values counts as one more row for each so many bytes of the shorter value (of a
stored text: characters)."""
SPARE_IDS: Final = 1 << 62
"""If a new lease's slot is already the alias of another lease, the new lease gets the first free id
from SPARE_IDS plus that slot."""

Int64: TypeAlias = Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)]


class KvPut(msgspec.Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Write ``value`` at ``key``, on ``lease`` (0: none). With ``keeps_value`` or ``keeps_lease``
    the key must exist, and keeps the present value or lease. Rejected: lease_not_found, not_found,
    denied."""

    key: bytes
    value: bytes
    lease: Int64 = 0
    keeps_value: bool = False
    keeps_lease: bool = False


class KvDelete(msgspec.Struct, frozen=True, array_like=True, tag=18, gc=False):
    """Delete the keys of a range, if there are any."""

    key: bytes
    end: bytes = b""


class KvRead(msgspec.Struct, frozen=True, array_like=True, tag=33, gc=False):
    """A read in a transaction, at ``revision`` (0 or less: now). The voters only check that
    revision; the endpoint reads. Rejected: compacted, future."""

    revision: Int64 = 0


class KvCompare(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A condition on every key of a range: the key's ``target`` has the ``relation`` to ``value``
    (for the target "value") or to ``number``. If the range has no key, numbers are 0 and no value
    matches."""

    key: bytes
    end: bytes
    target: Literal["version", "created", "slot", "value", "lease"]
    relation: Literal["=", ">", "<", "!="]
    number: Int64 = 0
    value: bytes = b""


class KvTxn(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Run ``then`` if all of ``compare`` hold, else ``otherwise``. All comparisons, nested ones
    too, see the state before the transaction. An operation sees the effects of the earlier
    operations. If one operation is rejected, the whole transaction is rejected."""

    compare: tuple[KvCompare, ...] = ()
    then: tuple[KvOperation, ...] = ()
    otherwise: tuple[KvOperation, ...] = ()


class KvGrant(msgspec.Struct, frozen=True, array_like=True, tag=26, gc=False):
    """Grant a lease of ``ttl_s`` seconds with the etcd id ``lease`` (0: any). Rejected: exists."""

    ttl_s: Int64
    lease: Int64 = 0


class KvRevoke(msgspec.Struct, frozen=True, array_like=True, tag=27):
    """End a lease. With ``prefixes``, the lease ends only if it holds nothing but keys that begin
    with one of the prefixes. From level 5 on, members and claims with such names are allowed too.
    Rejected: lease_not_found, denied."""

    lease: Int64
    prefixes: tuple[str, ...] = ()


class KvCompact(msgspec.Struct, frozen=True, array_like=True, tag=28, gc=False):
    """Hide the revisions below ``revision`` from etcd's clients. Rejected: compacted, future."""

    revision: Int64


KvOperation: TypeAlias = KvPut | KvDelete | KvRead | KvTxn
Level4: TypeAlias = KvPut | KvDelete | KvTxn | KvGrant | KvRevoke | KvCompact
"""The commands that level 4 added."""


class KvDone(msgspec.Struct, frozen=True, array_like=True, tag=65, gc=False):
    """The command succeeded in ``slot``, and ``revision`` is the state's revision afterwards.
    ``held`` has one item for each transaction that ran, outer ones first, and ``deleted`` has the
    number of keys of each deletion that ran. ``lease`` is the etcd id of a granted lease."""

    slot: int
    revision: int
    held: tuple[bool, ...] = ()
    deleted: tuple[int, ...] = ()
    lease: int = 0


def layers_of(txn: KvTxn) -> Iterator[list[KvOperation]]:
    """The operations of both branches of ``txn``, then the operations of the nested transactions,
    and so on. There is one list for each level of nesting."""
    inner = [txn]
    while inner:
        layer = [each for outer in inner for each in (*outer.then, *outer.otherwise)]
        yield layer
        inner = [each for each in layer if isinstance(each, KvTxn)]
