"""Limits on reading over HTTP, with real certificates."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from tests.add_ons.etcd.wire.served import until
from tests.helpers.credentials import papers
from tests.listeners.http.served import (
    DEADLINE_S,
    FORBIDDEN,
    TOKEN,
    backbone,
    followed,
    limited,
    storing,
)
from tests.listeners.workload import cut_snapshot, engine, put
from trex_paxos.core.metadata.commands import (
    ClaimPut,
    ConfigDelete,
    ConfigPut,
    KeyPut,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    MemberJoin,
    Txn,
)
from trex_paxos.listeners.http import app, resources, watch
from trex_paxos.listeners.http.operation_ids import OPERATION_IDS

__all__ = ["backbone"]
pytestmark = pytest.mark.anyio
SEEN = ["app/a", "app/b", "pub/a"]
HIDDEN = ["a-hidden", "app0-hidden", "hidden", "z-hidden"]


def rows(*names):
    """A slot with a key and a member for each name."""
    keys = (ConfigPut(name, name) for name in names)
    return engine(Txn(then=(*keys, *(MemberJoin(name, address=f"{name}:1") for name in names))))


@pytest.fixture
async def here(backbone, tmp_path):
    backbone.append(engine(LevelRaise(3)), rows(*SEEN, *HIDDEN))
    async with limited(backbone, tmp_path) as made:
        yield made


async def test_lists_are_cut_and_other_things_are_refused_whether_they_exist_or_not(here):
    ask = here.web.ask
    for prefix in ("", "a", "app", "app/", "app/a", "p"):
        answer = await ask(f"/v1/config?prefix={prefix}")
        assert answer.status == 200
        entries = answer.json["entries"]
        assert [each["key"] for each in entries] == [key for key in SEEN if key.startswith(prefix)]
    for prefix in ("hidden", "missing"):
        assert (await ask(f"/v1/config?prefix={prefix}")).status == 403
        assert (await ask(f"/v1/changes?prefix={prefix}")).status == 403
    assert [each["id"] for each in (await ask("/v1/members")).json["members"]] == SEEN
    targets = (await ask("/v1/prometheus/targets")).json
    assert [each["targets"] for each in targets] == [[f"{name}:1"] for name in SEEN]
    assert {each["labels"]["__meta_trex_ring"] for each in targets} == {""}
    for kind in ("config", "members"):
        assert (await ask(f"/v1/{kind}/pub%2Fa")).status == 200
        assert (await ask(f"/v1/{kind}/pub%2Fmissing")).status == 404
        for name in ("hidden", "missing", "app", "trex%2Frevoked"):
            path = f"/v1/{kind}/{name}"
            assert (await ask(path)).error == FORBIDDEN
            assert (await ask(path, "HEAD", if_none_match="*")).status == 403
            assert (await ask(f"{path}?after={here.backbone.tip}&wait=10m")).error == FORBIDDEN
    for path in ("/v1/ring", "/v1/ring/owner?key=app%2Fa", "/v1/ring/pick?key=app%2Fa"):
        assert (await ask(path)).error == FORBIDDEN
    refused = await here.web.sql("SELECT 1")
    assert refused.error == FORBIDDEN
    assert "'app/', 'pub/'" in refused.json["message"]
    assert "--read-prefix" in refused.json["message"]


async def test_a_token_does_not_lift_the_limit_of_a_certificate(here):
    token = {"authorization": f"Bearer {TOKEN}"}
    assert (await here.web.ask("/v1/config/hidden", **token)).error == FORBIDDEN
    unlimited = replace(here.web, tls=papers(here.backbone.cluster).client)
    assert (await unlimited.ask("/v1/config/hidden", **token)).status == 200


async def test_hidden_changes_neither_change_a_tag_nor_end_a_wait(here, monkeypatch):
    paths, since = ("/v1/config", "/v1/members", "/v1/prometheus/targets"), here.backbone.tip
    waits, wait_for_change = [], watch.Watch.wait_for_change
    monkeypatch.setattr(
        watch.Watch, "wait_for_change", lambda *its: waits.append(1) or wait_for_change(*its)
    )
    await here.add(rows("hidden-2"))
    for path in paths:
        answer = await here.web.ask(path, if_none_match=f'"{since}"')
        assert (answer.status, answer.headers["etag"]) == (304, f'"{since}"')
    waits.clear()
    asked = asyncio.gather(*(here.web.ask(f"{path}?after={since}&wait=10m") for path in paths))
    await until(lambda: len(waits) >= len(paths) or asked.done())
    await here.add(rows(*(f"hidden/{number}" for number in range(watch.LOOKED_MAX))))
    await until(lambda: len(waits) >= 2 * len(paths) or asked.done())  # all have looked again
    await here.add(rows("app/new"))
    assert all(b"app/new" in answer.body for answer in await asked)
    for path in paths:
        assert (await here.web.ask(path, if_none_match=f'"{since}"')).status == 200


async def test_a_ring_is_shown_only_if_all_its_members_are_readable(backbone, tmp_path):
    prefixes = {"own": "app/ring/", "wider": "pub", "other": "other/"}
    backbone.append(engine(LevelRaise(5)))
    since = backbone.append(*(put(f"ring/{name}/prefix", its) for name, its in prefixes.items()))
    paths = "/v1/rings", "/v1/ring?ring=own", "/v1/ring/owner?ring=own&key=a"
    async with limited(backbone, tmp_path) as here:

        async def statuses():
            tag = f'"{since}"'
            return [(await here.web.ask(path, if_none_match=tag)).status for path in paths]

        assert [each["name"] for each in (await here.web.ask("/v1/rings")).json["rings"]] == ["own"]
        for name in ("wider", "other", "missing", "default"):
            for path in (f"/v1/ring?ring={name}", f"/v1/ring/owner?ring={name}&key=a"):
                assert (await here.web.ask(path)).error == FORBIDDEN
        await here.add(
            rows("other/1", "pub/1", "app/1"),
            put("ring/new/prefix", "new/"),
            *(put(f"ring/{name}replication_factor", "2") for name in ("", "other/", "wider/")),
        )
        assert await statuses() == [304, 304, 304]
        await here.add(put("ring/own/replication_factor", "2"), rows("app/ring/1"))
        assert await statuses() == [200, 200, 200]
        assert (await here.web.ask(paths[2])).json["replicas"] == ["app/ring/1"]


async def test_a_ring_that_gets_a_hidden_prefix_during_a_wait_is_refused(
    backbone, tmp_path, monkeypatch
):
    since = backbone.append(engine(LevelRaise(5)), put("ring/own/prefix", "app/"))
    touched = watch.Watch.touched

    async def meanwhile(*its):
        gone = engine(ConfigDelete("ring/own/prefix"))
        await here.add(gone, put("ring/own/prefix", "hidden/"), rows("hidden/1"))
        return await touched(*its)

    monkeypatch.setattr(watch.Watch, "touched", meanwhile)
    async with limited(backbone, tmp_path) as here:
        assert (await here.web.ask(f"/v1/ring?ring=own&after={since}")).status == 403


def named(events):
    return [
        (
            name,
            [
                (each["kind"], (each["new"] or each["old"]).get("name", each["key"]))
                for each in data["changes"]
            ],
        )
        for name, _, data in events
    ]


async def test_changes_are_cut_live_in_a_reset_and_from_the_store(backbone, tmp_path):
    seen = backbone.append(engine(LevelRaise(3)))
    lease = backbone.append(engine(LeaseGrant(60_000)))
    backbone.append(
        rows("hidden"),
        rows("z-hidden", "pub/a"),
        *(engine(KeyPut(key, "", lease)) for key in ("hidden", "app/leased")),
        *(engine(ClaimPut("lock", name, lease)) for name in ("hidden", "app/lock")),
    )
    both = [("config", "pub/a"), ("member", "pub/a")]
    key, lock = ("config", "app/leased"), ("claim", "app/lock")
    async with storing(backbone, tmp_path) as (store, sql):
        async with limited(backbone, tmp_path, sql) as here:
            assert named(await followed(here.web, "since=0", 0)) == [("reset", [key, *both, lock])]
            for kind, changes in (("lease", []), ("claim", [lock])):
                reset = await followed(here.web, f"since=0&kind={kind}", 0)
                assert named(reset) == [("reset", changes)]
            cut = await here.add(engine(LeaseRevoke(lease)), put("hidden", "again"))
            await store.wait_stored(cut, DEADLINE_S)
            cut_snapshot(backbone)
            last = await here.add(put("app/end", ""))
            live = await followed(here.web, f"since={seen}", last)
        expected = (both, [key], [lock], [lock, key], [("config", "app/end")])
        assert [sorted(changes) for _, changes in named(live)] == list(expected)
        async with limited(backbone, tmp_path, sql) as here:
            assert here.listener.counters["resets"] == 1
            assert await followed(here.web, f"since={seen}", last) == live


async def test_no_route_shows_anything_hidden_and_a_new_one_is_closed(
    backbone, tmp_path, monkeypatch
):
    backbone.append(engine(LevelRaise(3)), rows(*SEEN, *HIDDEN))
    whole = next(each for each in resources.RESOURCES if each.path == "/v1/ring")
    new = resources.Resource("/v1/new", *whole[1:5])
    monkeypatch.setattr(app, "RESOURCES", (*resources.RESOURCES, new))
    monkeypatch.setitem(app._LIMIT_THEIR_READS, "GET", (*app._LIMIT_THEIR_READS["GET"], new.path))
    monkeypatch.setitem(OPERATION_IDS, "GET /v1/new", "getNew")
    statuses = {}
    async with limited(backbone, tmp_path) as here:
        for path, methods in (await here.web.ask("/v1/openapi.json")).json["paths"].items():
            for method, described in methods.items():
                needed = [each for each in described["parameters"] if each["required"]]
                query = "&".join(
                    f"{each['name']}={each['schema'].get('enum', ['a'])[0]}"
                    for each in needed
                    if each["in"] == "query"
                )
                if path == "/v1/changes":
                    body, status = str(await followed(here.web, "since=0", 0)).encode(), 200
                else:
                    url = f"{path.format(key='hidden', id='hidden', name='hidden')}?{query}"
                    answer = await here.web.ask(url, method.upper())
                    body, status = answer.body, answer.status
                assert b"-hidden" not in body, path
                statuses[path] = status
    assert set(statuses.values()) == {200, 403}
    assert {path for path, status in statuses.items() if status == 200} == {
        "/v1/config",
        "/v1/members",
        "/v1/rings",
        "/v1/prometheus/targets",
        "/v1/changes",
        "/v1/locks",
        "/v1/elections",
    }
    assert statuses["/v1/new"] == 403
