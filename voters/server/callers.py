"""The interfaces through which the parts of a voter reply to the sender of a request."""

from __future__ import annotations

from typing import Final, Protocol

from trex_paxos.core.access import Holder
from trex_paxos.core.wire.messages import ClientReply

LOST_AFTER_PROPOSAL: Final = "the leader lost its leadership after it had proposed the change"
"""The detail of LEADERSHIP_LOST for an admin. NOT_LEADER would promise that nothing was done."""


class Caller(Protocol):
    """The sender of a request, which waits for the reply."""

    @property
    def open(self) -> bool:
        """True if a reply can still reach the caller."""

    @property
    def holder(self) -> Holder:
        """The holder of the certificate with which the request was sent."""

    def reply(self, message: ClientReply) -> None:
        """Send the caller a reply."""


class Refuse(Protocol):
    """A callback that refuses a request. The refusal also names the current leader."""

    def __call__(self, caller: Caller, request_id: int, reason: int, detail: str = "") -> None:
        """Reply to ``caller`` that the request is refused. ``reason`` is one of ``RefusalReason``,
        and ``detail`` explains the refusal in words.
        """
