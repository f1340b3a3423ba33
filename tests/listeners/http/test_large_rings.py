"""Building a ring for one request holds up no other request, and not the listener."""

import asyncio

import pytest

from tests.listeners.held_builds import HeldBuilds
from tests.listeners.http.served import backbone, here  # noqa: F401
from tests.listeners.workload import engine, put
from tests.waiting import until_async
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
