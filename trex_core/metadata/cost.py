"""Estimates whether a command may be slow to apply, so that a voter can compute its effect in a
thread instead of blocking the event loop.

The estimate never changes what the command does.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Final

from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ClaimEnd,
    CommandError,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigPut,
    ConfigRange,
    ConfigRangeCompare,
    LeaseExpire,
    LeaseRevoke,
    MemberRange,
    MemberRangeCompare,
    NodesCompare,
    PlacesCompare,
    Txn,
    decode_command,
)
from trex_paxos.core.metadata.kv.commands import KvCompare, KvDelete, KvRevoke, KvTxn, layers_of
from trex_paxos.core.metadata.kv.keys import count_in
from trex_paxos.core.metadata.kv.transitions import lease_named
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.state import MetadataState

QUICK_ROWS: Final = 256
"""A command that touches at most this many rows takes a few milliseconds at most."""
QUICK_BYTES: Final = 16 << 10
"""A longer transaction is not decoded for an estimate, because decoding alone may take long."""
RANGE_ROWS: Final = 4
"""Finding a range of level 4 takes about as long as touching this many rows."""
RING_KEY_ROWS: Final = 16
"""Changing a key of a ring takes about as long as touching this many rows, because the key is
checked against all other keys of rings."""
_TAGS: Final = frozenset(
    bytes((tag,))
    for kind in (Txn, LeaseRevoke, LeaseExpire, ClaimEnd, KvTxn, KvDelete, KvRevoke)
    if isinstance(tag := kind.__struct_config__.tag, int)
)
"""The fourth byte of each encoded command that can touch more than one row."""


def may_take_long(state: MetadataState, command: bytes) -> bool:
    """True if applying ``command`` to ``state`` may touch more than QUICK_ROWS rows."""
    if command[3:4] not in _TAGS:
        return False
    if len(command) > QUICK_BYTES:
        return True
    try:
        decoded = decode_command(command)
    except CommandError, TooOld:
        return False
    parts: Iterable[object] = (decoded,)
    if isinstance(decoded, Txn):
        parts = (*decoded.compare, *decoded.then, *decoded.otherwise)
    elif isinstance(decoded, KvTxn):
        operations = [decoded, *chain.from_iterable(layers_of(decoded))]
        parts = chain(operations, *(each.compare for each in operations if type(each) is KvTxn))
    rows = 0
    for part in parts:
        rows += 1 + _further_rows(state, part)
        if rows > QUICK_ROWS:
            return True
    return False


def _further_rows(state: MetadataState, part: object) -> int:
    """The number of rows that ``part``, a command or one comparison or operation of a transaction,
    may touch without naming them. Counting may stop above QUICK_ROWS."""
    match part:
        case ConfigRangeCompare() | ConfigRange() | ConfigDeleteRange():
            return state.keys.count(part.start, part.end or None, QUICK_ROWS)
        case ConfigPut() | BytesPut() | ConfigDelete() if part.key.startswith(SETTING_PREFIX):
            return RING_KEY_ROWS
        case MemberRangeCompare() | MemberRange() | PlacesCompare():
            return state.ids.count(part.start, part.end or None, QUICK_ROWS)
        case NodesCompare(ids=ids):
            return len(ids)
        case LeaseRevoke(lease=lease) | LeaseExpire(lease=lease):
            claims = state.claims.on_lease.get(lease, ())
            rows = len(state.held.get(lease, ())) + len(state.leased.get(lease, ())) + len(claims)
            return rows if rows > QUICK_ROWS else rows + sum(_grants(state, id_) for id_ in claims)
        case KvCompare() | KvDelete():
            return RANGE_ROWS + count_in(state, part.key, part.end, QUICK_ROWS) if part.end else 0
        case KvRevoke(lease=lease):
            return _further_rows(state, LeaseRevoke(lease_named(state, lease)))
        case ClaimEnd(id=id_) if id_ in state.claims.rows:
            return _grants(state, id_)
        case _:
            return 0


def _grants(state: MetadataState, id_: int) -> int:
    """The number of waiters that may be granted when a claim ends: all, if they are all shared."""
    claim = state.claims.rows[id_]
    return len(state.claims.queues[claim.kind, claim.name].ids) - 1
