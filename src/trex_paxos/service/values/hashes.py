"""A limit on keys with equal hashes in an argument.

Python hashes numbers, UUIDs and tuples by a public rule. A set of n keys with one hash takes
n * n steps to build, so a small argument could stop a voter for minutes. An argument is therefore
checked before anything decodes it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from types import GenericAlias
from typing import Any, Final

import msgspec

from trex_paxos.service.values.kinds import ValueKind
from trex_paxos.service.values.packing import DEPTH_MAX, decode_untyped, encode_unsorted, split

EQUAL_HASHES_MAX: Final = 100
"""How many keys of one set or dict may have the same hash."""
HARMLESS_BYTES: Final = 256
"""A value of this size has no room for more keys than that."""


def check_hashes(keys: Iterable[object]) -> None:
    """Raise ``ValueError`` if too many of ``keys`` have the same hash."""
    if max(Counter(map(hash, keys)).values(), default=0) > EQUAL_HASHES_MAX:
        raise ValueError(
            f"more than {EQUAL_HASHES_MAX} keys of one set or dict have the same hash, which makes "
            "it very slow. Pass a list, or the keys as text"
        )


def check_keys(
    data: bytes, in_sets: Sequence[ValueKind], in_dicts: Sequence[ValueKind], depth: int = 0
) -> None:
    """Apply :func:`check_hashes` to each array and map in ``data``. It tries each of the kinds that
    the annotation has in sets, and as keys of dicts."""
    if (found := split(data)) is None:
        return
    if depth > 2 * DEPTH_MAX:  # a deque takes two levels
        raise ValueError(f"it is nested more than {DEPTH_MAX} deep")
    for each in found.items:
        if len(each) > HARMLESS_BYTES:
            check_keys(each, in_sets, in_dicts, depth + 1)
    keys = found.items[::2] if found.is_map else found.items
    if len(keys) > EQUAL_HASHES_MAX and (found.is_map or in_sets):
        runs = list(_decoded(list(dict.fromkeys(keys))))
        if found.is_map:
            check_hashes(key for run in runs for key in run)
        for kind in in_dicts if found.is_map else in_sets:
            with suppress(TypeError):  # its values have no hash, so decoding ends at the first
                check_hashes(_of_kind(kind, runs))


def _decoded(keys: list[bytes]) -> Iterator[list[Any]]:
    """The keys as a decoder without types has them, in runs that are too short to be slow."""
    for at in range(0, len(keys), EQUAL_HASHES_MAX):
        run = keys[at : at + EQUAL_HASHES_MAX]
        nil = encode_unsorted(None)
        decoded: Any = decode_untyped(b"\xde" + len(run).to_bytes(2) + nil.join(run) + nil)
        yield list(decoded)


def _of_kind(kind: ValueKind, runs: list[list[Any]]) -> Iterator[object]:
    """The keys up to the first run that is not of ``kind``. A decoder would stop there, too."""
    wire = GenericAlias(list, kind.wire)
    with suppress(ValueError):
        for run in runs:  # JSON has numbers as text in keys, so the conversion is not strict
            yield from kind.unpack(msgspec.convert(run, wire, strict=False, builtin_types=(bytes,)))
