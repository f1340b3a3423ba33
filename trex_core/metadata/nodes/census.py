"""An index of the data stores' nodes by category, such as joining or down, so that no decision has
to look at every node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import takewhile
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change, ConfigEntry, Member
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.ordered import NOTHING, Ordered
from trex_paxos.core.metadata.plans import FETCHED_PREFIX
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of

HOLDER_SUFFIX: Final = "@holder"

Group: TypeAlias = Literal["listening", "deaf", "without stamps", "joining", "returning", "down"]
"""The categories by which nodes are indexed. The first three have only nodes with a lease. A deaf
node has no listener. A node "without stamps" does not send the version of its view of the ring with
its messages."""
_Line: TypeAlias = tuple[str, str, int, str]
"""One entry of the index of nodes: (ring, category, rank in that category, node id)."""


def holder_key(name: str) -> str:
    """The configuration key in which a process records its lease and disk on becoming the node
    ``name``. Only a process that sends stamps (the version of its view of the ring) and keeps an
    identifying label with its data writes this key. The key outlasts a join that is cut short, but
    not the node's removal."""
    return f"{FETCHED_PREFIX}{name}{HOLDER_SUFFIX}"


def carries_stamps(config: Mapping[str, ConfigEntry], member: Member) -> bool:
    """True if the process of the live node ``member`` sends a stamp (the version of its view of the
    ring) with each request and answer."""
    entry = config.get(holder_key(member.id))
    return entry is not None and entry.raw.startswith(b"%d " % member.lease)


class Census(msgspec.Struct, frozen=True):
    """An immutable index of the nodes of each ring by category, such as joining or down."""

    lines: Ordered[_Line] = NOTHING
    by_node: Map[str, tuple[_Line, ...]] = Map()

    def names(self, ring: str, group: Group) -> Iterator[str]:
        """The nodes of ``ring`` that are in the category ``group``, by rank and then by id."""
        later = self.lines.since((ring, group, 0, ""))
        return (line[3] for line in takewhile(lambda line: line[:2] == (ring, group), later))

    def counted(
        self,
        names: Iterable[str],
        members: Mapping[str, Member],
        config: Mapping[str, ConfigEntry],
        specs: RingSpecs,
    ) -> Census:
        """A copy of this index in which the members ``names`` are filed under their present
        categories, such as joining or down."""
        by_node = self.by_node
        gone: list[_Line] = []
        came: list[_Line] = []
        for name in dict.fromkeys(names):
            if name in by_node:
                gone += by_node[name]
                by_node = by_node.delete(name)
            ring, groups = ring_name_of(specs, name), _groups_of(members.get(name), config)
            if lines := tuple((ring, group, rank, name) for group, rank in groups):
                came += lines
                by_node = by_node.set(name, lines)
        return Census(self.lines.edited(gone, ()).merged(sorted(came)), by_node)


def _groups_of(
    member: Member | None, config: Mapping[str, ConfigEntry]
) -> Iterator[tuple[Group, int]]:
    """The categories of the node ``member``, such as joining or down, each with the number by which
    the node is sorted in that category. Nothing for a member that is not a node."""
    if member is None or member.node is None:
        return
    if member.lease:
        yield "listening" if member.node.listens else "deaf", member.lease
        if not carries_stamps(config, member):
            yield "without stamps", 0
    status = status_of(member)
    if status != "current":
        yield status, member.node.since_slot if status == "returning" else 0


def names_in(changes: Iterable[Change]) -> Iterator[str]:
    """The ids of the members that ``changes`` may move to another category of the index of nodes,
    such as joining or down."""
    for change in changes:
        if change.kind == "member":
            yield change.key
        elif change.key.startswith(FETCHED_PREFIX) and change.key.endswith(HOLDER_SUFFIX):
            yield change.key.removeprefix(FETCHED_PREFIX).removesuffix(HOLDER_SUFFIX)
