"""Keeps a cluster and a copy of it from accepting each other's datagrams.

Someone may copy a cluster's directory and start the copy for a test. It has the same cluster id,
keys and multicast group as the original. Only the voters' addresses differ, since the two could not
otherwise run side by side.

Every sender on the stream therefore includes an *address mark*. This is a hash of the archive
addresses of all voters in its cluster file, which are the addresses that listeners connect to. The
mark is in each datagram's header (``frames``). Voters also sign it with each tip (``crypto``), so
nobody can replace it.

A receiver uses a message that has a mark only if it knows that mark (:class:`Marks`). It knows the
mark of its own cluster file. But cluster files may differ, because a voter has moved or is behind
NAT. So it also accepts any mark that a voter has reported over TLS, at the address that the
receiver's own file lists for that voter.

A voter's tips without a mark are accepted until the voter has signed a tip with a mark.
"""

from __future__ import annotations

from collections.abc import Callable

from trex_paxos.core.wire.messages import Ballot


def marked(mark: int) -> Ballot:
    """Encode ``mark``, a hash of the voters' addresses, as a ballot, to be signed with a committed
    slot. No leader has such a ballot, because no voter has id 0.
    """
    return Ballot(0, mark, 0)


def mark_in(ballot: Ballot) -> int:
    """The address mark (a hash of the voters' addresses) that :func:`marked` has encoded in
    ``ballot``; 0 for any other ballot.
    """
    return 0 if ballot.voter else ballot.round


class Marks:
    """The address marks known to one process. A mark is a hash of the voters' addresses, and
    distinguishes the cluster from a copy of it.

    ``own`` is the mark of the process's cluster file. Each time a message with an unknown mark is
    ignored, ``strange`` is called with the sender (0: a listener) and the mark.
    """

    def __init__(self, own: int, strange: Callable[[int, int], None] | None = None) -> None:
        self._own = own
        self._on_unknown = strange
        self._given: dict[int, int] = {}
        """The mark that each voter reported over TLS."""
        self._signing: set[int] = set()
        """Voters known to sign with a mark."""
        self._ignored: dict[int, tuple[int, int]] = {}
        """For each sender, the mark and the incarnation in the latest ignored datagram."""
        self.spoken = own
        """The mark to send. 0 once other marks are known, as some voters may not know ``own``."""

    def knows(self, mark: int) -> bool:
        """True if ``mark``, a hash of the voters' addresses, belongs to this cluster and not to a
        copy.
        """
        return mark != 0 and (mark == self._own or mark in self._given.values())

    def hears(self, sender: int, mark: int, incarnation: int = 0) -> bool:
        """True if a datagram may be accepted as coming from this cluster and not from a copy.

        The arguments are from the datagram's header. ``mark`` is the sender's hash of the voters'
        addresses (0: none). Of a refused datagram, ``incarnation`` (the id of the sender's disk) is
        kept for :meth:`stranger`.
        """
        if mark == 0 or self._known(sender, mark):
            return True
        self._ignored[sender] = (mark, incarnation)
        return False

    def stranger(self, voter: int) -> int | None:
        """The incarnation (id) of the disk that last sent as ``voter`` with an address mark (a hash
        of the voters' addresses) that is still unknown; None if there is no such disk.

        A copy of the cluster has the same incarnation as the disk that votes. A new disk that is to
        replace the voting disk has a different incarnation.
        """
        return self._ignored[voter][1] if voter in self._ignored else None

    def counts(self, voter: int, mark: int) -> bool:
        """True if a committed slot that ``voter`` signed together with ``mark``, its hash of the
        voters' addresses (0: none), may be accepted. The mark must be known as this cluster's. A
        slot without a mark counts only while the voter is not known to sign with one.
        """
        return (mark == 0 and voter not in self._signing) or self._known(voter, mark)

    def _known(self, voter: int, mark: int) -> bool:
        if self.knows(mark):
            return True
        if self._on_unknown is not None:
            self._on_unknown(voter, mark)
        return False

    def signed(self, voter: int, mark: int) -> None:
        """Record that ``voter`` signed an accepted slot together with ``mark``, its hash of the
        voters' addresses.
        """
        if mark:
            self._signing.add(voter)

    def given_by(self, voter: int) -> int | None:
        """The address mark (a hash of the voters' addresses) that ``voter`` reported over TLS (0:
        none); None if the voter was not asked yet.
        """
        return self._given.get(voter)

    def given(self, voter: int, mark: int) -> None:
        """Record ``mark``, the hash of the voters' addresses (0: none) that ``voter`` reported over
        TLS at its configured address.
        """
        self._given[voter] = mark
        self._ignored = {who: sent for who, sent in self._ignored.items() if sent[0] != mark}
        self._signing.discard(voter)
        self.signed(voter, mark)
        self.spoken = 0 if set(self._given.values()) - {0, self._own} else self._own
