"""Events: the changes of the keys that etcd's clients see, and how to undo them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import ROW_BYTES, ConfigEntry, Lease, row_bytes
from trex_paxos.core.metadata.ordered import grouped, ungrouped
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.rpc import Proto
from trex_paxos.etcd.wire import messages

_DELETE: Final = 1


class KeyEvent(msgspec.Struct, eq=False, gc=False):
    """The change of ``key`` in ``revision``. ``new`` is None for a deletion. ``old`` is None for a
    new key, and in the revision that a snapshot ends with. An event keeps the leases of both
    entries, because a lease's etcd id is gone from the state when the lease has ended."""

    key: bytes
    revision: int
    old: ConfigEntry | None
    new: ConfigEntry | None
    old_lease: Lease | None = None
    new_lease: Lease | None = None

    @property
    def size_bytes(self) -> int:
        """The size of the event's entries, as the state's quota counts them."""
        old = row_bytes(self.old) if self.old else 0
        return old + (row_bytes(self.new) if self.new else 0) or ROW_BYTES + len(self.key)

    def deletion(self) -> bytes:
        """This event as an encoded ``Event`` that deletes the key, without ``prev_kv``."""
        gone = messages.KeyValue(key=self.key, mod_revision=self.revision)
        data: bytes = messages.Event(type=_DELETE, kv=gone).SerializeToString()
        return data


class Revision(msgspec.Struct, frozen=True, gc=False):
    """The events of one slot, in order. There is at least one event, and at most one for each
    key."""

    revision: int
    events: tuple[KeyEvent, ...]
    size_bytes: int
    previous: int
    """The previous revision, which may have no events; 0 if not known."""


def key_value(
    state: MetadataState, key: bytes, entry: ConfigEntry, keys_only: bool = False
) -> Proto:
    """An ``entry`` of ``state`` as etcd's ``KeyValue``. With ``keys_only``, the value is left
    empty."""
    return leased_key_value(
        key, entry, state.leases[entry.lease] if entry.lease else None, keys_only
    )


def leased_key_value(
    key: bytes, entry: ConfigEntry, lease: Lease | None, keys_only: bool = False
) -> Proto:
    """As :func:`key_value`, for an ``entry`` whose ``lease`` is at hand."""
    return messages.KeyValue(
        key=key,
        create_revision=entry.created,
        mod_revision=entry.slot,
        version=entry.version,
        value=b"" if keys_only else entry.raw,
        lease=lease.etcd_id if lease else 0,
    )


def undone(state: MetadataState, newest_first: Iterable[KeyEvent]) -> MetadataState:
    """``state`` with the keys from before these events. The result has the leases that the events
    name, and the later leases too. All other rows and numbers are unchanged."""
    before: dict[str, ConfigEntry | None] = {}
    leases, aliases = state.leases, state.aliases
    for event in newest_first:
        entry = event.old or event.new
        assert entry is not None, "the revision that a snapshot ends with is never undone"
        before[entry.key] = event.old
        for lease in filter(None, (event.old_lease, event.new_lease)):
            if lease.id not in leases:
                leases = leases.set(lease.id, lease)
            if aliases.get(lease.etcd_id, lease.etcd_id) != lease.id:
                aliases = aliases.set(lease.etcd_id, lease.id)
    config, leased = state.config, state.leased
    added, removed = [], []
    for name, old in before.items():
        now = config.get(name)
        if now is not None and now.lease:
            leased = ungrouped(leased, now.lease, (name,))
        if old is not None:
            config = config.set(name, old)
            if old.lease:
                leased = grouped(leased, old.lease, name)
            if now is None:
                added.append(name)
        elif now is not None:
            config = config.delete(name)
            removed.append(name)
    keys = state.keys.edited(removed, added) if removed or added else state.keys
    return msgspec.structs.replace(
        state, config=config, keys=keys, leases=leases, aliases=aliases, leased=leased
    )
