"""Hashes of a replica's command results and state, which reveal when replicas have diverged.

The log's hash chain proves that replicas have the same log. These hashes show whether applying that
log had the same effect everywhere. They exclude everything that may legitimately differ between
correct replicas. ``comparison`` compares them.

For some states, equal contents do not always serialize to equal bytes, so different hashes prove
nothing. A state machine may discover this only while it is writing a snapshot. It therefore reports
it by yielding a special marker, :class:`BasisChunk`, among the snapshot's chunks.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple, Self, TypeAlias
from zlib import crc32

import msgspec

from trex_paxos.core.machine import LocalChunk
from trex_paxos.core.sessions import Delivered, Sessions
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, Fingerprints, OutcomeStatus

HASHES_KEPT: Final = 256
"""Maximum number of hashes of one kind that are kept for a replica that is behind."""
HASHES_SENT: Final = 4
"""Number of the newest hashes of each kind in one message."""

Hashes: TypeAlias = dict[int, int]
"""Hashes by slot."""
Recent: TypeAlias = tuple[int, int, int]
"""The first and the last slot of a range, and the hash of the results in that range."""
Comparable: TypeAlias = Callable[[bytes, bytes], bytes]
"""(command, result) -> the part of the result that must be equal at all replicas."""

_FAILED: Final = OutcomeStatus.FAILED
_CRC_MASK: Final = (1 << 32) - 1
"""``crc32`` ignores the higher bits of the start value, but warns of them."""
_HALF_BITS: Final = 31
_HALF: Final = (1 << _HALF_BITS) - 1
_encoder: Final = msgspec.msgpack.Encoder()


class StateBasis(NamedTuple):
    """The terms on which the hash of one state can be compared with another."""

    versions: tuple[str, ...] = ()
    """The versions that the state's bytes depend on, such as "Python 3.15".

    Only states with the same versions are compared.
    """
    why_not: str = ""
    """Why the state cannot be compared at all, and what to do, in sentences; "" if comparable."""
    is_loose: bool = False
    """True if equal states may have different hashes, so that a difference proves nothing."""
    has_content: bool = False
    """True if the hash has two halves: a hash of the bytes, and a hash of their meaning.

    States are equal if either half is equal.
    """

    def joined(self, other: StateBasis) -> StateBasis:
        """The basis of a state that has one part with this basis and one part with ``other``."""
        return StateBasis(
            tuple(sorted({*self.versions, *other.versions})),
            self.why_not or other.why_not,
            self.is_loose or other.is_loose,
            self.has_content or other.has_content,
        )


EXACT: Final = StateBasis()
"""The basis of a state whose bytes are equal at all correct replicas."""


class BasisChunk(bytes):
    """An empty chunk of a snapshot, which adds to the :class:`StateBasis` of the state's hash.

    ``content``, if given, stands for the meaning of the chunks up to the next ``BasisChunk``.
    """

    basis: StateBasis
    content: bytes | None

    def __new__(
        cls,
        versions: Iterable[str] = (),
        *,
        why_not: str = "",
        is_loose: bool = False,
        content: bytes | None = None,
    ) -> Self:
        """The arguments other than ``content`` are fields of :class:`StateBasis`. ``content``
        stands for the meaning of the chunks that follow.
        """
        chunk = super().__new__(cls)
        chunk.basis = StateBasis(tuple(versions), why_not, is_loose, content is not None)
        chunk.content = content
        return chunk


class LazyChunks(bytes):
    """An empty chunk of a snapshot, in place of empty chunks that take long to compute. Only a
    :class:`StateHash` asks for them, so other readers of the snapshot do not wait."""

    compute: Callable[[int], Iterable[bytes]]

    def __new__(cls, compute: Callable[[int], Iterable[bytes]]) -> Self:
        """``compute`` gets the size of the earlier chunks that have a ``content``.

        With that size, ``compute`` can bound the work for a whole state that has many such parts.
        """
        chunk = super().__new__(cls)
        chunk.compute = compute
        return chunk


class WorkChunk(bytes):
    """An empty chunk, which says how long other processes have worked for the snapshot."""

    worked_s: float

    def __new__(cls, worked_s: float) -> Self:
        """``worked_s`` is how many seconds other processes have worked for the snapshot."""
        chunk = super().__new__(cls)
        chunk.worked_s = worked_s
        return chunk


def keep(hashes: Hashes, slot: int, value: int) -> None:
    """Add the hash ``value`` of ``slot``, and drop the oldest hash beyond HASHES_KEPT."""
    hashes[slot] = value
    if len(hashes) > HASHES_KEPT:
        del hashes[min(hashes)]


def newest(hashes: Mapping[int, int]) -> tuple[tuple[int, int], ...]:
    """The HASHES_SENT newest of ``hashes`` as ascending (slot, hash) pairs, for one message."""
    return tuple((slot, hashes[slot]) for slot in sorted(hashes)[-HASHES_SENT:])


class OwnHashes:
    """The hashes of one replica of the machine called ``machine``.

    States are comparable only between replicas of equal ``shape``. Without ``comparable``, each
    result is hashed in full.
    """

    def __init__(
        self, machine: str, shape: object = "", comparable: Comparable | None = None
    ) -> None:
        self.machine: Final = crc32(machine.encode())
        self._class_shape: Final = crc32(repr(shape).encode())
        self.shape = self._class_shape
        """A hash of the shape and of ``basis``, so that only states with the same basis are
        compared.
        """
        self.basis = EXACT
        """The basis that all hashes in ``states`` share."""
        self.results: Final[Hashes] = {}
        """The hash of the results of each span that this replica has applied from start to end, by
        the span's last slot.
        """
        self.states: Final[Hashes] = {}
        self.restored = 0
        """The slot since which the replica has run without a restore; 0: never restored."""
        self.span_slots = CHAIN_CHECK_SLOTS
        self._comparable = comparable
        self._first = self._next = self._hash = self._last = 0
        self._outcomes: Final[deque[int]] = deque(maxlen=2 * CHAIN_CHECK_SLOTS)
        """A hash for each slot up to ``_last``. The older half is for replicas that are behind."""
        self.last_outcome = 0
        """The hash of the slot that was just applied. Engines store it, so it must never change."""

    def remember(self, outcomes: Sequence[int]) -> None:
        """Right after a restore, take the stored hashes of the snapshot's last slots. They are then
        compared as if this replica had applied those slots."""
        self._last = self.restored
        self.restored -= len(outcomes)
        self._outcomes.extend(outcomes)

    def applied(self, slot: int, command: bytes, delivered: Delivered | None) -> None:
        """Add ``delivered``, the outcome of ``command`` in ``slot`` (None: no outcome), to the hash
        of the results. This runs for every commit, so the hash is a CRC.

        The answer to a repeated command is left out: the result was hashed in the command's first
        slot, and whether the session still holds that result depends on the length of texts.
        """
        if slot != self._next:  # a new span, or the replica was restored
            self._first, self._hash = slot, 0
            if slot != self._last + 1:
                self._outcomes.clear()
        self._last, self._next, outcome = slot, slot + 1, 0
        if delivered is not None and delivered.slot == slot and delivered.status <= _FAILED:
            body = delivered.body
            if delivered.status:  # the exception's message follows the class name
                body = body.partition(b"\n")[0]
            elif self._comparable is not None:
                body = self._comparable(command, body)
            seed = 2 * slot + delivered.status
            self._hash = crc32(body, (self._hash + seed) & _CRC_MASK)
            outcome = crc32(body, seed & _CRC_MASK)
        self._outcomes.append(outcome)
        self.last_outcome = outcome
        if not slot % self.span_slots:
            self._next = 0
            if slot - self._first + 1 == self.span_slots:
                keep(self.results, slot, self._hash)

    def results_of(self, first: int, last: int) -> int | None:
        """The hash of the results of the slots ``first`` to ``last``. None unless this replica has
        applied them all lately, and since the last restore.
        """
        oldest = self._last + 1 - len(self._outcomes)
        if not max(oldest, self.restored + 1) <= first <= last <= self._last:
            return None
        outcomes = list(islice(self._outcomes, first - oldest, last + 1 - oldest))
        return crc32(_encoder.encode(outcomes))

    def recent(self, others_restored: Iterable[int] = ()) -> tuple[Recent, ...]:
        """Hashes of the newest results, each as (first slot, last slot, hash), the longest range
        first.

        ``others_restored`` are the slots at which other replicas were last restored. One hash
        covers at most ``span_slots`` slots. For each other replica that was restored within that
        range, a further hash covers only the slots after the restore.
        """
        after = max(self.restored, self._last - self.span_slots)
        firsts = sorted({max(after, each) + 1 for each in (after, *others_restored)})
        hashes = ((first, self.results_of(first, self._last)) for first in firsts)
        return tuple((first, self._last, value) for first, value in hashes if value is not None)

    def add_state(self, slot: int, value: int, basis: StateBasis = EXACT) -> None:
        """Add ``value``, the hash of the state after ``slot``.

        ``basis`` says on which terms the hash can be compared. Earlier hashes with other versions
        or of another kind are dropped. If the state cannot be compared at all, no hash is kept.
        """
        shape = self._class_shape
        if basis.versions or basis.has_content:
            shape = crc32(_encoder.encode((basis.versions, basis.has_content)), shape)
        if shape != self.shape or basis.why_not:
            self.states.clear()
        # Once loose, always loose: a difference that was found then must not count later.
        self.basis = basis._replace(is_loose=basis.is_loose or self.basis.is_loose)
        self.shape = shape
        if not basis.why_not:
            keep(self.states, slot, value)

    def is_same_state(self, one: int, other: int) -> bool:
        """True if two hashes of states, both computed in this replica's way, stand for equal
        states.
        """
        if not self.basis.has_content:
            return one == other
        return one >> _HALF_BITS == other >> _HALF_BITS or one & _HALF == other & _HALF

    def fingerprints(self, others_restored: Iterable[int] = ()) -> Fingerprints:
        """The newest hashes, for a message to replicas that were last restored at these slots."""
        return Fingerprints(
            self.machine,
            self.shape,
            newest(self.results),
            newest(self.states),
            self.restored,
            self.recent(others_restored),
            self.basis.is_loose,
        )


class StateHash:
    """The hash of a captured state.

    This hash differs from the digest of the snapshot file, because the results that sessions hold
    are left out: they may contain the texts of exceptions.
    """

    def __init__(self, sessions: Sessions, machine: Iterable[bytes]) -> None:
        self._sessions = sessions
        self._machine = machine
        self._hash = hashlib.blake2b(digest_size=8)
        self._content: hashlib.blake2b | None = None
        """The same hash, but with the ``content`` of some chunks in place of their bytes."""
        self._is_replaced = False
        self._replaced_bytes = 0
        self.basis = EXACT
        """The terms of comparison that the chunks read so far have declared."""
        self.size_bytes = 0
        """The size of the chunks that have been read."""
        self.others_s = 0.0
        """The seconds that other processes have worked for the chunks read so far."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the machine's chunks, and hash them on the way. Any one thread may read them."""
        opened = self._sessions.open
        for name in sorted(opened):
            each = opened[name]
            fields = (name, each.next, each.unanswered, each.used_slot, each.owner)
            self._hash.update(_encoder.encode(fields))
        for written in self._unfolded():
            chunk = written.common if isinstance(written, LocalChunk) else written
            if isinstance(chunk, BasisChunk):
                self._note(chunk)
            elif isinstance(chunk, WorkChunk):
                self.others_s += chunk.worked_s
            elif self._is_replaced:
                self._replaced_bytes += len(chunk)
            elif self._content is not None:
                self._content.update(chunk)
            self._hash.update(chunk)
            self.size_bytes += len(chunk)
            yield written

    def _unfolded(self) -> Iterator[bytes]:
        for chunk in self._machine:
            if isinstance(chunk, LazyChunks):
                yield from chunk.compute(self._replaced_bytes)
            else:
                yield chunk

    def _note(self, chunk: BasisChunk) -> None:
        self.basis = self.basis.joined(chunk.basis)
        self._is_replaced = chunk.content is not None
        if chunk.content is not None:
            self._content = self._content or self._hash.copy()
            self._content.update(chunk.content)

    @property
    def value(self) -> int:
        """The hash, once all :meth:`chunks` have been read."""
        value = int.from_bytes(self._hash.digest(), "big") >> 1
        if self._content is None:
            return value
        content = int.from_bytes(self._content.digest(), "big")
        return (content & _HALF) << _HALF_BITS | value & _HALF

    def read(self) -> Self:
        """Read all chunks at once, and return this object. This takes about as long as encoding a
        snapshot.
        """
        deque(self.chunks(), 0)
        return self
