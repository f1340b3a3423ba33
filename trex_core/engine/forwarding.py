"""Flow control and retries for the commands that an engine forwards to the leader.

The engine's votes and heartbeat replies queue behind its commands on the same link. So the bytes of
commands in flight are limited by a window, and large commands are resent only if the replies to
small *probe* messages suggest that they were lost. These are rules S1 and S2 in ``paxos.sending``.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from trex_paxos.core.engine.messages import RETRY_TICKS, Probed
from trex_paxos.core.pacing import WINDOW_BYTES_MIN, Backoff, Window

WAIT_TICKS_MAX: Final = 20 * RETRY_TICKS
FORWARDED_BYTES_MIN: Final = 2 * WINDOW_BYTES_MIN
"""Results wait behind the leader's window. With less, the leader's link would idle meanwhile."""


class _Batch(NamedTuple):
    """Commands of ``size`` bytes up to the sequence number ``last``, sent at ``tick``."""

    tick: int
    last: int
    size: int


class Forwarding:
    """The commands in flight to one leader, and the wait for their results.

    ``_batches`` are in the order of sending, and their sizes add up to ``window.flying``. A wait
    collects its evidence of a loss in two steps: one reply to a probe sets ``_has_arrived``, and
    the reply to a probe sent after that sets ``_leader_fixed``. Each new wait discards both.
    """

    def __init__(self, tick: int) -> None:
        self.window: Final = Window(FORWARDED_BYTES_MIN)
        self._batches: deque[_Batch] = deque()
        self._backoff = Backoff(RETRY_TICKS, WAIT_TICKS_MAX)
        self._repeats = 0
        self._progress_tick = -1
        self.begin_wait(tick)

    def begin_wait(self, tick: int) -> None:
        """Start the wait for the next result."""
        self._since_tick = self._probe_after = tick
        self._has_arrived = False
        self._leader_fixed: int | None = None
        """The leader's last committed slot, a round trip after the commands should have arrived."""

    def sent(self, tick: int, last: int, size: int) -> None:
        """Record a batch, whose ``size`` was added to the window's bytes in flight."""
        self._batches.append(_Batch(tick, last, size))

    def applied(self, tick: int, sequence: int, sent_tick: int) -> None:
        """Record that the command ``sequence``, first sent at ``sent_tick``, has been applied."""
        while self._batches and self._batches[0].last <= sequence:
            self._arrive(tick)
        # Once in a tick, or the results of one batch would displace all other measurements.
        if tick != self._progress_tick:
            self._progress_tick, self._repeats = tick, 0
            self._backoff.measure(tick - sent_tick)
            self.begin_wait(tick)

    def on_probed(self, tick: int, reply: Probed, opens_window: bool) -> None:
        """Take the leader's reply to a probe. Commands sent before that probe have arrived, or are
        lost. The reply to the next probe follows the Accepts of those that did arrive."""
        # A batch of the probe's own tick may have left after the probe, so it stays in flight.
        while opens_window and self._batches and self._batches[0].tick < reply.tick:
            self._arrive(tick)
        # An earlier probe may have been ahead of the commands. `_leader_fixed` is set only once:
        # under load, a voter might never reach a slot that moves on with each reply.
        if reply.tick <= self._probe_after or self._leader_fixed is not None:
            return
        if self._has_arrived:
            self._leader_fixed = reply.fixed
        self._has_arrived, self._probe_after = True, tick

    def is_overdue(self, tick: int) -> bool:
        """True if the back-off has passed without a result."""
        return tick - self._since_tick >= self._backoff.wait(self._repeats)

    def seems_lost(self, fixed: int) -> bool:
        """True if a voter that has committed the slot ``fixed`` should have seen the commands."""
        return self._leader_fixed is not None and self._leader_fixed <= fixed

    def repeat(self, tick: int) -> None:
        """Treat the batches in flight as lost."""
        self._batches.clear()
        self.window.flying = 0
        self._repeats += 1
        self.begin_wait(tick)

    def _arrive(self, tick: int) -> None:
        batch = self._batches.popleft()
        self.window.measure(tick - batch.tick)
        self.window.arrive(tick, batch.size)
