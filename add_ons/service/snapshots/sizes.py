"""Estimating the size of a state without writing it, and freeing a large state."""

from __future__ import annotations

import gc
import resource
import types
from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

from trex_paxos.core.levels import OBJECTS_LEVEL
from trex_paxos.service.definition.databases import size_of
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots import typed
from trex_paxos.service.values.containers import COLLECTIONS
from trex_paxos.service.values.locks import local_kind
from trex_paxos.service.values.packing import encode_unsorted, field_names, field_of

SAMPLE_ITEMS: Final = 32
"""The number of items from which the size of a collection is estimated."""
_SAMPLES: Final = (SAMPLE_ITEMS, 8, 8, 4, 4, 4)
"""The sample size for objects without types, at each depth."""
_SMALL_BYTES: Final = 4


def estimated_bytes(service: Service, instance: object, level: int) -> int:
    """About the size of the encoded state at a feature level, from samples of its collections."""
    initial = service.initial
    size = sum(size_of(getattr(instance, name)) for name in initial.databases)
    values = [getattr(instance, name, None) for name in initial.declared]
    if not service.asks_for_objects:
        try:
            return size + sum(map(_of_typed, values))
        except TypeError, RecursionError:  # the typed form fails as well
            if level < OBJECTS_LEVEL:
                raise
    met = {id(instance)}
    return size + sum(_of_object(value, met, 0) for value in values)


def least_bytes(service: Service, instances: Iterable[object], level: int) -> int:
    """As :func:`estimated_bytes`, for all ``instances``; 0 if they have no estimate.

    A sample can be far too large, so the result is at most the peak of this process's memory, as
    Linux counts it.
    """
    try:
        size = sum(estimated_bytes(service, each, level) for each in instances)
    except Exception:  # noqa: BLE001 - the verification names the fault of such a state
        return 0
    return min(size, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10)


def items_in(service: Service, instance: object) -> list[object]:
    """The items of an instance's large collections, with both the keys and the values of dicts.

    The list keeps the items alive, so that the instance itself is freed quickly.
    """
    items: list[object] = []
    for name in service.initial.declared:
        value: Any = getattr(instance, name, None)
        if type(value) in typed.LARGE and len(value) > typed.PIECE_ITEMS:
            items += value
            items += value.values() if isinstance(value, dict) else ()
    return items


def _of_typed(value: object) -> int:
    if not isinstance(value, (dict, *COLLECTIONS)):
        try:
            return len(encode_unsorted(value))
        except TypeError:  # msgspec alone cannot encode the value
            fields = field_names(value)
            is_text = type(value).__str__ is not object.__str__ or local_kind(type(value))
            if not fields and not is_text:
                raise
            return sum(len(it) + _of_typed(field_of(value, it)) for it in fields) or len(str(value))
    if not value:
        return 1
    sample = list(islice(value.items() if isinstance(value, dict) else value, SAMPLE_ITEMS))
    return sum(map(_of_typed, sample)) * len(value) // len(sample)


def _of_object(value: object, met: set[int], depth: int) -> int:
    if isinstance(value, str | bytes | bytearray):
        return len(value) + 1
    is_code = isinstance(value, type | types.ModuleType | types.FunctionType)
    if is_code or id(value) in met or depth == len(_SAMPLES):
        return _SMALL_BYTES
    met.add(id(value))
    if not (parts := gc.get_referents(value)):
        return getattr(value, "nbytes", _SMALL_BYTES)
    # Keys and values come in turn, so a sample is taken from the start, not spread evenly.
    sample = parts[: _SAMPLES[depth]]
    return sum(_of_object(each, met, depth + 1) for each in sample) * len(parts) // len(sample)
