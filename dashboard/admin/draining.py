"""What ``trex members drain`` takes from each ring, and a drain that leaves a member up in each."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from contextlib import suppress

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import is_suspect, serving_among
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.request_errors import TrexError, Unauthorized
from trex_paxos.voters import do, when
from trex_paxos.voters.client import Client
from trex_paxos.voters.client.marked import keeping_marks
from trex_paxos.voters.client.plans.view import specs_of


class LastMemberError(Exception):
    """A drain was not made, because it would leave a ring without a member that is up."""


class Drain:
    """The drain of the members ``ids``. Call :meth:`look` before they are drained one by one, and
    :meth:`emptied` afterwards. Or let :meth:`unless_last` do all."""

    def __init__(self, client: Client, ids: Iterable[str]) -> None:
        self._client = client
        self._ids = dict.fromkeys(ids)
        self._found: dict[str, Member] = {}
        """The members as they were before the drain."""
        self.was_serving = False
        """True if one of them got requests then, or may have."""

    async def look(self) -> None:
        """Read the members. This needs no right that the drain itself does not need."""
        try:
            rows = [await self._client.member(each) for each in self._ids]
            self._found = {each.id: each for each in rows if each}
            # Whether a suspect member serves depends on the rest of its ring.
            rings = await self._rings_of([each for each in rows if each and is_suspect(each)])
        except Unauthorized:
            self.was_serving = True
            return
        serving = (each for ring in rings.values() for each in serving_among(ring).members)
        self.was_serving = bool(self._were_up) or any(each.id in self._ids for each in serving)

    async def emptied(self) -> str:
        """Names the rings that have lost their last member that was up; "" if there is none. This
        reads after the drain, so that of two drains at once, at least one notices."""
        with suppress(TrexError):  # the drain has succeeded, even if this read fails
            return _name_empty(await self._staying_up())
        return ""

    async def unless_last(self) -> int:
        """Drain all in one transaction, and return its slot. Raises :class:`LastMemberError`."""
        ends_s = time.monotonic() + self._client.driver.deadline_s
        while True:  # until the deadline, at which the transaction raises
            await self.look()
            staying = await self._staying_up()
            if empty := _name_empty(staying):
                raise LastMemberError(empty)
            # One other member of each ring must still be up when the drain is applied. So two
            # drains at once cannot each rely on the other's member.
            compare = [when.member(others[0], state="up") for others in staying.values()]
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

    async def _staying_up(self) -> dict[str, list[str]]:
        """For each ring that loses a member that was up, the ids of the others that are up."""
        return {
            name: [each.id for each in ring if each.state == "up" and each.id not in self._ids]
            for name, ring in (await self._rings_of(self._were_up)).items()
        }

    async def _rings_of(self, members: Collection[Member]) -> dict[str, list[Member]]:
        if not members:
            return {}
        specs = specs_of(await self._client.rings.list())
        names = sorted({ring_name_of(specs, each.id) for each in members})
        return {name: list(await self._client.members(ring=name)) for name in names}


def _name_empty(staying: dict[str, list[str]]) -> str:
    names = [name for name, others in staying.items() if not others]
    return " and ".join(f"the ring {name}" if name else "the default ring" for name in names)
