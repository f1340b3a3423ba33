"""Plans on a real cluster: a store's nodes join, leave and move concurrently, and the processes
that run the plans die."""

from __future__ import annotations

import random

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.core.metadata.rings.ring import EMPTY_RING, TOKEN_MAX, derived_tokens
from trex_paxos.listeners import SlotChanges, open_listener
from trex_paxos.voters import Rejected, connect

pytestmark = pytest.mark.anyio
NAMES = [f"n{number}" for number in range(7)]
WEIGHT_MAX = 2
ENDS = sorted(
    {token for name in NAMES for token in derived_tokens(name, WEIGHT_MAX * 8)} | {TOKEN_MAX}
)
"""Of all ranges that there can be."""
ROUNDS = 4


class Store:
    """The nodes of the store, and what each holds."""

    def __init__(self, here, client):
        self.here = here
        self.client = client
        self.log = {(name, end): [(0, False)] for name in NAMES for end in ENDS}
        """Since which slot a node has a range, or not any more."""

    def note(self, name, end, has):
        """From the next slot on it is so."""
        if self.log[name, end][-1][1] != has:
            newest = max(voter.state.fixed for voter in self.here.running.values())
            self.log[name, end].append((newest + 1, has))

    def has(self, name, end, slot=1 << 62):
        return next(has for since, has in reversed(self.log[name, end]) if since <= slot)

    def listening(self, name):
        return open_listener(self.here.cluster, folder(self.here.cluster, "listener"), name=name)

    async def node(self, name, *, task_status):
        async with self.listening(name) as listener, anyio.create_task_group() as group:
            group.start_soon(self.tidy, name, listener)
            task_status.started()
            async for plan in listener.fetches():
                for move in plan.fetches(name):
                    for end in ENDS:
                        if move.start <= end <= move.end:
                            assert not move.before or any(self.has(n, end) for n in move.before)
                            self.note(name, end, True)
                await self.client.plans.fetched(plan, name)

    async def tidy(self, name, listener):
        """Delete what is no longer written here, once nobody reads it here."""

        def useless():
            moves = [move for plan in listener.plans for move in plan.moves if name in move.after]
            return {
                end
                for end in ENDS
                if self.has(name, end)
                and name not in listener.ring.replicas_at(end)
                and not any(move.start <= end <= move.end for move in moves)
            }

        async for _ in listener.changes(kind="member"):
            if gone := useless():
                await self.client.wait_applied(listener.applied)
                for end in gone & useless():
                    self.note(name, end, False)

    async def change(self, chance):
        """Somebody begins a change and goes on with it, or with another, and may die at it."""
        plans = self.client.plans
        name = chance.choice(NAMES)
        with anyio.move_on_after(chance.choice((0.1, 1, SOON_S))):
            try:
                if await self.client.member(name) is None:
                    await plans.join(name, zone=chance.choice("ab"))
                elif chance.random() < 0.5:
                    await plans.leave(name)
                else:
                    await plans.move(name, weight=chance.randint(1, WEIGHT_MAX))
            except Rejected:
                pass  # somebody else is at it
            await self.go_on(chance)

    async def go_on(self, chance):
        """Take one of the plans to its end, or cancel it."""
        plans = self.client.plans
        for plan in chance.sample(begun := await plans.list(), len(begun))[:1]:
            try:
                await (plans.cancel if chance.random() < 0.1 else plans.run)(plan.member)
            except Rejected:
                return  # somebody was faster

    async def check(self, slot):
        """After each slot, all owners of a range had it before."""
        ring, several = EMPTY_RING, 0
        async with self.listening("watch") as listener:
            async for changes in listener.changes(since=0, progress=True):
                if isinstance(changes, SlotChanges):
                    after = ring.with_changes(changes.changes)
                    for end in ENDS if after is not ring else ():
                        for name in after.replicas_at(end):
                            assert self.has(name, end, changes.slot), (changes.slot, name, end)
                    several += after is not ring and after.members >= 3
                    ring = after
                elif changes.slot >= slot:
                    return several
        raise AssertionError("it was closed")


async def test_all_owners_have_their_data_while_nodes_come_and_go(tmp_path):
    chance = random.Random(1)
    with some_cluster() as cluster:
        async with (
            Here(cluster, tmp_path) as here,
            connect(cluster, folder(cluster), deadline_s=SOON_S) as client,
            anyio.create_task_group() as group,
        ):
            await here.start()
            store = Store(here, client)
            for name in NAMES:
                await group.start(store.node, name)
            for name in NAMES[:4]:
                await client.plans.join(name, zone=chance.choice("ab"))
                await client.plans.run(name)
            for _ in range(ROUNDS):
                async with anyio.create_task_group() as operators:
                    for _ in range(3):
                        operators.start_soon(store.change, chance)
                await client.hand_over()
            while await client.plans.list():
                await store.go_on(chance)
            assert await store.check((await client.put("the", "end")).slot) > ROUNDS
            group.cancel_scope.cancel()
