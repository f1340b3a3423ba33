"""Lets a data store's nodes apply new ring settings that an operator has requested, although the
nodes have no permission to change those settings themselves.

New settings take effect in the last step of a *plan*, which is a ring change that copies the data
first, and the nodes take that step. The operator therefore stores the requested settings in a
separate key. In the same command, the operator rewrites the ring's ``replication_factor`` with its
current value, which requires the permission to change settings. As long as both keys were last
written in the same slot, they prove that somebody with that permission requested exactly these
settings. This mechanism is part of feature level 8.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trex_paxos.core.metadata.commands import (
    Change,
    ConfigEntry,
    ConfigPut,
    ConfigRangeCompare,
    Reason,
    Rejection,
    SettingsApply,
    Txn,
)
from trex_paxos.core.metadata.rings.ring import RingSettings
from trex_paxos.core.metadata.rings.specs import SETTINGS, RingSpecs, key_of, ring_name_of
from trex_paxos.core.metadata.state import MetadataState

SETTINGS_ID: Final = "@settings"
"""In a plan of settings, ``member`` is the ring's prefix followed by this text."""
_KEY_PREFIX: Final = "ring-fetched/"


def settings_id(specs: RingSpecs, ring: str) -> str:
    """The id that stands in place of a member's id in a plan that changes the settings of
    ``ring``."""
    return (specs[ring].prefix if ring else "") + SETTINGS_ID


def asked_key(member: str) -> str:
    """The configuration key that holds the ring settings that an operator has requested, until they
    are applied. ``member`` is the ring's :func:`settings_id`."""
    return _KEY_PREFIX + member


def proof_key(ring: str) -> str:
    """The key of the ring's ``replication_factor``. A request for new settings writes this key
    again in the same slot, which proves that the sender has the right to change the settings."""
    return key_of(ring, "replication_factor")


def text_of(settings: RingSettings) -> str:
    """``settings`` as values separated by spaces: the text in which a request for new ring settings
    is stored."""
    return " ".join(str(getattr(settings, part)) for part in SETTINGS)


def changes_to(settings: RingSettings) -> list[Change]:
    """The changes that give a ``Ring`` these settings."""
    values = ((key_of("", part), str(getattr(settings, part))) for part in SETTINGS)
    return [Change("config", key, None, ConfigEntry(key, value, 0)) for key, value in values]


def asking(
    specs: RingSpecs, ring: str, now: RingSettings, wanted: RingSettings
) -> tuple[ConfigPut, ConfigPut]:
    """The two writes that request the settings ``wanted`` for ``ring``. One stores the request. The
    other writes the replication factor of the present settings ``now`` again, to prove the right to
    change the settings."""
    return (
        ConfigPut(asked_key(settings_id(specs, ring)), text_of(wanted)),
        ConfigPut(proof_key(ring), str(now.replication_factor)),
    )


def proven(config: Mapping[str, ConfigEntry], specs: RingSpecs, ring: str) -> str:
    """The settings that were requested for ``ring``, as stored text. Returns "" if there is no
    request, or no proof that the sender had the right to change the settings."""
    asked, proof = config.get(asked_key(settings_id(specs, ring))), config.get(proof_key(ring))
    if asked is None or proof is None or asked.slot != proof.slot:
        return ""
    return asked.value or ""


def writes_of(state: MetadataState, key: str) -> list[tuple[str, str]]:
    """The keys and values that a ``SettingsApply`` of ``key`` writes. Raises :class:`Rejection`
    unless ``key`` holds a request for ring settings from an earlier slot, with proof of the
    sender's right to change them."""
    ring = ring_name_of(state.rings, key.removeprefix(_KEY_PREFIX))
    values = proven(state.config, state.rings, ring).split(" ")
    is_own_key = key == asked_key(settings_id(state.rings, ring))
    if not is_own_key or len(values) != len(SETTINGS) or _is_written_now(state, key):
        raise Rejection(Reason.INVALID, "nobody has asked for these settings; use trex ring set")
    writes = zip(SETTINGS, values, strict=True)
    return [(key_of(ring, part), value) for part, value in writes]


def check_not_asked_again(after: MetadataState, txn: Txn) -> None:
    """Reject ``txn``, which has led to ``after``, if it both applies settings and asks for new
    settings. A write of ``replication_factor`` in the slot of a request proves the right to change
    the settings. Applying writes that key without this right, and so must not serve as the
    proof."""
    for each in (*txn.then, *txn.otherwise):
        if isinstance(each, SettingsApply) and _is_written_now(after, each.key):
            raise Rejection(Reason.INVALID, "one command cannot apply settings and ask for others")


def _is_written_now(state: MetadataState, key: str) -> bool:
    return key in state.config and state.config[key].slot == state.slot


def settings_unchanged(ring: str, slot: int) -> tuple[ConfigRangeCompare, ...]:
    """The comparisons that no plan has changed the settings of a ring after ``slot``."""
    keys = (key_of(ring, part) for part in SETTINGS)
    return tuple(ConfigRangeCompare(key, key + "\0", slot_max=slot) for key in keys)
