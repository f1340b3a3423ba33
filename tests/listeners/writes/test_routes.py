"""What each write over HTTP does, and what it answers."""

from __future__ import annotations

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from tests.listeners.web import listening
from tests.listeners.writes.served import PATIENT_S, Caller, serving
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.metadata.commands import CONFIG_VALUE_BYTES_MAX
from trex_paxos.core.request_errors import NoQuorum
from trex_paxos.health.fmt import plain
from trex_paxos.listeners import Listener
from trex_paxos.listeners.http.app import application
from trex_paxos.listeners.writes import sender
from trex_paxos.listeners.writes.routes import TXN_BYTES_MAX
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.runtime.http.server import serving as serving_app
from trex_paxos.voters import do

pytestmark = pytest.mark.anyio
UNMET = (412, "precondition_failed")
INVALID = (400, "invalid")


@pytest.mark.parametrize(
    "media", ["application/x-www-form-urlencoded", "application/json", "multipart/form-data"]
)
@pytest.mark.parametrize("value", [b"a=1&b=%20+\n", b"", b"\xff\x00", b'\xef\xbb\xbf"{'])
async def test_the_body_is_the_value_whatever_its_type(web, client, media, value):
    answer = await web.put("config/body%2F%C3%A4%0A", value, content_type=media)
    entry = await client.get("body/ä\n")
    assert (answer.json, entry.raw) == ({"slot": entry.slot}, value)
    assert answer.headers["etag"] == f'"{entry.slot}"'


async def test_a_key_is_deleted_once(web, client):
    await web.put("config/gone/soon", b"1")
    assert (await web.delete("config/gone%2Fsoon")).status == 200
    assert await client.get("gone/soon") is None
    assert (await web.delete("config/gone%2Fsoon")).error == (404, "not_found")


async def test_a_read_waits_for_the_writes_that_were_answered(web, monkeypatch):
    monkeypatch.setattr(sender, "APPLIED_S", PATIENT_S)
    slot = (await web.put("config/own", b"1")).json["slot"]
    assert web.listener.applied >= web.watch.written == slot
    assert (await web.get("config/own")).json["value"] == "1"
    web.watch.written = 1 << 40  # as if the follower were behind a write
    try:
        assert (await web.get("config/own?wait=1ms")).error == (503, "behind")
    finally:
        web.watch.written = slot


@pytest.mark.parametrize(("path", "body"), [("config/if", b"v"), ("members/if", b"{}")])
async def test_if_match_holds_unless_it_was_written_after_that_slot(web, path, body):
    for tag in ("*", f'"{1 << 40}"'):
        assert (await web.put(path, body, if_match=tag)).error == UNMET, "it does not exist"
        assert (await web.delete(path, if_match=tag)).error == UNMET
    first = await web.put(path, body, if_none_match="*")
    assert (await web.put(path, body, if_none_match="*")).error == UNMET
    await web.put(f"{path}-neighbour", body)
    tag = (await web.get(path)).headers["etag"]
    assert tag != first.headers["etag"], "the tag of a GET is the slot of the answer"
    await web.put(f"{path}%00", body)
    slot = (await web.put(path, body, if_match=tag)).json["slot"]
    for old in (tag, f'"{slot - 1}"', f"W/{tag}", f'{tag}, "1"', '"other"', '"0"', '""'):
        refused = await web.put(path, body, if_match=old)
        assert refused.error == UNMET and "etag" not in refused.headers, old
        assert (await web.delete(path, if_match=old)).error == UNMET
    assert "not contain an ETag" in (await web.put(path, body, if_match='"other"')).json["message"]
    assert (await web.ask(f"/v1/{path}", if_none_match=f'"{slot}-gzip"')).status == 304
    for form in (
        '"{}"',
        '"{}-gzip"',
        'W/"{}"',
        "{}",
        '"x", "1" ,"{}"',
        "*",
        '"9999999999999999999", "{}"',
    ):
        slot = (await web.put(path, body, if_match=form.format(slot))).json["slot"]
    assert (await web.delete(path, if_match=f'"{slot}"')).status == 200
    await web.put(path, body)
    assert (await web.put(path, body, if_match=f'"{slot}"')).error == UNMET, "it is another now"


@pytest.mark.parametrize(("path", "body"), [("config/ahead", b"v"), ("members/ahead", b"{}")])
async def test_a_slot_in_the_future_matches_nothing(web, path, body):
    slot = (await web.put(path, body)).json["slot"]
    for tag in (f'"{slot + 1000}"', '"9999999999999999999"', f'"{slot - 1}", "{slot + 1000}"'):
        assert (await web.put(path, body, if_match=tag)).error == UNMET, tag
        assert (await web.delete(path, if_match=tag)).error == UNMET, tag
    assert (await web.put(path, body, if_match=f'"{slot}"')).status == 200, "nothing was written"


async def test_the_voters_decide_about_a_slot_that_is_not_applied_here(web, client, monkeypatch):
    tag = f'"{(await client.put("elsewhere", "1")).slot}"'
    monkeypatch.setattr(Listener, "applied", 1)
    with monkeypatch.context() as patch:
        patch.setattr(Driver, "settled_slot", AsyncMock(side_effect=NoQuorum("no leader")))
        assert (await web.put("config/elsewhere", b"2", if_match=tag)).error == (503, "unavailable")
    assert (await client.get("elsewhere")).value == "1"
    assert (await web.put("config/elsewhere", b"2", if_match=tag)).status == 200


async def test_of_those_with_one_tag_one_writes(web, client):
    tag = (await web.put("config/race", b"")).headers["etag"]
    answers = await asyncio.gather(*(web.put("config/race", n, if_match=tag) for n in range(10)))
    statuses = [each.status for each in answers]
    assert sorted(statuses) == [200] + 9 * [412]
    assert (await client.get("race")).value == str(statuses.index(200))


async def test_a_condition_is_never_ignored(web, client):
    for headers in ({"if_match": ""}, {"if_match": '"1'}, {"if_none_match": '"1"'}):
        assert (await web.put("config/never", b"1", **headers)).error == INVALID
    put = {"then": [{"put": {"key": "never", "value": "1"}}]}
    assert (await web.post("txn", put, if_match='"1"')).error == INVALID
    assert (await web.put("config/never?cas=1", b"1")).error == INVALID
    assert await client.get("never") is None


async def test_a_member_is_added_replaced_and_removed(web, client):
    lease = await web.grant()
    fields = {"address": "h:1", "zone": "z", "weight": 2, "state": "down", "attributes": {"a": "b"}}
    joined = await web.put(
        f"members/m%2F1?lease={lease}", {**fields, "tokens": [1, str(2**64 - 1)]}
    )
    shown = (await web.get("members/m%2F1")).json
    assert shown.items() >= {**fields, "lease": lease, "tokens": ["1", str(2**64 - 1)]}.items()
    assert (await web.put("members/m%2F1", {**shown, "weight": 3})).status == 200
    assert (await client.member("m/1")).lease == lease
    slot = (await web.put("members/m%2F1")).json["slot"]
    assert plain(await client.member("m/1")) == {
        **dict.fromkeys(("address", "zone", "tokens")),
        "id": "m/1",
        "weight": 1,
        "state": "down",
        "attributes": {},
        "lease": 0,
        "joined_slot": joined.json["slot"],
        "updated_slot": slot,
    }
    assert (await web.delete("members/m%2F1")).status == 200
    assert (await web.delete("members/m%2F1")).error == (404, "not_found")


@pytest.mark.parametrize("headers", [{}, {"if_match": "*"}], ids=["always", "if-match"])
@pytest.mark.parametrize("state", ["draining", "down", "joining"])
async def test_only_a_named_state_or_another_lease_ends_a_drain(web, client, state, headers):
    first, second = await web.grant(), await web.grant()
    assert (await web.put(f"members/repeated?lease={first}")).status == 200
    for weight, (lease, body, after) in enumerate(
        (
            (first, {}, state),
            (first, {"state": "up"}, "up"),
            (second, {}, "up"),
            (first, {"state": "down"}, "down"),
            (0, {}, state),
            (0, {}, state),
            (0, {"state": "up"}, "up"),
            (first, {}, "up"),
        ),
        start=2,
    ):
        await client.update("repeated", state=state)
        path = f"members/repeated?lease={lease}" if lease else "members/repeated"
        assert (await web.put(path, body | {"weight": weight}, **headers)).status == 200
        found = await client.member("repeated")
        assert (found.state, found.lease, found.weight) == (after, lease, weight)
    await client.leave("repeated")


async def test_a_move_to_another_lease_obeys_its_conditions(web, client):
    first, second = await web.grant(), await web.grant()
    assert (await web.put(f"members/moved?lease={first}", if_match="*")).status == 412
    tag = f'"{(await web.put(f"members/moved?lease={first}", if_none_match="*")).json["slot"]}"'
    await client.update("moved", state="draining")
    before = await client.member("moved")
    for lease in (first, second):
        for headers in ({"if_match": tag}, {"if_none_match": "*"}):
            assert (await web.put(f"members/moved?lease={lease}", **headers)).status == 412
    assert await client.member("moved") == before
    await client.leave("moved")


async def test_a_member_whose_old_lease_ends_during_the_move_joins(web, client, monkeypatch):
    first, second = await web.grant(), await web.grant()
    await web.put(f"members/expires?lease={first}")
    original, sent = WriteSender.send, []

    async def send(sender, order, *arguments, **more):
        sent.append(order)
        if len(sent) == 2:
            await client.revoke(first)
        return await original(sender, order, *arguments, **more)

    monkeypatch.setattr(WriteSender, "send", send)
    assert (await web.put(f"members/expires?lease={second}")).status == 200
    found = await client.member("expires")
    assert found.lease == second and found.joined_slot == found.updated_slot
    await client.leave("expires")


async def test_a_lease_holds_keys_and_members_until_it_is_revoked(web, client):
    granted = (await web.post("leases", {"ttl_ms": 600_000})).json
    lease = granted["lease"]
    assert granted == {"lease": lease, "ttl_ms": 600_000}
    await web.put(f"config/leased?lease={lease}", b"\xff")
    await web.put("members/leased", {"lease": lease})
    assert (await web.post(f"leases/{lease}/renew", idempotency_key="r")).json == granted
    assert (await web.delete(f"leases/{lease}")).status == 200
    assert (await client.get("leased"), await client.member("leased")) == (None, None)
    for gone in (
        await web.post(f"leases/{lease}/renew", idempotency_key="r"),
        await web.delete(f"leases/{lease}"),
        await web.put(f"config/leased?lease={lease}"),
        await web.put(f"members/leased?lease={lease}"),
    ):
        assert gone.error == (404, "lease_not_found")


async def test_only_the_leader_says_that_a_lease_lives(web, client, monkeypatch):
    lease = await web.grant()
    await web.get("members")
    stale = web.listener.state
    await client.revoke(lease)
    monkeypatch.setattr(type(web.listener), "state", stale)
    assert (await web.post(f"leases/{lease}/renew")).error == (404, "lease_not_found")


async def test_a_lease_that_the_listener_has_not_seen_is_renewed(web, client, monkeypatch):
    barrier = web.listener.barrier

    async def catch_up(_listener, deadline_s):
        monkeypatch.undo()
        return await barrier(deadline_s)

    monkeypatch.setattr(type(web.listener), "state", web.listener.state)
    monkeypatch.setattr(type(web.listener), "barrier", catch_up)
    lease = (await client.grant(600_000)).slot
    assert (await web.post(f"leases/{lease}/renew")).status == 200


async def test_a_transaction_is_answered_as_by_the_command(web, client):
    await client.put("t/bytes", b"\xff")
    then = [
        {"grant": {"ttl_ms": 600_000}},
        {"put": {"key": "t/a", "value": "1", "lease": "granted"}},
        {"join": {"member": "t/m", "tokens": [7]}},
        {"list": {"prefix": "t/"}},
        {"members": {"prefix": "t/"}},
        {"get": {"key": "t/none"}},
        {"delete_all": {"prefix": "t/none"}},
    ]
    asked = {"compare": [{"config": "t/a", "exists": False}], "then": then}
    rows = (await web.post("txn", asked)).json
    slot = rows[0]["slot"]
    assert rows[0] == {"part": "compare", "operation": None, "slot": slot, "result": True}
    assert rows[2] == {
        "part": "then[1]",
        "operation": "put",
        "slot": slot,
        "result": {"slot": slot},
    }
    reads = await client.txn(then=[do.list("t/"), do.members("t/"), do.lease_info(slot)])
    expected = plain(reads.results)
    assert [row["result"] for row in rows[4:]] == [*expected[:2], None, {"keys": 0}]
    toml = f'compare = [{{config = "t/a", exists = false}}]\nelse = [{{lease_info.lease = {slot}}}]'
    held, info = (await web.post("txn", toml.encode())).json
    assert (held["result"], info["part"], info["result"]) == (False, "else[0]", expected[2])


async def test_a_rejected_transaction_names_its_part_and_changes_nothing(web, client):
    then = [{"put": {"key": "half", "value": "1"}}, {"delete": {"key": "none"}}]
    answer = await web.post("txn", {"then": then})
    assert answer.error == (404, "not_found") and answer.json["message"].startswith("then[1]: ")
    assert await client.get("half") is None


@pytest.mark.parametrize(
    ("method", "path", "body", "error"),
    [
        ("PUT", "config/", b"", INVALID),
        ("PUT", "config/%FF", b"", INVALID),
        ("PUT", f"config/{'k' * 1025}", b"", INVALID),
        ("PUT", "config/ring%2Freplication_factor", b"many", INVALID),
        ("PUT", "config/a?lease=-1", b"", INVALID),
        ("PUT", "config/a?wait=0", b"", INVALID),
        ("PUT", "config/a", CONFIG_VALUE_BYTES_MAX, (413, "too_large")),
        ("PUT", "config/a", CONFIG_VALUE_BYTES_MAX + 1, (413, "too_large")),
        ("PUT", "members/a", b"address=1", INVALID),
        ("PUT", "members/a", {"adress": "h:1"}, INVALID),
        ("PUT", "members/a", {"tokens": ["9" * 20]}, INVALID),
        ("PUT", "members/a", {"tokens": [1, 1]}, INVALID),
        ("PUT", "members/a", {"zone": "z" * 257}, (409, "quota")),
        ("PUT", "members/a?lease=1", {"lease": 2}, INVALID),
        ("PUT", "members/a", b"[" * 100_000, INVALID),
        ("POST", "leases", b"", INVALID),
        ("POST", "leases", {"ttl_ms": 1}, INVALID),
        ("POST", "leases/x/renew", b"", INVALID),
        ("POST", "txn", b"", INVALID),
        ("POST", "txn", b"\xff", INVALID),
        ("POST", "txn", {"else": 2049 * [{"get": {"key": "a"}}]}, INVALID),
        ("POST", "txn", {"then": [{"get": {"key": "\ud800"}}]}, INVALID),
        ("POST", "txn", {"then": [{"grant": {"ttl_ms": 1 << 70}}]}, INVALID),
        ("POST", "txn", {"then": [{"delete_all": {"prefix": ""}}]}, (403, "forbidden")),
        ("POST", "txn", TXN_BYTES_MAX + 1, (413, "too_large")),
        ("POST", "config/a", b"", (405, "method_not_allowed")),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_bad_input_gets_a_clear_error(web, method, path, body, error):
    answer = await web.write(method, path, bytes(body) if isinstance(body, int) else body)
    assert answer.error == error, answer.json


async def test_without_the_option_the_error_names_it(web):
    sock = listening()
    async with serving_app(application(web.listener), sock):
        reads = Caller(sock.getsockname()[1])
        paths = json.loads((await web.get("openapi.json")).body)["paths"]
        writes = [
            (method.upper(), path.removeprefix("/v1/").format(key="a", id="a", name="a", lease=1))
            for path, methods in paths.items()
            for method in methods
            if method != "get" and path not in ("/v1/sql", "/v1/ring/step")
        ]
        assert len(writes) == 16
        for method, path in writes:
            answer = await reads.write(method, path)
            assert answer.error == (405, "method_not_allowed")
            assert "--http-write" in answer.json["message"]
        assert "/v1/txn" not in (await reads.get("openapi.json")).json["paths"]


async def test_without_credentials_the_error_names_the_command(cluster, tmp_path):
    async with serving(cluster, tmp_path, tmp_path / "none") as web:
        for answer in (await web.put("config/a"), await web.post("leases/1/renew")):
            assert answer.error == (403, "no_credentials")
            assert "trex cert issue --role writer etcd" in answer.json["message"]
        assert (await web.get("members")).status == 200


async def test_a_malformed_header_or_time_is_explained_in_words(web):
    for answer, name in (
        (await web.put("config/a", if_match="soon"), "If-Match"),
        (await web.put("config/a", idempotency_key=""), "Idempotency-Key"),
        (await web.put("config/a?wait=soon"), "wait"),
        (await web.ask("/v1/config/a?wait=soon"), "wait"),
    ):
        assert answer.error == (400, "invalid") and answer.json["message"].startswith(name)


async def test_put_that_cannot_end_a_drain_is_refused(web, client):
    async with client.registered("kept", grace_s=600, linger_s=0, ttl_ms=600_000):
        old = (await web.get(f"members/kept?at_least={client.slot}")).json
        slot = (await web.put("members/kept", old | {"state": "draining"})).json["slot"]
        assert (await web.put("members/kept", old)).error == (400, "invalid")
        new = (await web.get(f"members/kept?at_least={slot}")).json
        assert (await web.put("members/kept", new | {"state": "up"})).status == 200
        assert (await client.member("kept")).state == "up"
    await client.leave("kept")


async def test_put_keeps_the_marks_and_the_drain_of_a_kept_member(web, client):
    async with client.registered("kept", grace_s=600, linger_s=0):
        pass
    shown = (await web.get(f"members/kept?at_least={client.slot}")).json
    assert (await web.put("members/kept", shown)).status == 200
    assert (await client.member("kept")).attributes == shown["attributes"]
    await client.drain("kept")
    for fields, state in (({}, "draining"), ({"state": "up"}, "down")):
        slot = (await web.put("members/kept", fields | {"attributes": {"a": "b"}})).json["slot"]
        found = await client.member("kept")
        assert (found.state, found.updated_slot) == (state, slot)
    assert found.attributes == shown["attributes"] | {"a": "b"}
    assert (await web.put("members/kept", {}, if_match='"1"')).status == 412
    await client.leave("kept")
