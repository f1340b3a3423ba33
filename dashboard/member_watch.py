"""Watches the dashboard's listener for changes to members, and turns them into events for the event
log.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.wire.messages import decode_value
from trex_paxos.dashboard.state.member_moves import Cause, MemberMoved, moved
from trex_paxos.listeners.changes import Lagged, Reset, SlotChanges, Subscription
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.store.schema import describe_value

MOVES_MAX: Final = 1_000
"""Maximum number of changes listed in one batch. Further changes are only counted."""
SLOT_BYTES_MAX: Final = 8 << 20
"""The slots of one batch are kept up to this size, for the times and reasons of the changes."""


class MemberWatch:
    """Follows the members of a listener, from the first :meth:`take` after it has caught up."""

    def __init__(self) -> None:
        self._changes: Subscription | None = None
        self._runs: list[FixedRun] = []
        self._bytes = 0

    def delivered(self, run: FixedRun) -> None:
        """Keep applied slots until the next :meth:`take`."""
        if self._changes is not None and self._bytes < SLOT_BYTES_MAX:
            self._runs.append(run)
            self._bytes += sum(map(len, run.values))

    def begin(self, listener: Listener) -> None:
        """Follow from now on at the latest."""
        if self._changes is None:
            self._changes = listener.changes(kind="member")

    def take(self, listener: Listener, now_ms: int) -> list[MemberMoved]:
        """The changes since the last call."""
        if self._changes is None:
            if listener.ready:
                self.begin(listener)
            return []
        moves: list[MemberMoved] = []
        unlisted = slot = 0
        while (delivery := self._changes.take()) is not None:
            match delivery:
                case SlotChanges(slot=slot, changes=changes) | Reset(to_slot=slot, changes=changes):
                    listed = changes[: max(0, MOVES_MAX - len(moves))]
                    unlisted += len(changes) - len(listed)
                    cause = self._cause(slot)
                    moves += filter(None, (moved(now_ms, cause, c.old, c.new) for c in listed))
                case Lagged(from_slot=first, to_slot=slot):
                    words = f"what happened to members in slots {first:,} to {slot:,} was not seen"
                    moves.append(MemberMoved(now_ms, slot, "", words))
                case _:
                    pass
        if unlisted:
            words = f"{unlisted:,} more changes of members are not listed"
            moves.append(MemberMoved(now_ms, slot, "", words))
        self._runs, self._bytes = [], 0
        return moves

    def _cause(self, slot: int) -> Cause:
        at = bisect_left(self._runs, slot, key=lambda run: run.last)
        if at == len(self._runs) or slot < self._runs[at].first:
            return Cause(slot)
        run = self._runs[at]
        value = decode_value(run.values[slot - run.first])
        kind, _ = describe_value(value)
        return Cause(slot, value.time_ms, kind)
