"""How a node finds out that its view is stale (rule 16).

A node without the stream cannot tell whether all voters are away, or only this node is cut off. The
peers can tell: while the voters are away, no peer gets a newer stamp.
"""

from __future__ import annotations

from typing import Final

import msgspec

CATCH_UP_MS: Final = 2000
"""A view is stale if a peer's stamp is still ahead after this long without the stream."""


class Freshness(msgspec.Struct):
    """What peers have told a node about the node's view.

    In each method, ``slot`` is the slot of that view.
    """

    lacked: int = 0
    """The stamp of a peer that the view lacked when the stamp arrived."""
    behind_ms: int = 0
    """For how long the node has been without the stream since ``lacked`` arrived."""
    idle_ms: int = 0
    """For how long the node has had neither the stream nor a stamp from a peer."""

    def hear(self, stamp: int, slot: int) -> None:
        """Record the ``stamp`` of a peer's request or answer."""
        self.idle_ms = 0
        if self.lacked <= slot < stamp:
            self.lacked, self.behind_ms = stamp, 0

    def note_stream(self, passed_ms: int, *, has_stream: bool) -> None:
        """Count ``passed_ms`` if the node was without the stream in that time."""
        self.behind_ms = 0 if has_stream else self.behind_ms + passed_ms
        self.idle_ms = 0 if has_stream else self.idle_ms + passed_ms

    def is_stale(self, slot: int) -> bool:
        """True if a peer has a newer view, and this node cannot catch up."""
        return slot < self.lacked and self.behind_ms >= CATCH_UP_MS
