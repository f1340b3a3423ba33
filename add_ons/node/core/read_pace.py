"""What the reads of one process share: how long to wait for an owner, and who was silent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from trex_paxos.node.core.calls import Attempt

PATIENCE_MS_MIN: Final = 100
"""A read waits at least this long for an owner before also asking the next owner (ST17)."""
PATIENCE_MS_MAX: Final = 2000
SLOWER: Final = 3
"""Before asking the next owner, a read waits this many times as long as answers usually take,
within limits. Otherwise a store that is slow everywhere would get each read several times.
"""
SILENT_MS: Final = 10_000
"""For how long reads ask an owner last after that owner has not answered in time."""


class ReadPace(msgspec.Struct):
    """The response times and silences of owners, as the reads of one process have seen them.

    Several threads may use this object at once. A lost update only changes who is asked, and when.
    """

    usual_ms: int = 0
    """A moving average of the time of the answers that reads have returned."""
    silent_at_ms: dict[str, int] = {}
    """By owner: the last time that a read has waited for the owner in vain."""

    def patience_ms(self, deadline_ms: int, owners: int) -> int:
        """How long a read waits for each of ``owners`` owners before asking the next.

        All owners are asked in the first half of the read's deadline.
        """
        wanted_ms = min(max(PATIENCE_MS_MIN, SLOWER * self.usual_ms), PATIENCE_MS_MAX)
        return max(1, min(wanted_ms, deadline_ms // (2 * owners)))

    def was_silent(self, owner: str, now_ms: int) -> bool:
        """True if ``owner`` has lately let a read wait, and has not answered since."""
        at_ms = self.silent_at_ms.get(owner)
        return at_ms is not None and 0 <= now_ms - at_ms < SILENT_MS

    def note_silences(self, attempts: Mapping[str, Attempt], patience_ms: int, now_ms: int) -> None:
        """Remember the owners that were called ``patience_ms`` ago, and have not answered."""
        for owner, attempt in attempts.items():
            if attempt.is_answered:
                self.silent_at_ms.pop(owner, None)
            elif attempt.id and now_ms - attempt.called_ms >= patience_ms:
                self.silent_at_ms[owner] = now_ms

    def note_result(self, owner: str, took_ms: int) -> None:
        """Record that a read returns the answer of ``owner``, which has taken ``took_ms``."""
        self.silent_at_ms.pop(owner, None)
        self.usual_ms = (7 * self.usual_ms + min(took_ms, PATIENCE_MS_MAX)) // 8
