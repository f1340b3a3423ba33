"""``client.txn``, and the functions that build its comparisons and operations."""

from __future__ import annotations

import inspect

import anyio
import msgspec
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.client import Client
from trex_paxos.core.metadata.commands import ConfigEntry, Done, Lease, Member, TxnDone
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.voters import OutcomeUnknown, Rejected, connect, connect_blocking, do, when

pytestmark = pytest.mark.anyio


class Raised(FakeCluster):
    """A cluster at feature level 2."""

    def __init__(self):
        super().__init__()
        self.machine = MetadataMachine(msgspec.structs.replace(EMPTY, level=2))


async def test_whoever_comes_first_leads_and_the_others_learn_who_it_is():
    async with Raised() as fake, connect(fake.config, folder(fake.config)) as client:

        async def stand(name):
            return await client.txn(
                compare=[when.config("leader", exists=False), when.members("node-", exists=False)],
                then=[
                    do.grant(10_000),
                    do.join(name, zone="a", lease=do.GRANTED),
                    do.put("leader", name),
                ],
                otherwise=[do.get("leader"), do.member("node-1"), do.members(), do.list("lead")],
            )

        won = await stand("node-1")
        slot = won.slot
        assert won == TxnDone(slot, True, (Done(slot),) * 3)
        assert await client.lease_info(slot) == Lease(10_000, slot)
        lost = await stand("node-2")
        entry = ConfigEntry("leader", "node-1", slot)
        member = Member("node-1", None, "a", 1, "up", {}, None, slot, slot, slot)
        assert won and not lost
        assert not lost.held and lost.results[:2] == (entry, member)
        assert lost.results[2].members == (member,) and lost.results[3].entries == (entry,)


async def test_every_part_does_what_its_name_says():
    async with Raised() as fake, connect(fake.config, folder(fake.config)) as client:
        for key in ("a/1", "a/2", "b"):
            await client.put(key, "v")
        lease = (await client.grant(1000)).slot
        result = await client.txn(
            compare=[
                when.configs("a/", exists=True, slot_max=lease),
                when.config("a/1", slot=2, value="v"),
                when.lease(lease),
                when.lease(99, alive=False),
                when.member("m", slot=0),
                when.members(start="a", end="z", exists=False),
            ],
            then=[
                do.join("m", address="h:1", attributes={"k": "v"}),
                do.update("m", weight=3, attributes={"k": "w"}, lease=lease),
                do.lease_info(lease),
                do.delete_all("a/", start="a/2"),
                do.delete("b"),
                do.list(limit=1),
                do.revoke(lease),
                do.member("m"),
                do.join("n"),
                do.leave("n"),
            ],
        )
        assert result.held
        assert result.results[2].id == lease and result.results[3].keys == 1
        assert [entry.key for entry in result.results[5].entries] == ["a/1"]
        assert result.results[7] is None, "it left with its lease"
        same = when.member("m", zone="", attributes={"k": None}, exists=True)
        assert not (await client.txn(compare=[same])).held


@pytest.mark.parametrize(
    "name", ["put", "delete", "get", "join", "update", "leave", "grant", "revoke", "member"]
)
def test_a_part_takes_what_the_method_takes(name):
    alone = dict(inspect.signature(getattr(Client, name)).parameters)
    for other in ("self", "deadline_s", "linearizable", "read", "at_least"):
        alone.pop(other, None)
    assert dict(inspect.signature(getattr(do, name)).parameters) == alone


async def test_a_rejected_operation_is_named():
    async with Raised() as fake, connect(fake.config, folder(fake.config)) as client:
        with pytest.raises(Rejected, match=r"then\[1\]: no such key") as caught:
            await client.txn(then=[do.put("a", "1"), do.delete("b")])
        assert caught.value.reason == "not_found"
        assert await client.get("a") is None


async def test_what_is_no_part_is_refused_before_it_is_sent():
    async with Raised() as fake, connect(fake.config, folder(fake.config)) as client:
        for parts, words in (
            ({"then": [when.config("a", exists=True)]}, r"then\[0\] must be made by .*\.do, not"),
            ({"compare": [when.lease(1), "x"]}, r"compare\[1\] must be made by .*\.when, not 'x'"),
            ({"otherwise": [None]}, r"otherwise\[0\] must be made by"),
            ({"then": [do.put("a", "1"), do.put("a", 5)]}, "value must be str, not 5"),
            ({"compare": [when.member("m", weight="1")]}, "weight must be .*int.*, not '1'"),
        ):
            with pytest.raises(TypeError, match=words):
                await client.txn(**parts)
        assert fake.seen == []


async def test_the_result_can_be_asked_for_later():
    async with Raised() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        fake.script = lambda _voter, _submit: Do.APPLY_MUTE
        with pytest.raises(OutcomeUnknown) as caught:
            await client.txn(then=[do.get("a")], deadline_s=0.3)
        fake.script = lambda _voter, _submit: Do.APPLY
        fake.cut(1)
        result = await client.resolve(caught.value)
        assert result.results[0].value == "1"


async def test_programs_with_threads_have_it_too():
    async with Raised() as fake:

        def work():
            with connect_blocking(fake.config, folder(fake.config)) as client:
                return client.txn(then=[do.put("a", "1"), do.get("a")])

        result = await anyio.to_thread.run_sync(work)
        assert result.results[1].value == "1"
