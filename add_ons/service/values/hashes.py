"""A limit on keys with equal hashes in an argument.

Python hashes numbers, UUIDs and tuples by a public rule. A set of n keys with one hash takes n * n
steps to build, so a small argument could stop a voter for minutes. An argument is therefore checked
before it is decoded.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from types import GenericAlias
from typing import Any, Final

import msgspec

from trex_paxos.service.values.kinds import ValueKind
from trex_paxos.service.values.packing import DEPTH_MAX, decode_untyped, encode_unsorted, split
from trex_paxos.service.values.steps import spend

EQUAL_HASHES_MAX: Final = 100
"""How many keys of one set or dict may have the same hash."""
HARMLESS_BYTES: Final = 256
"""A value of up to this size has no room for more than EQUAL_HASHES_MAX keys."""
_COUNT_BYTES: Final = {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}
"""The size in bytes of the item count of a long array or map, by the value's first byte."""
_AS_LIST: Final = "Pass a list, or the keys as text"
_MANY: Final = f"Many keys have the same hash. {_AS_LIST}"


def check_hashes(keys: Iterable[object], key_bytes: int = 0, repeats: int = 0) -> None:
    """Raise ``ValueError`` if too many different ``keys`` have the same hash.

    Each comparison of two such keys is a step, or several if they are as long as ``key_bytes``.
    ``repeats`` is the number of repeated keys that were left out of ``keys``.
    """
    hashed = [(hash(key), key) for key in keys]
    distinct = {key_hash for key_hash, _ in hashed}
    if len(distinct) == len(hashed):
        return

    steps = 1 + key_bytes // 64
    by_hash: dict[int, list[object]] = {}  # lists, because a set of these keys would be slow
    for key_hash, key in hashed:
        alike = by_hash.setdefault(key_hash, [])
        if len(alike) > 1:
            spend(len(alike) * steps, _MANY)
        if key not in alike:
            alike.append(key)
        if len(alike) > EQUAL_HASHES_MAX:
            raise ValueError(
                f"more than {EQUAL_HASHES_MAX} keys of one set or dict have the same hash, which "
                f"makes it very slow. {_AS_LIST}"
            )
    # At worst, each repeated key is compared with all others of the most frequent hash.
    largest = max(map(len, by_hash.values()))
    spend(repeats * steps * (largest - 1), _MANY)


def check_keys(
    data: bytes, in_sets: Sequence[ValueKind], in_dicts: Sequence[ValueKind], depth: int = 0
) -> None:
    """Raise ``ValueError`` if too many keys of one set or dict in ``data`` have the same hash.

    Each kind is tried that the annotation has as set items (``in_sets``) or as dict keys
    (``in_dicts``). ``depth`` is the nesting so far, and too deep a nesting raises as well.
    """
    if data and data[0] in _COUNT_BYTES:  # pay for the items before they are taken apart
        header_end = 1 + _COUNT_BYTES[data[0]]
        spend(int.from_bytes(data[1:header_end]))
    if (found := split(data)) is None:
        return
    if depth > 2 * DEPTH_MAX:  # a deque takes two levels
        raise ValueError(f"it is nested more than {DEPTH_MAX} deep")
    for each in found.items:
        if len(each) > HARMLESS_BYTES:
            check_keys(each, in_sets, in_dicts, depth + 1)

    keys = found.items[::2] if found.is_map else found.items
    may_be_hashed = found.is_map or in_sets  # an array is a set only if the annotation has one
    if len(keys) <= EQUAL_HASHES_MAX or not may_be_hashed:
        return
    runs = list(_decoded(keys))
    key_bytes = max(map(len, keys))
    repeats = len(keys) - sum(map(len, runs))
    if found.is_map:  # an untyped decoder builds a dict of these keys, too
        check_hashes(chain.from_iterable(runs), key_bytes, repeats)
    kinds = in_dicts if found.is_map else in_sets
    for kind in kinds:
        with suppress(TypeError):  # unhashable values: decoding ends at the first one
            check_hashes(_of_kind(kind, runs), key_bytes, repeats)


def _decoded(keys: list[bytes]) -> Iterator[list[Any]]:
    """The keys as an untyped decoder reads them, in runs that are too short to be slow."""
    for at in range(0, len(keys), EQUAL_HASHES_MAX):
        run = keys[at : at + EQUAL_HASHES_MAX]
        # A map with nil for each of these keys: as a key, an array is decoded as a tuple.
        nil = encode_unsorted(None)
        header = b"\xde" + len(run).to_bytes(2)
        decoded: Any = decode_untyped(header + nil.join(run) + nil)
        yield list(decoded)


def _of_kind(kind: ValueKind, runs: list[list[Any]]) -> Iterator[object]:
    """The keys up to the first run that is not of ``kind``. A decoder would stop there, too."""
    wire = GenericAlias(list, kind.wire)
    with suppress(ValueError):
        for run in runs:  # JSON has numbers as text in keys, so the conversion is not strict
            yield from kind.unpack(msgspec.convert(run, wire, strict=False, builtin_types=(bytes,)))
