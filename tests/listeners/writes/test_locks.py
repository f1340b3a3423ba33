"""Locks and elections over HTTP."""

from __future__ import annotations

import asyncio

import pytest

from tests.helpers.waiting import until_async
from tests.listeners.writes.answers import FORBIDDEN, INVALID
from tests.listeners.writes.served import holding, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import ClaimPut
from trex_paxos.listeners.listener import DeadlineError
from trex_paxos.runtime.http import auth

pytestmark = pytest.mark.anyio
WAITING, NO_LEASE, IN_USE = (423, "waiting"), (404, "lease_not_found"), (409, "lease_in_use")


async def queued(web, name, count):
    def ids():
        queue = web.listener.state.claims.queues.get(("lock", name))
        return len(queue.ids) if queue else 0

    await until_async(lambda: ids() == count)


async def test_http_and_python_share_one_queue_and_one_sequence_of_tokens(web, client):
    first, last = await web.grant(), await web.grant()
    held = (await web.put(f"locks/a%2Fb?lease={first}")).json
    assert held["valid_ms"] == 3_000_000, "a sixth of the lease's time is the margin"

    async def in_python():
        async with client.lock("a/b") as lock:
            assert (await web.put(f"locks/a/b?lease={last}")).error == WAITING
            return lock.token

    second = asyncio.create_task(in_python())
    await queued(web, "a/b", 2)
    third = asyncio.create_task(web.put(f"locks/a/b?lease={last}&block=true"))
    await queued(web, "a/b", 3)
    holder, _, waiter = await client.locks("a/b")
    assert (holder.token, holder.lease, waiter.lease) == (held["token"], first, last)
    assert holder.value == f"http@127.0.0.1 through {web.listener.name}"
    await web.delete(f"leases/{first}")
    assert held["token"] < await second < (await third).json["token"]
    assert (await web.put(f"locks/a/b?lease={first}")).error == NO_LEASE


async def test_a_repeat_at_a_listener_that_is_behind_is_the_same_acquisition(
    cluster, web, client, tmp_path
):
    async with serving(cluster, tmp_path) as other:
        path = f"locks/repeated?lease={await web.grant()}"
        answers = [(await each.put(path)).json for each in (web, other, web)]
    (claim,) = await client.locks("repeated")
    assert [each["token"] for each in answers] == [claim.token] * 3


async def test_of_two_attempts_that_crossed_the_older_counts(web, client):
    lease = await web.grant()
    older = await client.execute(ClaimPut("lock", "crossed", lease))
    await client.execute(ClaimPut("lock", "crossed", lease))
    await queued(web, "crossed", 2)
    assert (await web.put(f"locks/crossed?lease={lease}")).json["token"] == older.token
    assert [each.id for each in await client.locks("crossed")] == [older.slot]


async def test_a_waiter_hears_that_its_lease_has_ended(web):
    await web.put(f"locks/ends?lease={await web.grant()}")
    lease = await web.grant()
    waits = asyncio.create_task(web.put(f"locks/ends?lease={lease}&block=true"))
    await queued(web, "ends", 2)
    await web.delete(f"leases/{lease}")
    assert (await waits).error == NO_LEASE


async def test_a_stalled_listener_renews_only_a_holder_and_only_by_the_leader(
    web, client, monkeypatch
):
    holder, waiter = await web.grant(), await web.grant()
    for lease in (holder, waiter):
        await web.put(f"locks/stalled?lease={lease}")
    renewed = []

    async def barrier(*_):
        raise DeadlineError("stalled")

    async def renew(_driver, leases, _deadline_s):
        renewed.extend(leases)
        return ()  # the leader knows that the lease has ended

    monkeypatch.setattr(web.listener, "barrier", barrier)
    monkeypatch.setattr(type(client.driver), "renew", renew)
    assert (await web.put(f"locks/stalled?lease={waiter}")).error == (503, "behind")
    assert (await web.put(f"locks/stalled?lease={holder}")).error == NO_LEASE
    assert renewed == [holder]


async def test_observers_follow_the_leader_of_an_election(web, client):
    first, second = await web.grant(), await web.grant()
    assert (await web.get("elections/e")).json["holders"] == []
    won = await web.put(f"elections/e?lease={first}", {"value": "one:80"})
    assert (await web.put(f"elections/e?lease={second}", {"value": "two:80"})).error == WAITING
    assert (await web.put(f"locks/e?lease={await web.grant()}")).status == 200
    seen = (await web.get("elections/e")).json
    (leader,) = seen["holders"]
    assert (leader["value"], leader["token"]) == ("one:80", won.json["token"])
    changed = asyncio.create_task(web.get(f"elections/e?after={seen['as_of']}&wait=10m"))
    await client.revoke(first)
    assert [each["value"] for each in (await changed).json["holders"]] == ["two:80"]
    other = await web.put(f"elections/e?lease={second}", {"value": "three:80"})
    assert other.error == INVALID and other.json["message"].startswith("value")


@pytest.mark.parametrize("use", ["locks/other", "elections/used", "config/k", "members/m"])
async def test_a_lease_that_has_another_use_gets_no_lock(web, client, use):
    lease = await web.grant()
    assert (await web.put(f"{use}?lease={lease}")).status == 200
    assert (await web.put(f"locks/used?lease={lease}")).error == IN_USE
    assert not await client.locks("used")


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("bad", b"", "lease"),
        ("bad?lease=0", b"", "lease"),
        ("?lease={}", b"", "name"),
        ("b" * 1025 + "?lease={}", b"", "name"),
        ("bad?lease={}&block=maybe", b"", "block"),
        ("bad?lease={}&shared=true", b"", "shared"),
        ("bad?lease={}", {"value": 1}, "value"),
        ("bad?lease={}", {"value": "v" * 20_000}, "value"),
        ("bad?lease={}", {"permits": 2}, "permits"),
        ("bad?lease={}", b"{", "body"),
    ],
    ids=lambda each: str(each)[:30],
)
async def test_bad_input_names_its_field_and_changes_nothing(web, client, path, body, field):
    answer = await web.put("locks/" + path.format(await web.grant()), body)
    assert answer.error == INVALID and field in answer.json["message"]
    assert not await client.locks("b")


async def test_a_lease_that_is_too_short_to_renew_is_rejected(cluster, tmp_path, client):
    async with serving(cluster, tmp_path, drift_ms=2_400_000) as web:
        for path in ("locks/short", "registrations/short"):
            answer = await web.put(f"{path}?lease={await web.grant()}")
            assert answer.error == INVALID and "longer than 3600000 ms" in answer.json["message"]
        lease = (await client.grant(3_600_001)).slot
        assert (await web.put(f"locks/short?lease={lease}")).json["valid_ms"] == 1_200_001


async def test_a_repeat_needs_the_permissions_of_the_first_request(cluster, tmp_path):
    async with serving(cluster, tmp_path, tls=True) as secure:
        app = holding(cluster, secure, Grant("app", "writer", ("app/",), ("pub/",)))
        other = holding(cluster, secure, Grant("other", "writer", ("other/",), ("app/",)))
        reader = holding(cluster, secure, Grant("reader", "reader", (), ("pub/",)))
        locked, registered = await app.grant(), await app.grant()
        for path, body in (
            (f"locks/app/l?lease={locked}", b""),
            (f"registrations/app/m?lease={registered}", b""),
            (f"health/app/m?lease={registered}", {"status": "passing"}),
        ):
            assert (await app.put(path, body)).status == 200
            for caller in (other, reader):
                assert (await caller.put(path, body)).error == FORBIDDEN
        assert (await other.get("locks/app/l")).json["holders"]
        assert (await reader.get("locks/app/l")).error == FORBIDDEN
        assert (await app.delete(f"leases/{locked}")).status == 200


async def test_waiters_cannot_use_up_the_requests_of_holders(web, monkeypatch):
    holder, waiter, late = await web.grant(), await web.grant(), await web.grant()
    await web.put(f"locks/full?lease={holder}")
    monkeypatch.setattr(auth, "REQUESTS_MAX", 1)
    waits = asyncio.create_task(web.put(f"locks/full?lease={waiter}&block=true"))
    await queued(web, "full", 2)
    for query in ("", "&block=false"):  # a generated client sends the default
        assert (await web.put(f"locks/full?lease={holder}{query}")).status == 200
    assert (await web.put(f"locks/full?lease={late}&block=1")).error == (503, "busy")
    await web.delete(f"leases/{holder}")
    assert (await waits).status == 200


@pytest.mark.parametrize("kind", ["lock", "election"])
@pytest.mark.parametrize(("limit", "status"), [("REQUESTS_MAX", 503), ("CLIENT_REQUESTS_MAX", 429)])
async def test_a_request_without_a_place_queues_renews_and_gets_its_turn(
    cluster, tmp_path, client, monkeypatch, kind, limit, status
):
    async with serving(cluster, tmp_path, tls=True) as secure:
        web = holding(cluster, secure, Grant("app", "writer"))
        holder, last, placed = await web.grant(), await web.grant(), await web.grant()
        await web.put(f"locks/{kind}{status}-other?lease={await web.grant()}")
        monkeypatch.setattr(auth, limit, 1)
        waits = asyncio.create_task(
            web.put(f"locks/{kind}{status}-other?lease={placed}&block=true")
        )
        await queued(secure, f"{kind}{status}-other", 2)
        renew, renewed = type(client.driver).renew, []

        async def noted(driver, leases, deadline_s):
            renewed.extend(leases)
            return await renew(driver, leases, deadline_s)

        monkeypatch.setattr(type(client.driver), "renew", noted)
        path = f"{kind}s/unplaced{status}?block=true&lease="
        first = await web.put(f"{path}{holder}")
        assert first.status == 200
        for _ in range(2):
            answer = await web.put(f"{path}{last}")
            assert answer.status == status and "You are in the queue" in answer.json["message"]
        assert renewed == [holder, last, last]
        await web.delete(f"leases/{holder}")
        assert len(secure.listener.state.claims.on_lease[last]) == 1
        assert (await web.put(f"{path}{last}")).json["token"] > first.json["token"]
        await web.delete(f"leases/{placed}")
        assert (await waits).error == NO_LEASE
