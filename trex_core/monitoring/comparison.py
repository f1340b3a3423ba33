"""Detects replicas that have diverged, by comparing their hashes (``fingerprints``) at the same
slots.

A difference is reported until the two replicas' states are found equal, at the slot of the
difference or a later one. If the results of commands differed, the newest results must match too,
unless one of the replicas has restarted since. Voters keep sending their findings to each other, so
a voter that restarts learns again from the others that it differs.

When voters differ, the majority is not always right. Restoring a state from a snapshot may lose
data, and every voter that has restored it may have lost the same data. So a majority overrules a
voter only if it includes a *witness*: a voter for which it is known that its own restore did not
cause the difference.

:class:`VoterComparison` does the comparing for a voter, and :class:`ListenerComparison` for a
listener.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from itertools import combinations
from operator import eq
from typing import Final, TypeAlias

from trex_paxos.core.monitoring.fingerprints import HASHES_SENT, Hashes, OwnHashes, Recent, keep
from trex_paxos.core.wire.messages import Compared, ComparedSoFar, Divergence, Fingerprints

_Range: TypeAlias = tuple[int, int] | None


class _Series:
    """One kind of hash, of this replica (``own``) and of another replica (``other``)."""

    def __init__(self, own: Hashes, is_same: Callable[[int, int], bool]) -> None:
        self.own: Final = own
        self._is_same = is_same
        self.other: Final[Hashes] = {}
        self.unread: Final[set[int]] = set()
        """The slots of ``other`` that this replica had not reached at the last comparison."""
        self.differs: _Range = None
        """The first and the last slot with a difference that is not known to be gone."""
        self.equal = 0
        self.unequal = 0
        """The newest slots that were found ``equal`` and ``unequal`` since both
        replicas started.
        """

    def hear(self, hashes: tuple[tuple[int, int], ...]) -> None:
        for slot, value in hashes[-HASHES_SENT:]:
            keep(self.other, slot, value)
            self.unread.add(slot)
        self.unread.intersection_update(self.other)

    def compare(self) -> None:
        for slot in sorted(self.unread.intersection(self.own)):
            self.unread.remove(slot)
            self.record(slot, is_equal=self.shares(slot))

    def shares(self, slot: int) -> bool:
        """True if the other replica has the same hash at ``slot`` as this replica.

        This replica must have a hash there.
        """
        return slot in self.other and self._is_same(self.own[slot], self.other[slot])

    def record(self, slot: int, *, is_equal: bool) -> None:
        if is_equal:
            self.equal = max(self.equal, slot)
            return
        if self.equal == slot:  # a state can change without a slot, by a query for example
            self.equal = 0
        self.unequal = max(self.unequal, slot)
        self.widen((slot, slot))

    def widen(self, slots: _Range) -> None:
        if slots is not None:
            first, last = self.differs or slots
            self.differs = min(first, slots[0]), max(last, slots[1])

    def forget(self) -> None:
        self.other.clear()
        self.unread.clear()

    def restart(self) -> None:
        """Forget the other replica's hashes, but not a difference that was found. Called after a
        restart, which may have changed that replica's state.
        """
        self.forget()
        self.equal = self.unequal = 0


class _Pair:
    """The comparison between this replica and one other replica."""

    def __init__(self, own: OwnHashes) -> None:
        self._own = own
        self.results: Final = _Series(own.results, eq)
        self.states: Final = _Series(own.states, own.is_same_state)
        self.is_same_machine = True
        self.is_loose = False
        self._shape = own.shape
        """The shape of ``states.other``. Either replica's shape may change with any new hash."""
        self._recent: tuple[Recent, ...] = ()
        """The other replica's hashes of its newest results, until they have been compared."""
        self.recent_equal: Recent | None = None
        """The hash of recent results that was compared last; None unless that hash was equal."""

    @property
    def is_same_shape(self) -> bool:
        return self._shape == self._own.shape

    @property
    def is_apart(self) -> bool:
        """True if the states of the two replicas are known not to be comparable."""
        are_hashed = bool(self.states.own and self.states.other)
        return not self.is_same_machine or (are_hashed and not self.is_same_shape)

    def hear(self, heard: Fingerprints) -> None:
        self.is_same_machine = heard.machine == self._own.machine
        self._recent, self.is_loose = (), heard.is_loose
        if self.is_same_machine:
            self._recent = heard.recent
            self.results.hear(heard.results)
            if heard.shape != self._shape:
                self._shape = heard.shape
                self.states.forget()
            self.states.hear(heard.states)

    def _compare_recent(self) -> None:
        """Compare the longest range of slots that both replicas have hashed, if any, and record
        whether the results are equal.

        A shorter range may leave a difference out.
        """
        for first, last, value in self._recent:
            if (own := self._own.results_of(first, last)) is not None:
                self.results.record(last, is_equal=own == value)
                self.recent_equal = (first, last, value) if own == value else None
                self._recent = ()
                return

    def compare(self) -> None:
        results, states = self.results, self.states
        self._compare_recent()
        results.compare()
        if self.is_same_shape:
            states.compare()
        if states.differs and states.equal >= states.differs[1]:
            states.differs = None
        is_over = results.equal >= results.unequal
        if results.differs and is_over and states.equal >= results.differs[1]:
            results.differs = None

    def since(self, *, states: bool = True) -> int:
        """The first slot at which results differed, or with ``states`` results or
        states; 0: none.
        """
        ranges = (self.results.differs, self.states.differs if states else None)
        return min((each[0] for each in ranges if each), default=0)


class _Peer(_Pair):
    """The comparison between this voter and one disk of another voter."""

    def __init__(self, own: OwnHashes) -> None:
        super().__init__(own)
        self.boot = 0
        self.compared: tuple[Compared, ...] = ()
        """What the other voter found by its own comparisons."""
        self.restored: int | None = None
        """The slot since which the other voter has run without a restore; None: unknown."""
        self._cleared = 0
        """The slot of this voter's newest restore that lost nothing which the other voter has."""

    @property
    def is_witness(self) -> bool:
        """True if this voter's newest restore, if any, cannot be the cause of a difference from the
        other voter.
        """
        return self._cleared == self._own.restored

    def clear_restore(self, *, hides_state: bool) -> None:
        """Rule out this voter's restore as a cause, if the states were equal after both voters'
        restores.

        If the machine ``hides_state`` from the hash, a voter that has run for longer may still hold
        more.
        """
        own, other = self._own.restored, self.restored
        if other is None or self.since() or (hides_state and other < own):
            return
        if self.states.equal >= max(own, other):
            self._cleared = own


Disk: TypeAlias = tuple[int, int]
"""A voter's id and the incarnation of the voter's journal."""


class VoterComparison:
    """What the voter ``me`` knows about its differences from the other voters.

    ``states_count`` is false for a user's ``Machine``, whose snapshots may differ although the
    states are equal. ``hides_state`` is true for all users' code, whose objects may hold more than
    a snapshot.
    """

    def __init__(self, me: Disk, own: OwnHashes, *, states_count: bool, hides_state: bool) -> None:
        self._me = me
        self._own = own
        self._may_states_count = states_count
        self._hides_state = hides_state
        self._peers: dict[Disk, _Peer] = {}
        self._majority = 0

    @property
    def _states_count(self) -> bool:
        """True if different hashes prove that states differ.

        A voter that has just started does not know yet that equal states may have different hashes,
        but the other voters already report that.
        """
        is_loose = self._own.basis.is_loose or any(peer.is_loose for peer in self._peers.values())
        return self._may_states_count and not is_loose

    def use_voters(self, disks: Collection[Disk]) -> None:
        """Compare with the voters ``disks`` (id and incarnation) from now on, or with nobody if
        this voter is not among them. Differences from any other voter are forgotten.
        """
        self._majority = len(disks) // 2 + 1
        others = sorted(set(disks) - {self._me}) if self._me in disks else []
        self._peers = {disk: self._peers.get(disk) or _Peer(self._own) for disk in others}

    def hear(
        self, sender: Disk, boot: int, heard: Fingerprints, compared: tuple[Compared, ...]
    ) -> None:
        """Take the hashes ``heard`` of the voter ``sender``, and ``compared``, what that voter has
        found by its own comparisons. Call :meth:`compare` afterwards.

        ``boot`` counts the sender's starts. A message from an earlier start, or from a disk that
        this voter does not compare with, is ignored.
        """
        peer = self._peers.get(sender)
        if peer is None or boot < peer.boot:
            return
        if boot > peer.boot:
            peer.boot = boot
            peer.results.restart()
            peer.states.restart()
            peer.recent_equal = None
        peer.hear(heard)
        peer.compared, peer.restored = compared, heard.restored
        for each in compared:
            if (each.voter, each.incarnation) == self._me:
                peer.results.widen(each.results)
                peer.states.widen(each.states)

    def compare(self) -> None:
        """Compare all that was heard with this voter's own hashes. :meth:`divergence` then reports
        any difference.
        """
        for peer in self._peers.values():
            peer.compare()
            peer.clear_restore(hides_state=self._hides_state)

    def fingerprints(self) -> Fingerprints:
        """This voter's newest hashes, to send to the other voters."""
        return self._own.fingerprints(peer.restored or 0 for peer in self._peers.values())

    def so_far(self) -> ComparedSoFar | None:
        """How far this voter has been compared; None if there is no other voter."""
        peers, basis = self._peers, self._own.basis
        if not peers:
            return None
        return ComparedSoFar(
            self._with_majority(peer.results.equal for peer in peers.values()),
            self._with_majority(peer.states.equal for peer in peers.values()),
            tuple(voter for (voter, _), peer in peers.items() if peer.is_apart),
            tuple(voter for (voter, _), peer in peers.items() if not peer.is_same_machine),
            basis.versions,
            basis.why_not,
        )

    def _with_majority(self, slots: Iterable[int]) -> int:
        """The newest slot that enough of the other voters' ``slots`` have reached to form a
        majority with this voter.
        """
        return min(sorted(slots, reverse=True)[: self._majority - 1])

    def compared(self) -> tuple[Compared, ...]:
        """This voter's findings, to send to the other voters."""
        return tuple(
            Compared(
                *disk,
                peer.results.differs,
                peer.states.differs,
                peer.results.equal,
                peer.states.equal,
                peer.is_witness,
            )
            for disk, peer in self._peers.items()
        )

    def divergence(self) -> Divergence | None:
        """How this voter differs from the other voters; None if no difference is known."""
        for states in (self._states_count, True):
            found = {disk: peer.since(states=states) for disk, peer in self._peers.items()}
            if voters := tuple(voter for (voter, _), since in found.items() if since):
                since = min(filter(None, found.values()))
                only_bytes = states != self._states_count
                outvoted, own = bool(self.outvoted_by()), self._own.restored
                others = tuple(self._peers[disk].restored for disk in found if found[disk])
                return Divergence(since, voters, outvoted, only_bytes, own, others)
        return None

    def outvoted_by(self) -> tuple[int, ...]:
        """A majority of voters that agree with each other, differ from this voter and include a
        voter whose own restore is known not to be the cause. Empty if there is no such majority.
        """
        differing = [
            disk for disk, peer in self._peers.items() if peer.since(states=self._states_count)
        ]
        for group in combinations(differing, self._majority):
            if not any(map(self._is_witness, group)):
                continue
            if self.all_agree(group):
                return tuple(voter for voter, _ in group)
        return ()

    def all_agree(self, group: Iterable[Disk]) -> bool:
        """True if each of these other voters has reported that it agrees with all the rest."""
        return all(self._agree(a, b) and self._agree(b, a) for a, b in combinations(group, 2))

    def _is_witness(self, disk: Disk) -> bool:
        compared = self._peers[disk].compared
        return any(each.witness for each in compared if (each.voter, each.incarnation) == self._me)

    def _agree(self, one: Disk, other: Disk) -> bool:
        """True if ``one`` has found ``other`` equal at or after the slot at which this voter began
        to differ from ``one``.
        """
        peer = self._peers[one]
        for each in peer.compared:
            if (each.voter, each.incarnation) == other:
                if each.results or (each.states and self._states_count):
                    return False
                if peer.results.differs and each.equal_results >= peer.results.differs[0]:
                    return True
                return each.equal_states >= peer.since(states=self._states_count)
        return False

    def agreed(self) -> Fingerprints:
        """This voter's newest hashes that a majority shares."""
        own, peers = self._own, self._peers.values()
        results = self._shared(own.results, [peer.results for peer in peers])
        states = self._shared(own.states, [peer.states for peer in peers if peer.is_same_shape])
        recent = self._shared_recent()
        if not self._states_count:
            return Fingerprints(own.machine, own.shape, results, recent=recent, is_loose=True)
        return Fingerprints(own.machine, own.shape, results, states, recent=recent)

    def _shared_recent(self) -> tuple[Recent, ...]:
        if self._majority == 1:
            return self._own.recent()
        equal = [peer.recent_equal for peer in self._peers.values() if peer.recent_equal]
        for first, last, value in sorted(equal, key=lambda each: each[1], reverse=True):
            if 1 + sum(each[0] <= first and last <= each[1] for each in equal) >= self._majority:
                return ((first, last, value),)
        return ()

    def _shared(self, own: Hashes, others: list[_Series]) -> tuple[tuple[int, int], ...]:
        shared = [
            (slot, own[slot])
            for slot in sorted(own)[-4 * HASHES_SENT :]
            if 1 + sum(other.shares(slot) for other in others) >= self._majority > 0
        ]
        return tuple(shared[-HASHES_SENT:])


class ListenerComparison:
    """Finds out whether a listener differs from the hashes on which a majority of the voters
    agrees.

    Create the comparison with the ``hashes`` of the listener's ``MachineReplica``, which hashes
    results automatically. Pass ``digest.agreed`` of every verified heartbeat to :meth:`hear`, and
    report :attr:`differs_since`. If the voters run another machine than the listener, such as a
    service whose class the listener lacks, nothing is compared.

    Comparing states is optional, but only equal states end a difference. If :meth:`wants_state` is
    true, call ``capture()``, read a ``StateHash`` of the capture in any thread, and pass the hash's
    value and basis to ``hashes.add_state``. Use the comparison itself in one thread only.
    """

    def __init__(self, own: OwnHashes) -> None:
        self._own = own
        self._voters = _Pair(own)

    def hear(self, agreed: Fingerprints | None) -> None:
        """Take and compare ``agreed``, the hashes in a voter's heartbeat that a majority shares
        (None: the heartbeat has none). They may be ahead of this listener.
        """
        if agreed is not None:
            self._voters.hear(agreed)
            self._voters.compare()

    def wants_state(self, applied: int) -> bool:
        """True if the voters have hashed their state at slot ``applied``, and this listener has
        not. That happens when the cluster is quiet."""
        states = self._voters.states
        return applied in states.other and applied not in states.own

    @property
    def is_apart(self) -> bool:
        """True if this listener's state is known not to be comparable with the voters'."""
        voters, basis = self._voters, self._own.basis
        return voters.is_apart or voters.is_loose or basis.is_loose or bool(basis.why_not)

    @property
    def differs_since(self) -> int:
        """The slot at which this listener was first seen to differ; 0 if there is no difference."""
        self._voters.compare()
        return self._voters.since(states=not self._own.basis.is_loose)
