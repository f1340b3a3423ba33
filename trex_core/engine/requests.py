"""Numbers the requests of an engine's caller, limits their size and number, and ensures that each
gets only one answer (guarantee P5 in ``__init__``)."""

from __future__ import annotations

from typing import Final

from trex_paxos.core.engine.values import EngineAnswer
from trex_paxos.core.request_errors import TooLarge, TrexError, Unavailable, permanent
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX

WAITING_MAX: Final = 1 << 14
"""Maximum number of requests that wait for an answer at one engine."""
WAITING_BYTES_MAX: Final = 64 << 20
"""Maximum bytes of those requests."""


class Requests:
    """The requests that wait, and the answers that the caller does not have yet."""

    def __init__(self) -> None:
        self.waiting: Final[dict[int, int]] = {}
        """The size of each request without an answer."""
        self.is_closed = False
        self._bytes = 0
        self._newest = 0
        self._answers: list[EngineAnswer] = []

    def add(self, size: int) -> int:
        """Number a request of ``size`` bytes. One that exceeds a limit is answered at once."""
        self._newest = request = self._newest + 1
        self.waiting[request] = size
        self._bytes += size
        if size > COMMAND_BYTES_MAX:
            reason = f"The request has {size:,} bytes, and the limit is {COMMAND_BYTES_MAX:,}"
            self.answer(request, error=TooLarge(f"{reason}. Split it"))
        elif len(self.waiting) > WAITING_MAX or self._bytes > WAITING_BYTES_MAX:
            reason = (
                f"Too many requests are waiting. The limit is {WAITING_MAX:,} requests, or "
                f"{WAITING_BYTES_MAX:,} bytes in total"
            )
            self.answer(
                request, error=Unavailable(f"{reason}. This one did not run. Retry it later")
            )
        return request

    def answer(self, request: int, result: bytes = b"", error: TrexError | None = None) -> None:
        """Answer ``request``, unless it has its answer already."""
        if request in self.waiting:
            self._bytes -= self.waiting.pop(request)
            if error is not None and self.is_closed:
                error = permanent(error)
            self._answers.append(EngineAnswer(request, result, error))

    def take_answers(self) -> list[EngineAnswer]:
        """Remove and return the answers."""
        answers, self._answers = self._answers, []
        return answers
