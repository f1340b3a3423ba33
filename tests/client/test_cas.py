"""Keys on a lease: reads report the lease, and ``cas`` and counters can keep it."""

from __future__ import annotations

import msgspec
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import ConfigCas, Done, encode_command
from trex_paxos.core.metadata.kv.commands import KvPut
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.voters import OutcomeUnknown, Rejected, connect, do, when

pytestmark = pytest.mark.anyio


@pytest.fixture
async def fake():
    async with FakeCluster() as cluster:
        cluster.machine = MetadataMachine(msgspec.structs.replace(EMPTY, level=LEVEL))
        yield cluster


@pytest.fixture
async def client(fake):
    async with connect(fake.config, folder(fake.config)) as opened:
        yield opened


@pytest.fixture
async def lease(client):
    return (await client.grant(60_000)).slot


async def rejection(call):
    with pytest.raises(Rejected) as caught:
        await call
    return caught.value.reason, caught.value.detail, caught.value.slot


@pytest.mark.parametrize("value", ["text", b"\xff"])
async def test_every_read_gives_the_entry_that_the_voter_has(fake, client, lease, value):
    for attached in (0, lease):
        key = f"k{attached}"
        for version in (1, 2):
            await client.put(key, value, lease=attached)
            got, listed = (await client.txn(then=[do.get(key), do.list(key)])).results
            stored = fake.machine.state.config[key]
            for entry in (await client.get(key), *await client.list(key), got, *listed.entries):
                assert (entry.lease, entry.version) == (attached, version)
                assert type(entry) is type(stored) and entry == stored


@pytest.mark.parametrize("value", ["text", b"\xff"])
async def test_cas_attaches_the_key_only_if_it_names_the_lease(fake, client, lease, value):
    for key in ("kept", "detached"):
        await client.cas(key, 0, "old", lease=lease)
    done = await client.cas("kept", (await client.get("kept")).slot, value, lease=lease)
    assert done == Done((await client.get("kept")).slot)
    slot = (await client.get("detached")).slot
    await client.cas("detached", slot, "new")
    assert fake.commands()[-1].command == encode_command(ConfigCas("detached", slot, "new"))
    await client.revoke(lease)
    assert [entry.key for entry in await client.list()] == ["detached"]


async def test_cas_with_a_lease_is_rejected_like_any_other(client, lease):
    await client.put("small", "x")
    await client.execute(KvPut(b"large", b"x" * (1 << 20)))
    for key in ("absent", "small", "large"):
        plain = await rejection(client.cas(key, 1, "new"))
        assert plain[0] == "cas_failed"
        assert await rejection(client.cas(key, 1, "new", lease=lease)) == plain
    no_lease = await rejection(client.put("k", "v", lease=999))
    assert await rejection(client.cas("k", 0, "v", lease=999)) == no_lease
    with pytest.raises(TypeError, match="expected_slot"):
        await client.cas("k", None, "v", lease=lease)
    await client.cas("small", (await client.get("small")).slot, None, lease=lease)
    assert await client.get("small") is None


async def test_resolve_raises_for_a_cas_that_lost_but_not_for_a_transaction(fake, client, lease):
    slot = (await client.put("k", "old")).slot
    fake.script = lambda _voter, _submit: Do.MUTE
    unknown = []
    for call in (
        client.cas("k", 1, "lost", lease=lease, deadline_s=0.05),
        client.txn(
            compare=[when.config("k", slot=1)],
            then=[do.put("k", "lost", lease=lease)],
            otherwise=[do.get("k")],
            deadline_s=0.05,
        ),
        client.cas("k", slot, "won", lease=lease, deadline_s=0.05),
    ):
        with pytest.raises(OutcomeUnknown) as caught:
            await call
        unknown.append(caught.value)
    with pytest.raises(OutcomeUnknown) as again:
        await client.resolve(unknown[0], deadline_s=0.01)
    fake.script = lambda _voter, _submit: Do.APPLY
    fake.cut(1)
    for error in (unknown[0], again.value):
        assert (await rejection(client.resolve(error)))[::2] == ("cas_failed", slot)
    assert not (await client.resolve(unknown[1])).held
    assert await client.resolve(unknown[2]) == Done((await client.get("k")).slot)


async def test_a_counter_keeps_its_lease(client, lease):
    await client.put("hits", "4", lease=lease)
    assert await client.counter("hits").add() == 5
    await client.revoke(lease)
    assert await client.get("hits") is None
