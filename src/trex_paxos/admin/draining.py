"""Checks whether ``trex members drain`` would leave a ring without enough working members.

A drain *harms* a ring if it takes out the ring's last member that is up, or makes the ring fail
open (route to unhealthy members too). By default, the command drains the members and then reports
any harm. With ``--fail-on-warning``, it uses a transaction that drains them only if no ring is
harmed. The dashboard always does that.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from trex_paxos.client import Client, do, when
from trex_paxos.client.marked import keeping_marks
from trex_paxos.client.plans.view import specs_of
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import Serving, is_suspect, serving_among
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.request_errors import TrexError, Unauthorized

SPARE_WITNESSES: Final = 3
"""A guarded drain compares this many more members than it needs, in case others fail between its
read and its write. If it compared all, many drains at once would keep making each other retry."""


class Harm(NamedTuple):
    """The rings that a drain harms, in words; "" if there are none."""

    emptied: str = ""
    """The rings that lose their last member that was up."""
    opened: str = ""
    """The rings that begin to fail open."""


class HarmError(Exception):
    """A drain was not made, because it would do harm. The message says which."""

    def __init__(self, harm: Harm) -> None:
        what = f"make {harm.opened} fail open, so that silent or failing members get requests again"
        if harm.emptied:
            what = f"take out the last member that is up in {harm.emptied}"
        super().__init__(f"The drain would {what}. Nothing was changed")


class Drain:
    """The drain of the members ``ids``. Call :meth:`look` before they are drained one by one, or
    let :meth:`unless_harmful` drain them. Afterwards, call :meth:`result`."""

    def __init__(self, client: Client, ids: Iterable[str]) -> None:
        self._client = client
        self._ids = dict.fromkeys(ids)
        self._found: dict[str, Member] = {}
        """The members as they were before the drain."""
        self._were_open: set[str] = set()
        """The rings that failed open before the drain."""
        self._losing: list[str] = []
        """The rings that lose a member that is up."""
        self.was_serving = False
        """True if one of the members got requests then, or may have."""

    async def look(self) -> None:
        """Read the members. This needs no right that the drain itself does not need."""
        try:
            await self._read()
        except Unauthorized:
            self.was_serving = True

    async def result(self) -> tuple[Harm, str]:
        """The harm to the rings that still have a member to serve requests, and in words the rings
        that have none. A proxy may keep sending the latter's requests to a drained member.

        This reads after the drain, so that of two concurrent drains, at least one notices.
        """
        # A repeated drain must fail as the first one did, or a script's retry would succeed.
        maybe_listed = [
            each
            for each in self._found.values()
            if each.state in ("up", "draining") or is_suspect(each)
        ]
        with suppress(TrexError):  # the drain has succeeded, even if this read fails
            staying = self._staying(await self._rings_of(maybe_listed))
            served = {name: ring for name, ring in staying.items() if ring.members}
            harm = self._harm({name: served[name] for name in self._losing if name in served})
            return harm, _named(name for name in staying if name not in served)
        return Harm(), ""

    async def unless_harmful(self) -> int:
        """Drain all in one transaction, and return its slot. Raises :class:`HarmError`."""
        ends_s = time.monotonic() + self._client.driver.deadline_s
        while True:  # until the deadline, at which the transaction raises
            staying = self._staying(await self._read())
            if any(harm := self._harm(staying)):
                raise HarmError(harm)
            # Enough other members of each ring must still be up when the drain is applied. So two
            # drains at once cannot each rely on the other's member.
            compare = [
                when.member(each.id, state="up")
                for ring in staying.values()
                for each in _witnesses(ring)
            ]
            updates = []
            for member in self._ids:
                found, update = self._found.get(member), do.update(member, state="draining")
                compare.append(when.member(member, slot=found.updated_slot if found else 0))
                updates.append((keeping_marks(found, update) if found else None) or update)
            left_s = ends_s - time.monotonic()
            done = await self._client.txn(compare=compare, then=updates, deadline_s=left_s)
            if done.held:
                return done.slot

    @property
    def _were_up(self) -> list[Member]:
        return [each for each in self._found.values() if each.state == "up"]

    async def _read(self) -> dict[str, list[Member]]:
        """Read the members, and return the rings that lose one that is up."""
        rows = [await self._client.member(each) for each in self._ids]
        self._found = {each.id: each for each in rows if each}
        # Whether a suspect member serves depends on the rest of its ring.
        suspects = [each for each in self._found.values() if is_suspect(each)]
        try:
            rings = await self._rings_of([*self._were_up, *suspects])
        except Unauthorized:
            if self._were_up:
                raise
            self.was_serving = True
            return {}  # to drain suspect members harms no ring
        before = {name: serving_among(ring) for name, ring in rings.items()}
        self._were_open = {name for name, ring in before.items() if ring.ignores_health}
        serving = (each for ring in before.values() for each in ring.members)
        self.was_serving = bool(self._were_up) or any(each.id in self._ids for each in serving)
        self._losing = [
            name for name, ring in before.items() if any(each.id in self._ids for each in ring.up)
        ]
        return {name: rings[name] for name in self._losing}

    def _staying(self, rings: dict[str, list[Member]]) -> dict[str, Serving]:
        """``rings`` without the drained members."""
        return {
            name: serving_among(each for each in ring if each.id not in self._ids)
            for name, ring in rings.items()
        }

    def _harm(self, staying: dict[str, Serving]) -> Harm:
        now_open = (name for name, ring in staying.items() if ring.ignores_health)
        return Harm(
            emptied=_named(name for name, ring in staying.items() if not ring.up),
            opened=_named(name for name in now_open if name not in self._were_open),
        )

    async def _rings_of(self, members: Collection[Member]) -> dict[str, list[Member]]:
        if not members:
            return {}
        specs = specs_of(await self._client.rings.list())
        names = sorted({ring_name_of(specs, each.id) for each in members})
        return {name: list(await self._client.members(ring=name)) for name in names}


def _witnesses(ring: Serving) -> tuple[Member, ...]:
    """Members that are up, and keep ``ring`` from failing open for as long as they all are. They
    are the last ones, because a script usually drains the first ones first."""
    needed = len(ring.suspect) // 2 + 1
    return ring.up[-(needed + SPARE_WITNESSES) :]


def _named(rings: Iterable[str]) -> str:
    return " and ".join(f"the ring {name}" if name else "the default ring" for name in rings)
