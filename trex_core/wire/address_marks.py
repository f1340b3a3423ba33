"""Tells a cluster from a copy of it.

A copy of a cluster's folder, started for a test, has the cluster's id, its keys and its multicast
group.  Only the addresses of its voters differ: they must, or they could not run beside the others.
So whoever speaks on the stream names its *address mark*, a hash of where its own cluster file has
the archives of all voters, which is where listeners ask.  The mark stands in the header of each
datagram (``frames``), and is signed with each tip (``crypto``), so that nobody else can put another
in its place.

The rule, which :class:`Marks` keeps: what names a mark counts only if that mark is *known*.  Known
are the mark of one's own cluster file, and those that a voter gave over TLS at its address in that
file.  (The files may differ: a voter has moved, or is behind NAT.)

Older versions name no mark.  A tip without one counts until the voter has signed one under a mark.
"""

from __future__ import annotations

from collections.abc import Callable

from trex_paxos.core.wire.messages import Ballot


def marked(mark: int) -> Ballot:
    """``mark`` as it is signed with a tip: where older versions sign the leader's ballot, so that
    they can verify it. No voter has the id 0, so no leader has such a ballot."""
    return Ballot(0, mark, 0)


def mark_in(ballot: Ballot) -> int:
    """The mark that is signed with a tip; 0: none."""
    return 0 if ballot.voter else ballot.round


class Marks:
    """The marks known to one process; ``own`` is that of its cluster file. ``strange`` is called
    with a voter (0: a listener) and a mark, each time something under an unknown one is
    ignored."""

    def __init__(self, own: int, strange: Callable[[int, int], None] | None = None) -> None:
        self._own = own
        self._strange = strange
        self._given: dict[int, int] = {}
        """Voter -> the mark that it gave over TLS."""
        self._signing: set[int] = set()
        """Voters that sign under a mark."""
        self.spoken = own
        """The mark to speak under. 0 once others are known: not every voter need know this one."""

    def knows(self, mark: int) -> bool:
        """Is this a mark of one's own cluster?"""
        return mark != 0 and (mark == self._own or mark in self._given.values())

    def hears(self, sender: int, mark: int) -> bool:
        """Whether to read a datagram whose header names this sender and ``mark`` (0: none)."""
        return mark == 0 or self._known(sender, mark)

    def counts(self, voter: int, mark: int) -> bool:
        """Whether a tip counts that ``voter`` signed under ``mark`` (0: none)."""
        return (mark == 0 and voter not in self._signing) or self._known(voter, mark)

    def _known(self, voter: int, mark: int) -> bool:
        if self.knows(mark):
            return True
        if self._strange is not None:
            self._strange(voter, mark)
        return False

    def signed(self, voter: int, mark: int) -> None:
        """A tip that counts was signed by ``voter`` under ``mark``."""
        if mark:
            self._signing.add(voter)

    def given_by(self, voter: int) -> int | None:
        """The mark that ``voter`` gave over TLS (0: none); None: it was not asked yet."""
        return self._given.get(voter)

    def given(self, voter: int, mark: int) -> None:
        """``voter`` gave ``mark`` (0: none) over TLS, at its address in the cluster file."""
        self._given[voter] = mark
        self._signing.discard(voter)
        self.signed(voter, mark)
        self.spoken = 0 if set(self._given.values()) - {0, self._own} else self._own
