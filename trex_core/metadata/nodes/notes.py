"""Defines the configuration keys through which a data store's node informs operators, for example
of why it is still waiting for data. They are deleted when the node's lease ends.

None of the store's rules depends on these keys. The node writes all of them except one:
``trex ring may-stop`` writes a key to ask the node to show that it works.
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import ConfigEntry, KeyPut, Member
from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import FETCHED_PREFIX

SLOT_DIGITS_MAX: Final = 19


class WaitNote(msgspec.Struct, frozen=True):
    """``why`` a node has not received its ranges yet, and the first of the awaited ``members``."""

    why: str
    members: tuple[str, ...]


def _note_of(view: NodeRing, member: Member, key: str) -> ConfigEntry | None:
    """The entry of ``key``, if written during the node's present lease. A node that has stepped
    down may be on a new lease before the old notes are deleted."""
    entry = view.config.get(key)
    return entry if entry is not None and 0 < member.lease < entry.slot else None


# --- showing that a node works -----------------------------------------------------------------


def asked_key(name: str) -> str:
    """Whoever writes this key asks the node ``name`` to show that it works."""
    return f"{FETCHED_PREFIX}{name}@asked"


def shown_key(name: str) -> str:
    """The configuration key in which the node ``name`` answers a request to show that it works
    (:func:`asked_key`). The value is the slot of a request after which the node has worked. So the
    answer also covers all earlier requests, and never has to be deleted."""
    return f"{FETCHED_PREFIX}{name}@shown"


def slot_shown(entry: ConfigEntry | None) -> int:
    """The slot of the newest request that a node has answered by showing that it works. ``entry``
    is the node's :func:`shown_key`. Returns 0 if there is no valid answer."""
    if entry is None or not entry.raw.isdigit() or len(entry.raw) > SLOT_DIGITS_MAX:
        return 0
    return int(entry.raw) if int(entry.raw) < entry.slot else 0


def answers_questions(view: NodeRing, member: Member) -> bool:
    """True if ``member`` is a node that answers requests to show that it works (:func:`asked_key`).
    For any other member, only its listener shows that it runs."""
    return member.node is not None and (not member.node.listens or view.carries_stamps(member))


# --- whom a node waits for ---------------------------------------------------------------------


def wait_key(name: str) -> str:
    """The configuration key in which the node ``name`` tells operators why it has not received its
    ranges yet (a :class:`WaitNote`)."""
    return f"{FETCHED_PREFIX}{name}@wait"


def wait_step(member: Member, note: WaitNote) -> KeyPut:
    """The write that publishes ``note``, which says why the node ``member`` has not received its
    ranges yet. The key is on the node's lease."""
    return KeyPut(wait_key(member.id), msgspec.json.encode(note).decode(), member.lease)


def wait_of(view: NodeRing, member: Member) -> WaitNote | None:
    """The note in which the node ``member`` says why it has not received its ranges yet, if there
    is one."""
    entry = _note_of(view, member, wait_key(member.id))
    try:
        return None if entry is None else msgspec.json.decode(entry.raw, type=WaitNote)
    except ValueError, RecursionError:  # any writer can put anything there
        return None


# --- where a node runs -------------------------------------------------------------------------


def zone_key(name: str) -> str:
    """The key with the zone in which the node ``name`` was started, if that differs from the
    member's zone."""
    return f"{FETCHED_PREFIX}{name}@zone"


def zone_step(member: Member, zone: str | None) -> KeyPut | None:
    """The operation that shows that ``member`` was started in ``zone``; None if ``zone`` is the
    member's zone, or the program names no zone."""
    if not zone or zone == member.zone:
        return None
    return KeyPut(zone_key(member.id), zone, member.lease)


def other_zone_of(view: NodeRing, member: Member) -> str:
    """The zone in which the node ``member`` runs; "" if that is ``member.zone``, or is not
    known."""
    entry = _note_of(view, member, zone_key(member.id))
    zone = "" if entry is None else entry.raw.decode(errors="replace")
    return "" if zone == member.zone else shortened(zone)
