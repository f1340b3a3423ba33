"""Computes the hash chain over the committed log, which shows whether two replicas have the same
log.

Each slot's hash covers the slot's value and the previous slot's hash. So equal hashes at one slot
mean that the logs are equal up to that slot. This module also defines a *run*: consecutive
committed slots, together with their hashes.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    Genesis,
    Kind,
    decode_value,
    value_kind,
)

_EMPTY_DIGEST: Final = hashlib.blake2b(digest_size=CHAIN_BYTES)


def chain_start(cluster_id: bytes) -> bytes:
    """``chain[0]``: the 16-byte cluster id, zero-padded to 32 bytes."""
    return cluster_id.ljust(CHAIN_BYTES, b"\0")


def chain_run(before: bytes, first: int, values: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """The hash chain at each of the consecutive slots from ``first`` that hold ``values``.
    ``before`` is the chain at ``first - 1``.

    ``chain[n] = BLAKE2b-256(chain[n-1], n as 8 bytes, kind as 1 byte, value)``.
    """
    chains = []
    for slot, value in enumerate(values, first):
        digest = _EMPTY_DIGEST.copy()  # faster than creating a new one
        digest.update(b"".join((before, slot.to_bytes(8, "big"), value[1:2], value)))
        before = digest.digest()
        chains.append(before)
    return tuple(chains)


class FixedRun(msgspec.Struct, frozen=True, gc=False):
    """Newly committed, consecutive slots from ``first``, with the hash chain at each; to be applied
    in this order.
    """

    first: int
    chain_before: bytes
    values: tuple[bytes, ...]
    chains: tuple[bytes, ...]

    @property
    def last(self) -> int:
        """The last slot of the run."""
        return self.first + len(self.values) - 1


# --- recovery -------------------------------------------------------------------------------


def genesis_of(values: tuple[bytes, ...], known: Genesis | None) -> Genesis | None:
    """The genesis (the record of the cluster's initial voters) after ``values`` are committed.

    That is ``known``, or else the content of the first value if that value is the cluster's first
    (in slot 1, or right after the initial data of a restored cluster). Otherwise None.
    """
    if known is None and values and value_kind(values[0]) == Kind.GENESIS:
        return msgspec.msgpack.decode(decode_value(values[0]).command, type=Genesis)
    return known
