"""Chooses DuckDB's memory limit for a store.

DuckDB keeps a transaction in memory until the next checkpoint, and reads 2,048 values of a column
at a time, however large they are. So no small, fixed limit is enough for all the data that the
voters accept. Unless the user sets a limit, it is computed from the size of the state and the
amount written since the last checkpoint.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.state import MetadataState, tokens_of
from trex_paxos.listeners.sql.memory import CGROUP_BYTES_MIN, cgroup_limit

MEMORY_BYTES: Final = 256 << 20
"""DuckDB's memory limit for a small store and the users' queries together, in bytes."""
OTHER_BYTES: Final = 384 << 20
"""The part of a cgroup's limit that MEMORY_BYTES must leave: for Python, for transactions, and for
what DuckDB does not count."""
STEP_BYTES: Final = 128 << 20
"""The limit moves in steps of this size, so most stores never change their limit."""
STATE_FACTOR: Final = 3
"""Memory for each byte of the state, so that a query can read the whole state."""
UNSAVED_FACTOR: Final = 5
"""Memory for each byte that is written and not yet in a checkpoint."""
PYTHON_FACTOR: Final = 8
"""Address space for each byte of the state outside DuckDB: the state, the backfill's copy, and the
snapshots from which they are decoded."""
RANGE_BYTES: Final = 128
"""The approximate size of one range of the ring."""


def state_bytes(metadata: MetadataState) -> int:
    """The approximate size of the state with the rings, computed without building the rings."""
    return metadata.row_bytes + RANGE_BYTES * tokens_of(metadata)


def memory_for(state_bytes: int, unsaved_bytes: int) -> int:
    """DuckDB's memory limit, in bytes, if the user has set none. ``unsaved_bytes`` is how much was
    written since the last checkpoint."""
    base_bytes = MEMORY_BYTES
    if (limit_bytes := cgroup_limit()) is not None:
        base_bytes = min(base_bytes, max(limit_bytes, CGROUP_BYTES_MIN) - OTHER_BYTES)
    return base_bytes + _in_steps(STATE_FACTOR * state_bytes + UNSAVED_FACTOR * unsaved_bytes)


def address_space_for(state_bytes: int, memory_bytes: int) -> int:
    """The address space that a process needs beyond the needs of a small store, if DuckDB's limit
    is ``memory_bytes``. DuckDB maps more memory than counts against that limit."""
    return _in_steps(PYTHON_FACTOR * state_bytes) + 2 * max(0, memory_bytes - MEMORY_BYTES)


def _in_steps(size_bytes: int) -> int:
    return size_bytes // STEP_BYTES * STEP_BYTES
