"""The nodes of all rings in a few groups, so that no decision has to look at every node."""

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
"""The first three groups have only live nodes. A deaf node has no listener."""
_Line: TypeAlias = tuple[str, str, int, str]
"""A ring, a group, a rank in that group, and a node."""


def holder_key(name: str) -> str:
    """The key that a process with stamps and a label writes on becoming the node ``name``. The key
    outlasts a join that is cut short, but not the node's removal."""
    return f"{FETCHED_PREFIX}{name}{HOLDER_SUFFIX}"


def carries_stamps(config: Mapping[str, ConfigEntry], member: Member) -> bool:
    """True if the process of the live node ``member`` carries stamps."""
    entry = config.get(holder_key(member.id))
    return entry is not None and entry.raw.startswith(b"%d " % member.lease)


class Census(msgspec.Struct, frozen=True):
    """An immutable record of which nodes are in which group."""

    lines: Ordered[_Line] = NOTHING
    by_node: Map[str, tuple[_Line, ...]] = Map()

    def names(self, ring: str, group: Group) -> Iterator[str]:
        """The nodes of ``ring`` that are in ``group``, by rank and then by id."""
        later = self.lines.since((ring, group, 0, ""))
        return (line[3] for line in takewhile(lambda line: line[:2] == (ring, group), later))

    def counted(
        self,
        names: Iterable[str],
        members: Mapping[str, Member],
        config: Mapping[str, ConfigEntry],
        specs: RingSpecs,
    ) -> Census:
        """This census, with the groups that the members ``names`` are in now."""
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
    """The groups of ``member``, each with the member's rank in that group."""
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
    """The members whose groups ``changes`` may alter."""
    for change in changes:
        if change.kind == "member":
            yield change.key
        elif change.key.startswith(FETCHED_PREFIX) and change.key.endswith(HOLDER_SUFFIX):
            yield change.key.removeprefix(FETCHED_PREFIX).removesuffix(HOLDER_SUFFIX)
