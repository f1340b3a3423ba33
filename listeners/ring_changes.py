"""Lets a program subscribe to the changes of one ring, and see the routing before and after each.

A subscriber may be far behind the listener, so it cannot use the listener's current state. Instead,
each subscriber replays the changes on its own copy of the members. It reads the listener's state
only after it has missed changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import NamedTuple

import anyio.lowlevel
import msgspec
from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change, ConfigEntry, Member
from trex_paxos.core.metadata.members.change_kinds import ChangeKind, kinds_of
from trex_paxos.core.metadata.members.routing import Routing, TableRouting
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings import ring_name_of, settings_in
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX, RingSettings
from trex_paxos.core.metadata.rings.specs import specs_in
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.listeners.changes import Delivery, SlotChanges, Subscription
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.view import ListenerView, known_ring, version_of


class RingChange(msgspec.Struct, frozen=True):
    """One change of a ring, as yielded by :meth:`Listener.ring_changes`.

    - ``kind``: "joined", "left", "up", "down" (no longer up, which includes being drained),
      "changed" (for example an address, a weight or a setting), or "missed". After "missed",
      anything may have happened between ``before`` and ``after``, even a member leaving and
      returning.
    - ``member``: the member's id, or "" if the change concerns the whole ring.
    - ``before``, ``after``: the ring's :class:`Routing` before and after the write that made the
      change. All changes from one write share them.
    - ``old``, ``new``: the :class:`Member` before and after this change, even if the listener has
      applied later changes since. ``old`` is None for "joined", and ``new`` is None for "left".
      Both are None if the change concerns the whole ring.
    """

    kind: ChangeKind
    member: str
    before: Routing
    after: Routing
    old: Member | None = None
    new: Member | None = None

    def __hash__(self) -> int:  # a member cannot be hashed, because of its attributes
        return hash((self.kind, self.member, self.before, self.after))


class _Named(NamedTuple):
    """A change without its routing, which is known only after the whole slot."""

    kind: ChangeKind
    member: str = ""
    old: Member | None = None
    new: Member | None = None


class RingChanges:
    """An endless async iterator of :class:`RingChange`. The iterator need not be closed, and a read
    that is cancelled loses nothing."""

    def __init__(
        self,
        ring: str,
        view: Callable[[], ListenerView],
        subscribe: Callable[[int], Subscription],
        _built: BuiltRings | None = None,
    ) -> None:
        if view().confirmed:  # a listener that is not ready may learn of the ring later
            known_ring(view(), ring)
        self._name = "" if ring == "default" else ring
        self._view = view
        self._subscribe = subscribe
        self._built = _built or BuiltRings()
        self._unread: deque[RingChange] = deque()
        self._begin_now()

    def __aiter__(self) -> RingChanges:
        return self

    async def __anext__(self) -> RingChange:
        if not self._unread:
            await anyio.lowlevel.checkpoint()  # a long backlog must not starve the event loop
        while not self._unread:
            self._note(await anext(self._deliveries))
        return self._unread.popleft()

    def take(self) -> RingChange | None:
        """The next change, without waiting; None if there is none now."""
        while not self._unread and (delivery := self._deliveries.take()) is not None:
            self._note(delivery)
        return self._unread.popleft() if self._unread else None

    def _begin_now(self) -> None:
        view = self._view()
        self._deliveries = self._subscribe(view.applied)
        self._state = _only_rings(view.state)
        self._routing = TableRouting(EMPTY_TABLE)
        if self._settings() is not None:
            self._routing = self._built.routing(
                self._state, self._name, version_of(view, self._name)
            )

    def _settings(self) -> RingSettings | None:
        """The ring's settings; None while the ring does not exist."""
        if self._name and self._name not in self._state.rings:
            return None
        return settings_in(self._state, self._name)

    def _routing_after(self, changed: Iterable[str]) -> TableRouting:
        """The routing of the replayed state, in which only the ``changed`` members are new."""
        state, settings = self._state, self._settings()
        if settings is None:
            return TableRouting(EMPTY_TABLE)
        rows = {
            name: state.members.get(name) if ring_name_of(state.rings, name) == self._name else None
            for name in changed
        }
        steps = self._routing.table.with_rows(rows, settings.tokens_per_weight)
        return TableRouting(finished(steps))

    def _note(self, delivery: Delivery) -> None:
        before = self._routing
        if not isinstance(delivery, SlotChanges):  # a snapshot hides a leave with a return too
            self._begin_now()
            self._unread.append(RingChange("missed", "", before, self._routing))
        elif named := self._replay(delivery.changes):
            after = self._routing = self._routing_after(
                each.member for each in named if each.member
            )
            self._unread.extend(
                RingChange(kind, member, before, after, old, new)
                for kind, member, old, new in named
            )

    def _replay(self, changes: tuple[Change, ...]) -> list[_Named]:
        """Apply the ``changes`` of one slot. Returns those of this ring."""
        old_state, old_settings = self._state, self._settings()
        self._state = _with_changes(old_state, changes)
        named: list[_Named] = []
        if self._settings() != old_settings:
            named.append(_Named("changed"))
        for change in changes:
            for kind in kinds_of(change.old, change.new):
                rings = old_state.rings if kind == "left" else self._state.rings
                if ring_name_of(rings, change.key) == self._name:
                    # A leave and a return in one slot are two changes, each with its own half.
                    old = None if kind == "joined" else _as_member(change.old)
                    new = None if kind == "left" else _as_member(change.new)
                    named.append(_Named(kind, change.key, old, new))
        return named


def _as_member(row: object) -> Member | None:
    return row if isinstance(row, Member) else None


def _only_rings(state: MetadataState) -> MetadataState:
    """The members and the rings' settings of ``state``, so that other old values can be freed."""
    keys = takewhile(lambda key: key.startswith(SETTING_PREFIX), state.keys.since(SETTING_PREFIX))
    config = Map({key: state.config[key] for key in keys})
    return replace(EMPTY, config=config, members=state.members, ids=state.ids, rings=state.rings)


def _with_changes(state: MetadataState, changes: Iterable[Change]) -> MetadataState:
    """A result of :func:`_only_rings` after ``changes``."""
    config, members, ids, rings = state.config, state.members, state.ids, state.rings
    for change in changes:
        key, row = change.key, change.new
        if isinstance(row, Member):
            if key not in members:
                ids = ids.edited(remove=(), add=[key])
            members = members.set(key, row)
        elif change.kind == "member":
            ids = ids.edited(remove=[key], add=())
            members = members.delete(key)
        elif change.kind == "config" and key.startswith(SETTING_PREFIX):
            config = config.set(key, row) if isinstance(row, ConfigEntry) else config.delete(key)
    if config is not state.config:
        rings = specs_in(config, keys=config)
    return replace(state, config=config, members=members, ids=ids, rings=rings)
