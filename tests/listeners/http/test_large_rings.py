"""Building a ring for one request holds up no other request, and not the listener."""

import asyncio

import pytest

from tests.helpers.waiting import until_async
from tests.listeners.held_builds import HeldBuilds
from tests.listeners.http.served import backbone, here  # noqa: F401
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import LevelRaise, MemberJoin, MemberLeave, MemberUpdate
from trex_paxos.listeners.following import built_rings

pytestmark = pytest.mark.anyio
PATHS = ["/v1/ring/pick?key=k&ring=", "/v1/ring/owner?key=k&ring=", "/v1/ring?ring="]


@pytest.fixture
async def rings(here):  # noqa: F811 - the fixture
    prefixes = (put(f"ring/{name}/prefix", f"{name}/") for name in ("large", "small"))
    members = (engine(MemberJoin(name)) for name in ("large/old", "small/1"))
    await here.add(engine(LevelRaise(5)), *prefixes, *members)
    return here


@pytest.mark.parametrize("path", PATHS)
async def test_others_are_answered_during_a_build(rings, monkeypatch, path):
    await rings.web.ask(path + "small")
    builds = HeldBuilds(monkeypatch)
    waiting = asyncio.gather(*(rings.web.ask(path + "large") for _ in range(3)))
    await until_async(lambda: builds.count)
    await rings.add(engine(MemberJoin("large/new")), engine(MemberLeave("large/old")))
    assert "small/1" in str((await rings.web.ask(path + "small")).json)
    assert builds.count == 1 and not waiting.done()
    builds.may_end.set()
    for answer in await waiting:
        assert answer.json["as_of"] == rings.listener.applied
        assert "large/new" in str(answer.json) and "large/old" not in str(answer.json)


@pytest.mark.parametrize("path", PATHS)
async def test_a_change_in_one_ring_looks_at_no_member_of_another(rings, monkeypatch, path):
    await rings.web.ask(path + "large")
    monkeypatch.delattr(built_rings, "members_of")
    await rings.add(engine(MemberUpdate("small/1", weight=2)), put("ring/new/prefix", "new/"))
    assert "large/old" in str((await rings.web.ask(path + "large")).json)


async def test_asking_for_the_nodes_of_a_ring_holds_up_no_other_request(rings, monkeypatch):
    builds = HeldBuilds(monkeypatch)
    waiting = asyncio.ensure_future(rings.web.ask("/v1/ring/step?do=read&key=k&ring=large", "POST"))
    await until_async(lambda: builds.count)
    assert (await rings.web.ask("/v1/rings")).status == 200
    builds.may_end.set()
    assert (await waiting).status == 409 and builds.count == 1
