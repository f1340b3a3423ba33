"""Validates changes to the configuration keys that define named rings, whichever command writes or
deletes those keys.

Together, the checks ensure that a member stays in one ring from when it joins until it leaves, so
creating or deleting a ring never moves data. The rejection messages are part of feature level 5,
and must not change.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import Reason, Rejection
from trex_paxos.core.metadata.rings.specs import (
    ALL_SETTINGS,
    PREFIX,
    RingSpec,
    RingSpecs,
    key_of,
    parts_of,
    spec_in,
)
from trex_paxos.core.metadata.state import MetadataState


def with_rings(state: MetadataState, keys: Iterable[str]) -> MetadataState:
    """``state``, in which ``keys`` were just written or deleted, with ``rings`` updated to match
    the keys. Raises :class:`Rejection` if a deleted ring has members, a ring's prefix changes,
    there are too many rings, or a new ring's prefix overlaps another or matches existing
    members."""
    names = _names(keys)
    if not names:
        return state
    specs = dict(state.rings)
    for name in names:
        old, new = specs.pop(name, None), spec_in(state.config, name)
        if new is None:
            if old is not None and _has_members(state, old):
                raise Rejection(
                    Reason.INVALID, f"the ring {name} has members; they must leave it first"
                )
            continue
        if old is None:
            _check_new(state, new)
        elif old.prefix != new.prefix:
            raise Rejection(
                Reason.EXISTS,
                f"the ring {name} has another prefix, which cannot change; delete the ring first",
            )
        specs[name] = new
    return msgspec.structs.replace(state, rings=RingSpecs(specs.values()))


def check_settings(state: MetadataState, keys: Iterable[str]) -> None:
    """Reject a command that changed ``keys`` and leaves a setting of a ring that does not exist.
    Only the state at the command's end counts, so a transaction may write or delete a ring's keys
    in any order."""
    for name in _names(keys):
        if name in state.rings:
            continue
        if any(key_of(name, part) in state.config for part in ALL_SETTINGS):
            raise Rejection(
                Reason.INVALID,
                f"the settings in {key_of(name)} need the key {key_of(name, PREFIX)}; create the "
                "ring first, and delete all its keys together",
            )


def _names(keys: Iterable[str]) -> list[str]:
    return sorted({parts[0] for key in keys if (parts := parts_of(key))})


def _has_members(state: MetadataState, spec: RingSpec) -> bool:
    return next(state.ids.since(spec.prefix), "").startswith(spec.prefix)


def _check_new(state: MetadataState, new: RingSpec) -> None:
    if len(state.rings) >= limits.RINGS_MAX:
        raise Rejection(Reason.QUOTA, f"over {limits.RINGS_MAX} named rings")
    for other in state.rings.by_prefix:
        if other.prefix.startswith(new.prefix) or new.prefix.startswith(other.prefix):
            raise Rejection(
                Reason.INVALID,
                "the prefix overlaps that of another ring (see trex ring list), and a member can "
                "be in one ring only; choose another prefix",
            )
    if _has_members(state, new):
        raise Rejection(
            Reason.INVALID,
            "members whose ids begin with this prefix are in the default ring, and their data "
            "would lose its owners; they must leave first, or choose another prefix",
        )
