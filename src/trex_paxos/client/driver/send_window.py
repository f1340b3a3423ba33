"""Limits how many bytes of unanswered commands a client has in flight.

A command cannot be recalled once it is sent: the leader copies it to all voters, even if the caller
gave up long ago. A command that is still queued in the client can simply be dropped. So when
responses are late, commands wait in the client, and an overload clears soon after its cause does.

This module does no I/O: callers pass in the time, in seconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trex_paxos.core.wire.messages import ClientReply, Submit

WINDOW_BYTES_MAX: Final = 4 << 20
"""The window of a new connection, and of every connection whose answers come in time."""
WINDOW_BYTES_MIN: Final = 128 << 10
"""The smallest window. A larger command is sent when less than the window is in flight."""
SMALL_BYTES: Final = 512
"""Commands of up to this size are not counted. The limit on their number is enough."""
LATE_S: Final = 1.0
"""An answer that takes longer than this is late."""


class SendWindow:
    """The window of one connection. A late answer halves it, and any other answer widens it by the
    size of the command. So it doubles with each round trip once the overload is over."""

    def __init__(self) -> None:
        self._window_bytes = WINDOW_BYTES_MAX
        self._flying_bytes = 0
        self._flying: dict[int, tuple[int, float]] = {}
        """The size of each unanswered command and when it was sent, by request id."""

    @property
    def free_bytes(self) -> int:
        """How many bytes may be sent now; 0 or less if the window is full."""
        return self._window_bytes - self._flying_bytes

    def is_late(self, now_s: float) -> bool:
        """True if the answer to a command in flight is late."""
        oldest = next(iter(self._flying.values()), None)
        return oldest is not None and now_s - oldest[1] > LATE_S

    def sent(self, submits: Iterable[Submit], now_s: float) -> None:
        """Record that ``submits`` were sent."""
        for submit in submits:
            if (size_bytes := len(submit.command)) > SMALL_BYTES:
                self._flying[submit.id] = (size_bytes, now_s)
                self._flying_bytes += size_bytes

    def answered(self, replies: Iterable[ClientReply], now_s: float) -> None:
        """Record ``replies``, which may also answer other requests than commands."""
        for reply in replies:
            if reply.id not in self._flying:
                continue
            size_bytes, sent_s = self._flying.pop(reply.id)
            self._flying_bytes -= size_bytes
            if now_s - sent_s > LATE_S:
                self._window_bytes = max(WINDOW_BYTES_MIN, self._window_bytes // 2)
            else:
                self._window_bytes = min(WINDOW_BYTES_MAX, self._window_bytes + size_bytes)
