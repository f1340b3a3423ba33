"""Named rings over HTTP: each has its own answers, waits and tags."""

from __future__ import annotations

import asyncio

import pytest

from tests.core.metadata.members.controlled import joining, kept, marking
from tests.helpers.member_conditions import marked
from tests.listeners.http.served import FORBIDDEN, backbone, here, limited  # noqa: F401
from tests.listeners.nodes import BackboneFeed
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.specs import NAMED_SETTINGS

pytestmark = pytest.mark.anyio
PATHS = {
    "default": "/v1/ring",
    "cache": "/v1/ring?ring=cache",
    "jobs": "/v1/ring/owner?ring=jobs&key=k",
    "list": "/v1/rings",
}
LISTS = ("/v1/ring/members?ring=", "/v1/members?ring=", "/v1/prometheus/targets?ring=")
BY_RING = ("/v1/ring?ring=", "/v1/ring/owner?key=k&ring=", "/v1/ring/pick?key=k&ring=", *LISTS)


@pytest.fixture
async def rings(here):  # noqa: F811 - the fixture
    await here.add(
        engine(LevelRaise(5)),
        put("ring/cache/prefix", "cache/"),
        put("ring/cache/tokens_per_weight", "4"),
        put("ring/jobs/prefix", "j"),
        *(engine(MemberJoin(name)) for name in ("a", "old/1", "cache/1", "cache/2", "j1")),
    )
    return here


async def test_each_ring_has_its_own_ranges_and_owners(rings):
    web, state = rings.web, rings.listener.state
    assert (await web.ask("/v1/rings")).json == {
        "as_of": rings.listener.applied,
        "rings": [
            {"name": name, "prefix": prefix, "replication_factor": 3, "spread": "zone",
             "tokens_per_weight": tokens}
            for name, prefix, tokens in (
                ("default", "", 8), ("cache", "cache/", 4),
                ("jobs", "j", NAMED_SETTINGS.tokens_per_weight),
            )
        ],
    }  # fmt: skip
    for query, name, members in (
        ("", "", {"a", "old/1"}),
        ("ring=default", "", {"a", "old/1"}),
        ("ring=cache", "cache", {"cache/1", "cache/2"}),
    ):
        ranges = (await web.ask(f"/v1/ring?{query}")).json["ranges"]
        assert [(int(row["end"]), tuple(row["replicas"])) for row in ranges] == [
            (row.end, row.replicas) for row in ring_of(state, name).ranges()
        ]
        assert set((await web.ask(f"/v1/ring/owner?key=k&{query}")).json["replicas"]) == members


async def test_an_unknown_ring_is_never_answered_with_the_default_one(rings):
    for path in BY_RING:
        missing = await rings.web.ask(path + "cash")
        assert missing.error == (404, "not_found") and b"no ring 'cash'" in missing.body
        assert (await rings.web.ask(path)).error == (400, "invalid")


@pytest.mark.parametrize(
    ("values", "changed"),
    [
        ([engine(MemberJoin("b"))], {"default"}),
        ([put("ring/spread", "none")], {"default", "list"}),
        ([engine(MemberJoin("cache/3"))], {"cache"}),
        ([engine(MemberUpdate("cache/1", state="down"))], set()),
        ([put("ring/cache/replication_factor", "1")], {"cache", "list"}),
        ([engine(MemberLeave("j1"))], {"jobs"}),
        ([put("ring/new/prefix", "new/"), engine(MemberJoin("new/1"))], {"list"}),
        ([engine(MemberLeave("old/1")), put("ring/new/prefix", "old/")], {"default", "list"}),
    ],
)
async def test_a_tag_holds_until_its_own_ring_changes(rings, values, changed):
    tag = f'"{rings.listener.applied}"'
    await rings.add(*values)
    found = {name: await rings.web.ask(path, if_none_match=tag) for name, path in PATHS.items()}
    assert {name: answer.status for name, answer in found.items()} == {
        name: 200 if name in changed else 304 for name in PATHS
    }


async def test_members_and_targets_are_listed_by_ring(rings):
    ask, everybody = rings.web.ask, ["a", "cache/1", "cache/2", "j1", "old/1"]
    await rings.add(*(engine(MemberUpdate(name, address=name)) for name in everybody))
    for query, ids in (
        ("", everybody),
        ("ring=default", ["a", "old/1"]),
        ("ring=cache", ["cache/1", "cache/2"]),
    ):
        assert [each["id"] for each in (await ask(f"/v1/members?{query}")).json["members"]] == ids
        targets = (await ask(f"/v1/prometheus/targets?{query}")).json
        assert [each["targets"][0] for each in targets] == ids
    assert {each["labels"]["__meta_trex_ring"] for each in targets} == {"cache"}


async def test_a_drained_member_is_a_target_only_while_its_process_lives(rings):
    lease = await rings.add(engine(LeaseGrant(600_000)))
    await rings.add(
        engine(MemberLeave("j1")),
        engine(marked("j2", MemberJoin, lease=lease, down="stopped", set_state="draining")),
        engine(marked("j3", MemberJoin, down="silent")),
        *(engine(MemberUpdate(name, address=name)) for name in ("j2", "j3")),
    )
    path = "/v1/prometheus/targets?ring=jobs"
    assert len((await rings.web.ask(path)).json) == 2
    slot = await rings.add(engine(LeaseRevoke(lease)))
    path += f"&after={slot - 1}&wait=5m"  # the end of the lease counts as a change
    assert [each["targets"] for each in (await rings.web.ask(path)).json] == [["j3"]]


async def test_a_wait_for_members_ends_when_one_goes_down_and_no_marks_are_shown(rings):
    slot = await rings.add(
        engine(MemberLeave("j1")),
        engine(joining("j2", kept(), own={"rack": "7"})),
        engine(MemberUpdate("j2", address="h:1", tokens=(2**64 - 1,))),
    )
    (target,) = (await rings.web.ask("/v1/prometheus/targets?ring=jobs")).json
    assert [label for label in target["labels"] if not label.startswith("__")] == ["rack"]

    waiting = asyncio.create_task(rings.web.ask(f"/v1/ring/members?ring=jobs&after={slot}&wait=5m"))
    await rings.add(engine(MemberUpdate("a", state="down")))
    await rings.web.ask("/v1/rings")  # the waiting request has had its turns
    slot = await rings.add(engine(marking("j2", kept(down="stopped"))))
    assert (await waiting).json == {
        "as_of": slot, "name": "jobs", "prefix": "j",
        "replication_factor": 3, "spread": "zone", "tokens_per_weight": 384,
        "members": [
            {"id": "j2", "address": "h:1", "zone": None, "weight": 1,
             "tokens": ["18446744073709551615"],
             "state": "down", "why": "stopped", "serves": False, "attributes": {}},
        ],
    }  # fmt: skip


async def test_a_list_of_members_counts_as_changed_exactly_if_its_content_has(rings):
    async def content(path):
        answer = await rings.web.ask(path)
        return answer.json | {"as_of": None}

    paths = [path + ring for path in LISTS[:2] for ring in ("default", "cache")]
    for values in (
        [engine(joining("cache/3", kept()))],
        [engine(marking("cache/3", kept(down="failing")))],
        [engine(marking("cache/3", kept(down="failing", error="another text")))],
        [engine(marking("cache/3", kept(down="stopped")))],
        [engine(MemberUpdate("cache/1", attributes={"load": "1"}))],
        [engine(MemberUpdate("a", address="h:1"))],
        [engine(MemberJoin("b", state="joining"))],
        [engine(MemberLeave("j1")), put("cache/1", "a key"), put("ring/jobs/spread", "none")],
        [put("ring/cache/tokens_per_weight", "5")],
        [put("ring/tokens_per_weight", "5")],
        [engine(MemberLeave("old/1")), put("ring/new/prefix", "old/")],
    ):
        tag = f'"{rings.listener.applied}"'
        before = {path: await content(path) for path in paths}
        await rings.add(*values)
        for path in paths:
            status = 304 if await content(path) == before[path] else 200
            assert (await rings.web.ask(path, if_none_match=tag)).status == status, (path, values)


async def test_a_wait_for_members_ends_when_their_ring_is_deleted(rings):
    slot = await rings.add(put("ring/new/prefix", "new/"))
    await rings.add(engine(ConfigDelete("ring/new/prefix")))
    for path in LISTS:
        assert (await rings.web.ask(f"{path}new&after={slot}&wait=5m")).status == 404


async def test_a_tag_holds_until_an_owner_of_its_key_changes(rings):
    await rings.add(put("ring/cache/replication_factor", "1"))
    path = "/v1/ring/owner?ring=cache&key=k"
    owner = (await rings.web.ask(path)).json["owner"]
    (other,) = {"cache/1", "cache/2"} - {owner}
    for update, status in (
        (MemberUpdate(owner, state="down"), 200),
        (MemberUpdate(owner, address="h:1"), 200),
        (MemberUpdate(owner, attributes={"load": "1"}), 304),
        (MemberUpdate(other, state="down", address="h:2"), 304),
        (MemberUpdate("a", state="down"), 304),
    ):
        tag = f'"{rings.listener.applied}"'
        await rings.add(engine(update))
        assert (await rings.web.ask(path, if_none_match=tag)).status == status, update


async def test_a_pick_is_waited_for_until_its_own_ring_changes(rings):
    path = "/v1/ring/pick?ring=cache&key=k"
    owner, other = (each.id for each in rings.listener.picks("k", ring="cache"))
    first = (await rings.web.ask(f"{path}&count=3")).json
    assert (first["id"], [each["id"] for each in first["picks"]]) == (owner, [owner, other])
    assert (await rings.web.ask(f"{path}&count=0")).error == (400, "invalid")

    waiting = asyncio.create_task(rings.web.ask(f"{path}&after={first['as_of']}&wait=5m"))
    await rings.add(engine(MemberUpdate("a", state="down")))
    await rings.add(engine(MemberUpdate(owner, attributes={"load": "1"})))
    assert (await rings.web.ask(path, if_none_match=f'"{first["as_of"]}"')).status == 304
    await rings.add(engine(MemberUpdate(owner, state="down")))
    second = (await waiting).json
    assert (second["id"], second["stands_in"], second["surely_serves"]) == (other, True, True)

    await rings.add(engine(MemberUpdate(other, state="down")))
    nobody = (await rings.web.ask(path)).json
    assert (nobody["id"], nobody["picks"]) == (None, [])


async def test_a_stamp_outdates_what_was_cached_before_the_key_moved(rings):
    async def pick(query="&stamp=true"):
        return (await rings.web.ask(f"/v1/ring/pick?ring=cache&key=k{query}")).json

    assert "cache_stamp" not in await pick("")
    cached = await pick()
    await rings.add(engine(MemberUpdate("a", state="draining")))  # in another ring
    assert (await pick())["cache_stamp"] <= cached["as_of"]
    last_at = {cached["id"]: cached["as_of"]}
    for state in ("draining", "up", "draining", "up"):
        await rings.add(engine(MemberUpdate(cached["id"], state=state)))
        now = await pick()
        assert last_at.get(now["id"], 0) < now["cache_stamp"] <= now["as_of"]
        assert now["cache_stamp"] == rings.listener.cache_stamp("k", now["id"], "cache")
        last_at[now["id"]] = now["as_of"]
    await rings.add(engine(MemberLeave("cache/1")), engine(MemberLeave("cache/2")))
    assert (await pick())["cache_stamp"] is None


async def test_a_wait_for_owners_ends_when_a_node_goes_down_or_returns(here):  # noqa: F811
    async def owners_after_changes():
        path = f"/v1/ring/owner?ring=s&key=k&after={here.listener.applied}&wait=5m"
        waiting = asyncio.create_task(here.web.ask(path))
        await here.web.ask("/v1/rings")  # the waiting request has had its turns
        await here.add(*feed.news())
        answer = (await waiting).json
        assert [each["id"] for each in answer["owners"]] == answer["replicas"]
        return {each["id"]: each for each in answer["owners"]}

    feed = BackboneFeed(here.backbone)
    feed.form("abc")
    await here.add(*feed.news())
    feed.down("s/a0")
    assert (await owners_after_changes())["s/a0"] == {
        "id": "s/a0", "address": None, "zone": "a", "status": "down", "is_current": False,
    }  # fmt: skip
    feed.hold("s/a0", "a")
    owners = await owners_after_changes()
    assert (owners["s/a0"]["status"], owners["s/a0"]["is_current"]) == ("returning", False)
    assert (owners["s/b1"]["status"], owners["s/b1"]["is_current"]) == ("current", True)


async def test_a_ring_is_waited_for_from_its_creation_to_its_deletion(rings):
    async def after(*values):
        path = f"/v1/ring/owner?ring=new&key=k&after={rings.listener.applied}&wait=5m"
        waiting = asyncio.create_task(rings.web.ask(path))
        await rings.add(engine(MemberUpdate("a", weight=rings.listener.applied)))
        await rings.web.ask("/v1/rings")  # the waiting request has had its turns
        slot = await rings.add(*values)
        answer = await waiting
        assert answer.headers["x-trex-slot"] == str(slot)
        return answer

    assert (await after(put("ring/new/prefix", "new/"))).json["owner"] is None
    assert (await after(engine(MemberJoin("new/1")))).json["owner"] == "new/1"
    assert (await after(engine(MemberLeave("new/1")))).json["owner"] is None
    assert (await after(engine(ConfigDelete("ring/new/prefix")))).error == (404, "not_found")


async def test_a_limit_on_reading_shows_only_rings_within_it(backbone, tmp_path):  # noqa: F811
    async def status_after(*values):
        tag = f'"{seeing.listener.applied}"'
        await seeing.add(*values)
        return (await ask("/v1/rings", if_none_match=tag)).status

    backbone.append(
        engine(LevelRaise(5)),
        put("ring/own/prefix", "app/nodes/"),
        put("ring/wider/prefix", "pub"),
        engine(MemberJoin("app/nodes/1")),
    )
    async with limited(backbone, tmp_path) as seeing:
        ask = seeing.web.ask
        assert [row["name"] for row in (await ask("/v1/rings")).json["rings"]] == ["own"]
        found = (await ask("/v1/ring/owner?ring=own&key=k")).json
        assert found["owner"] == found["owners"][0]["id"] == "app/nodes/1"
        for path in BY_RING:
            assert (await ask(path + "own")).status == 200
        for name in ("default", "wider", "missing"):
            for path in BY_RING:
                assert (await ask(path + name)).error == FORBIDDEN
        hidden = ("ring/spread", "ring/wider/spread")
        assert await status_after(*(put(key, "none") for key in hidden)) == 304
        assert await status_after(put("ring/other/prefix", "other/")) == 304
        assert await status_after(put("ring/own/spread", "none")) == 200
        assert await status_after(put("ring/more/prefix", "app/more/")) == 200
        assert await status_after(engine(ConfigDelete("ring/more/prefix"))) == 200
