"""The names below one domain: which members each of them stands for."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from ipaddress import ip_address
from random import Random
from typing import Final

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.specs import members_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.dashboard.agent.dns.labels import DEFAULT, rings_by_label
from trex_paxos.dashboard.agent.dns.records import Records, Server, server_at
from trex_paxos.dashboard.agent.dns.wire import Labels
from trex_paxos.dashboard.agent.settings import DnsTable
from trex_paxos.listeners.view import ListenerView

RECORDS_CACHED: Final = 50_000
NAME_COST: Final = 20
"""A cached name takes about as much memory as this many of its records."""
_ADDRESS: Final = re.compile(rb"[0-9a-f]{8}|[0-9a-f]{32}")


class NoMembers(Enum):
    """Why a name has no members."""

    UNKNOWN = auto()
    """Nothing is at the name, or below it."""
    PARENT = auto()
    """There may be names below it."""
    IDLE = auto()
    """No member of its ring serves."""


def _tags_of(member: Member) -> bytes:
    """The member's tags, each between two commas. Such text is searched instead of an index, which
    would be far larger than the attribute if a member has thousands of tags or dots."""
    tags = member.attributes.get("tags", "").encode().lower().split(b",")
    return b",%b," % b",".join(map(bytes.strip, tags))


class _Ring:
    """The members of one ring that serve, as of the last :meth:`update`."""

    def __init__(self, encode: Callable[[str | None, int], Server | None]) -> None:
        self._encode = encode
        self._servers: dict[tuple[str | None, int], Server | None] = {}
        self.members: tuple[Member, ...] = ()
        self._tags: list[bytes] = []
        self._all_tags = b""

    def update(self, members: Iterable[Member]) -> None:
        """Encoding is slow, so only a new address or weight is encoded."""
        serving = serving_among(members).members
        if serving != self.members:
            self.members = serving
            keys = {(each.address, each.weight) for each in serving}
            self._servers = {key: self._servers.get(key) or self._encode(*key) for key in keys}
            self._tags = list(map(_tags_of, serving))
            self._all_tags = b"".join(set(self._tags))

    def servers(self, members: Iterable[Member]) -> list[Server]:
        return [server for each in members if (server := self._servers[each.address, each.weight])]

    def tagged(self, labels: Labels) -> tuple[Member, ...] | NoMembers:
        if not labels:
            return self.members or NoMembers.IDLE
        if any(not each or b"," in each or b"." in each for each in labels):
            return NoMembers.UNKNOWN  # the search would take these for separators
        tag = b".".join(labels)
        if (whole := b",%b," % tag) in self._all_tags:
            pairs = zip(self.members, self._tags, strict=True)
            return tuple(member for member, tags in pairs if whole in tags)
        # `2.web.service` is above `v1.2.web.service`.
        return NoMembers.PARENT if b".%b," % tag in self._all_tags else NoMembers.UNKNOWN


class Names:
    """Finds the records of the names below ``domain``.

    ``_records``, and the rings that ``_current`` names, fit the members and rings of the last view.
    Only names with members are cached, and no keys, so no asker can fill the cache with inventions.
    """

    def __init__(self, domain: str, table: DnsTable, agent: str, random: Random) -> None:
        self._encode = partial(server_at, domain=domain, ttl=int(table.ttl), agent=agent)
        self._zone = table.zone
        self._random = random
        self._members: object = None
        self._specs: object = None
        self._rings: dict[bytes, tuple[str, _Ring]] = {}
        self._current: set[bytes] = set()
        self._records: dict[tuple[bytes, Labels, bool, int], Records] = {}
        self._cached = 0

    def find(self, labels: Labels, kind: int, view: ListenerView) -> Records | NoMembers:
        """The records of the type ``kind``, which is A, AAAA or SRV. ``labels`` lack the domain."""
        self._follow(view.state)
        if labels and labels[-1].startswith(b"_"):
            labels += (b"service",)
        match labels:
            case [] | [b"service" | b"near" | b"pick" | b"addr"]:
                return NoMembers.PARENT
            case [*_, b"service" | b"near" as form]:
                return self._service(labels[:-1], kind, view, is_near=form == b"near")
            case [ring, b"pick"]:
                found = self._serving(ring, (), kind, view, is_near=False)
                if isinstance(found, Records) and found.servers:
                    return found.one(self._random)
                return found
            case [*key, ring, b"pick"] if ring in self._rings:
                if (pick := view.pick(b".".join(key), self._rings[ring][0])) is None:
                    return NoMembers.IDLE
                return Records(self._ring(ring, view).servers([view.state.members[pick.id]]), kind)
            case [digits, b"addr"] if _ADDRESS.fullmatch(digits):
                if server := self._encode(str(ip_address(bytes.fromhex(digits.decode()))), 1):
                    return Records([server], kind)
        return NoMembers.UNKNOWN

    def _service(
        self, labels: Labels, kind: int, view: ListenerView, *, is_near: bool
    ) -> Records | NoMembers:
        if not labels[-1].startswith(b"_"):  # no ring's name begins so
            return self._serving(labels[-1], labels[:-1], kind, view, is_near=is_near)
        if len(labels) == 1:
            return NoMembers.PARENT
        if len(labels) > 2 or not labels[0].startswith(b"_"):
            return NoMembers.UNKNOWN
        ring, tag = labels[0][1:], labels[1][1:]
        return self._serving(ring, () if tag == b"tcp" else (tag,), kind, view, is_near=is_near)

    def _serving(
        self, label: bytes, tag: Labels, kind: int, view: ListenerView, *, is_near: bool
    ) -> Records | NoMembers:
        if records := self._records.get((label, tag, is_near, kind)):
            return records
        if label not in self._rings:
            return NoMembers.UNKNOWN
        ring = self._ring(label, view)
        if isinstance(members := ring.tagged(tag), NoMembers):
            return members
        if is_near:
            near = tuple(each for each in members if each.zone == self._zone)
            # While a ring fails open, the members of a zone that is really lost serve too.
            if ring.servers(each for each in near if each.state == "up"):
                members = near
        if self._cached > RECORDS_CACHED:
            self._records, self._cached = {}, 0
        self._cached += NAME_COST + len(members)
        records = self._records[label, tag, is_near, kind] = Records(ring.servers(members), kind)
        return records

    def _ring(self, label: bytes, view: ListenerView) -> _Ring:
        name, ring = self._rings[label]
        if label not in self._current:
            ring.update(members_of(view.state, "" if name == DEFAULT else name))
            self._current.add(label)
        return ring

    def _follow(self, state: MetadataState) -> None:
        if state.members is self._members and state.rings is self._specs:
            return
        if state.rings is not self._specs:
            named = rings_by_label(state.rings).items()
            self._rings = {label.encode(): (name, _Ring(self._encode)) for label, name in named}
        self._members, self._specs = state.members, state.rings
        self._current, self._records, self._cached = set(), {}, 0
