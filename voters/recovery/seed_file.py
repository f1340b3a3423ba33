"""Reading a backup or a seed from a file, a pipe or standard input."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from trex_paxos.core.snapshot import read_header
from trex_paxos.runtime.system.files import read_file

SEED_BYTES_MAX: Final = 16 << 30
"""Maximum size of a seed. This is far above the size of the built-in state, because a custom state
machine has no size limit.
"""


def read_seed_file(path: Path) -> bytes:
    """The bytes of a backup or seed. Raises ``OSError`` if the file is unreadable or exceeds
    SEED_BYTES_MAX, and ``SnapshotError``, before reading the rest, if the file does not begin like
    a snapshot.
    """
    return read_file(path, SEED_BYTES_MAX, read_header)
