"""A member of the demo on a busy machine."""

import anyio
import pytest

from tests.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.dashboard.demo import member
from trex_paxos.voters import connect


@pytest.mark.anyio
async def test_a_member_whose_lease_lapses_before_it_has_joined_takes_another(monkeypatch):
    stop, leases, join = anyio.Event(), [], member.join

    async def join_late(client, name, lease):
        if not leases:
            await client.revoke(lease)
        leases.append(lease)
        return await join(client, name, lease)

    monkeypatch.setattr(member, "join", join_late)
    monkeypatch.setattr(member, "report", lambda *_, **__: stop.set())
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await member.be_member(client, "member-1", 600_000, stop)
    assert len(set(leases)) == 2
