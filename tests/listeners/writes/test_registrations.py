"""Members that register and report their health over HTTP."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.listeners.writes.answers import INVALID
from trex_paxos.client.holding.decisions import with_health
from trex_paxos.client.holding.health import Health, Outcome, Result, Rules
from trex_paxos.core.metadata.members.marks import Cause, Marks, marks_of
from trex_paxos.core.monitoring.members import OVERDUE_MS
from trex_paxos.listeners.writes.registrations import (
    ATTRIBUTE_BYTES_MAX,
    HealthReport,
    health_after,
)

pytestmark = pytest.mark.anyio
KEPT = {"address": "a:1", "grace_ms": 3_600_000}


async def registered(web, name, **fields):
    lease = await web.grant()
    answer = await web.put(f"registrations/{name}?lease={lease}", fields)
    assert answer.status == 200, answer.json
    return lease


async def report(web, name, lease, status, **more):
    answer = await web.put(f"health/{name}?lease={lease}", {"status": status, **more})
    return (answer.json["state"], answer.json["why"]) if answer.status == 200 else answer.error


async def test_reports_decide_the_state_and_only_changes_are_written(web, client):
    lease = await registered(web, "web/1", address="a:1", zone="z", attributes={"v": "1"})
    assert (await client.member("web/1")).state == "down"
    for status, shown in (
        ("failing", ("down", "starting")),
        ("passing", ("up", None)),
        ("failing", ("down", "failing")),
        ("passing", ("up", None)),
        ("stopped", ("down", "stopped")),
    ):
        assert await report(web, "web/1", lease, status, error="first") == shown
        member = await client.member("web/1")
        assert await report(web, "web/1", lease, status, error="second") == shown
        assert await client.member("web/1") == member
    assert (member.address, member.zone, member.attributes["v"]) == ("a:1", "z", "1")
    await web.delete(f"leases/{lease}")
    assert await client.member("web/1") is None
    assert await report(web, "web/1", lease, "passing") == (404, "lease_not_found")


@pytest.mark.parametrize("grace_ms", [0, 3_600_000])
async def test_after_stopped_only_a_registration_lets_reports_count_again(web, client, grace_ms):
    name = f"late-{grace_ms}"
    lease = await registered(web, name, grace_ms=grace_ms)
    for _ in range(2):  # while it is starting, and when it is up
        assert await report(web, name, lease, "stopped") == ("down", "stopped")
        stopped = await client.member(name)
        for status in ("passing", "failing"):
            assert await report(web, name, lease, status) == (409, "not_held")
        assert await client.member(name) == stopped
        again = await web.put(f"registrations/{name}?lease={lease}", {"grace_ms": grace_ms})
        assert again.json == {"state": "down", "why": "starting"}
        assert await report(web, name, lease, "failing") == ("down", "starting")
        assert await report(web, name, lease, "passing") == ("up", None)


async def test_a_drain_survives_a_stop_and_a_repeated_registration(web, client):
    lease = await registered(web, "paused")
    await client.update("paused", state="draining")
    await report(web, "paused", lease, "stopped")
    assert await report(web, "paused", lease, "passing") == (409, "not_held")
    await web.put(f"registrations/paused?lease={lease}")
    assert await report(web, "paused", lease, "passing") == ("draining", "drained")


async def test_a_failure_with_any_error_fits_beside_the_largest_attributes(web, client):
    lease = await registered(web, "full", attributes={"a": "x" * (ATTRIBUTE_BYTES_MAX - 1)})
    await report(web, "full", lease, "passing")
    assert await report(web, "full", lease, "failing", error="🦖" * 5000) == ("down", "failing")
    assert marks_of(await client.member("full")).error == "reported: " + "🦖" * 200


def checked(failures):
    health = Health("stopped")
    for at_ms, error in failures:
        result = Result(Outcome.ERROR, f"reported: {error}")
        health = health.after(result, Rules(failures=1), at_ms / 1000)
    return health.cause, health.error


def reported(failures):
    marks = Marks(grace_ms=0, down="stopped")
    for at_ms, error in failures:
        marks = with_health(
            marks, health_after(HealthReport("failing", error), marks, at_ms), at_ms
        )
    assert marks.since_ms == failures[0][0]
    return marks.cause, marks.error


@pytest.mark.parametrize("way", [checked, reported])
@pytest.mark.parametrize(
    ("failures", "cause", "error"),
    [
        ([(1, "a")], Cause.STARTING, "a"),
        ([(1, "a"), (2, "b"), (70_000, "c"), (140_000, "d")], Cause.STARTING, "a"),
        ([(1, "a"), (OVERDUE_MS, "a")], Cause.STARTING, "a"),
        ([(1, "a"), (OVERDUE_MS + 1, "b")], Cause.OVERDUE, "b"),
        ([(1, "a"), (OVERDUE_MS + 1, "b"), (2 * OVERDUE_MS, "c")], Cause.OVERDUE, "b"),
    ],
)
def test_checks_and_reports_follow_the_same_rules(way, failures, cause, error):
    """A member that never passes becomes overdue (C2), and a changing error is not written (C5)."""
    assert way(failures) == (cause, f"{cause.value}reported: {error}")


async def test_a_drain_survives_reports_and_with_a_grace_period_a_restart(web, client):
    lease = await registered(web, "drained", **KEPT)
    await client.update("drained", state="draining")
    for status in ("passing", "failing", "passing"):
        assert await report(web, "drained", lease, status) == ("draining", "drained")
    await web.delete(f"leases/{lease}")
    lease = await web.grant()
    while (await web.put(f"registrations/drained?lease={lease}", KEPT)).status == 503:
        pass  # the leader has just marked the member silent
    assert await report(web, "drained", lease, "passing") == ("draining", "drained")
    await client.update("drained", state="up")
    assert await report(web, "drained", lease, "passing") == ("up", None)


@pytest.mark.parametrize("grace_ms", [0, 3_600_000])
async def test_only_one_lease_has_an_id(web, client, grace_ms):
    name = f"taken-{grace_ms}"
    await registered(web, name, grace_ms=grace_ms)
    before, other = await client.member(name), await web.grant()
    assert (await web.put(f"registrations/{name}?lease={other}")).error == (409, "exists")
    assert await report(web, name, other, "passing") == (409, "not_held")
    assert await client.member(name) == before


async def test_a_member_of_python_or_without_a_check_is_left_alone(web, client):
    lease = await web.grant()
    await client.join("plain")
    async with client.registered("python", grace_s=3600, linger_s=0):
        for name in ("plain", "python"):
            assert (await web.put(f"registrations/{name}?lease={lease}")).error == (409, "exists")
            assert await report(web, name, lease, "failing") == (409, "not_held")


@pytest.mark.parametrize("use", ["locks", "members"])
async def test_the_lease_of_a_lock_or_of_the_plain_member_is_rejected(web, use):
    query = f"shared-{use}?lease={await web.grant()}"
    await web.put(f"{use}/{query}")
    assert (await web.put(f"registrations/{query}")).error == (409, "lease_in_use")


async def test_a_report_does_not_bring_back_a_removed_member(web, client):
    lease = await registered(web, "removed")
    await client.leave("removed")
    assert await report(web, "removed", lease, "passing") == (404, "not_found")
    assert await client.member("removed") is None


async def test_a_repeated_registration_keeps_the_health_and_ignores_no_field(web, client):
    lease = await registered(web, "again", **KEPT)
    await report(web, "again", lease, "passing")
    path, before = f"registrations/again?lease={lease}", await client.member("again")
    assert (await web.put(path, KEPT)).json == {"state": "up", "why": None}
    for field, value in (("address", "b:1"), ("grace_ms", 0)):
        answer = await web.put(path, KEPT | {field: value})
        assert answer.error == INVALID and answer.json["message"].startswith(field)
    assert await client.member("again") == before
    assert (await web.put(path, KEPT | {"weight": 2})).json["state"] == "up"
    assert (await client.member("again")).weight == 2


async def test_an_overtaken_report_is_not_written(web, client, monkeypatch):
    lease = await registered(web, "overtaken")
    renew = type(client.driver).renew

    async def overtaken(*arguments):
        monkeypatch.undo()
        await report(web, "overtaken", lease, "stopped")
        return await renew(*arguments)

    monkeypatch.setattr(type(client.driver), "renew", overtaken)
    assert await report(web, "overtaken", lease, "passing") == (503, "busy")
    assert (await client.member("overtaken")).state == "down"


async def test_a_grace_period_needs_voters_that_end_it(web, client, monkeypatch):
    status = await client.driver.find_leader()

    async def statuses(*_):
        return {1: status, 2: replace(status, keeps_members=False)}

    monkeypatch.setattr(type(client.driver), "statuses", statuses)
    answer = await web.put(f"registrations/old?lease={await web.grant()}", KEPT)
    assert answer.error == (409, "level") and "voter 2 is too old" in answer.json["message"]
    assert await client.member("old") is None
    await registered(web, "old")


@pytest.mark.parametrize(
    ("route", "body", "field"),
    [
        ("registrations", {"address": ""}, "address"),
        ("registrations", {"address": "a" * 257}, "address"),
        ("registrations", {"zone": "z" * 257}, "zone"),
        ("registrations", {"weight": 0}, "weight"),
        ("registrations", {"grace_ms": -1}, "grace_ms"),
        ("registrations", {"attributes": {"trex.set_state": "down"}}, "attributes"),
        ("registrations", {"attributes": {"a": "x" * ATTRIBUTE_BYTES_MAX}}, "attributes"),
        ("registrations", {"attributes": dict.fromkeys(map(str, range(60)), "")}, "attributes"),
        ("registrations", {"check": "http://127.0.0.1/health"}, "check"),
        ("registrations", {"check_command": "true"}, "check_command"),
        ("health", {}, "status"),
        ("health", {"status": "up"}, "status"),
        ("health", {"status": "failing", "error": 1}, "error"),
    ],
)
async def test_bad_input_names_its_field_and_changes_nothing(web, client, route, body, field):
    answer = await web.put(f"{route}/bad?lease={await web.grant()}", body)
    assert answer.error == INVALID and field in answer.json["message"]
    assert await client.member("bad") is None


@pytest.mark.parametrize(
    "address", [":8080", "0.0.0.0:8080", "[::]:80", "host:undefined", "host:0", "http://host:80"]
)
async def test_an_address_that_nobody_can_use_is_rejected(web, client, address):
    answer = await web.put(f"registrations/slip?lease={await web.grant()}", {"address": address})
    assert answer.error == INVALID and repr(address) in answer.json["message"]
    assert await client.member("slip") is None


async def test_a_registration_can_name_its_ring(web, client):
    await client.rings.create("named", prefix="named/")
    for name, ring, status in (
        ("namd/1", "named", 400),
        ("named/1", "default", 400),
        ("other/1", "other", 400),
        ("named/1", "named", 200),
        ("plain/1", "default", 200),
    ):
        answer = await web.put(f"registrations/{name}?lease={await web.grant()}", {"ring": ring})
        assert answer.status == status and bool(await client.member(name)) == (status == 200)


async def test_null_means_absent(web):
    fields = "address", "zone", "weight", "attributes", "grace_ms", "strict", "ring"
    lease = await registered(web, "nulls", **dict.fromkeys(fields))
    assert await report(web, "nulls", lease, "passing", error=None) == ("up", None)
    assert await report(web, "nulls", lease, "failing", error=None) == ("down", "failing")
    assert await report(web, "nulls", lease, None) == INVALID
    assert (await web.put(f"locks/nulls?lease={await web.grant()}", {"value": None})).status == 200


async def test_a_strict_member_is_found_only_while_it_passes(web, client):
    await client.rings.create("db", prefix="db/")
    lease = await registered(web, "db/1", strict=True)
    for status, error, why in (
        ("failing", "refused", "starting"),
        ("failing", "", "standby"),
        ("passing", "", None),
        ("failing", "", "standby"),
        ("failing", "refused", "failing"),
        ("passing", "", None),
        ("failing", "refused", "failing"),
    ):
        assert (await report(web, "db/1", lease, status, error=error))[1] == why
        picked = (await web.get("ring/pick?ring=db&key=a")).json["id"]
        assert picked == (None if why else "db/1")
        await client.update("db/1", attributes={"by": status})  # it must keep the mark
        written = await client.member("db/1")
        assert (await report(web, "db/1", lease, status, error=error))[1] == why
        assert await client.member("db/1") == written
    assert (await web.put(f"registrations/db/1?lease={lease}")).error == INVALID
    kept = await web.put(f"registrations/db/2?lease={lease}", KEPT | {"strict": True})
    assert kept.error == INVALID
