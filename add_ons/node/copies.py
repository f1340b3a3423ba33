"""One call of a program's ``copy``: counting its progress, and ending the call once the copy is no
longer wanted."""

from __future__ import annotations

from typing import Final

import anyio
import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.node.peers import Peer, peer_of


class CopyEndedError(BaseTrexError):
    """A copy is no longer wanted. Let this error propagate, so that ``copy`` ends."""


class CopyCall:
    """The state that a node shares with one running call of the program's ``copy`` function:
    whether the copy is still wanted, and how many answers the source node has given.
    """

    def __init__(self) -> None:
        self.scope: Final = anyio.CancelScope()
        self.is_wanted = True
        self.answers = 0

    def peer(self, source: Member, stamp: str) -> Peer:
        """Convert ``source`` to the :class:`Peer` that the program's ``copy`` gets. ``stamp`` is
        the text to send along with the request.
        """
        peer = peer_of(source, stamp)
        return msgspec.structs.replace(_Source(*msgspec.structs.astuple(peer)), _call=self)

    def give_up(self, *, may_cancel: bool) -> None:
        """End the call when the source next answers, or at once if ``may_cancel``."""
        self.is_wanted = False
        if may_cancel:
            self.scope.cancel()


class _Source(Peer, frozen=True, array_like=True, tag=41):
    _call: CopyCall = msgspec.field(default_factory=CopyCall)

    def answered(self, stamp: str | bytes | None) -> None:
        if not self._call.is_wanted:
            raise CopyEndedError(
                f"The copy from {self.id} is no longer wanted: its plan, or the lease of one of "
                "the two nodes, has ended"
            )
        self._call.answers += 1
        super().answered(stamp)
