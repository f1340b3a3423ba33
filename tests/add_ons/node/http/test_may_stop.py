"""``may-stop`` with all kinds of nodes in one ring, and the notes of nodes over HTTP."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from tests.add_ons.node.http.stamped_nodes import open_stamped
from tests.add_ons.node.stores import SOON_S, open_stores
from tests.listeners.writes.answers import has_copies, is_current
from trex_paxos.client.plans import may_stop
from trex_paxos.client.plans.view import look
from trex_paxos.core.metadata.nodes import faults, notes

pytestmark = pytest.mark.anyio
_numbers = itertools.count(1)


@pytest.fixture
async def store(cluster, web, monkeypatch):
    monkeypatch.setattr(may_stop, "RUNNING_S", SOON_S)
    async with (
        open_stores(cluster, f"stop-{next(_numbers)}") as stores,
        open_stamped(stores, web, web) as made,
    ):
        yield made


async def why_not_stop(store, short):
    return await store.stores.client.plans.why_not_stop(store.stores.id(short))


async def test_each_kind_of_node_shows_that_it_works_to_callers_at_once(store):
    await store.serve("a", "b")
    await store.serve_in_python("c")
    assert await asyncio.gather(*(why_not_stop(store, each) for each in "abcabc")) == [""] * 6


async def test_an_open_request_for_work_is_no_sign_of_work(store, monkeypatch):
    await store.serve(*"abc")
    node = store.nodes[store.stores.id("a")]
    store.pause(node)
    open_request = asyncio.create_task(node.ask("10m"))
    monkeypatch.setattr(may_stop, "RUNNING_S", 0.5)
    assert f"No sign of work within 0.5 s from {node.name}" in await why_not_stop(store, "b")
    assert (await open_request).status == 200
    assert await store.stores.client.get(notes.shown_key(node.name)) is None


async def test_a_node_whose_data_is_gone_is_not_relied_on(store, monkeypatch):
    """Its request for work is open, and has the label from before."""
    node, *_ = await store.serve(*"abc")
    store.wipe("a")
    monkeypatch.setattr(may_stop, "RUNNING_S", 0.5)
    assert node.name in await why_not_stop(store, "b")
    await asyncio.wait([node.task])
    assert "its data is gone" in (await store.stores.client.get(faults.fault_key(node.name))).value


async def test_only_the_other_owners_are_asked(store):
    await store.serve(*"abc")
    assert await why_not_stop(store, "a") == ""
    keys = await store.stores.client.list(f"ring-fetched/{store.stores.name}/")
    written = {each.key.rpartition("/")[2] for each in keys if not each.key.endswith("@holder")}
    assert written == {"b@asked", "b@shown", "c@asked", "c@shown"}


async def test_a_node_shows_its_sources_and_a_zone_that_is_not_its_own(store):
    async def seen():
        view = (await look(store.stores.client, node.name)).nodes
        row = view.members[node.name]
        return notes.other_zone_of(view, row), notes.wait_of(view, row)

    await store.serve(*"abc")
    await store.stop("a")
    node = await store.start("a", zone="east")
    copies = (await node.turns_until(has_copies))["copies"]
    zone, wait = await seen()
    assert (zone, wait.members) == ("east", tuple(each["id"] for each in copies))
    await node.turns_until(is_current)
    assert await seen() == ("east", None)
