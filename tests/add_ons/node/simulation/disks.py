"""The nodes' disks. Each keeps only the newer version of a key, as a real store does."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

KEYS = tuple(f"key-{number}" for number in range(8))


class Row(NamedTuple):
    """No two writes have the same ``value``."""

    version: str
    value: int


@dataclass(eq=False)
class Disk:
    rows: dict[str, Row] = field(default_factory=dict)
    label: str = ""
    is_restored: bool = False
    """Whether its operator passes ``restored``."""
    wipes: int = 0

    # Only the judge reads these.
    node: str = ""
    """Whose data it has; "" if nobody's."""
    heir: str = ""
    """The name that an operator has given to that node."""
    removed_slot: int = 0
    """The slot that has removed that node from its ring."""

    def store(self, key: str, row: Row) -> None:
        if key not in self.rows or row.version > self.rows[key].version:
            self.rows[key] = row

    def wipe(self) -> None:
        self.rows, self.label, self.is_restored = {}, "", False
        self.node, self.heir, self.removed_slot = "", "", 0
        self.wipes += 1
