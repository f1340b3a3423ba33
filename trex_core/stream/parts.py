"""Splits a value that is too large for one datagram into parts, and reassembles the parts.

A reassembled value is treated like any other slot, and must be proven by a voter's signature on the
hash chain (see ``proof``). But the chain covers only the whole value, so it cannot show which part
was forged. The parts are therefore the leaves of a Merkle tree, and each carries its path to the
root. Only parts with the same root are joined. A forged part leads to a different root, so it never
mixes with the genuine parts.

Every node splits a value in the same way, so any node can repair any part.

This module does no I/O and reads no clock.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from trex_paxos.core.wire.messages import RepairRequest, StreamPart, StreamRun

STREAM_VALUE_BYTES_MAX: Final = 72 << 10
"""The largest encoded value on the stream: 64 KiB of a user's data, and 8 KiB for keys, conditions
and the envelope. Listeners fetch larger values by catch-up."""
PART_BYTES: Final = 864
"""Bytes of the value in each part but the last."""
PARTS_MAX: Final = -(-STREAM_VALUE_BYTES_MAX // PART_BYTES)
"""Maximum number of parts of one value."""
NODE_BYTES: Final = 16
"""Bytes of a hash in the tree.

The tree only keeps forged parts apart; safety rests on the chain.
"""
UNFINISHED_PARTS_MAX: Final = 8192
"""Maximum number of parts that wait for the rest of their values; the oldest values are dropped
first."""
HELD_SLOTS_MAX: Final = 32
"""Maximum number of unfinished values in one repair request, so that the request fits a
datagram.
"""

_EMPTY_NODE: Final = hashlib.blake2b(digest_size=NODE_BYTES)
_MASK_BYTES: Final = -(-PARTS_MAX // 8)

_Key: TypeAlias = tuple[int, bytes, int, bytes]
"""What all parts of one value share: slot, chain before the slot, number of parts, root."""


def _node(data: bytes) -> bytes:
    digest = _EMPTY_NODE.copy()  # faster than creating a new one
    digest.update(data)
    return digest.digest()


class SplitValue:
    """The parts of ``value``, which has more than PART_BYTES and at most STREAM_VALUE_BYTES_MAX
    bytes."""

    __slots__ = ("_levels", "_value", "count")

    def __init__(self, value: bytes) -> None:
        self._value = value
        nodes = [_node(value[at : at + PART_BYTES]) for at in range(0, len(value), PART_BYTES)]
        self.count: Final = len(nodes)
        """The number of parts."""
        self._levels: list[bytes] = []
        """The hashes of each level below the root, from the leaves up."""
        while len(nodes) > 1:
            level = b"".join(nodes) + bytes(len(nodes) % 2 * NODE_BYTES)
            self._levels.append(level)
            pair = 2 * NODE_BYTES
            nodes = [_node(level[at : at + pair]) for at in range(0, len(level), pair)]

    def data(self, index: int) -> bytes:
        """The bytes of part ``index``."""
        return self._value[index * PART_BYTES : (index + 1) * PART_BYTES]

    def path(self, index: int) -> bytes:
        """The hashes of the siblings on the way from part ``index`` to the root of the hash tree,
        concatenated.
        """
        siblings = []
        for level in self._levels:
            at = (index ^ 1) * NODE_BYTES
            siblings.append(level[at : at + NODE_BYTES])
            index >>= 1
        return b"".join(siblings)


def well_formed(part: StreamPart) -> bool:
    """True if the numbers and sizes in ``part`` are those of a split value."""
    return (
        0 <= part.index < part.count
        and 1 < part.count <= PARTS_MAX
        and 0 < len(part.data) <= PART_BYTES
        and len(part.path) == (part.count - 1).bit_length() * NODE_BYTES
    )


def _root(part: StreamPart) -> bytes:
    node, index, path = _node(part.data), part.index, part.path
    for at in range(0, len(path), NODE_BYTES):
        sibling = path[at : at + NODE_BYTES]
        node = _node(sibling + node if index & 1 else node + sibling)
        index >>= 1
    return node


def held_parts(request: RepairRequest) -> dict[int, int]:
    """For each slot, the parts that the sender of ``request`` holds, one bit per part."""
    return {slot: int.from_bytes(mask[:_MASK_BYTES], "little") for slot, mask in request.held or ()}


def _run(part: StreamPart, value: bytes) -> StreamRun:
    return StreamRun(
        part.ballot, part.slot, part.chain_before, (value,),
        part.tip_slot, part.tip_chain, part.repair, part.signer, part.signature,
    )  # fmt: skip


class _Unfinished(msgspec.Struct, gc=False):
    """The parts of one value so far, by index.

    ``first`` is the part that arrived first, from ``sender``.
    """

    sender: int
    first: StreamPart
    data: dict[int, bytes]


class PartJoiner:
    """Joins the parts that one listener receives. ``count`` increments a named counter."""

    def __init__(self, count: Callable[[str], None]) -> None:
        self._count = count
        self._unfinished: OrderedDict[_Key, _Unfinished] = OrderedDict()
        self._keys: dict[int, set[_Key]] = {}
        """The unfinished values of each slot. At most one value of a slot is genuine."""
        self._done = 0
        self.parts = 0
        """The number of parts that wait for the rest of their values."""

    def add(self, sender: int, part: StreamPart) -> list[tuple[int, StreamRun]]:
        """Add a :func:`well_formed` part.

        If the part completes a value, return the value as an unproven ``StreamRun``, with the
        sender. Each part carries a *tip*, a signed slot and hash by which values are proven. If the
        first part had another tip, a second run is returned with that tip: either tip may be
        forged, or too far ahead to prove the value soon.

        Otherwise return an empty list. Beyond UNFINISHED_PARTS_MAX held parts, the oldest
        unfinished value is dropped.
        """
        if part.slot <= self._done:
            self._count("duplicate")
            return []
        key = (part.slot, part.chain_before, part.count, _root(part))
        held = self._unfinished.get(key)
        if held is None:
            held = self._unfinished[key] = _Unfinished(sender, part, {})
            self._keys.setdefault(part.slot, set()).add(key)
        elif part.index in held.data:
            self._count("duplicate")
            return []
        held.data[part.index] = part.data
        self.parts += 1
        if len(held.data) < part.count:
            if self.parts > UNFINISHED_PARTS_MAX:
                self._drop(next(iter(self._unfinished)))
                self._count("dropped_unfinished")
            return []
        self._drop(key)
        value = b"".join([held.data[index] for index in range(part.count)])
        run, earlier = _run(part, value), _run(held.first, value)
        return [(sender, run)] if earlier == run else [(sender, run), (held.sender, earlier)]

    def done(self, slot: int) -> None:
        """Record that everything up to ``slot`` was delivered, and drop the parts of
        those slots.
        """
        news, self._done = range(self._done + 1, slot + 1), slot
        keys = self._keys
        if keys:  # this is called often, and all parts may be forged: never scan all of them
            for each in news if len(news) < len(keys) else [each for each in keys if each in news]:
                for key in list(keys.get(each, ())):
                    self._drop(key)

    def narrowed(self, request: RepairRequest) -> RepairRequest:
        """This listener's ``request``, with the parts that need not be sent again. If more than
        HELD_SLOTS_MAX slots have such parts, the request is shortened.
        """
        held: list[tuple[int, bytes]] = []
        for slot in range(request.first, request.last + 1):
            if mask := self._mask(slot):
                if len(held) == HELD_SLOTS_MAX:
                    return replace(request, last=slot - 1, held=tuple(held))
                held.append((slot, mask.to_bytes(_MASK_BYTES, "little")))
        return replace(request, held=tuple(held))

    def is_served_by(self, request: RepairRequest) -> bool:
        """True if the answer to another listener's ``request`` includes the parts that this
        listener lacks in the requested slots.

        Otherwise ``request`` must not suppress this listener's own request.
        """
        theirs = held_parts(request)
        return not any(
            mask & ~self._mask(slot) for slot, mask in theirs.items() if slot > self._done
        )

    def _mask(self, slot: int) -> int:
        """The parts of ``slot`` that this listener holds, one bit each. 0 if the parts belong to
        several values, because forged parts must not keep genuine parts from being requested.
        """
        keys = self._keys.get(slot, ())
        if len(keys) != 1:
            return 0
        return sum(1 << index for index in self._unfinished[next(iter(keys))].data)

    def _drop(self, key: _Key) -> None:
        self.parts -= len(self._unfinished.pop(key).data)
        keys = self._keys[key[0]]
        keys.remove(key)
        if not keys:
            del self._keys[key[0]]
