"""A client with a limit on reading, at a real voter. tests/core/test_reading.py has each rule."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import anyio
import msgspec
import pytest

from tests.helpers.credentials import folder, issue
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import ClaimPut, ConfigRange, ConfigRangeCompare
from trex_paxos.core.metadata.kv.commands import KvCompare, KvTxn
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.messages import Levels, ListenerLevel, Query
from trex_paxos.voters import TrexError, Unauthorized, connect, do
from trex_paxos.voters.server import voter
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.sliced.ring_reads import RingReads

pytestmark = pytest.mark.anyio
BILLING = Grant("billing", "writer", ("billing/",), ("shared/",))
NAMES = ("a", "billing/a", "billing/b", "secrets/db", "shared/a", "z")
OURS = ["billing/a", "billing/b", "shared/a"]
LONG_MS = 600_000


@pytest.fixture
async def here(tmp_path, monkeypatch):
    monkeypatch.setattr(voter.ArchiveChild, "run", no_archive)
    with some_cluster(1) as cluster:
        async with Here(cluster, tmp_path) as voters:
            await voters.start()
            yield voters


def client_of(here, grant=None):
    papers = folder(here.cluster) if grant is None else issue(here.cluster, grant)
    return connect(here.cluster, papers, deadline_s=SOON_S)


async def fill(admin) -> None:
    lease = (await admin.grant(LONG_MS)).slot
    for name in NAMES:
        await admin.txn(then=[do.put(name, "value"), commands.MemberJoin(name)])
        await admin.execute(ClaimPut("lock", name, lease))


async def test_lists_and_ranges_are_cut_and_names_outside_are_refused(here, monkeypatch):
    monkeypatch.setattr(commands, "PAGE_ROWS_MAX", 2)
    async with client_of(here) as admin, client_of(here, BILLING) as billing:
        await fill(admin)
        for read in ("linearizable", "local"):
            assert [each.key for each in await billing.list(read=read)] == OURS
            assert [each.id for each in await billing.members(read=read)] == OURS
        assert [each.name for each in await billing.locks()] == OURS
        without_slot = commands.encode_question(commands.ConfigList(limit=2))  # as from 0.13.0
        page = commands.decode_reply((await billing.driver.query(without_slot)).body)
        assert [each.key for each in page.entries] == OURS[:2]
        done = await billing.txn(
            compare=[ConfigRangeCompare("secrets/", "shared/a", False)], then=[ConfigRange("c", "")]
        )
        assert done.held, "no key of secrets/ shows"
        assert [each.key for each in done.results[0].entries] == ["shared/a"]

        before = done.slot
        for name in ("secrets/db", "secrets/absent"):
            for call in (
                billing.get(name),
                billing.member(name, read="local"),
                billing.wait_changed(name, 0),
                billing.owner(name),
                billing.txn(otherwise=[do.get(name)]),
                billing.txn(compare=[ConfigRangeCompare(name, "secrets0", False)]),
                billing.execute(KvTxn((KvCompare(name.encode(), b"", "value", ">"),))),
            ):
                with pytest.raises(Unauthorized, match="may only read what begins with"):
                    await call
        with pytest.raises(Unauthorized, match="may only change"):
            await billing.cas("shared/a", 0, "mine")
        assert here.running[1].replica.machine.state.slot == before, "nothing was proposed"
        assert (await billing.put("billing/c", "it goes on")).slot > before


async def test_the_claims_and_the_listeners_of_others_do_not_show(here, monkeypatch):
    listeners = tuple(ListenerLevel(name, 4, "", 0) for name in NAMES)
    async with client_of(here) as admin, client_of(here, BILLING) as billing:
        await fill(admin)
        (claim,) = await admin.locks("secrets/")
        assert await billing.driver.changed("claim", str(claim.id), -1, SOON_S) == 0
        assert await admin.driver.changed("claim", str(claim.id), -1, SOON_S) == claim.token
        assert (await admin.status(1)).used and not (await billing.status(1)).used
        view = LevelRaiser.view
        monkeypatch.setattr(
            LevelRaiser, "view", lambda it: msgspec.structs.replace(view(it), listeners=listeners)
        )
        levels: Levels = await billing.driver.levels(1, SOON_S)
        assert [each.name for each in levels.listeners] == OURS


async def test_locks_and_recipes_work_within_the_limit(here):
    async with client_of(here) as admin, client_of(here, BILLING) as billing:
        assert await billing.counter("billing/n").add(2) == 2

        async def wait_for_it() -> None:
            async with billing.lock("billing/lock", ttl_ms=LONG_MS) as lock:
                assert lock.token > first.token
            await billing.barrier("billing/lock").wait()

        held = admin.lock("billing/lock", ttl_ms=LONG_MS)
        async with anyio.create_task_group() as group, held as first:
            group.start_soon(wait_for_it)
            await here.until(lambda: len(here.running[1].replica.machine.state.claims.rows) > 1)
        with pytest.raises(Unauthorized, match="the barrier 'secrets/db'"):
            await billing.barrier("secrets/db").wait()
        slot = (await admin.put("shared/a", "1")).slot
        assert await billing.wait_changed("shared/a", 0) == slot


async def test_a_member_joins_its_own_ring_and_sees_no_other(here):
    async with client_of(here) as admin, client_of(here, BILLING) as billing:
        for name in ("billing", "secrets"):
            await admin.rings.create(name, prefix=f"{name}/")
        await admin.join("secrets/1")
        async with billing.registered("billing/1", ttl_ms=LONG_MS):
            assert (await billing.owner("key", ring="billing")).replicas == ("billing/1",)
            assert [each.name for each in await billing.rings.list()] == ["billing"]
            for name in ("secrets", "absent"):
                with pytest.raises(TrexError, match=f"ring named '{name}'") as refused:
                    await billing.owner("key", ring=name)
                assert refused.type is Unauthorized
        assert not await admin.members(ring="billing")
        with pytest.raises(Unauthorized, match="'ring-plans/billing/', which a plan needs"):
            await billing.plans.join("billing/2")


def test_a_ring_that_is_replaced_while_a_question_waits_is_not_shown():
    replica, replies = Replica(MetadataMachine(), bytes(32)), []
    slots = itertools.count(1)

    def apply(*some) -> None:
        for command in some:
            replica.machine.apply(next(slots), commands.encode_command(command))

    apply(commands.LevelRaise(5), commands.ConfigPut("ring/r/prefix", "billing/"))
    reads = RingReads(replica, pytest.fail)
    caller = SimpleNamespace(holder=SimpleNamespace(grant=BILLING), reply=replies.append)
    assert reads.take(
        caller, Query(1, commands.encode_question(commands.NamedOwner("r", "k")), True)
    )
    apply(commands.ConfigDelete("ring/r/prefix"), commands.ConfigPut("ring/r/prefix", "secrets/"))
    apply(commands.MemberJoin("secrets/1"))
    reads.answer(lambda: False)
    assert [commands.decode_reply(each.body) for each in replies] == [None]


async def test_certificates_without_a_limit_on_reading_read_everything(here):
    async with client_of(here) as admin:
        await fill(admin)
    for grant in (Grant("old", "writer", ("billing/",)), Grant("eyes", "reader")):
        async with client_of(here, grant) as client:
            assert tuple(each.key for each in await client.list()) == NAMES
            assert (await client.owner("key")).replicas
