"""Decides when a listener requests the stream's encryption key from the voters, and which of its
keys it uses.

The leader's signed heartbeat lists the epochs (version numbers) of the voters' stream keys. A
rotation first adds the new key to that list, so a listener fetches the key before any datagram
needs it. A listener that missed this step sees datagrams that it cannot decrypt. Anybody can forge
those, so they trigger a request only while the listener is not hearing from the leader, and the
pause between requests grows.

This module is pure: the caller passes in random numbers and the time, in seconds on a monotonic
clock.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from trex_paxos.core.pacing import Doubling
from trex_paxos.core.wire.keys import Key, KeyRing

HEARD_S: Final = 2.5
"""For this long after a heartbeat of the leader, the keys count as working."""
PAUSE_S: Final = 0.25
"""The first pause between two requests. The pause doubles until a heartbeat shows that the keys
work. Each pause is multiplied by a random factor from 0.5 to 1.5."""
PAUSE_S_MAX: Final = 20.0


def ring_of(epochs: Sequence[int], known: Iterable[Key]) -> KeyRing | None:
    """The key ring with ``epochs``, in that order; None if one of them is not ``known``, or they
    make no ring. Of two known keys with one epoch, the later counts."""
    by_epoch = {key.epoch: key for key in known}
    try:
        return KeyRing(tuple(by_epoch[epoch] for epoch in epochs))
    except KeyError, ValueError:
        return None


class KeyRequests:
    """The schedule of one listener's requests. ``draw`` returns a random number from 0 to 1."""

    def __init__(self, draw: Callable[[], float]) -> None:
        self.due_s: float | None = None
        """When to ask; None if there is no reason to."""
        self._draw = draw
        self._heard_s = -math.inf
        self._not_before_s = -math.inf
        self._pause = Doubling(PAUSE_S, PAUSE_S_MAX)

    def hears_leader(self, now_s: float) -> bool:
        """True if a heartbeat of the leader could be decrypted lately."""
        return now_s - self._heard_s < HEARD_S

    def want(self, now_s: float, spread_s: float = 0) -> None:
        """Note that a key is missing. If all listeners notice that at once, each waits for a random
        part of ``spread_s``."""
        if self.due_s is None:
            self.due_s = max(self._not_before_s, now_s + self._draw() * spread_s)

    def undecrypted(self, now_s: float, spread_s: float) -> None:
        """Note a datagram in a voter's name that could not be decrypted."""
        if not self.hears_leader(now_s):
            self.want(now_s, spread_s)

    def heard(self, now_s: float, spread_s: float, *, lacks_key: bool) -> None:
        """Note a heartbeat of the leader. With ``lacks_key``, it lists a key that is missing."""
        self._heard_s = now_s
        if lacks_key:
            self.want(now_s, spread_s)
        else:
            self.due_s = None
            self._pause.reset()

    def asked(self, now_s: float, *, has_failed: bool) -> None:
        """Note the end of a request. A request that has failed is repeated."""
        self._not_before_s = now_s + self._pause.take() * (0.5 + self._draw())
        self.due_s = self._not_before_s if has_failed else None
