"""Tells operators why a member cannot fetch the data for its ranges of the ring, by writing the
error to a key.
"""

from __future__ import annotations

from contextlib import suppress

from trex_paxos.client.base import BaseClient
from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.core.request_errors import TrexError


def error_text(error: BaseException) -> str:
    """The text of ``error`` that is shown to an operator."""
    return f"{type(error).__name__}: {error}"


class FailureNote:
    """A key on ``lease`` that shows operators why ``member`` fails to get its ranges of the ring.
    The note is only an aid: the member goes on even if writing the key is not allowed."""

    def __init__(self, client: BaseClient, member: str, lease: int) -> None:
        self._client = client
        self._key = failure_key(member)
        self._lease = lease
        self._text = ""

    async def write(self, why: str) -> None:
        """Show operators ``why`` the member fails, by writing a key on the member's lease. An
        unchanged text is not written again, and a failed write is ignored."""
        text = shortened(why)
        if text != self._text:
            self._text = text
            with suppress(TrexError):
                await self._client.put(self._key, text, lease=self._lease)

    async def clear(self) -> None:
        """Delete the key that shows why the member fails, if there is one. A failed deletion is
        ignored."""
        if self._text:
            self._text = ""
            with suppress(TrexError):
                await self._client.delete(self._key)
