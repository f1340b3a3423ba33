"""Each wrong use of a node or a gateway gets an error that says what to do."""

from __future__ import annotations

import asyncio
import math
from functools import partial

import anyio
import pytest

from tests.add_ons.node.rings import KEY, SOON_S, Store, soon
from trex_paxos import open_node_blocking
from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.listeners.listener import DeadlineError
from trex_paxos.listeners.view import NoRingError
from trex_paxos.testing import open_cluster_blocking
from trex_paxos.voters import Rejected, Unavailable


def nothing(*_):
    return None


def failure_of(store, node):
    return soon(lambda: store.client.get(failure_key(node.name))).value


def test_a_function_that_does_not_pass_on_the_stamp_of_its_answer(store):
    (a,) = store.serve("a", replicas=1)
    advice = "has returned without the stamp.*peer.answered"
    with pytest.raises(TypeError, match=f"^send {advice}"):
        store.put(a, KEY, "value", send=nothing)
    with pytest.raises(TypeError, match=f"^version_of {advice}"):
        store.put(a, KEY, "value", version_of=nothing)
    with pytest.raises(TypeError, match=f"^ask {advice}"):
        a.read(KEY, nothing)
    with pytest.raises(TypeError, match="stamp must be a text or None, not 200"):
        a.read(KEY, lambda peer: peer.answered(200))
    b = store.start("b", copy=nothing)
    assert "copy has returned without the stamp" in failure_of(store, b)
    assert b.status == "joining"


def test_a_closed_blocking_gateway_sends_nothing(store):
    store.serve("a", replicas=1)
    store.form, sent = "blocking", []
    gateway = store.gateway()
    gateway.close()
    for call in (partial(gateway.write, version_of=sent.append), gateway.read):
        with pytest.raises(Unavailable, match="closed, so nothing was sent") as raised:
            call(KEY, sent.append)
        assert not raised.value.retry_safe
    assert not sent


def test_a_wrong_result_of_version_of(store):
    (a,) = store.serve("a", replicas=1)

    def put_after(version):
        def version_of(peer):
            store.call(peer, "version", KEY)
            return version

        return store.put(a, KEY, "value", version_of=version_of)

    for wrong in ("value", ("v", "value"), 1.5, True):
        with pytest.raises(TypeError, match="version_of"):
            put_after(wrong)
    assert not store.called("write")
    for of_an_older_program in (7, "7", b"7"):
        put_after(of_an_older_program)
    stored = store.disk(a).rows[KEY][0]
    put_after(stored.encode())
    assert store.disk(a).rows[KEY][0] > stored


def test_wrong_arguments_of_a_request(store):
    (a,) = store.serve("a", replicas=1)
    for key, wrong, why in [
        (KEY, {"version_of": None}, "needs version_of"),
        (KEY, {"send": "value"}, "send must be a function"),
        (7, {}, "key must be str or bytes, not 7"),
        (KEY, {"deadline_s": None}, "deadline_s must be a number"),
        (KEY, {"deadline_s": math.nan}, "deadline_s must be a number"),
    ]:
        with pytest.raises(TypeError, match=why):
            store.put(a, key, "value", **wrong)
    store.put(a, KEY.encode(), "value", deadline_s=math.inf)

    def too_early(peer):
        with a.answering(peer.stamp) as request:
            peer.answered(request.answer_stamp)

    with pytest.raises(TypeError, match="after the block"):
        a.read(KEY, too_early)


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"load_label": None, "save_label": None}, "needs both load_label and save_label"),
        ({"save_label": None}, "needs both"),
        ({"disk": "mine"}, "Moving to stamps"),
        ({"has_data": True}, "Moving to stamps"),
        ({"has_data": False, "load_label": None, "save_label": None}, "Moving to stamps"),
        ({"copy": None}, "copy must be a function"),
        ({"load_label": ""}, "load_label must be a function"),
        ({"delete": False}, "delete must be a function"),
    ],
)
def test_wrong_arguments_of_a_node(store, wrong, why):
    with pytest.raises(TypeError, match=why):
        store.start("a", **wrong)


def test_labels_that_are_not_kept_end_the_start(store):
    store.create(replicas=1)
    with pytest.raises(ValueError, match="load_label does not return what save_label was"):
        store.start("a", save_label=nothing)
    with pytest.raises(TypeError, match=r"A label must be a text or None, not \(\)"):
        store.start("a", load_label=tuple)
    with pytest.raises(ZeroDivisionError):
        store.start("a", load_label=lambda: 1 / 0)
    with pytest.raises(ValueError, match="too short"):
        store.start("a", ttl_ms=100)
    assert not store.client.members(ring=store.name)


@pytest.mark.parametrize("form", ["blocking"])
def test_a_start_names_the_function_that_does_not_return(store):
    store.create(replicas=1)

    def is_named():
        with pytest.raises(DeadlineError) as caught:
            store.start("a", load_label=store.gate(), deadline_s=0.5, ttl_ms=800)
        return "load_label has not returned" in str(caught.value)

    soon(is_named)


@pytest.mark.parametrize("form", ["async"])
def test_the_asynchronous_form_refuses_plain_functions(store):
    (a,) = store.serve("a", replicas=1)
    with pytest.raises(TypeError, match=r"ask must be `async def`\. For threads, use the blocking"):
        a.portal.call(a.inner.read, KEY, nothing)


@pytest.mark.parametrize("form", ["blocking"])
def test_the_blocking_form_refuses_asynchronous_functions(store):
    (a,) = store.serve("a", replicas=1)
    with pytest.raises(TypeError, match="version_of must not be `async def`"):
        store.put(a, KEY, "value", version_of=anyio.sleep)
    with pytest.raises(TypeError, match="save_label must not be `async def`"):
        open_node_blocking("b", copy=nothing, load_label=nothing, save_label=anyio.sleep)


@pytest.mark.parametrize("form", ["async"])
def test_a_function_that_awaits_something_cancelled_has_only_failed(store):
    """Some libraries raise ``CancelledError`` when a connection that they share is closed."""
    (a,) = store.serve("a", replicas=1)
    store.put(a, KEY, "value")
    errors = [asyncio.CancelledError()]

    async def ask(peer):
        if errors:
            raise errors.pop()
        return await anyio.to_thread.run_sync(store.call, peer, "read", KEY)

    assert a.portal.call(a.inner.read, KEY, ask) == "value"


def test_a_gateway_needs_a_ring_of_nodes(store):
    with pytest.raises(NoRingError):
        store.gateway()
    store.create()
    store.client.join(store.id("plain"))
    with pytest.raises(Rejected, match=r"are not nodes of a store.*`trex ring list`"):
        store.gateway()


@pytest.mark.compatibility
def test_below_level_8_no_node_starts(store, monkeypatch):
    with monkeypatch.context() as old:
        old.setattr(MetadataMachine, "level_known", NODES_LEVEL)
        cluster = store.stack.enter_context(open_cluster_blocking(voters=1))
        client = cluster.client(deadline_s=SOON_S)
        client.rings.create("old", prefix="old/")
    ring = Store(cluster, client, store.form, store.stack, "old")
    ring.listeners = store.listeners
    with pytest.raises(Rejected, match=r"need feature level 8.* is at 7.*upgrade raise") as caught:
        ring.start("a")
    assert caught.value.reason == "level"
