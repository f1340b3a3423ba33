"""A consistent view of a listener's state and hash rings as of one slot.

The replica publishes each view with a single assignment. A reader in any thread therefore sees a
state and rings that match each other, without taking a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeAlias

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.members.placing import Placing
from trex_paxos.core.metadata.members.routing import Pick, TableRouting
from trex_paxos.core.metadata.members.stamps import Past, Stamps
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.owners import Owner, as_owner
from trex_paxos.core.metadata.rings import settings_in
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.ring_versions import RingVersions, Version

StepsLeft: TypeAlias = Callable[["ListenerView", str], Iterator[None] | None]
""":func:`routing_steps`, :func:`owner_steps` or :func:`ring_steps`."""


class NoRingError(KeyError, BaseTrexError):
    """The listener knows no ring of this name. The message lists the known rings."""

    def __str__(self) -> str:
        return str(self.args[0])  # KeyError would put the message in quotes


class ListenerView:
    """What a listener knew at one slot. A view never changes, and any thread may use it."""

    __slots__ = (
        "_built",
        "_past",
        "_placings",
        "_rings",
        "_routings",
        "_stamps",
        "_versions",
        "applied",
        "confirmed",
        "state",
    )

    def __init__(
        self,
        applied: int,
        state: MetadataState,
        built: BuiltRings,
        *,
        confirmed: bool,
        _past: Past | None = None,
        _versions: RingVersions | None = None,
    ) -> None:
        self.applied: Final = applied
        """The slot of this view. With 0 the listener knows nothing yet, and the ring is empty."""
        self.state: Final = state
        """The cluster's keys, members and leases as of that slot."""
        self.confirmed: Final = confirmed
        """False if the listener had not caught up since its start. The view is then from the
        listener's disk or from other listeners, and may be of any age."""
        self._built = built
        self._routings: dict[str, TableRouting] = {}
        self._past = _past or Past(state.slot)
        self._versions = _versions or RingVersions()
        self._stamps: dict[str, Stamps] = {}
        self._rings: dict[str, Ring] = {}
        self._placings: dict[str, Placing | Ring] = {}

    @property
    def ring(self) -> Ring:
        """The default ring."""
        return self._ring("")

    @property
    def rings(self) -> Mapping[str, Ring]:
        """The named rings. An unknown name raises :class:`NoRingError`, a ``KeyError``."""
        return RingsByName(lambda: self.state, self._ring)

    def owners(self, key: str | bytes, *, ring: str = "") -> tuple[Owner, ...]:
        """As :meth:`Listener.owners`, also if the view is not confirmed."""
        members, placing = self.state.members, self._placings.get(ring) or self._placing(ring)
        return tuple([as_owner(members[name]) for name in placing.replicas(key)])

    def pick(self, key: str | bytes, ring: str = "") -> Pick | None:
        """As :meth:`Listener.pick`, also if the view is not confirmed. In such a view, an unknown
        ring is empty, because the listener may learn of the ring later."""
        return (self._routings.get(ring) or self._routing(ring)).pick(key)

    def picks(self, key: str | bytes, count: int = 2, ring: str = "") -> tuple[Pick, ...]:
        """As :meth:`Listener.picks`, also if the view is not confirmed."""
        return (self._routings.get(ring) or self._routing(ring)).picks(key, count)

    def cache_stamp(self, key: str | bytes, member: str, ring: str = "") -> int | None:
        """As :meth:`Listener.cache_stamp`, also if the view is not confirmed."""
        if ring not in self._stamps:
            name = "" if ring == "default" else ring
            self._stamps[ring] = self._built.stamps(name, self._routing(ring), self._past.of(name))
        return self._stamps[ring].of(key, member)

    def _routing(self, ring: str) -> TableRouting:
        try:
            name = known_ring(self, ring)
        except NoRingError:
            if self.confirmed:
                raise
            return TableRouting(EMPTY_TABLE)
        routing = self._built.routing(self.state, name, self._versions.of(name))
        return self._routings.setdefault(ring, routing)

    def _placing(self, ring: str) -> Placing | Ring:
        name = known_ring(self, ring)
        if self._built.owners_need_ring(self.state, name):
            return self._placings.setdefault(ring, self._ring(name))
        settings = settings_in(self.state, name)
        routing = self._built.routing(self.state, name, self._versions.of(name), for_owners=True)
        return self._placings.setdefault(ring, Placing(routing.table, settings))

    def _ring(self, name: str) -> Ring:
        ring = self._rings.get(name)
        if ring is None:
            known = known_ring(self, name)
            built = self._built.ring(self.state, known, self._versions.of(known))
            ring = self._rings.setdefault(name, built)
        return ring


def unconfirmed(view: ListenerView) -> ListenerView:
    """``view``, for a reader that cannot tell how old it is."""
    built, past, versions = view._built, view._past, view._versions  # noqa: SLF001 - same module
    return ListenerView(
        view.applied, view.state, built, confirmed=False, _past=past, _versions=versions
    )


def version_of(view: ListenerView, name: str) -> Version:
    """An object that two views share only if the ring ``name`` is the same in both."""
    return view._versions.of(name)  # noqa: SLF001 - same module


def routing_steps(view: ListenerView, name: str) -> Iterator[None] | None:
    """The work that a ``pick`` in the ring ``name`` would have to do first; None if there is
    none. The default ring is ""."""
    built, version = view._built, version_of(view, name)  # noqa: SLF001 - same module
    if (name and name not in view.state.rings) or built.known_routing(name, version):
        return None
    return built.routing_steps(view.state, name, version)


def owner_steps(view: ListenerView, name: str) -> Iterator[None] | None:
    """As :func:`routing_steps`, for ``owners`` in a ring whose routing is built."""
    if name and name not in view.state.rings:
        return None
    built, version = view._built, version_of(view, name)  # noqa: SLF001 - same module
    if built.owners_need_ring(view.state, name):
        return ring_steps(view, name)
    if built.known_routing(name, version, for_owners=True):
        return None
    return built.routing_steps(view.state, name, version, for_owners=True)


def ring_steps(view: ListenerView, name: str) -> Iterator[None] | None:
    """As :func:`routing_steps`, for the ``Ring``."""
    built, version = view._built, version_of(view, name)  # noqa: SLF001 - same module
    if (name and name not in view.state.rings) or built.known_ring(view.state, name, version):
        return None
    return built.ring_steps(view.state, name, version)


async def build_in_turns(steps: StepsLeft, newest: Callable[[], ListenerView], name: str) -> None:
    """Do the ``steps`` for the ring ``name`` of the ``newest`` view, while the listener's event
    loop goes on. A read of that ring is then quick."""
    turns = newest()._built.turns  # noqa: SLF001 - same module
    await turns.build((steps, name), lambda: steps(newest(), name))


def known_ring(view: ListenerView, ring: str) -> str:
    """Return ``ring`` if a named ring of ``view`` has this name, and "" for the default ring.
    Raises :class:`NoRingError` for any other name."""
    rings = view.state.rings
    if ring in rings:
        return ring
    if ring in ("", "default"):
        return ""
    advice = "Call wait_ready() first"
    if view.confirmed:
        advice = "Create it with `trex ring create NAME --prefix PREFIX`"
    raise NoRingError(
        f"there is no ring {ring!r} as of slot {view.applied} (named rings: "
        f"{', '.join(rings) or 'none'}). {advice}"
    )


class RingsByName(Mapping[str, Ring]):
    """Named rings by name, ascending. Each use calls ``state`` or ``ring`` again."""

    def __init__(self, state: Callable[[], MetadataState], ring: Callable[[str], Ring]) -> None:
        self._state = state
        self._ring = ring

    def __getitem__(self, name: str) -> Ring:
        return self._ring(name)

    def __contains__(self, name: object) -> bool:
        return name in self._state().rings

    def __iter__(self) -> Iterator[str]:
        return iter(self._state().rings)

    def __len__(self) -> int:
        return len(self._state().rings)

    def __repr__(self) -> str:
        return f"RingsByName({list(self)})"
