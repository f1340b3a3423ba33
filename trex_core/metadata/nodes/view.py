"""A read-only view of a data store's ring at one slot. It says which nodes must receive a write of
a key, which nodes may answer a read, and from which nodes a range may be copied."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Change, ConfigEntry, Member
from trex_paxos.core.metadata.nodes.census import Census, Group, carries_stamps, names_in
from trex_paxos.core.metadata.nodes.census import holder_key as holder_key  # noqa: PLC0414
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.settings import min_current_of
from trex_paxos.core.metadata.nodes.status import changes_node, state_of_node, status_of
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, Plan
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX, Ring, key_token, moves
from trex_paxos.core.metadata.rings.specs import RingSpecs, ids_in, ring_name_of
from trex_paxos.core.metadata.state import MetadataState

NAMES_SHOWN: Final = 5
"""Maximum number of members that a message names. Further members are only counted."""
NOTE_SUFFIXES: Final = ("@shown", "@wait", "@zone", "@progress")
"""The suffixes of the configuration keys whose changes no node has to react to. These keys are for
operators, or are read by a timer."""
_OF_A_PLAN: Final = re.compile(r"(^|@)[0-9]+/")


class NodeRing(msgspec.Struct, frozen=True, dict=True):
    """A view of the ring ``name``, with the nodes and plans. The view has every change up to
    ``slot``, and is immutable, so any thread may use it."""

    name: str
    specs: RingSpecs
    slot: int
    layout: RingLayout
    members: Mapping[str, Member]
    """The members by id. This may include members of other rings."""
    ids: Ordered[str]
    """The keys of ``members``."""
    config: Mapping[str, ConfigEntry]
    """At least the ring's settings, and the ring's keys below ``ring-plans/`` and
    ``ring-fetched/``."""
    plans: tuple[Plan, ...]
    """The plans of the ring's nodes."""
    stamp: int = 0
    """In a listener's view: a slot, at most ``slot``, after which no node and no plan has changed
    (ST10)."""
    kept_census: Census | None = None
    """In a listener's view: the index of the nodes by category, which the listener keeps up to
    date."""

    @cached_property
    def census(self) -> Census:
        """The index of the ring's nodes by category, such as joining or down. The index is built
        here only if ``kept_census`` is None."""
        if self.kept_census is not None:
            return self.kept_census
        names = ids_in(self.ids, self.specs, self.name)
        return Census().counted(names, self.members, self.config, self.specs)

    def _rows_in(self, group: Group) -> list[Member]:
        return [self.members[name] for name in self.census.names(self.name, group)]

    @cached_property
    def own_members(self) -> list[Member]:
        """The members of this ring, by id."""
        return [self.members[name] for name in ids_in(self.ids, self.specs, self.name)]

    @cached_property
    def nodes(self) -> list[Member]:
        """The members in :attr:`own_members` that are nodes. This visits all members, so do not use
        it in work that a node does after each change."""
        return [member for member in self.own_members if member.node]

    @cached_property
    def joining(self) -> list[Member]:
        """The nodes that are joining, by id."""
        return self._rows_in("joining")

    @cached_property
    def returning(self) -> list[Member]:
        """The nodes that are back after being down and still catch up, in the order in which they
        have begun."""
        return self._rows_in("returning")

    @cached_property
    def down(self) -> list[Member]:
        """The nodes that are down and not returning, by id."""
        return self._rows_in("down")

    @cached_property
    def min_current(self) -> int:
        """The fewest current owners that a write needs."""
        return min_current_of(self.config, self.name, self.layout.ring.settings)

    @cached_property
    def started(self) -> Plan | None:
        """The plan that is being carried out. The others wait for their turn."""
        return next((plan for plan in self.plans if plan.step == "started"), None)

    @cached_property
    def future(self) -> Ring | None:
        """The ring as it will be after the plan that is being carried out; None without such a
        plan."""
        return None if self.started is None else self.layout.outcome(self.started).ring

    @cached_property
    def runner(self) -> str | None:
        """The node that takes the plans through their steps: the node that has been live longest,
        and preferably has a listener. Any client may take the steps too, but hundreds would only
        get in each other's way. None if no node is live."""
        names = self.census.names
        return next(chain(names(self.name, "listening"), names(self.name, "deaf")), None)

    def is_current(self, member: str) -> bool:
        """True if ``member`` has every acknowledged write of its ranges."""
        return self.members[member].state == "up"

    def carries_stamps(self, member: Member) -> bool:
        """True if the process of the live node ``member`` sends a stamp (the version of its view of
        the ring) with each request and answer."""
        return carries_stamps(self.config, member)

    def disk_of(self, name: str) -> str:
        """The id of the disk with which the node ``name`` last ran. Only a process that keeps an
        identifying label with its data records that id. Returns "" if no such process has run, or a
        plan has removed the node."""
        entry = self.config.get(holder_key(name))
        return "" if entry is None else entry.raw.decode(errors="replace").partition(" ")[2]

    @cached_property
    def without_stamps(self) -> list[Member]:
        """The live nodes whose programs send no stamps (versions of their view of the ring). Before
        a node copies data, these nodes must have seen that the copy begins (ST4)."""
        return self._rows_in("without stamps")

    # --- keys -------------------------------------------------------------------------------

    def writers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that must get a write of ``key``: the live owners, then the live nodes to which
        a plan moves the key (ST2)."""
        token = key_token(key)
        names = self.layout.ring.replicas_at(token)
        if self.future is not None:
            names += tuple([name for name in self.future.replicas_at(token) if name not in names])
        rows = map(self.members.get, names)  # a joining node of the plan may be gone
        return tuple([row for row in rows if row is not None and row.node and row.lease])

    def readers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that may answer a read of ``key``: the owners that have every acknowledged
        write (ST3)."""
        rows = map(self.members.__getitem__, self.layout.ring.replicas(key))
        return tuple([row for row in rows if row.node and row.state == "up"])

    def why_too_few(self, key: str | bytes) -> str:
        """Why ``key`` has too few current owners for a write (ST2); "" if there are enough."""
        count = len(self.readers(key))
        if count >= self.min_current:
            return ""
        why = f"the key has {count} of the {self.min_current} current owners that a write needs"
        if others := [name for name in self.layout.ring.replicas(key) if not self.is_current(name)]:
            return f"{why}. Not current: {named(others)}"
        return f"{why}. Start more nodes"

    def is_losing(self, member: str, token: int) -> bool:
        """True if the started plan takes ``token`` from ``member``, the present owner. That plan
        may have finished already, and then writes no longer reach ``member`` (ST9)."""
        return self.future is not None and member not in self.future.replicas_at(token)

    def loses_ranges(self, member: str) -> bool:
        """True if the started plan takes any range from ``member``. This visits only the member's
        ranges."""
        if self.future is None:
            return False
        undone = moves(self.future, self.layout.ring, self.layout.ranges_of(member))
        return any(member in move.gained for move in undone)

    def relied_on(self, names: Collection[str]) -> set[str]:
        """The other current owners of the ranges of ``names``."""
        ranges = (each for name in names for each in self.layout.ranges_of(name))
        owners = {owner for each in ranges for owner in each.replicas}
        return {each for each in owners if each not in names and self.is_current(each)}

    # --- sources ----------------------------------------------------------------------------

    def sources(self, owners: Iterable[str]) -> list[Member]:
        """The ``owners`` of a range that have all acknowledged writes of the range, live or not.
        The last write went to ``min_current`` owners, so the owners that were current last have
        that write (ST5)."""
        rows = [self.members[name] for name in owners]
        ranks = sorted(map(_rank, rows), reverse=True)[: self.min_current]
        return [row for row in rows if _rank(row) in ranks and state_of_node(row).has_data]


def _rank(member: Member) -> float:
    """The slot until which a node was current. Losing data does not change the rank, or a node that
    has missed writes would move up and count as a source."""
    return math.inf if status_of(member) == "current" else state_of_node(member).current_until


def holder_text(lease: int, disk: str) -> str:
    """The text in which a node's process records its ``lease`` and ``disk``, under the node's
    :func:`holder_key`."""
    return f"{lease} {disk}"


def named(members: Iterable[str]) -> str:
    """A list of ``members`` for a message. There must be at least one."""
    shown = list(members)
    if len(shown) > NAMES_SHOWN:
        shown[NAMES_SHOWN:] = [f"{len(shown) - NAMES_SHOWN} more"]
    *most, last = shown
    return f"{', '.join(most)} and {last}" if most else last


def plans_of_nodes(plans: Iterable[Plan], specs: RingSpecs, ring: str) -> tuple[Plan, ...]:
    """The ``plans`` that belong to the nodes of ``ring``."""
    return tuple(
        plan for plan in plans if plan.of_nodes and ring_name_of(specs, plan.member) == ring
    )


def concerns_nodes(change: Change) -> bool:
    """True if ``change`` may alter what the nodes of a data store decide from their view."""
    if change.kind == "config":
        if change.key.startswith(FETCHED_PREFIX):
            return not _is_note(change.key)
        return change.key.startswith((PLAN_PREFIX, SETTING_PREFIX))
    return changes_node(change)


def _is_note(key: str) -> bool:
    """True if ``key`` is a note, which only operators and timers read. The suffix alone does not
    decide: the key of a report for a plan ends with the name of a node, and that name may end like
    a note."""
    return key.endswith(NOTE_SUFFIXES) and not _OF_A_PLAN.search(key.removeprefix(FETCHED_PREFIX))


class KeptViews:
    """The views of the rings of a state that changes. They share what is slow to compute.

    A listener calls :meth:`jump` first, and then :meth:`follow` for each slot. Only then do the
    views have a stamp (the slot since which no node or plan has changed), and a cost that does not
    depend on the size of the ring."""

    def __init__(self) -> None:
        self._newest: tuple[int, Census | None] = 0, None
        """The stamp, and the census since then. Other threads read both at once."""
        self._views: dict[str, tuple[MetadataState, NodeRing]] = {}

    def jump(self, state: MetadataState) -> None:
        """Rebuild the index of nodes from ``state``. Use this when the changes that have led to
        ``state`` are not known."""
        self._count(Census(), state.nodes, state)

    def follow(self, state: MetadataState, changes: Sequence[Change]) -> None:
        """Update the index of nodes with the ``changes`` of one slot, which have led to ``state``.
        A slot may be left out if none of them :func:`concerns_nodes`."""
        _, census = self._newest
        assert census is not None, "a listener begins with a jump"
        if any(map(concerns_nodes, changes)):
            self._count(census, names_in(changes), state)

    def _count(self, census: Census, names: Iterable[str], state: MetadataState) -> None:
        self._newest = state.slot, census.counted(names, state.members, state.config, state.rings)

    def has_nodes_without_stamps(self, ring: str) -> bool:
        """True if ``ring`` now has a live node that sends no stamps (versions of its view of the
        ring)."""
        _, census = self._newest
        return census is not None and any(census.names(ring, "without stamps"))

    def of(self, state: MetadataState, name: str, ring: Ring, plans: Iterable[Plan]) -> NodeRing:
        """The view of the ring ``name`` of ``state``, which has that ``ring`` and ``plans``."""
        seen, view = self._views.get(name, (None, None))
        if view is not None and seen is state:
            return view
        is_same = view is not None and view.layout.ring.places_as(ring)
        layout = view.layout if view is not None and is_same else RingLayout(ring)
        own = plans_of_nodes(plans, state.rings, name)
        rows = state.members, state.ids, state.config
        stamp, census = self._newest
        if stamp > state.slot:  # another thread may see a state that is older
            stamp, census = state.slot, None
        view = NodeRing(name, state.rings, state.slot, layout, *rows, own, stamp, census)
        self._views[name] = state, view
        for gone in [each for each in self._views if each and each not in state.rings]:
            del self._views[gone]
        return view
