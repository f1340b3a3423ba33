"""Watches: when they are answered, and that those of disconnected clients are removed."""

from __future__ import annotations

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.client.driver import driver as driver_module
from trex_paxos.core.wire.messages import Await
from trex_paxos.voters import connect, do
from trex_paxos.voters.server import voter
from trex_paxos.voters.server import watches as awaits_module
from trex_paxos.voters.server.watches import Watches

pytestmark = pytest.mark.anyio
HAPPENS_S = 30
"""A test that waits longer fails, before its own time is over."""


@pytest.fixture
async def here(tmp_path, monkeypatch):
    monkeypatch.setattr(voter.ArchiveChild, "run", no_archive)
    with some_cluster() as cluster:
        async with Here(cluster, tmp_path) as voters:
            await voters.start()
            yield voters


async def reaches(here, holds):
    """Wait until ``holds()``."""
    with anyio.fail_after(HAPPENS_S):
        await here.until(holds)


def client_of(here, **options):
    return connect(here.cluster, folder(here.cluster), deadline_s=SOON_S, **options)


def waiting(here):
    """How many wait at the leader."""
    leader = here.leading()
    return -1 if leader is None else len(leader._leadership.awaits)


async def test_a_change_answers_whoever_waits_for_that_row_and_nobody_else(here):
    versions = {}
    async with client_of(here) as client, anyio.create_task_group() as group:
        first = (await client.put("a", "1")).slot

        async def wait(key, slot):
            versions[key] = await client.wait_changed(key, slot)

        group.start_soon(wait, "a", first)
        group.start_soon(wait, "b", 0)
        await reaches(here, lambda: waiting(here) == 2)
        await client.put("other", "1")
        assert waiting(here) == 2
        second = (await client.put("a", "2")).slot
        await reaches(here, lambda: waiting(here) == 1)
        assert await client.wait_changed("a", first) == second, "at once if it differs already"
        assert (await client.delete("a")).slot and await client.wait_changed("a", second) == 0
        created = (await client.put("b", "1")).slot
        group.cancel_scope.shield = True
        await reaches(here, lambda: len(versions) == 2)
        assert versions == {"a": second, "b": created}


async def test_a_large_deletion_answers_only_those_whose_rows_it_changed(here, monkeypatch):
    monkeypatch.setattr("trex_paxos.voters.server.replica.TXN_ROWS_MAX", 1)
    versions = {}
    async with client_of(here) as client, anyio.create_task_group() as group:
        slot = (await client.txn(then=[do.put(key, "") for key in ("a", "k1", "k2")])).slot

        async def wait(key):
            versions[key] = await client.wait_changed(key, slot)

        group.start_soon(wait, "a")
        group.start_soon(wait, "k1")
        await reaches(here, lambda: waiting(here) == 2)
        await client.txn(then=[do.delete_all("k")])
        await reaches(here, lambda: versions)
        later = (await client.put("a", "")).slot
    assert versions == {"k1": 0, "a": later}


async def test_who_waits_asks_the_next_leader(here, monkeypatch):
    monkeypatch.setattr(driver_module, "LOOK_S", 1000)  # it is told, and need not ask
    async with client_of(here) as client, anyio.create_task_group() as group:
        await client.put("a", "1")
        found = []

        async def wait():
            found.append(await client.wait_changed("b", 0))

        group.start_soon(wait)
        await reaches(here, lambda: waiting(here) == 1)
        old = await here.leader()
        await client.hand_over()
        await reaches(here, lambda: here.leading() not in (None, old) and waiting(here) == 1)
        await here.stop(here.leading().config.voter)
        await reaches(here, lambda: waiting(here) == 1)
        created = (await client.put("b", "1")).slot
        await reaches(here, lambda: bool(found))
        assert found == [created]


async def test_nothing_is_left_of_who_gives_up_or_goes_away(here):
    async with client_of(here) as client:
        async with client_of(here) as other, anyio.create_task_group() as group:
            await client.put("a", "1")
            for key in "bcd":
                group.start_soon(other.wait_changed, key, 0)
            group.start_soon(client.wait_changed, "b", 0)
            await reaches(here, lambda: waiting(here) == 4)
            assert await other.wait_changed("e", 0, deadline_s=0.2) == 0, "nothing changed"
            await reaches(here, lambda: waiting(here) == 4)
            group.cancel_scope.cancel()
        await reaches(here, lambda: waiting(here) == 0)
        async with anyio.create_task_group() as group:
            async with client_of(here) as other:

                async def wait():
                    with pytest.raises(Exception, match="closed"):
                        await other.wait_changed("b", 0, deadline_s=SOON_S)

                group.start_soon(wait)
                await reaches(here, lambda: waiting(here) == 1)
            await reaches(here, lambda: waiting(here) == 0)


async def test_many_that_wait_leave_room_for_other_requests(here):
    async with client_of(here, in_flight_max=2) as client, anyio.create_task_group() as group:
        await client.put("a", "1")
        for number in range(10):
            group.start_soon(client.wait_changed, f"b{number}", 0)
        await reaches(here, lambda: waiting(here) == 10)
        assert (await client.get("a")).value == "1"
        group.cancel_scope.cancel()


def test_the_leader_bounds_how_many_wait(monkeypatch):
    monkeypatch.setattr(awaits_module, "AWAITS_MAX", 3)
    monkeypatch.setattr(awaits_module, "AWAITS_OF_CALLER_MAX", 2)
    awaits = Watches()
    first, second, third = (Await(number, "config", "a", 0) for number in (1, 2, 3))
    awaits.add("x", first)
    awaits.add("x", first)
    assert not awaits.is_full("x")
    awaits.add("x", second)
    assert awaits.is_full("x") and not awaits.is_full("y")
    awaits.add("y", third)
    assert awaits.is_full("y") and len(awaits) == 3
    awaits.gone("x")
    assert awaits.all() == [("y", third)]
    awaits.changed([("config", "b"), ("member", "a")])
    assert list(awaits.take_woken()) == []
    awaits.changed([("config", "a")])
    assert list(awaits.take_woken()) == [("y", third)]
    assert not awaits and not awaits._rows and not awaits._callers
