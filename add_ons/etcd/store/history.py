"""The history: the newest revisions in memory, for watchers and for reads at old revisions.

The history has no gap. When the subscription skips slots, the history drops all revisions and
begins again, and all that is older counts as compacted. The mark of ``Compact`` only hides
revisions from new requests. After a start, ``refill`` adds older revisions.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from operator import attrgetter
from typing import Final

import msgspec

from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.metadata.commands import ConfigEntry, Lease
from trex_paxos.core.metadata.kv.keys import etcd_key
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.store.errors import compacted, timed_out
from trex_paxos.etcd.store.events import KeyEvent, Revision, leased_key_value, undone
from trex_paxos.etcd.store.ranges import field_start
from trex_paxos.etcd.store.slices import SLICE_ROWS, Sliced
from trex_paxos.listeners.changes import Lagged, Reset, SlotChanges, counted
from trex_paxos.listeners.listener import Listener, replica_of

HISTORY_EVENTS_MAX: Final = 65_536
HISTORY_BYTES: Final = 256 << 20
"""The default for the maximum size of the events, with their old values."""
PINNED_BYTES_MAX: Final = 64 << 20
"""By how much the history may exceed the maximum size for writes that still need their answer. For
such writes, the history may also have twice the maximum number of events."""
ENCODED_BYTES_MAX: Final = 8 << 20
"""Maximum size of the encoded keys that are kept for further watchers and gets."""
OLD_STATES_KEPT: Final = 8
"""The number of states at old revisions that are kept for clients that page."""

_KEPT_BYTES: Final = 256
"""The bytes of overhead that Python needs to keep one encoded key."""
_NUMBER: Final = attrgetter("revision")


class KeyHistory:
    """The revisions of the keys of ``listener``. The attributes agree with each other. They change
    only across an await, or in :meth:`refresh`."""

    def __init__(
        self,
        listener: Listener,
        bytes_max: int = HISTORY_BYTES,
        events_max: int = HISTORY_EVENTS_MAX,
    ) -> None:
        self.state = replica_of(listener).state
        """The state after the newest revision."""
        self.first = 0
        """All events from this revision on are kept. A watcher that needs older events is lost."""
        self.events = self._counted = 0
        self.size_bytes = 0
        self.on_change: Final[list[Callable[[], None]]] = []
        """Called when there are new revisions, or slots were skipped. The callbacks must not raise.
        Old revisions are dropped only afterwards, so the callbacks can read all that is new."""
        self.refilled: Final = asyncio.Event()
        """Set unless revisions before :attr:`first` may still come."""
        self.refilled.set()
        self.diverged: Final = asyncio.Event()
        """Set while the listener is known to differ from the voters."""
        self._is_full = False
        self._replica = replica_of(listener)
        self._changes = listener.changes()
        self._limits = events_max, bytes_max
        self._taken = listener.applied
        self._revisions: list[Revision | None] = []
        """The kept revisions, ascending. The first ``_dropped`` items are None. This is a list
        because a deque is slow in the middle."""
        self._dropped = 0
        self._first_state = 0
        """The oldest revision whose state can be worked out."""
        self._begun = self._replica.revisions_from
        self._had_keys = bool(listener.applied)
        """True if keys may have changed before the history began."""
        self._pins: Counter[int] = Counter()
        self._old_states: dict[int, MetadataState] = {}
        self._encoded: dict[tuple[bytes, int], bytes] = {}
        self._encoded_bytes = 0
        if self.state.level >= ETCD_LEVEL:
            self._begin(self.state.revision, self.state.deleted, [])

    # --- reading ----------------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """The newest revision. A revision may have no events, for example if only a hidden key
        changed."""
        return self.state.revision

    @property
    def oldest(self) -> int:
        """The oldest revision at which a new watcher may start: the ``compact_revision`` that is
        reported to watchers."""
        return max(self.first, self.state.compacted)

    def since(self, revision: int) -> Iterator[Revision]:
        """The kept revisions from ``revision`` on. Revisions older than :attr:`first` are missing
        without an error. The iterator is valid until the next await or :meth:`refresh`."""
        revisions = self._revisions
        return filter(None, map(revisions.__getitem__, range(self._at(revision), len(revisions))))

    def encoded(self, event: KeyEvent, prev_kv: bool) -> bytes:
        """``event`` as an encoded ``Event``. With ``prev_kv``, the key's previous entry is
        included, if there was one."""
        if event.new is None:
            data = event.deletion()
        else:
            data = self.encoded_entry(2, event.key, event.new, event.new_lease)
        if prev_kv and event.old is not None:
            data += self.encoded_entry(3, event.key, event.old, event.old_lease)
        return data

    def encoded_entry(
        self, field: int, key: bytes, entry: ConfigEntry, lease: Lease | None
    ) -> bytes:
        """``entry`` as an encoded ``KeyValue``, in the field number ``field`` of a message. The
        encoding is cached, so gets and watchers share it."""
        data = self._encoded.get((key, entry.slot))
        if data is None:
            if self._encoded_bytes > ENCODED_BYTES_MAX:
                self._encoded, self._encoded_bytes = {}, 0
            data = leased_key_value(key, entry, lease).SerializeToString()
            self._encoded[key, entry.slot] = data
            self._encoded_bytes += len(data) + len(key) + _KEPT_BYTES
        return field_start(field, len(data)) + data

    def reaches(self, revision: int) -> bool:
        """True if :meth:`state_at` can work out the state at ``revision``."""
        return revision >= self._first_state

    def state_at(
        self, revision: int, spend: Callable[[int], bool] | None = None, *, keep: bool = True
    ) -> Sliced[MetadataState]:
        """The keys at ``revision``, found by undoing later events, even if a client has compacted
        that revision. Raises "compacted" if the events are no longer kept. ``spend`` gets the
        amount of work in rows, and returns True when it is time to yield. With ``keep``, the next
        read at this revision needs no work."""
        if not self.reaches(revision):
            raise compacted()
        if revision >= self.state.revision:
            return self.state
        kept = self._old_states
        above = min((each for each in kept if each >= revision), default=None)
        state = self.state if above is None else kept[above]
        later = self._revisions[self._at(revision + 1) : self._at(state.revision + 1)]
        events = (event for each in reversed(later) if each for event in each.events)
        while some := list(islice(events, SLICE_ROWS // 2)):
            state = undone(state, some)
            if spend(2 * len(some)) if spend else len(some) == SLICE_ROWS // 2:
                yield
        state = msgspec.structs.replace(state, revision=revision)
        if keep and self.reaches(revision):
            kept.pop(revision, None)
            kept[revision] = state
            if len(kept) > OLD_STATES_KEPT:
                del kept[next(iter(kept))]
        return state

    @contextmanager
    def pinned(self, oldest: int | None = None) -> Iterator[None]:
        """A block during which the history keeps the events that :meth:`state_at` needs for the
        states from now on, or from the revision ``oldest`` on. They are dropped all the same if the
        history exceeds its limit of bytes by more than PINNED_BYTES_MAX, or has over twice its
        limit of events."""
        pins, revision = self._pins, self.state.revision
        revision = min(revision, oldest or revision)
        pins[revision] += 1
        try:
            yield
        finally:
            pins[revision] -= 1
            if not pins[revision]:
                del pins[revision]
                self._trim()

    def _at(self, revision: int) -> int:
        """The index of the first kept revision from ``revision`` on."""
        return bisect_left(self._revisions, revision, self._dropped, key=_NUMBER)

    # --- older revisions --------------------------------------------------------------------

    @property
    def missing(self) -> int:
        """The slot up to which older changes should be fetched from the voters' log; 0 if no older
        change is of use, or the history is full."""
        is_wanted = not self._is_full and self.state.compacted < self.first
        return self._first_state if is_wanted else 0

    def may_come(self, revision: int) -> bool:
        """True if ``revision`` is too old now, but may still be fetched."""
        return self.state.compacted <= revision < self.first and not self.refilled.is_set()

    async def fetched(self, revisions: Iterable[int], deadline_s: float) -> None:
        """If one of ``revisions`` is older than the history but may still be fetched from the
        voters' log, wait until the fetching has ended. Raises "request timed out" after
        ``deadline_s``."""
        if any(each > 0 and self.may_come(each) and not self.reaches(each) for each in revisions):
            try:
                await asyncio.wait_for(self.refilled.wait(), deadline_s)
            except TimeoutError:
                raise timed_out() from None

    def has_room(self, events: int, size_bytes: int) -> bool:
        """True if the history stays within its limits with older events added: ``events`` of them
        count against the limit on their number, and all have ``size_bytes`` in total."""
        events_max, bytes_max = self._limits
        return self._counted + events <= events_max and self.size_bytes + size_bytes <= bytes_max

    def prepend(self, after: int, older: Iterable[Revision]) -> None:
        """Add ``older``: all revisions after the slot ``after``, up to :attr:`missing`. Does
        nothing if the history already reaches back to that slot."""
        if after < self._first_state:
            revisions = [*older, *self.since(self._first_state + 1)]
            self._clear(after)
            self.first = after + 1 if after else 0
            for each in revisions:
                self._add(each)
            self._trim()

    # --- following the listener -------------------------------------------------------------

    @contextmanager
    def following(self) -> Iterator[None]:
        """A block during which the history is updated as soon as the listener has applied slots."""
        self._replica.join(self, counts=False)
        try:
            yield
        finally:
            self._replica.leave(self)

    def moved(self, *, plans_changed: bool) -> None:  # noqa: ARG002 - of ``ReplicaCallbacks``
        """Add the slots that the listener has just applied to the history."""
        if self._replica.differences.why:
            self.diverged.set()
        else:
            self.diverged.clear()
        self.refresh()

    def ended(self, failure: Exception | None) -> None:
        """Nothing to do: when the listener stops, the block of the endpoint ends too."""

    def refresh(self) -> None:
        """Bring the history up to date with all slots that the listener has applied. The listener's
        state runs ahead of the history's subscription to changes."""
        replica = self._replica
        if replica.kept.applied == self._taken:
            return
        self._taken = replica.kept.applied
        slots: list[SlotChanges] = []
        skipped, is_snapshot = 0, False
        while (delivery := self._changes.take()) is not None:
            if isinstance(delivery, SlotChanges):
                slots.append(delivery)
            else:
                assert isinstance(delivery, Reset | Lagged)
                slots, skipped, self._had_keys = [], delivery.to_slot, True
                is_snapshot = isinstance(delivery, Reset)
        before, self.state = self.state, replica.state
        begun, self._begun = self._begun, replica.revisions_from
        start, deleted = self._begun
        is_lost = skipped and not is_snapshot and start <= skipped
        revisions = revisions_of(slots, self.state, skipped if is_lost else before.revision, start)
        if self.state.level < ETCD_LEVEL:
            self._had_keys |= bool(revisions)
            return
        if is_lost:
            self._begin_after(skipped, revisions)
        elif skipped or begun != self._begun:
            self._had_keys |= bool(revisions) and revisions[0].revision < start
            revisions = [each for each in revisions if each.revision > start]
            self._begin(start, deleted, revisions)
        for each in revisions:
            self._add(each)
        if skipped or self.state.revision != before.revision:
            for callback in self.on_change:
                callback()
        self._trim()

    def _begin(self, start: int, deleted: tuple[str, ...] | None, later: list[Revision]) -> None:
        """Begin with the revision ``start``. Clients watch from the revision that they have read,
        so the events of ``start`` are rebuilt from the keys that this revision wrote, and from the
        keys that it ``deleted``. If ``deleted`` is None (not known), only the events after
        ``start`` are kept. ``later`` has the revisions since ``start``."""
        self._clear(start if self._had_keys or deleted is None else 0)
        if deleted is None:  # the revision's state is known, but the events are not
            self.first = start + 1
            return
        state = undone(self.state, (event for each in reversed(later) for event in each.events))
        found = {entry.key: entry for entry in state.config.values() if entry.slot == start}
        events = [
            KeyEvent(key, start, None, new, None, _lease_of(new, state.leases))
            for name, new in (dict.fromkeys(deleted) | found).items()
            if (key := etcd_key(name)) is not None
        ]
        if events:
            self._add(_revision(start, sorted(events, key=attrgetter("key")), 0))

    def _begin_after(self, slot: int, later: list[Revision]) -> None:
        """Start the history again after ``slot``, whose state is not known. ``later`` has the
        revisions since that slot; if there are none, the history starts at the current revision."""
        if later:
            self._clear(slot)
            self.first = slot + 1
        else:
            self._begin(self.state.revision, self.state.deleted, [])

    def _clear(self, first: int) -> None:
        self._revisions, self._dropped = [], 0
        self.events = self._counted = self.size_bytes = 0
        self.first = self._first_state = first
        self._old_states.clear()

    def _add(self, revision: Revision) -> None:
        self._revisions.append(revision)
        self.events += len(revision.events)
        self._counted += counted(revision.events)
        self.size_bytes += revision.size_bytes

    def _trim(self) -> None:
        """Drop the oldest revisions that exceed a limit. The newest always stays, and
        :meth:`pinned` keeps more."""
        events_max, bytes_max = self._limits
        if self._counted <= events_max and self.size_bytes <= bytes_max:
            return
        self._is_full = True
        revisions, pinned = self._revisions, min(self._pins, default=self.state.revision)
        while self._counted > events_max or self.size_bytes > bytes_max:
            oldest = revisions[self._dropped]
            assert oldest is not None
            may_pin = self._counted <= 2 * events_max
            may_pin &= self.size_bytes <= bytes_max + PINNED_BYTES_MAX
            if (may_pin and oldest.revision > pinned) or oldest is revisions[-1]:
                break
            revisions[self._dropped] = None
            self._dropped += 1
            self.events -= len(oldest.events)
            self._counted -= counted(oldest.events)
            self.size_bytes -= oldest.size_bytes
            self._first_state, self.first = oldest.revision, oldest.revision + 1
        if 2 * self._dropped > len(revisions):
            del revisions[: self._dropped]
            self._dropped = 0
        for revision in [each for each in self._old_states if not self.reaches(each)]:
            del self._old_states[revision]


def revisions_of(
    slots: list[SlotChanges], after: MetadataState, previous: int, start: int
) -> list[Revision]:
    """The revisions with their events, one for each of ``slots`` that changed a key of etcd. The
    slots lead from the revision ``previous`` to the state ``after``. ``start`` is the revision with
    which the history begins, and may be missing among the slots."""
    leases, revisions = after.leases, []
    for slot in slots:
        for change in slot.changes:
            if isinstance(change.old, Lease):
                leases = leases.set(change.old.id, change.old)
    for slot in slots:
        events, keys = [], [change for change in slot.changes if change.kind == "config"]
        for change in keys:
            if (key := etcd_key(change.key)) is not None:
                old, new = change.old, change.new
                assert isinstance(old, ConfigEntry | None)
                assert isinstance(new, ConfigEntry | None)
                held = _lease_of(old, leases), _lease_of(new, leases)
                events.append(KeyEvent(key, slot.slot, old, new, *held))
        # Keys that are named in hex sort differently.
        if events and isinstance(slot.changes[-1].old, Lease):
            events.sort(key=attrgetter("key"))
        if events:
            revisions.append(_revision(slot.slot, events, max(previous, start)))
        if keys:
            previous = slot.slot
    return revisions


def _revision(number: int, events: list[KeyEvent], previous: int) -> Revision:
    return Revision(number, tuple(events), sum([event.size_bytes for event in events]), previous)


def _lease_of(entry: ConfigEntry | None, leases: Mapping[int, Lease]) -> Lease | None:
    return leases[entry.lease] if entry is not None and entry.lease else None
