"""Finds the members that a DNS name in the agent's domain refers to.

For example, ``apple.web.pick`` (followed by the domain) refers to the member that ``pick`` returns
for the key ``apple`` in the ring ``web``. The key is converted to lower case before it is hashed,
so a program that calls ``pick`` directly must use lower case to reach the same member. glibc
rejects such a name if the key has characters other than letters, digits, ``-``, ``_`` and dots.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from functools import partial
from ipaddress import ip_address
from random import Random
from typing import Final

from trex_paxos.agent.dns.labels import DEFAULT, rings_by_label
from trex_paxos.agent.dns.records import Records, Server, server_at
from trex_paxos.agent.dns.wire import Labels
from trex_paxos.agent.settings import DnsTable
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.specs import members_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.view import ListenerView, StepsLeft, routing_steps, version_of

RECORDS_CACHED: Final = 50_000
NAME_COST: Final = 20
"""A cached name takes about as much memory as this many of its records."""
ENCODED_AT_ONCE: Final = 64
"""The records of more new members than this are encoded in steps."""
_ADDRESS: Final = re.compile(rb"[0-9a-f]{8}|[0-9a-f]{32}")


class NoMembers(Enum):
    """Why a name has no members."""

    UNKNOWN = auto()
    """Nothing is at the name, or below it."""
    PARENT = auto()
    """There may be names below it."""
    IDLE = auto()
    """No member of its ring serves."""


class UnbuiltRingError(Exception):
    """The answer needs slow ``steps`` of work on the ring ``name`` first."""

    def __init__(self, name: str, steps: StepsLeft) -> None:
        self.name: Final = name
        self.steps: Final = steps


def _tags_of(member: Member) -> bytes:
    """The member's tags, each between two commas. Such text is searched instead of an index, which
    would be far larger than the attribute if a member has thousands of tags or dots."""
    tags = member.attributes.get("tags", "").encode().lower().split(b",")
    return b",%b," % b",".join(map(bytes.strip, tags))


class _Ring:
    """The members of one ring that serve, and their cached ``records``, as of the last view."""

    def __init__(self, name: str, encode: Callable[[str | None, int], Server | None]) -> None:
        self.name: Final = name
        self._version: object = None
        self._encode = encode
        self._servers: dict[tuple[str | None, int], Server | None] = {}
        self._unencoded: set[tuple[str | None, int]] = set()
        self.members: tuple[Member, ...] = ()
        self._tags: list[bytes] = []
        self._all_tags = b""
        self.forget()

    def forget(self) -> None:
        self.records: dict[tuple[Labels, bool, int], Records] = {}
        self.cached = 0

    def follow(self, view: ListenerView) -> None:
        """Encoding is slow, so only a new address or weight is encoded."""
        if (version := version_of(view, self.name)) is self._version:
            return
        self._version = version
        serving = serving_among(members_of(view.state, self.name)).members
        if serving != self.members:
            self.forget()
            self.members = serving
            keys = {(each.address, each.weight) for each in serving}
            self._servers = {key: self._servers[key] for key in self._servers.keys() & keys}
            self._unencoded = keys - self._servers.keys()
            self._tags = list(map(_tags_of, serving))
            self._all_tags = b"".join(set(self._tags))

    def encoding_steps(self, view: ListenerView, name: str) -> Iterator[None] | None:
        """The slow part of listing the servers; None if there is none."""
        if name and name not in view.state.rings:
            return None
        self.follow(view)
        return self._encoding() if len(self._unencoded) > ENCODED_AT_ONCE else None

    def _encoding(self) -> Iterator[None]:
        while self._unencoded:
            self._server(*self._unencoded.pop())
            yield

    def _server(self, address: str | None, weight: int) -> Server | None:
        key = address, weight
        if key not in self._servers:
            self._servers[key] = self._encode(address, weight)
            self._unencoded.discard(key)
        return self._servers[key]

    def servers(self, members: Iterable[Member]) -> list[Server]:
        return [server for each in members if (server := self._server(each.address, each.weight))]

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

    Only names with members are cached, and no keys, so no asker can fill the cache with inventions.
    """

    def __init__(self, domain: str, table: DnsTable, agent: str, random: Random) -> None:
        self._encode = partial(server_at, domain=domain, ttl=int(table.ttl), agent=agent)
        self._zone = table.zone
        self._random = random
        self._specs: object = None
        self._rings: dict[bytes, _Ring] = {}

    def find(
        self, labels: Labels, kind: int, view: ListenerView, *, may_build: bool
    ) -> Records | NoMembers:
        """The records of the type ``kind``, which is A, AAAA or SRV. ``labels`` lack the domain.
        Without ``may_build``, slow work is left undone, and :class:`UnbuiltRingError` is raised."""
        self._follow(view.state)
        if labels and labels[-1].startswith(b"_"):
            labels += (b"service",)
        serving = partial(self._serving, kind=kind, view=view, may_build=may_build)
        match labels:
            case [] | [b"service" | b"near" | b"pick" | b"addr"]:
                return NoMembers.PARENT
            case [*_, b"service" | b"near" as form]:
                return self._service(labels[:-1], partial(serving, is_near=form == b"near"), kind)
            case [ring, b"pick"]:
                found = serving(ring, (), is_near=False)
                if isinstance(found, Records) and found.servers:
                    return found.one(self._random)
                return found
            case [*key, ring, b"pick"] if ring in self._rings:
                name = self._rings[ring].name
                if not may_build and routing_steps(view, name):
                    raise UnbuiltRingError(name, routing_steps)
                if (pick := view.pick(b".".join(key), name)) is None:
                    return NoMembers.IDLE
                return Records(self._ring(ring, view).servers([view.state.members[pick.id]]), kind)
            case [digits, b"addr"] if _ADDRESS.fullmatch(digits):
                if server := self._encode(str(ip_address(bytes.fromhex(digits.decode()))), 1):
                    return Records([server], kind)
        return NoMembers.UNKNOWN

    def _service(
        self, labels: Labels, serving: Callable[[bytes, Labels], Records | NoMembers], kind: int
    ) -> Records | NoMembers:
        if not labels[-1].startswith(b"_"):  # no ring's name begins so
            return serving(labels[-1], labels[:-1])
        if len(labels) == 1:
            return NoMembers.PARENT
        if len(labels) > 2 or not labels[0].startswith(b"_"):
            return NoMembers.UNKNOWN
        ring, tag = labels[0][1:], labels[1][1:]
        found = serving(ring, () if tag == b"tcp" else (tag,))
        if isinstance(found, Records) and found.is_alias:
            # A resolver may ask for A first. It would follow the alias, and find no SRV there.
            return Records([], kind)
        return found

    def _serving(
        self,
        label: bytes,
        tag: Labels,
        kind: int,
        view: ListenerView,
        *,
        is_near: bool,
        may_build: bool,
    ) -> Records | NoMembers:
        if label not in self._rings:
            return NoMembers.UNKNOWN
        ring = self._ring(label, view)
        if records := ring.records.get((tag, is_near, kind)):
            return records
        if isinstance(members := ring.tagged(tag), NoMembers):
            return members
        if not may_build and ring.encoding_steps(view, ring.name):
            raise UnbuiltRingError(ring.name, ring.encoding_steps)
        if is_near:
            near = tuple(each for each in members if each.zone == self._zone)
            # While a ring fails open, the members of a zone that is really lost serve too.
            if ring.servers(each for each in near if each.state == "up"):
                members = near
        if sum(each.cached for each in self._rings.values()) > RECORDS_CACHED:
            for each in self._rings.values():
                each.forget()
        ring.cached += NAME_COST + len(members)
        records = ring.records[tag, is_near, kind] = Records(ring.servers(members), kind)
        return records

    def _ring(self, label: bytes, view: ListenerView) -> _Ring:
        ring = self._rings[label]
        ring.follow(view)
        return ring

    def _follow(self, state: MetadataState) -> None:
        if state.rings is self._specs:
            return
        self._specs = state.rings
        known = {ring.name: ring for ring in self._rings.values()}
        self._rings = {}
        for label, shown in rings_by_label(state.rings).items():
            name = "" if shown == DEFAULT else shown
            self._rings[label.encode()] = known.get(name) or _Ring(name, self._encode)
