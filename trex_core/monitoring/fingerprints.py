"""Hashes of a replica's results and of its state, by which replicas notice that they differ.

The hash chain proves that replicas have the same log. These hashes show whether they made the same
of it. They leave out all that may differ between correct replicas. ``comparison`` compares them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeAlias
from zlib import crc32

import msgspec

from trex_paxos.core.sessions import Delivered, Sessions
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, Fingerprints, OutcomeStatus

HASHES_KEPT: Final = 256
"""Maximum number of hashes of one kind that are kept for a replica that is behind."""
HASHES_SENT: Final = 4
"""Number of the newest hashes of each kind in one message."""

Hashes: TypeAlias = dict[int, int]
"""Hashes by slot."""
Comparable: TypeAlias = Callable[[bytes, bytes], bytes]
"""(command, result) -> the part of the result that must be equal at all replicas."""

_FAILED: Final = OutcomeStatus.FAILED
_encoder: Final = msgspec.msgpack.Encoder()


def keep(hashes: Hashes, slot: int, value: int) -> None:
    """Add a hash, and drop the oldest if there are more than HASHES_KEPT."""
    hashes[slot] = value
    if len(hashes) > HASHES_KEPT:
        del hashes[min(hashes)]


def newest(hashes: Mapping[int, int]) -> tuple[tuple[int, int], ...]:
    """The hashes for one message."""
    return tuple((slot, hashes[slot]) for slot in sorted(hashes)[-HASHES_SENT:])


class OwnHashes:
    """The hashes of one replica of the machine called ``machine``. States are comparable only
    between replicas of equal ``shape``. Without ``comparable``, results count whole."""

    def __init__(
        self, machine: str, shape: object = "", comparable: Comparable | None = None
    ) -> None:
        self.machine: Final = crc32(machine.encode())
        self.shape: Final = crc32(repr(shape).encode())
        self.results: Final[Hashes] = {}
        """For each span that this replica has applied from start to end, by its last slot."""
        self.states: Final[Hashes] = {}
        self.restored = 0
        """The slot since which the replica has run without a restore; 0: it never had one."""
        self.span_slots = CHAIN_CHECK_SLOTS
        self._comparable = comparable
        self._first = self._next = self._hash = 0

    def applied(self, slot: int, command: bytes, delivered: Delivered | None) -> None:
        """Add the outcome of ``slot``. This runs for every commit, so it uses a CRC.

        The answer to a repeated command is left out: it was hashed in its first slot, and whether
        its session still holds it depends on the length of texts."""
        if slot != self._next:  # a new span, or the replica was restored
            self._first, self._hash = slot, 0
        self._next = slot + 1
        if delivered is not None and delivered.slot == slot and delivered.status <= _FAILED:
            body = delivered.body
            if delivered.status:  # the message of the exception follows its class name
                body = body.partition(b"\n")[0]
            elif self._comparable is not None:
                body = self._comparable(command, body)
            self._hash = crc32(body, self._hash + 2 * slot + delivered.status)
        if not slot % self.span_slots:
            self._next = 0
            if slot - self._first + 1 == self.span_slots:
                keep(self.results, slot, self._hash)

    def add_state(self, slot: int, value: int) -> None:
        """Add the :class:`StateHash` of the state after ``slot``."""
        keep(self.states, slot, value)

    def fingerprints(self) -> Fingerprints:
        """The newest hashes, for a message."""
        results, states = newest(self.results), newest(self.states)
        return Fingerprints(self.machine, self.shape, results, states, self.restored)


class StateHash:
    """The hash of a captured state. It is not the digest of the snapshot file, because the results
    that sessions hold are left out: they may contain the texts of exceptions."""

    def __init__(self, sessions: Sessions, machine: Iterable[bytes]) -> None:
        self._sessions = sessions
        self._machine = machine
        self._hash = hashlib.blake2b(digest_size=8)
        self.size_bytes = 0
        """The size of the chunks that have been read."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the machine's chunks, and hash them on the way. Any one thread may read them."""
        opened = self._sessions.open
        for name in sorted(opened):
            each = opened[name]
            fields = (name, each.next, each.unanswered, each.used_slot, each.owner)
            self._hash.update(_encoder.encode(fields))
        for chunk in self._machine:
            self._hash.update(chunk)
            self.size_bytes += len(chunk)
            yield chunk

    @property
    def value(self) -> int:
        """The hash, once all :meth:`chunks` have been read."""
        return int.from_bytes(self._hash.digest(), "big") >> 1


def state_hash(sessions: Sessions, machine: Iterable[bytes]) -> int:
    """Compute a :class:`StateHash` at once. It takes about as long as encoding a snapshot."""
    hashed = StateHash(sessions, machine)
    for _ in hashed.chunks():
        pass
    return hashed.value
