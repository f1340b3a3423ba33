"""Saved states: backups of a state machine, from which a new cluster can be started.

A saved state uses the snapshot format (``core.snapshot``), but lists no voters and no sessions. In
place of the log's hash chain, it has a value that identifies the original cluster. It also records
the last slot that this cluster may have used. The data and that slot number form a single
checksummed byte string, so they cannot be separated.
"""

from __future__ import annotations

from collections.abc import Iterable

from trex_paxos.core.chain import chain_start
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, encode_snapshot


def saved_state(cluster_id: bytes, slot: int, chunks: Iterable[bytes]) -> bytes:
    """The saved state of a machine whose snapshot is ``chunks``. ``slot`` is the last that the
    cluster may have used."""
    return b"".join(encode_snapshot(slot, chain_start(cluster_id), NOT_FORMED, NO_SESSIONS, chunks))
