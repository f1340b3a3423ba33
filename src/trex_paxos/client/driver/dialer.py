"""Opens connections to voters, without giving up on those that are distant or slow.

At first, a dead voter and a distant one look the same. So a client waits only ``silence_s`` for a
connection attempt before it tries the next voter, but it leaves the attempt running, and uses it if
it succeeds. A dead voter therefore costs no more than ``silence_s``, while a slow voter is limited
only by the caller's deadline.

A TLS handshake is the most expensive thing that a client asks of a voter, so repeated attempts to
reach the same voter use randomized, increasing backoff.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from types import TracebackType
from typing import Final, Literal, TypeAlias

import anyio
from anyio.abc import TaskGroup

from trex_paxos.client.driver.connection import _Link, _LinkLost
from trex_paxos.client.driver.deadlines import loop_time
from trex_paxos.client.driver.relayed import NoRelay
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.wire.messages import Status

AGAIN_SILENCES_MIN: Final = 4
"""The first pause before a further attempt at a voter that has not answered, in ``silence_s``."""
AGAIN_SILENCES_MAX: Final = 8
"""The longest pause before a further attempt at the same voter, in ``silence_s``."""
LATE_WAITS_MAX: Final = 8
"""How often the wait for an attempt is repeated because this process itself is slow."""
LATE_FACTOR: Final = 1.25
"""A wait that took this many times as long as intended shows that this process is slow."""
_random = random.SystemRandom()

Greet: TypeAlias = Callable[[VoterEntry], Awaitable[tuple[_Link, Status]]]
"""A function that connects to a voter and gets the voter's status. Raises ``_LinkLost``."""
Release: TypeAlias = Callable[[VoterEntry, _Link], None]
"""A function that closes or keeps a connection which its attempt no longer needs."""
Way: TypeAlias = Literal["direct", "relayed", "silent"]
"""How an attempt reaches its voter; "silent" is on the connection that has just fallen silent."""


def _close(_place: VoterEntry, link: _Link) -> None:
    link.close()


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt to connect to ``place``. ``with`` gives the connection and the voter's status,
    and releases the connection afterwards, or raises ``_LinkLost``.
    """

    place: VoterEntry
    result: tuple[_Link, Status] | _LinkLost
    scope: anyio.CancelScope = field(default_factory=anyio.CancelScope)
    began: float = 0.0
    again_at: float = 0.0
    """While this attempt runs, no further attempt at the same place begins before this time."""
    way: Way = "direct"
    release: Release = _close
    is_kept: bool = False
    """If set, the connection stays open after the ``with`` block, and the caller must close it."""

    def __enter__(self) -> tuple[_Link, Status]:
        if isinstance(self.result, _LinkLost):
            raise self.result
        return self.result

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not self.is_kept:
            self.close()

    def close(self) -> None:
        """Release the attempt's connection, if there is one."""
        if not isinstance(self.result, _LinkLost):
            self.release(self.place, self.result[0])


class Dialer:
    """Makes the connection attempts of one task. The attempts run in ``group``.

    An attempt is first in ``_running``, which is ordered by age, and then in ``_ended`` for at most
    ``silence_s``. If :meth:`dial` returns it, its connection is the caller's. Otherwise the dialer
    releases it. For each place and way, all but the oldest and the newest attempt are cancelled.
    """

    def __init__(
        self, group: TaskGroup, greet: Greet, silence_s: float, release: Release = _close
    ) -> None:
        self._group = group
        self._release = release
        self._greet = greet
        self._silence_s = silence_s
        self._running: list[Attempt] = []
        self._ended: deque[Attempt] = deque()
        """Attempts that have ended recently, and were not returned yet."""
        self._wake = anyio.Event()

    async def dial(self, place: VoterEntry) -> Attempt:
        """Try to connect to the voter at ``place``, and return the first attempt that ends. That
        may be an earlier attempt, for another place. After ``silence_s``, return a failed attempt
        for ``place``.
        """
        if not self._ended:
            self._begin(place)
            for _ in range(LATE_WAITS_MAX):
                late_at = loop_time() + LATE_FACTOR * self._silence_s
                await self.pause(self._silence_s)
                # A pause that ended late shows that this process is slow, and the voter may not be.
                # Then wait again, since a handshake with the next voter would only add work.
                if self._ended or loop_time() < late_at:
                    break
        if self._ended:
            return self._ended.popleft()
        return Attempt(place, _LinkLost("it does not answer"))

    async def pause(self, pause_s: float) -> None:
        """Wait for ``pause_s``, or until an attempt has ended."""
        if not self._ended:
            # A new event loses no result: `_ended` is empty, and nothing runs before the wait.
            self._wake = anyio.Event()
            with anyio.move_on_after(pause_s):
                await self._wake.wait()

    def relay(self, place: VoterEntry, greet: Greet) -> None:
        """Begin an attempt through a follower beside the direct ones, unless a recent one is still
        running. If ``greet`` raises :class:`NoRelay`, the attempt only ends a pause."""
        self._begin(place, greet, "relayed")

    def listen(self, place: VoterEntry, greet: Greet) -> None:
        """Begin an attempt on a connection that has fallen silent, beside all others (FL1)."""
        self._begin(place, greet, "silent")

    def dialing_since(self, voter: int) -> float | None:
        """When the newest running direct attempt at ``voter`` began; None if none runs."""
        direct = (each for each in self._running if each.way == "direct")
        return max((each.began for each in direct if each.place.id == voter), default=None)

    def _begin(self, place: VoterEntry, greet: Greet | None = None, way: Way = "direct") -> None:
        untried = _LinkLost("it was not tried")
        attempt = Attempt(place, untried, began=loop_time(), way=way, release=self._release)
        running = [each for each in self._running if each.place == place and each.way == way]
        # The pause between attempts does not apply to a silent connection. That one costs no
        # handshake, and without its attempt nobody would close it.
        if running and attempt.began < running[-1].again_at and way != "silent":
            return
        # Keep the oldest attempt, which may only be slow. The new one replaces the others, since it
        # succeeds at once if the network was repaired.
        for surplus in running[1:]:
            surplus.scope.cancel()
        # The pause grows with the oldest attempt's wait, so a slow voter gets fewer handshakes.
        waited_s = attempt.began - running[0].began if running else 0.0
        pause_s = max(waited_s, AGAIN_SILENCES_MIN * self._silence_s)
        pause_s = min(pause_s, AGAIN_SILENCES_MAX * self._silence_s)
        attempt.again_at = attempt.began + pause_s * _random.uniform(0.5, 1.0)
        self._running.append(attempt)
        self._group.start_soon(self._run, attempt, greet or self._greet)

    def cancel(self) -> None:
        """End all attempts that were not returned."""
        for attempt in self._running:
            attempt.scope.cancel()
        while self._ended:
            self._ended.pop().close()

    async def _run(self, attempt: Attempt, greet: Greet) -> None:
        try:
            with attempt.scope:
                attempt.result = await greet(attempt.place)
        except NoRelay:
            # Not a result: as a failed attempt, it would make the search avoid this voter.
            self._wake.set()
            return
        except _LinkLost as lost:
            attempt.result = lost
        finally:
            self._running.remove(attempt)
        # The greeting may have succeeded just as it was cancelled, and then has a connection.
        if attempt.scope.cancel_called:
            attempt.close()
            return
        self._ended.append(attempt)
        self._wake.set()
        try:
            await anyio.sleep(self._silence_s)  # after that, the voter's status is too old
        finally:
            if attempt in self._ended:
                self._ended.remove(attempt)
                attempt.close()
