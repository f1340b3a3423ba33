"""Remembers that two voters' states have diverged, even after a restart, or after one of the states
is copied to another voter (guarantee P12 in ``__init__``).

A copy of a diverged state is just as wrong as the original, so the finding must travel with the
state. When two states are found to differ, or later to be equal again, each keeps a record of that
finding, called a *mark*. The two records mirror each other, and are called the opposite *sides* of
the mark. A voter stores its marks, and sends them along with its hashes and its snapshots. Whether
two voters differ is decided by the newest mark of which they hold opposite sides.

For example, voters 1 and 2 both find that they differ from voter 3. A new voter that copies voter
3's state inherits its marks, and so also differs from 1 and 2. A new voter that copies voter 1's
state differs only from 3. Voters 1 and 2 hold no opposite sides, so their marks cannot make them
differ from each other.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from trex_paxos.core.wire.messages import Compared, Number

MARKS_MAX: Final = 128
"""A state keeps only its newest marks, since they travel in messages."""


class Mark(msgspec.Struct, frozen=True, array_like=True, order=True):
    """At ``slot``, this state was in the storage ``own``, and was compared with the state in the
    storage ``other``. Both are incarnations. A later finding has a higher ``number``."""

    number: Number
    differs: bool
    slot: Number
    own: int
    other: int

    @property
    def opposite(self) -> Mark:
        """The side that the other state holds."""
        return msgspec.structs.replace(self, own=self.other, other=self.own)


class Marks(msgspec.Struct, frozen=True, array_like=True):
    """What a voter knows about divergences of its state."""

    held: tuple[Mark, ...] = ()
    copied: Number = 0
    """The slot of the last marked snapshot that the voter has installed. Earlier findings about its
    storage are about a state that is gone."""
    differing: tuple[tuple[Number, int], ...] = ()
    """The id and incarnation of each voter that differs. After a start, this holds for a voter
    until that is heard from."""

    @property
    def slot(self) -> int:
        """The marks are true of a snapshot from this slot on."""
        return max((mark.slot for mark in self.held), default=0)

    def plus(self, marks: Iterable[Mark]) -> Marks:
        """These marks and ``marks``."""
        return msgspec.structs.replace(self, held=tuple(sorted({*self.held, *marks})[-MARKS_MAX:]))

    def after_copy(self, slot: int, held: tuple[Mark, ...]) -> Marks:
        """The marks after a snapshot of ``slot``, which came with ``held``, was installed."""
        # A source without marks may have missed the finding, so its copy clears no storage.
        return Marks(held, slot if held else self.copied, self.differing)


NO_MARKS: Final = Marks()


def judge(me: int, mine: Marks, theirs: Marks, found: Compared, applied: int) -> tuple[Marks, bool]:
    """The new marks of the storage ``me``, and whether it differs from another voter. That voter
    has sent ``theirs``, and ``found`` is what the comparison of the hashes knows about it."""
    # The other voter may have been the only one to find it, or to store it before a crash.
    mine = mine.plus(
        mark.opposite
        for mark in theirs.held
        if mark.other == me and mine.copied <= mark.slot <= applied and mark not in mine.held
    )
    newest = _newest_between(mine, theirs, found.incarnation)
    is_marked = newest is not None and newest.differs
    copied = max(mine.copied, theirs.copied)
    number = 1 + max((mark.number for mark in (*mine.held, *theirs.held)), default=0)

    def with_finding(slot: int, *, differs: bool) -> Marks:
        return mine.plus([Mark(number, differs, slot, me, found.incarnation)])

    if found.results is not None and (slot := found.results[1]) >= copied:
        # After a crash, this voter may hear of a slot that it has yet to apply again.
        if not is_marked and slot <= applied:
            mine = with_finding(slot, differs=True)
        return mine, True
    equal = found.equal_states
    if equal < copied:
        return mine, is_marked
    if newest is None:
        # An equal state is as good as a copy. So a voter that has missed a finding gets its side.
        return mine.plus(mark for mark in theirs.held if mark.slot <= equal), False
    if is_marked and equal >= newest.slot:
        return with_finding(equal, differs=False), False
    return mine, is_marked


def _newest_between(mine: Marks, theirs: Marks, other: int) -> Mark | None:
    """My newest mark whose opposite side the storage ``other`` holds, or is going to take."""
    opposed = {mark.opposite for mark in theirs.held}
    between = (
        mark
        for mark in mine.held
        if mark in opposed or (mark.other == other and mark.slot >= theirs.copied)
    )
    return max(between, default=None)
