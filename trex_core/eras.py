"""Determines which voters vote on which slots, so that the set of voters can change safely.

An *era* is a range of slots with one set of voters. Changes to that set are stored in the log. A
change that is committed in slot *n* starts a new era in slot *n* + ERA_SLOTS. Until then, the new
voters copy the log without voting. Because of this delay, every process that has committed the
slots up to *n* derives the same voters for the next ERA_SLOTS slots, and a leader never proposes
beyond those slots.

The rules below use these names:

- ``Genesis`` is the value of the log's first slot. It lists the initial voters, and the incarnation
  (id) of each one's disk.
- ``fixed`` is the last slot that a voter knows to be committed.
- ``after`` is a field of a change. It holds the slot of the previous change, as the sender knew it,
  so that a late or repeated change does nothing.
- An era is *coming* if its change has been committed, but its first slot has not been reached.

E1  An era has a number, a first slot and seats. A *seat* is one disk of one voter. Era 0 starts
    with the first slot, and has the incarnations that Genesis lists. A voter's *current* era
    is the era of the slot ``fixed + 1``.
E2  A change takes effect if ``after`` is the slot of the last effective change, no era is coming,
    and the seats have 1 to VOTERS_MAX distinct, ascending ids. Otherwise the change is committed
    without effect. A change of only keys or addresses applies at once and starts no era.

The delay comes from Lamport, "Paxos Made Simple" §3 (the state machine changes its servers).
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    VOTERS_MAX,
    WINDOW_SLOTS_MAX,
    Era,
    EraChange,
    Eras,
    Genesis,
    Kind,
    Seat,
    Value,
    decode_value,
    encode_value,
)

ERA_SLOTS: Final = 1024
"""Slots between a change of the voters and the start of the new era.

Existing logs depend on this number, so it must never change.
"""

assert WINDOW_SLOTS_MAX <= ERA_SLOTS, "a leader must know who votes on what it proposes"

GENERATION_BITS: Final = 16
"""The low bits of an era's number count the changes of voters. The others name a recovery."""
GENERATION_SLOTS: Final = 1 << 20
"""A recovery's slot is its generation times this number."""
JUMP_SLOTS: Final = 1 << 31
"""Slots that are this far apart count as separated by a recovery or a restore, which skip slots.
This is only for reports: a recovery within half an hour of another skips fewer."""

_ERA: Final = Kind.ERA
_decoder: Final = msgspec.msgpack.Decoder(EraChange)


def generation_of(eras: Eras | None) -> int:
    """The generation of the newest recovery that ``eras`` follow (IP1); 0 if there was none."""
    return 0 if eras is None else eras.now.number >> GENERATION_BITS


def slots_between(low: int, high: int) -> int:
    """How many slots a process at slot ``low`` is behind slot ``high``, for a report.

    If a recovery or a restore lies between them, the slots that it has skipped do not count. The
    result is then a lower bound, of at least 1.
    """
    if high - low < JUMP_SLOTS:
        return max(0, high - low)
    return max(1, high % GENERATION_SLOTS)


def is_dormant(eras: Eras | None) -> bool:
    """True from a recovery until an admin's first change of the voters has taken effect (IP10).
    Until then, the era's ``slot`` is the last slot of the data that was recovered."""
    if eras is None or not (generation := generation_of(eras)):
        return False
    return eras.now.slot < eras.now.first == generation * GENERATION_SLOTS + 1


def was_removed(voter: int, eras: Eras) -> bool:
    """True if ``voter`` was removed, or never added. A recovery and its first change of the voters
    leave voters out without removing them."""
    era = eras.coming or eras.now
    generation, changes = divmod(era.number, 1 << GENERATION_BITS)
    return voter not in era.voters and (changes > 1 or not generation)


def first_eras(genesis: Genesis) -> Eras:
    """The first era (a range of slots with one set of voters), which has the voters that formed the
    cluster.
    """
    pairs = zip(genesis.voters, genesis.incarnations, strict=True)
    return Eras(Era(0, 1, 0, tuple(Seat(voter, incarnation) for voter, incarnation in pairs)))


def era_value(change: EraChange, value: Value) -> bytes:
    """Encode ``change`` as a slot value, with the other fields taken from ``value``."""
    command = msgspec.msgpack.encode(change)
    return encode_value(msgspec.structs.replace(value, kind=Kind.ERA, command=command))


def eras_after(
    eras: Eras | None, genesis: Genesis | None, first: int, values: tuple[bytes, ...]
) -> Eras | None:
    """The current and the coming era (a range of slots with one set of voters) after ``values`` are
    committed from slot ``first`` (E1, E2). ``eras`` are those before ``values``, if any. Returns
    None while there is no ``genesis``, the record of the initial voters.
    """
    if genesis is None:
        return None
    if eras is None:
        eras = first_eras(genesis)
    for slot, value in enumerate(values, first):
        if len(value) > 1 and value[1] == _ERA:  # ``value_kind``, inlined: it runs for every commit
            eras = _changed(_entered(eras, slot), slot, value)
    return _entered(eras, first + len(values))


def _entered(eras: Eras, slot: int) -> Eras:
    """``eras`` as of ``slot``, the next slot to be committed: the coming set of voters becomes the
    current one once its first slot is reached.
    """
    if eras.coming is None or slot < eras.coming.first:
        return eras
    return Eras(eras.coming)


def _changed(eras: Eras, slot: int, value: bytes) -> Eras:
    try:
        change = _decoder.decode(decode_value(value).command)
    except msgspec.DecodeError, ValueError, OverflowError, RecursionError:
        return eras
    if why_no_effect(eras, change):
        return eras
    now = eras.now
    if {(s.id, s.incarnation) for s in change.seats} == {(s.id, s.incarnation) for s in now.seats}:
        return Eras(msgspec.structs.replace(now, slot=slot, seats=change.seats))
    return Eras(now, Era(now.number + 1, slot + ERA_SLOTS, slot, change.seats))


def why_no_effect(eras: Eras, change: EraChange) -> str:
    """Why this ``change`` of the voters would be committed without effect (E2); "" if the change
    takes effect.
    """
    ids = [seat.id for seat in change.seats]
    if eras.coming is not None:
        return f"Another change of the voters is under way, up to slot {eras.coming.first}"
    if change.after != eras.now.slot:
        return f"The voters were changed meanwhile, in slot {eras.now.slot}"
    if not 1 <= len(ids) <= VOTERS_MAX:
        return f"A cluster has 1 to {VOTERS_MAX} voters, not {len(ids)}"
    if ids != sorted(set(ids)) or not 0 < ids[0] <= ids[-1] <= VOTER_ID_MAX:
        return "Each voter needs an id of its own"
    return ""
