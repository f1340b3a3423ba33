"""Which way the stream comes to a listener: by multicast, or by unicast through a connection.

Multicast costs the voters the same for any number of listeners, so it is used while it brings what
the leader says. Once that has not arrived for LOST_S, unicast is chosen. Multicast is chosen again
when it has arrived without a break for STEADY_S, or for longer if it was lost soon after the last
time; or at once, if unicast brings nothing either.

Pure: the caller says what arrives, and what time it is.
"""

from __future__ import annotations

from typing import Final, Literal

LOST_S: Final = 2.0
"""Multicast is lost when the leader was not heard by it for so many seconds. It says something at
least ten times a second."""
STEADY_S: Final = 10.0
"""Multicast is chosen again when it has arrived for so many seconds."""
STEADY_S_MAX: Final = 640.0
"""That time doubles, up to this, each time that multicast is lost again too soon."""
SOON: Final = 6
"""Too soon is within so many times the time that it had to arrive for."""


class ModeSelector:
    """The choice of one listener, as ``[stream] mode`` allows it."""

    def __init__(self, mode: Literal["auto", "multicast", "unicast"], now_s: float) -> None:
        self.unicast = mode == "unicast"
        """Whether the stream is to come by unicast."""
        self.why = ""
        """Why so, for people; "" if the mode says so, or if it is multicast."""
        self._is_free = mode == "auto"
        self._steady_s = STEADY_S
        self._again_s: float | None = None
        """When multicast was chosen again."""
        self._since_s = self._heard_s = now_s
        """Since when the leader is heard by multicast without a break, and when it was last."""
        self._has_heard = False
        self._other_s = now_s - LOST_S
        """When another voter was heard last."""

    @property
    def lost_s(self) -> float:
        """When multicast is lost, if nothing more comes."""
        return self._heard_s + LOST_S

    def arrives(self, now_s: float) -> bool:
        """Whether multicast arrives now."""
        return self._has_heard and now_s < self.lost_s

    def is_lost(self, now_s: float) -> bool:
        """Whether multicast is the only way and does not arrive."""
        return not self._is_free and not self.unicast and now_s >= self.lost_s

    def heard(self, now_s: float, *, leader: bool) -> None:
        """A voter was heard by multicast: the ``leader``, or one that knows of none. Or else one
        that hears a leader, which says nothing of whether that arrives here."""
        if not leader:
            self._other_s = now_s
            return
        if now_s >= self.lost_s:
            self._since_s = now_s
        self._heard_s = now_s
        self._has_heard = True

    def look(self, now_s: float, *, joined: bool, fed: bool) -> None:
        """Choose. ``joined`` says whether the multicast group is, ``fed`` whether the stream comes
        by unicast now."""
        if not self._is_free:
            return
        lost = not joined or now_s >= self.lost_s
        if not self.unicast and lost:
            self.unicast = True
            self.why = self._why(now_s, joined=joined)
            if self._again_s is not None:
                too_soon = now_s - self._again_s < SOON * self._steady_s
                self._steady_s = min(2 * self._steady_s, STEADY_S_MAX) if too_soon else STEADY_S
        elif self.unicast and not lost and (not fed or self._steady):
            self.unicast = False
            self.why = ""
            self._again_s = now_s

    @property
    def _steady(self) -> bool:
        return self._heard_s - self._since_s >= self._steady_s

    def _why(self, now_s: float, *, joined: bool) -> str:
        if not joined:
            return "the multicast group cannot be joined"
        whose = " from the leader" if now_s - self._other_s < LOST_S else ""
        return f"no multicast arrived{whose} for {LOST_S:g} s"
