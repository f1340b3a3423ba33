"""Choosing how a listener receives the stream: by multicast, or by unicast over a connection.

Multicast costs the voters the same however many listeners there are, so a listener uses it for as
long as the leader's messages arrive that way. After LOST_S without them, it switches to unicast. It
switches back once multicast has arrived without a break for STEADY_S, or for longer if multicast
failed soon after the last switch. If unicast delivers nothing, it switches back as soon as a
multicast datagram arrives.

The listener also switches to unicast if the leader does not receive its multicast (see ``echo``).
Incoming traffic cannot show when that direction works again, so the listener retries multicast only
after STEADY_S_MAX.

This module does no I/O: the caller tells it what arrives, and passes in the time.
"""

from __future__ import annotations

from typing import Final, Literal

from trex_paxos.core.pacing import Doubling

LOST_S: Final = 2.0
"""Seconds without a multicast from the leader after which multicast counts as lost. A leader sends
at least ten times a second. In a quiet stream, the pause that the leader announces is added."""
STEADY_S: Final = 10.0
"""Seconds for which multicast must arrive before being chosen again."""
STEADY_S_MAX: Final = 640.0
"""The upper limit of the time for which multicast must arrive. That time doubles whenever multicast
is lost again too soon.
"""
SOON: Final = 6
"""A loss counts as too soon within this multiple of the time for which multicast had to arrive."""


class ModeSelector:
    """Chooses between multicast and unicast for one listener, as far as ``[stream] mode``
    allows."""

    def __init__(self, mode: Literal["auto", "multicast", "unicast"], now_s: float) -> None:
        self.unicast = mode == "unicast"
        """True if unicast is chosen."""
        self.why = ""
        """Why unicast is chosen, as text for users; "" if ``mode`` requires unicast, or if unicast
        is not chosen."""
        self.is_unheard = False
        """True if unicast is chosen because the leader does not hear this listener's multicast."""
        self._unheard_s = now_s
        self.pause_s = 0.0
        """The pause between the leader's tips in a quiet stream. The caller sets this value."""
        self._is_free = mode == "auto"
        self._steady_time = Doubling(STEADY_S, STEADY_S_MAX)
        self._again_s: float | None = None
        """When multicast was last chosen again."""
        self._since_s = self._heard_s = now_s
        """The start of the unbroken series of multicasts from the leader, and the time of the
        latest."""
        self._has_heard = False
        self._other_s = now_s - LOST_S
        """The time of the latest multicast from another voter."""

    @property
    def lost_s(self) -> float:
        """The time at which multicast counts as lost if nothing more arrives."""
        return self._heard_s + self.pause_s + LOST_S

    def arrives(self, now_s: float) -> bool:
        """True if multicast is arriving now."""
        return self._has_heard and now_s < self.lost_s

    def is_lost(self, now_s: float) -> bool:
        """True if ``mode`` allows only multicast, and none is arriving."""
        return not self._is_free and not self.unicast and now_s >= self.lost_s

    def heard(self, now_s: float, *, leader: bool) -> None:
        """Record a multicast from a voter. ``leader`` is true if that voter leads or knows of no
        leader. A voter that follows a leader is no evidence that the leader's multicasts arrive
        here."""
        if not leader:
            self._other_s = now_s
            return
        if now_s >= self.lost_s:
            self._since_s = now_s
        self._heard_s = now_s
        self._has_heard = True

    def unheard(self, now_s: float) -> None:
        """Record that the leader does not hear this listener's multicast."""
        if self._is_free:
            self.unicast = self.is_unheard = True
            self.why = "the leader does not hear this listener's multicast"
            self._unheard_s = now_s

    def look(self, now_s: float, *, joined: bool, fed: bool) -> None:
        """Update the choice. ``joined`` is True if the multicast group is joined, and ``fed`` if
        the stream is arriving by unicast."""
        if not self._is_free:
            return
        if self.is_unheard and now_s < self._unheard_s + STEADY_S_MAX:
            return
        self.is_unheard = False
        lost = not joined or now_s >= self.lost_s
        if not self.unicast and lost:
            self.unicast = True
            self.why = self._why(now_s, joined=joined)
            if self._again_s is not None:
                if now_s - self._again_s < SOON * self._steady_time.current:
                    self._steady_time.double()
                else:
                    self._steady_time.reset()
        elif self.unicast and not lost and (not fed or self._steady):
            self.unicast = False
            self.why = ""
            self._again_s = now_s

    @property
    def _steady(self) -> bool:
        return self._heard_s - self._since_s >= self._steady_time.current

    def _why(self, now_s: float, *, joined: bool) -> str:
        if not joined:
            return "the multicast group cannot be joined"
        whose = " from the leader" if now_s - self._other_s < LOST_S else ""
        return f"no multicast arrived{whose} for {LOST_S:g} s"
