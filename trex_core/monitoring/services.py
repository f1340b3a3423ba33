"""Encodes the status of a sharded service's buckets compactly, for monitoring.

A sharded service (an add-on) hashes its keys into *buckets*, and spreads the buckets over several
clusters. For one cluster, each bucket is either being served there, leaving, arriving or elsewhere.
This module packs that status into two bits per bucket.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

BUCKET_STATES: Final = ("elsewhere", "serving", "leaving", "arriving")
_CODES: Final = {"serving": 1, "frozen": 2}


def pack_buckets(statuses: Sequence[str], arriving: Iterable[int]) -> bytes:
    """Pack ``statuses``, the ``BucketPlace.status`` of each bucket, into two bits each.

    ``arriving`` are the buckets of which parts have been received.
    """
    number = sum(_CODES[it] << 2 * at for at, it in enumerate(statuses) if it in _CODES)
    number |= sum(3 << 2 * at for at in arriving)
    return number.to_bytes(len(statuses) // 4, "little")


def unpack_buckets(packed: bytes) -> list[str]:
    """Decode the result of :func:`pack_buckets`: one of BUCKET_STATES for each bucket."""
    return [BUCKET_STATES[byte >> shift & 3] for byte in packed for shift in (0, 2, 4, 6)]


def count_buckets(packed: bytes) -> dict[str, int]:
    """The number of buckets in each state, given the result of :func:`pack_buckets`; empty for a
    class without keys.
    """
    states = unpack_buckets(packed)
    return {state: states.count(state) for state in BUCKET_STATES if states}
