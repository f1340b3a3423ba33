"""What all parts of a node's background work share: one action at a time, and pauses."""

from __future__ import annotations

import zlib
from typing import Final

import msgspec

from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, Failed, Outcome, Sent, Wait
from trex_paxos.node.core.process import NodeProcess

PAUSE_MS_MIN: Final = 100
"""The pause after a first failure. Each further pause is twice as long."""
PAUSE_MS_MAX: Final = 5000


def spread(pause_ms: int, salt: str) -> int:
    """``pause_ms`` with jitter: up to a quarter shorter, depending on the random text ``salt``.

    So processes that have failed together do not try again together.
    """
    return pause_ms - zlib.crc32(salt.encode()) % (pause_ms // 4 + 1)


def growing_pause_ms(failures: int, least_ms: int, most_ms: int, salt: str) -> int:
    """The pause after ``failures`` in a row: ``least_ms``, doubled for each further failure up to
    ``most_ms``, with jitter from ``salt``.
    """
    doubled_ms = least_ms << min(failures - 1, 20)
    return spread(min(doubled_ms, most_ms), f"{salt}{failures}")


class Part(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The state machine of one background task of a node, such as holding the lease or copying.

    Call :meth:`next`, carry out the action, give the outcome to :meth:`done`, and repeat. Times are
    in milliseconds since 1970.
    """

    needs_slot: int = 0
    """The slot of this part's last transaction.

    An older view would lead to the same transaction again.
    """
    failures: int = 0
    """How many actions have failed since this part last had nothing to do."""
    paused_at_ms: int = 0
    pause_ms: int = 0

    def next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        """The action to carry out now. The action is a ``Wait`` until ``view`` shows this task's
        last transaction, and during the pause after a failure.
        """
        if view.slot < self.needs_slot:
            return Wait(slot=self.needs_slot)
        paused_ms = now_ms - self.paused_at_ms
        if 0 <= paused_ms < self.pause_ms:  # a clock that was set back ends the pause
            return Wait(self.pause_ms - paused_ms)
        action = self._next(me, view, now_ms)
        if isinstance(action, Wait):
            self.failures = 0
        return action

    def done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:
        """Record the ``outcome`` of the last ``action``. A failure begins a pause, which grows with
        each further failure.
        """
        if isinstance(outcome, Failed):
            self._back_off(me, now_ms)
        elif isinstance(outcome, Sent):
            self.needs_slot = outcome.slot
        self._done(me, action, outcome, now_ms)

    def _back_off(self, me: NodeProcess, now_ms: int) -> None:
        self.failures += 1
        self._pause(growing_pause_ms(self.failures, PAUSE_MS_MIN, PAUSE_MS_MAX, me.salt), now_ms)

    def _pause(self, pause_ms: int, now_ms: int) -> None:
        self.paused_at_ms, self.pause_ms = now_ms, pause_ms

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        raise NotImplementedError  # pragma: no cover - each part has its own

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:
        """A hook with which a part remembers an outcome."""
