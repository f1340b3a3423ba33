"""The HTTP API over real sockets: answers, waiting, and changes without a gap."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

import asyncio
import base64
import json
from urllib.parse import quote

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.http.served import DEADLINE_S, Here, backbone, here, serving  # noqa: F401
from tests.listeners.web import Web
from tests.listeners.web import listening as listening_on_loopback
from tests.listeners.workload import cut_snapshot, engine, put
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ClaimPut,
    ConfigDelete,
    KeyPut,
    LeaseGrant,
    LeaseRevoke,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.listeners import DeadlineError, open_listener
from trex_paxos.listeners.http import application, events, responses, watch
from trex_paxos.listeners.listener import replica_of
from trex_paxos.runtime.http import server

pytestmark = pytest.mark.anyio


# --- what there is ------------------------------------------------------------------------------


async def test_any_key_is_read_by_its_percent_encoded_name(here):
    keys = (
        "a",
        "a/b",
        "/a//b/",
        "a%2Fb",
        "ä €",
        "a\nb\n",
        "?x=1#y",
        "..",
        "<b>",
        '"',
        "owner",
        "+ +",
    )
    for key in keys:
        slot = await here.add(put(key, f"of {key}"), put("other", ""))
        answer = await here.web.ask(f"/v1/config/{quote(key, safe='')}")
        assert answer.json == {"key": key, "value": f"of {key}", "slot": slot - 1, "as_of": slot}
        assert answer.headers["x-trex-slot"] == str(slot)
        assert answer.headers["etag"] == f'"{slot}"'
        listed = (await here.web.ask(f"/v1/config?prefix={quote(key)}")).json
        assert listed["entries"][0] == {"key": key, "value": f"of {key}", "slot": slot - 1}


async def test_a_value_that_is_no_text_is_there_in_base64_as_the_command_line_shows_it(here):
    slot = await here.add(engine(BytesPut("raw", b"\x89\xff")))
    shown = {"key": "raw", "value": None, "slot": slot, "value_base64": "if8="}
    assert (await here.web.ask("/v1/config/raw")).json == shown | {"as_of": slot}
    assert base64.b64decode("if8=") == b"\x89\xff"


async def test_a_prefix_lists_its_keys_in_order_and_no_other(here):
    names = [f"b/{number:04}" for number in range(300)]
    await here.add(put("a", "1"), *(put(name, "v" * 500) for name in names), put("c", "1"))
    listed = (await here.web.ask("/v1/config?prefix=b%2F")).json
    assert [entry["key"] for entry in listed["entries"]] == names
    assert len((await here.web.ask("/v1/config")).json["entries"]) == 302


async def test_members_and_their_ring(here):
    joined = [
        MemberJoin("m1", "10.0.0.1:80", "z1", attributes={"rack": "1"}),
        MemberJoin("m2", zone="z2", tokens=(5, 1 << 63)),
    ]
    slot = await here.add(*map(engine, joined))
    answer = await here.web.ask("/v1/members")
    first, second = answer.json["members"]
    assert first["attributes"] == {"rack": "1"} and first["tokens"] is None
    assert second["tokens"] == ["5", str(1 << 63)], "no language may round them"
    assert (await here.web.ask("/v1/members/m2")).json == second | {"as_of": slot}
    ring = (await here.web.ask("/v1/ring")).json["ranges"]
    assert (ring[0]["start"], ring[-1]["end"]) == ("0", str((1 << 64) - 1))
    assert [int(span["start"]) for span in ring[1:]] == [int(span["end"]) + 1 for span in ring[:-1]]
    owner = (await here.web.ask("/v1/ring/owner?key=some%20key")).json
    token = key_token("some key")
    holds = next(span for span in ring if int(span["start"]) <= token <= int(span["end"]))
    assert (owner["token"], owner["replicas"]) == (str(token), holds["replicas"])
    assert owner["owner"] == here.listener.ring.owner("some key")


async def test_prometheus_finds_the_members_that_have_an_address(here):
    attributes = {"rack": "1", "a-b": "x", "__address__": "evil", "9": "<b>", "job": "batch"}
    await here.add(
        engine(MemberJoin("m1", "10.0.0.1:80", "z1", attributes=attributes)),
        engine(MemberJoin("m2")),
    )
    answer = await here.web.ask("/v1/prometheus/targets")
    assert answer.headers["content-type"] == "application/json", "Prometheus wants no other"
    (target,) = answer.json
    assert target["targets"] == ["10.0.0.1:80"]
    assert target["labels"] == {
        "rack": "1",
        "a_b": "x",
        "attribute___address__": "evil",
        "attribute_9": "<b>",
        "attribute_job": "batch",
        "__meta_trex_id": "m1",
        "__meta_trex_zone": "z1",
        "__meta_trex_state": "up",
        "__meta_trex_ring": "default",
    }


def test_no_attribute_replaces_a_label_of_prometheus_or_another_attribute():
    names = ("job", "instance", "le", "quantile", "attribute_job", "a-b", "a.b", "a_b", "_", "ä")
    assert responses.labels_of({name: name for name in names}) == {
        "attribute_job": "attribute_job",
        "job_2": "job",
        "attribute_instance": "instance",
        "attribute_le": "le",
        "attribute_quantile": "quantile",
        "a_b": "a_b",
        "a_b_2": "a-b",
        "a_b_3": "a.b",
        "_": "_",
        "attribute___2": "ä",
    }


async def test_what_is_no_question_gets_a_reason(here):
    for path, method, reason in (
        ("/v1/config/none", "GET", (404, "not_found")),
        ("/v1/members/none", "GET", (404, "not_found")),
        ("/v2", "GET", (404, "unknown_path")),
        ("/v1/config/", "DELETE", (405, "method_not_allowed")),
        ("/v1/ring?atleast=7", "GET", (400, "invalid")),
        ("/v1/ring?at_least=-1", "GET", (400, "invalid")),
        ("/v1/ring?at_least=99999999999999999999", "GET", (400, "invalid")),
        ("/v1/ring?wait=soon", "GET", (400, "invalid")),
        ("/v1/ring?wait=1s&wait=2s", "GET", (400, "invalid")),
        ("/v1/ring/owner", "GET", (400, "invalid")),
        ("/v1/config/a?key=b", "GET", (400, "invalid")),
        ("/v1/config/%FF", "GET", (400, "invalid")),
        ("/v1/config?prefix=%FF", "GET", (400, "invalid")),
        ("/v1/ring?" + "&".join(f"{number}=" for number in range(40)), "GET", (400, "invalid")),
        ("/v1/changes?kind=ring", "GET", (400, "invalid")),
        ("/v1/ring?at_least=99&wait=10ms", "GET", (503, "behind")),
        ("/v1/ring ring", "GET", (400, "malformed")),
    ):
        answer = await here.web.ask(path, method)
        assert answer.error == reason, path
        assert answer.json["message"]
        assert ("retry-after" in answer.headers) == (reason[0] == 503)


async def test_too_many_parameters_are_not_reported_as_bad_utf_8(here):
    many = await here.web.ask("/v1/ring?" + "&".join(f"{number}=" for number in range(17)))
    assert many.json["message"] == "the URL has more than 16 parameters"
    garbled = await here.web.ask("/v1/config?prefix=%FF")
    assert garbled.json["message"] == "the URL is not valid UTF-8"


async def test_head_has_the_headers_alone(here):
    await here.add(put("a", "1"))
    for path in ("/v1/config/a", "/v1/ring", "/v1/changes?since=0"):
        assert (await here.web.ask(path, "HEAD")).headers["x-trex-slot"] == str(here.backbone.tip)


# --- how new it is ------------------------------------------------------------------------------


async def test_what_has_not_changed_since_the_slot_of_its_tag_is_not_sent_again(here):
    tag = f'"{await here.add(put("a", "1"), engine(MemberJoin("m1")))}"'
    newest = await here.add(put("b", "1"))
    for path in (
        "/v1/config/a",
        "/v1/members",
        "/v1/members/m1",
        "/v1/ring",
        "/v1/config?prefix=a",
    ):
        unchanged = await here.web.ask(path, if_none_match=f'"7777", W/{tag}')
        assert (unchanged.status, unchanged.headers["etag"]) == (304, tag), path
        assert unchanged.headers["x-trex-slot"] == str(newest)
    assert (await here.web.ask("/v1/config", if_none_match=tag)).status == 200
    await here.add(put("a", "1"), engine(MemberUpdate("m1", weight=2)))
    for path in (
        "/v1/config/a",
        "/v1/members",
        "/v1/members/m1",
        "/v1/ring",
        "/v1/config?prefix=a",
    ):
        assert (await here.web.ask(path, if_none_match=tag)).status == 200, path


async def test_the_tag_star_matches_whatever_exists(here):
    slot = await here.add(put("a", "1"))
    there = await here.web.ask("/v1/config/a", if_none_match="*")
    assert (there.status, there.headers["etag"]) == (304, f'"{slot}"')
    assert (await here.web.ask("/v1/config/b", if_none_match="*")).status == 404


async def test_a_blocking_query_is_answered_as_soon_as_something_of_it_changes(here):
    await here.add(put("a", "1"), *(engine(MemberJoin(f"m{number}")) for number in range(5)))
    for path, value, status in (
        ("/v1/config/a?", put("a", "2"), 200),
        ("/v1/config/new?", put("new", "2"), 200),
        ("/v1/config?prefix=n&", engine(ConfigDelete("new")), 200),
        ("/v1/config/a?", engine(ConfigDelete("a")), 404),
        ("/v1/members/m1?", engine(MemberLeave("m1")), 404),
        ("/v1/ring?", engine(MemberLeave("m3")), 200),
        ("/v1/ring?", put("ring/replication_factor", "1"), 200),
        ("/v1/ring/owner?key=k&", engine(MemberLeave("m2")), 200),
    ):
        slot = here.backbone.tip
        waiting = asyncio.create_task(here.web.ask(f"{path}after={slot}&wait=5m"))
        await here.add(put("elsewhere", "1"), engine(MemberUpdate("m4", attributes={"a": "b"})))
        done, _ = await asyncio.wait([waiting], timeout=0.05)
        assert not done, "nothing of it has changed"
        slot = await here.add(value)
        answer = await waiting
        assert (answer.status, answer.headers["x-trex-slot"]) == (status, str(slot)), path
        again = await here.web.ask(f"{path}after={slot - 1}&wait=5m")  # it has changed already
        assert again.body == answer.body
    waiting = asyncio.create_task(here.web.ask(f"/v1/members?after={slot}&wait=5m"))
    slot = await here.add(engine(MemberUpdate("m4", attributes={"a": "c"})))
    assert (await waiting).json["as_of"] == slot


async def test_a_blocking_query_ends_unchanged_at_its_deadline(here):
    slot = await here.add(put("a", "1"))
    answer = await here.web.ask(f"/v1/config/a?after={slot}&wait=50ms")
    assert (answer.status, answer.json["value"]) == (200, "1")
    foreign = await here.web.ask(f"/v1/config/a?after={slot + 1}&wait=5m")
    assert foreign.status == 200, "no client can have seen that slot of this cluster"
    here.backbone.accepted = slot + 1
    ahead = await here.web.ask(f"/v1/config/a?after={slot + 1}&wait=50ms")
    assert ahead.error == (503, "behind"), "never older than what the client has seen"
    assert ahead.headers["x-trex-slot"] == str(slot)


async def test_at_least_waits_for_a_write_of_ones_own(here):
    waiting = asyncio.create_task(here.web.ask(f"/v1/config/a?at_least={here.backbone.tip + 2}"))
    await here.add(put("a", "1"))
    await here.add(put("a", "2"))
    assert (await waiting).json["value"] == "2"


async def test_linearizable_waits_for_the_barrier_of_the_voters(here, monkeypatch):
    async def barrier(_deadline_s):
        return await here.add(put("a", "new"))

    monkeypatch.setattr(here.listener, "barrier", barrier)
    await here.add(put("a", "old"))
    assert (await here.web.ask("/v1/config/a?read=linearizable")).json["value"] == "new"


async def test_a_slot_of_another_cluster_is_not_waited_for(here, monkeypatch):
    slot = await here.add(put("a", "1"))

    async def barrier(_deadline_s):
        return slot

    monkeypatch.setattr(here.listener, "barrier", barrier)
    assert (await here.web.ask("/v1/config/a?after=999999&wait=5m")).json["value"] == "1"
    async with here.web.open("/v1/changes?since=999999") as stream:
        assert (await stream.event())[0] == "reset"


async def test_a_listener_that_hears_nobody_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "READY_S", 0.05)
    deaf = Backbone(make_cluster())
    async with serving(deaf, tmp_path / "http", heard=False) as here:
        assert (await here.web.ask("/v1/ring")).error == (503, "not_ready")
        async with here.web.open("/v1/changes") as stream:  # a browser would not ask again
            assert stream.answer.status == 200
            assert [await stream.block(), await stream.block()] == [
                {"retry": "1000", "id": "0"},
                {"": "no voter was heard yet"},
            ]
            deaf.append(put("meanwhile", "1"))
            async with deaf.serving(heartbeat_s=0.03):
                name, _, data = await stream.event()
            assert (name, data["changes"][0]["key"]) == ("reset", "meanwhile")
    deaf.close()


# --- changes ------------------------------------------------------------------------------------


async def test_changes_come_in_order_whole_and_from_where_a_client_stopped(here):
    start = await here.add(put("a", "1"))
    async with here.web.open(f"/v1/changes?since={start}") as stream:
        assert stream.answer.headers["content-type"].startswith("text/event-stream")
        await here.add(put("a", "2"), engine(MemberJoin("m1")), put("b", "\n\nevent: evil\nid: 1"))
        assert await stream.changes() == [(start + 1, "a", "2")]
        assert await stream.changes() == [(start + 2, "m1", "m1")]
        assert await stream.changes() == [(start + 3, "b", "\n\nevent: evil\nid: 1")]
    async with here.web.open("/v1/changes?since=0", last_event_id=str(start + 1)) as stream:
        assert await stream.changes() == [(start + 2, "m1", "m1")]
    async with here.web.open(f"/v1/changes?since={start}&kind=config&prefix=b") as stream:
        assert [slot for slot, _, _ in await stream.changes()] == [start + 3]
    async with here.web.open("/v1/changes") as stream:
        await here.add(engine(ConfigDelete("a")))
        assert await stream.changes() == [(start + 4, "a", None)]


async def test_a_stream_begins_with_the_id_to_resume_from(here):
    slot = await here.add(put("a", "1"))
    async with here.web.open("/v1/changes") as stream:
        last = (await stream.block())["id"]
        assert last == stream.answer.headers["x-trex-slot"] == str(slot)
    await here.add(put("a", "in the gap"))
    async with here.web.open("/v1/changes", last_event_id=last) as stream:
        assert (await stream.block())["id"] == last, "or a client may forget the one it has"
        assert await stream.changes() == [(slot + 1, "a", "in the gap")]


async def test_a_jump_is_a_reset_for_every_follower(here):
    backbone = here.backbone
    await here.add(put("a", "1"), put("b", "1"))
    async with (
        here.web.open("/v1/changes") as everything,
        here.web.open("/v1/changes?prefix=b") as untouched,
    ):
        backbone.mute = True
        jump = backbone.append(put("a", "2"), engine(ConfigDelete("a")), put("c", "1"))
        cut_snapshot(backbone)
        backbone.mute = False
        for stream, keys in ((everything, ["b", "c"]), (untouched, ["b"])):
            name, at, data = await stream.event()
            assert (name, at, [each["key"] for each in data["changes"]]) == ("reset", jump, keys)
        await here.add(put("b", "2"))
        assert await everything.changes() == [(jump + 1, "b", "2")]


async def test_a_stream_does_not_take_a_slot_on_trust_while_the_voters_are_silent(
    here, monkeypatch
):
    async def barrier(_deadline_s):
        monkeypatch.setattr(here.listener, "barrier", answering)
        raise DeadlineError

    async def answering(_deadline_s):
        return here.backbone.tip

    monkeypatch.setattr(here.listener, "barrier", barrier)
    async with here.web.open("/v1/changes?since=999999") as stream:
        await stream.block()
        assert "not confirmed" in (await stream.block())[""]
        assert (await stream.event())[0] == "reset"


async def test_no_character_of_a_value_is_a_line_break_for_any_client(here):
    breaks = "".join(each for each in map(chr, range(0x3000)) if len(f"a{each}b".splitlines()) > 1)
    async with here.web.open("/v1/changes") as stream:
        await here.add(put(breaks, f"ä{breaks}"))
        await stream.block()
        (line,) = (await stream.block())["data"].splitlines()
        (change,) = json.loads(line)["changes"]
        assert (change["key"], change["new"]["value"]) == (breaks, f"ä{breaks}")
        assert stream.answer.headers["x-accel-buffering"] == "no"


async def test_a_stream_ends_without_an_error_when_its_listener_is_closed(backbone, caplog):
    sock, where = listening_on_loopback(), folder(backbone.cluster, "listener")
    async with open_listener(backbone.cluster, where, name="web") as listener:
        served = asyncio.create_task(read_to_end(listener, sock, opened := asyncio.Event()))
        await opened.wait()
    assert (await served).endswith(b"0\r\n\r\n"), "the last chunk"
    assert [each for each in caplog.records if each.levelname == "ERROR"] == []


async def read_to_end(listener, sock, opened):
    web = Web(sock.getsockname()[1])
    async with server.serving(application(listener), sock), web.open("/v1/changes") as stream:
        opened.set()
        return await stream.reader.read()


async def test_since_0_begins_with_the_whole_state(here):
    lease = await here.add(engine(LeaseGrant(60_000)))
    slot = await here.add(
        put("a", "1"),
        put("a", "2"),
        engine(KeyPut("b", "1", lease)),
        engine(MemberJoin("m1")),
        engine(ClaimPut("lock", "l", lease, value="me")),
    )
    async with here.web.open("/v1/changes?since=0") as stream:
        name, at, data = await stream.event()
        assert (name, at, data["slot"]) == ("reset", slot, slot)
        found = [(each["kind"], each["key"]) for each in data["changes"]]
        assert found == [
            ("config", "a"),
            ("config", "b"),
            ("member", "m1"),
            ("lease", str(lease)),
            ("claim", str(slot)),
        ]
        assert all(each["old"] is None for each in data["changes"])
        assert data["changes"][1]["new"]["lease"] == lease
        assert data["changes"][4]["new"]["token"] == slot
        await here.add(put("a", "3"))
        assert await stream.changes() == [(slot + 1, "a", "3")]
    async with here.web.open("/v1/changes?since=0&kind=config&prefix=b") as stream:
        _, _, data = await stream.event()
        assert [each["key"] for each in data["changes"]] == ["b"]


async def test_when_changes_are_no_longer_kept_a_client_gets_the_whole_state(backbone, tmp_path):
    backbone.append(put("old", "1"))
    async with serving(backbone, tmp_path / "http", changes_kept_max=3) as here:
        for number in range(10):
            slot = await here.add(put("a", str(number)))
        async with here.web.open("/v1/changes?since=1") as stream:
            name, at, data = await stream.event()
            assert (name, at) == ("reset", slot)
            assert [each["key"] for each in data["changes"]] == ["a", "old"]
            await here.add(put("a", "next"))
            assert await stream.changes() == [(slot + 1, "a", "next")]


async def test_a_client_goes_on_without_a_gap_after_a_restart_from_a_snapshot(backbone, tmp_path):
    seen = backbone.append(put("a", "1"), put("b", "1"))
    async with (
        serving(backbone, tmp_path / "http") as here,
        here.web.open(f"/v1/changes?since={seen - 1}") as stream,
    ):
        assert await stream.changes() == [(seen, "b", "1")]
    backbone.append(engine(ConfigDelete("a")), put("c", "1"))
    cut_snapshot(backbone)
    backbone.append(put("d", "1"))
    async with serving(backbone, tmp_path / "http") as here:
        async with here.web.open("/v1/changes", last_event_id=str(seen)) as stream:
            name, at, data = await stream.event()
            known = {each["key"] for each in data["changes"]}
            if at == seen + 2:  # the snapshot, and then what came after it
                known |= {key for _, key, _ in await stream.changes()}
            assert (name, known) == ("reset", {"b", "c", "d"})
        async with here.web.open("/v1/changes", last_event_id=str(seen + 2)) as stream:
            assert await stream.changes() == [(seen + 3, "d", "1")]


async def test_a_heartbeat_moves_the_place_to_resume_from(here, monkeypatch):
    monkeypatch.setattr(events, "HEARTBEAT_S", 0.05)
    slot = await here.add(put("a", "1"))
    async with here.web.open(f"/v1/changes?since={slot}&prefix=b") as stream:
        assert "retry" in await stream.block()
        slot = await here.add(put("a", "2"))
        while (block := await stream.block())["id"] != str(slot):
            assert "data" not in block
        assert block[""] == "heartbeat"
        monkeypatch.setattr(replica_of(here.listener), "age_ms", lambda: 12_500)
        async with asyncio.timeout(DEADLINE_S):
            while (await stream.block())["age"] != "12.500":
                pass


async def test_a_change_of_many_keys_is_one_event(here):
    lease = await here.add(engine(LeaseGrant(60_000)))
    await here.add(*(engine(KeyPut(f"k{number}", "1", lease)) for number in range(400)))
    async with here.web.open(f"/v1/changes?since={here.backbone.tip}") as stream:
        slot = await here.add(engine(LeaseRevoke(lease)))
        _, at, data = await stream.event()
        assert (at, len(data["changes"])) == (slot, 401)


# --- SQL ----------------------------------------------------------------------------------------


async def test_sql_is_answered_by_the_listeners_socket(backbone, tmp_path):
    backbone.append(put("a", "1"))
    credentials = folder(backbone.cluster, "listener")
    async with (
        open_listener(
            backbone.cluster, credentials, name="store", directory=tmp_path / "s"
        ) as store,
        anyio.create_task_group() as tasks,
    ):
        sql = await tasks.start(store.serve_sql)
        async with serving(backbone, tmp_path / "http", sql) as here:
            slot = await here.add(put("a", "2"))
            answer = await here.web.sql(
                "SELECT key, slot, 9007199254740993, [1::UBIGINT << 63], 'x'::BLOB FROM config",
                f"?at_least={slot}",
            )
            assert answer.json["rows"] == [
                ["a", slot, "9007199254740993", [str(1 << 63)], base64.b64encode(b"x").decode()]
            ]
            assert answer.headers["x-trex-slot"] == str(answer.json["as_of"]) == str(slot)
            assert answer.json["columns"][:2] == ["key", "slot"]
            for text, reason in (
                ("DELETE FROM config", (403, "sql_refused")),
                ("SELECT nothing", (400, "sql_invalid")),
                ("SELECT 1 -- " + "x" * (1 << 16), (413, "sql_too_large")),
            ):
                assert (await here.web.sql(text)).error == reason
            slow = "SELECT count(*) FROM range(1000000) a, range(1000000) b"
            assert (await here.web.sql(slow, "?wait=100ms")).error == (503, "sql_deadline")
            assert (await here.web.sql("SELECT 1", limit=1)).error == (400, "invalid")
            assert (await here.web.ask("/v1/sql", "POST", b"x" * (1 << 20))).error[0] == 413
        tasks.cancel_scope.cancel()


async def test_without_a_listener_beside_it_there_is_no_sql(here):
    assert (await here.web.sql("SELECT 1")).error == (503, "sql_unavailable")


# --- the document -------------------------------------------------------------------------------


async def test_the_document_names_each_path_and_no_type_that_is_not_there(here):
    answer = await here.web.ask("/v1/openapi.json")
    document = answer.json
    assert {"/v1/config/{key}", "/v1/changes", "/v1/sql"} < set(document["paths"])
    assert document["servers"] == [{"url": "/"}]
    text = json.dumps(document)
    for name in document["components"]["schemas"]:
        assert f"#/components/schemas/{name}" in text, f"{name} is used nowhere"
