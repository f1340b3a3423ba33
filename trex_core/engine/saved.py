"""Saved states: a machine's snapshot with its last slot, from which a new cluster is founded.

A saved state is a snapshot (``core.snapshot``) without voters and sessions. Its chain names the
cluster. It is one string of bytes with a checksum, so the slot cannot be separated from the data.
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
