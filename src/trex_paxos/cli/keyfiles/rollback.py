"""Finds the ordinary transactions that give a running cluster the contents of a backup.

Only what an operator or an application has stored permanently is restored. Whatever a running
process holds, and the cluster's own records, stay as they are.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from trex_paxos.cli.keyfiles import bulk, group_keys
from trex_paxos.cli.keyfiles.bulk import Edit
from trex_paxos.client import Client, TrexError, do, when
from trex_paxos.core.metadata.commands import (
    TXN_OPERATIONS_MAX,
    Compare,
    Member,
    MemberJoin,
    MemberUpdate,
    Operation,
    text_or_bytes,
)
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.metadata.partitions.layout import group_of
from trex_paxos.core.metadata.plans import PLAN_PREFIX, KeptPlans
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings.specs import PREFIX, RingSpecs, key_of, parts_of, ring_name_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX

FIELDS: Final = ("address", "zone", "weight", "state", "attributes", "tokens")
"""What is restored of a member."""
_OPERATION_BYTES: Final = COMMAND_BYTES_MAX // TXN_OPERATIONS_MAX
"""The least size that an operation counts for. A transaction then never has too many operations,
and has room for one more comparison."""


class MemberEdit(NamedTuple):
    """A change of one member: the row that was ``found``, and the ``wanted`` one (None: remove the
    member)."""

    id: str
    found: Member | None
    wanted: Member | None

    @property
    def kind(self) -> str:
        """The kind of change: "added", "changed" or "removed"."""
        if self.found is None:
            return "added"
        return "removed" if self.wanted is None else "changed"


class Difference(NamedTuple):
    """What a restore changes, and in ``left``, the names of what differs but must stay."""

    keys: tuple[Edit, ...]
    settings: tuple[Edit, ...]
    members: tuple[MemberEdit, ...]
    left: tuple[str, ...]


class Step(NamedTuple):
    """Writes to the rings that must be in one transaction, and the keys or member they change."""

    compare: Sequence[Compare]
    then: Sequence[Operation]
    edits: Sequence[Edit | MemberEdit]


def fields_of(member: Member | None) -> dict[str, object] | None:
    """The FIELDS of ``member``."""
    return {name: getattr(member, name) for name in FIELDS} if member else None


def difference(
    old: MetadataState, now: MetadataState, prefix: str, *, with_members: bool
) -> Difference:
    """What gives the keys of ``now`` that begin with ``prefix`` the values of ``old``.
    ``with_members`` adds ring settings, and the members whose ids begin with ``prefix``."""
    groups = group_keys.groups_among((*old.config.values(), *now.config.values()))
    keys, settings, left = [], [], set()
    for edit in _key_edits(old, now, prefix):
        if edit.key.startswith(SETTING_PREFIX):
            settings.append(edit)
        elif not group_keys.is_of_group(edit.key, groups):
            keys.append(edit)
        elif not group_keys.is_live(edit.key, groups):
            left.add(f"the group of workers {group_of(edit.key)!r}")
    members = list(_member_edits(old, now, prefix))
    if with_members:
        settings, members = _in_free_rings(old, now, settings, members, left)
    elif settings or members:
        settings, members = [], []
        left.add("members or ring settings, which need --members")
    return Difference(tuple(keys), tuple(settings), tuple(members), tuple(sorted(left)))


def _key_edits(old: MetadataState, now: MetadataState, prefix: str) -> list[Edit]:
    edits = []
    for key in sorted({*old.config, *now.config}):
        was, found = old.config.get(key), now.config.get(key)
        is_leased = any(each and each.lease for each in (was, found))
        if is_leased or bulk.is_note(key) or not key.startswith(prefix):
            continue
        if (was and was.raw) != (found and found.raw):
            edits.append(Edit(key, found, text_or_bytes(was.raw) if was else None))
    # Removals come first, because the mistake may have filled the cluster.
    return sorted(edits, key=lambda edit: edit.value is not None)


def _member_edits(old: MetadataState, now: MetadataState, prefix: str) -> Iterator[MemberEdit]:
    for name in sorted({*old.members, *now.members}):
        was, found = old.members.get(name), now.members.get(name)
        is_held = any(each and (each.lease or each.node or marks_of(each)) for each in (was, found))
        if name.startswith(prefix) and not is_held and fields_of(was) != fields_of(found):
            yield MemberEdit(name, found, was)


def _in_free_rings(
    old: MetadataState,
    now: MetadataState,
    settings: list[Edit],
    members: list[MemberEdit],
    left: set[str],
) -> tuple[list[Edit], list[MemberEdit]]:
    """Those ``settings`` and ``members`` that may be changed. The others are named in ``left``."""
    in_use = _rings_in_use(old, now, members)

    def is_free(*rings: str) -> bool:
        used = {f"the ring {ring or 'default'!r}, {in_use[ring]}" for ring in in_use.keys() & rings}
        left.update(used)
        return not used

    settings = [edit for edit in settings if is_free((parts_of(edit.key) or ("",))[0])]
    written = {edit.key for edit in settings}
    after = RingSpecs(
        spec
        for state in (old, now)
        for spec in state.rings.values()
        if (key_of(spec.name, PREFIX) in written) == (state is old)
    )
    free = []
    for name, found, wanted in members:
        was_in, goes_to = ring_name_of(old.rings, name), ring_name_of(after, name)
        if not (is_free(was_in, goes_to) if wanted else is_free(ring_name_of(now.rings, name))):
            continue
        if wanted and was_in != goes_to:
            left.add(f"the members of the ring {was_in or 'default'!r}, which would join another")
            continue
        if wanted and found and found.state == "draining" != wanted.state:
            left.add(f"the state of member {name!r}, which is draining")
            wanted = msgspec.structs.replace(wanted, state=found.state)  # noqa: PLW2901
        if fields_of(wanted) != fields_of(found):
            free.append(MemberEdit(name, found, wanted))
    return settings, free


def _rings_in_use(
    old: MetadataState, now: MetadataState, members: list[MemberEdit]
) -> dict[str, str]:
    """The rings that a restore must leave as they are, each with the reason."""
    in_use = {plan.ring: "which has a plan" for plan in KeptPlans().of(now)}
    for state in (old, now):
        in_use |= {ring_name_of(state.rings, name): "which has a store" for name in state.nodes}
    leaving = {
        edit.id
        for edit in members
        if edit.wanted is None and ring_name_of(now.rings, edit.id) not in in_use
    }
    for name in now.members.keys() - leaving:
        # No ring can be created, deleted or given another prefix around a member.
        homes = [state.rings.get(ring_name_of(state.rings, name)) for state in (old, now)]
        if len({home and (home.name, home.prefix) for home in homes}) > 1:
            for home in filter(None, homes):
                in_use.setdefault(home.name, "whose prefix matches members that stay")
    return in_use


def ring_transactions(found: Difference) -> list[list[Step]]:
    """The steps of each transaction that restores rings. Members leave before their ring is
    deleted, and join after it is created."""
    leaving = [_member_step(edit) for edit in found.members if edit.wanted is None]
    others = [_member_step(edit) for edit in found.members if edit.wanted is not None]
    settings = [_settings_step(found.settings)] if found.settings else []

    def size(step: Step) -> int:
        encoded = msgspec.msgpack.encode((step.compare, step.then))
        return max(len(encoded) + bulk.EDIT_BYTES, len(step.then) * _OPERATION_BYTES)

    return list(bulk.parts_by_size((*leaving, *settings, *others), size))


def _settings_step(edits: Sequence[Edit]) -> Step:
    # A ring's prefix cannot be overwritten, but it can be deleted and written again.
    gone = [e for e in edits if e.found and (e.value is None or e.key.endswith(f"/{PREFIX}"))]
    puts = [do.put(edit.key, edit.value) for edit in edits if edit.value is not None]
    compare = [when.config(edit.key, slot=bulk.version_of(edit)) for edit in edits]
    return Step(compare, [*(do.delete(edit.key) for edit in gone), *puts], edits)


def _member_step(edit: MemberEdit) -> Step:
    name, found, new = edit
    write: Operation
    if new is None:
        write = do.leave(name)
    elif found is None:
        write = MemberJoin(
            name, new.address, new.zone, new.weight, new.state, new.attributes, new.tokens
        )
    else:
        address, zone, tokens = new.address or "", new.zone or "", new.tokens or ()
        write = MemberUpdate(name, address, zone, new.weight, new.state, new.attributes, tokens)
    return Step([when.member(name, slot=found.updated_slot if found else 0)], [write], [edit])


async def write_rings(client: Client, steps: Sequence[Step], read_slot: int) -> int:
    """Write ``steps`` in one transaction, and return its slot. Returns 0 and writes nothing if one
    of their rows or any plan has changed since ``read_slot``. Raises ``bulk.StoppedError``."""
    compare: list[Compare] = [when.configs(PLAN_PREFIX, slot_max=read_slot)]
    compare += (each for step in steps for each in step.compare)
    try:
        done = await client.txn(compare=compare, then=[op for step in steps for op in step.then])
    except TrexError as error:
        raise bulk.StoppedError("", error) from error
    return done.slot if done.held else 0
