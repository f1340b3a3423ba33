"""Reduces a busy leader's work by batching its proposals to the followers that commits do not wait
for.

The leader proposes values in ``Accept`` messages, and a commit waits only for the fastest majority.
The followers in that majority are *needed*, and the others are *spare*. Each Accept costs a spare
follower a disk sync, and costs the leader a vote to read, without making the commit any faster. So
while Accepts are following each other closely, those for spare followers are held until the voter's
next timer tick, and then sent as one message.

The latest commit determines which followers are spare. If a needed follower fails, one commit has
to wait for that tick. The follower whose vote completes that commit is needed from then on.

An Accept also carries the leader's tip, which tells a follower what has been committed. Between two
ticks, all Accepts for needed followers repeat the tip of the first one. So these followers also
learn of new commits only once per tick, and processing those commits does not delay every vote.

This is safe: any network may delay messages, a merged Accept proposes the same values in the same
slots under the same ballot, and an old tip stays true. The module uses no sockets and no clock:
callers pass in the time. The voter and the engine share it.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Final

from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    Accept,
    PeerMessage,
    Tip,
)

BUSY_S: Final = 0.020
"""An Accept is held only if it follows the previous Accept within this many seconds."""


class AcceptBatcher:
    """Passes a leader's messages on to ``send`` in order, and holds back Accepts for the followers
    that a commit does not need, with up to ``bytes_max`` of values. Call :meth:`flush` at each
    tick."""

    def __init__(
        self, send: Callable[[int, PeerMessage], None], bytes_max: int = RUN_BYTES_MAX
    ) -> None:
        self._send = send
        self._bytes_max = bytes_max
        self._ballot = NO_BALLOT
        self._needed: tuple[int, ...] = ()
        """The voters whose votes decided the latest commit, which was under ``_ballot``."""
        self._newest: Accept | None = None
        self._busy_until_s = 0.0
        self._may_hold = False
        """True if the newest Accept may be held."""
        self._held: dict[int, list[Accept]] = {}
        self._slots = self._bytes = 0
        """Totals of the Accepts since the last flush."""
        self._tip: Tip | None = None
        """The tip of the first Accept since the last flush."""
        self._with_old_tip: Accept
        """A copy of the newest Accept that carries ``_tip``."""

    def decided(self, role: Leader, voter: int) -> None:
        """Record that the vote of ``voter`` has committed the oldest open proposal of the leader
        ``role``. Accepts are not held back for the voters that voted for that proposal."""
        self._ballot, self._needed = role.ballot, (*role.flights[0].votes, voter)

    def send(self, to: int, message: PeerMessage, now_s: float) -> None:
        """Send ``message`` to voter ``to``, now or at the next flush. Only an Accept may wait, and
        only while the leader is busy and the latest commit did not need the vote of ``to``.
        """
        if type(message) is Accept:
            if message is not self._newest:
                self._note(message, now_s)
            held = self._held.get(to)
            if held and not _continues(held[-1], message):  # repeats go to some followers only
                self.flush()
                self._may_hold = False
            if self._may_hold and to not in self._needed:
                self._held.setdefault(to, []).append(message)
                return
            if to in self._held:  # this follower has become needed
                message = merged([*self._held.pop(to), message])
            elif self._may_hold:
                message = self._with_old_tip
        elif to in self._held:
            self.flush()
        self._send(to, message)

    def _note(self, accept: Accept, now_s: float) -> None:
        """Decide once for all followers whether ``accept`` may be held."""
        before, self._newest = self._newest, accept
        self._slots += len(accept.values)
        self._bytes += sum(map(len, accept.values))
        self._may_hold = (
            before is not None
            and _continues(before, accept)
            and accept.ballot == self._ballot
            and now_s < self._busy_until_s
            and self._slots <= RUN_SLOTS_MAX
            and self._bytes <= self._bytes_max
        )
        self._busy_until_s = now_s + BUSY_S
        if not self._may_hold:
            self.flush()
        elif self._tip is None:
            self._tip, self._with_old_tip = accept.tip, accept
        else:
            self._with_old_tip = Accept(accept.ballot, accept.first, accept.values, self._tip)

    def is_busy(self, now_s: float) -> bool:
        """True if Accepts follow each other closely, so that another is expected soon."""
        return self._may_hold and now_s < self._busy_until_s

    def flush(self) -> None:
        """Send all held Accepts."""
        held, self._held = self._held, {}
        self._slots = self._bytes = 0
        self._tip = None
        same: list[Accept] = []
        for to, accepts in held.items():
            if accepts != same:  # the same object is encoded and sealed only once
                same, message = accepts, merged(accepts)
            self._send(to, message)


def _continues(before: Accept, accept: Accept) -> bool:
    return accept.ballot == before.ballot and accept.first == before.first + len(before.values)


def merged(accepts: list[Accept]) -> Accept:
    """Merge adjacent Accepts of one ballot into one Accept, with the newest tip (the leader's
    committed slot and the log's hash there)."""
    values = tuple(chain.from_iterable(each.values for each in accepts))
    return Accept(accepts[0].ballot, accepts[0].first, values, accepts[-1].tip)
