"""How a node finds out that its view is stale (ST16).

A node without the stream cannot tell whether all voters are away, or only this node is cut off. The
peers can tell: while the voters are away, no peer gets a newer *stamp* (the slot of the newest
change of the nodes that the peer knows).
"""

from __future__ import annotations

from typing import Final

import msgspec

CATCH_UP_MS: Final = 2000
"""A node's view of the ring is stale if a peer still knows a newer one after the node has been
without the stream for this long.
"""


class Freshness(msgspec.Struct):
    """Tracks whether peers know a newer view of the ring than this node does.

    In each method, ``slot`` is the slot of that view.
    """

    lacked: int = 0
    """The slot of a change of the nodes that a peer has reported before this node had it."""
    behind_ms: int = 0
    """For how long the node has been without the stream since ``lacked`` arrived."""
    idle_ms: int = 0
    """For how long the node has had neither the stream nor a request or an answer from a peer."""

    def hear(self, stamp: int, slot: int) -> None:
        """Record that a peer knows the changes of the nodes up to the slot ``stamp``, while this
        node's view is at ``slot``.
        """
        self.idle_ms = 0
        if self.lacked <= slot < stamp:
            self.lacked, self.behind_ms = stamp, 0

    def note_stream(self, passed_ms: int, *, has_stream: bool) -> None:
        """Count ``passed_ms`` if the node was without the stream in that time. With ``has_stream``,
        the counts begin again at 0.
        """
        self.behind_ms = 0 if has_stream else self.behind_ms + passed_ms
        self.idle_ms = 0 if has_stream else self.idle_ms + passed_ms

    def is_stale(self, slot: int) -> bool:
        """True if a peer has a newer view than this node's at ``slot``, and this node cannot catch
        up: the node has been without the stream for CATCH_UP_MS since hearing of that view.
        """
        return slot < self.lacked and self.behind_ms >= CATCH_UP_MS
