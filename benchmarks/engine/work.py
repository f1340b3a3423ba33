"""The load and the layout of a cluster, which are the same for the engine and for PySyncObj."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

HOST = "127.0.0.1"
VOTERS = (1, 2, 3, 4, 5)
CALLERS = 64
VALUE = b"x" * 256
KEY_BYTES = 8
KEYS_OF_A_CALLER = 100
DEADLINE_S = 120

Commit = tuple[float, float]
"""When a command was submitted and answered, by ``time.monotonic``, which all processes share."""


@dataclass(frozen=True)
class Layout:
    """Where the voters of a cluster have their files and ports."""

    cluster_id: UUID
    directory: Path
    ports: dict[int, int]

    def folder(self, voter: int) -> Path:
        """The folder of a voter's files."""
        return self.directory / str(voter)


def command_of(caller: int, count: int) -> bytes:
    """A key, followed by its value. Each caller overwrites keys of its own."""
    key = caller * KEYS_OF_A_CALLER + count % KEYS_OF_A_CALLER
    return key.to_bytes(KEY_BYTES) + VALUE
