"""A listener for a program that routes: the owners of a key, and the warning of ``writers``."""

from __future__ import annotations

import anyio.to_thread
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, following  # noqa: F401
from tests.listeners.nodes import BackboneFeed
from trex_paxos.core.metadata.commands import ConfigPut, MemberJoin, MemberUpdate
from trex_paxos.listeners import BlockingListener, NoRingError, Owner

pytestmark = pytest.mark.anyio


def assert_owners(listener):
    expected = {
        "s/a0": Owner("s/a0", "a:1", "a", "current", is_current=True),
        "s/b1": Owner("s/b1", None, "b", "down", is_current=False),
        "s/c2": Owner("s/c2", None, "c", "returning", is_current=False),
        "up": Owner("up", "up:1", None, "current", is_current=True),
        "down": Owner("down", "down:1", None, "down", is_current=False),
    }
    for key in ("k", b"\xff", *"abcdef"):
        for ring, count in (("s", 3), ("", 2), ("default", 2), ("empty", 0)):
            in_order = tuple(expected[name] for name in listener.rings[ring].replicas(key))
            assert listener.owners(key, ring=ring) == in_order and len(in_order) == count
    assert listener.owners("k") == listener.owners("k", ring="")
    with pytest.raises(NoRingError):
        listener.owners("k", ring="missing")


def assert_warnings(listener):
    # Each call outside of `warns` also checks that there is no warning: it would be an error.
    assert listener.writers("k") == listener.ring.replicas("k")
    for ring in ("s", "t"):
        with pytest.warns(UserWarning, match=f"ring '{ring}' are nodes.*open_gateway") as given:
            first = listener.writers("k", ring=ring)
        assert [each.filename for each in given] == [__file__]
        assert first == listener.writers("k", ring=ring) == listener.rings[ring].replicas("k")


@pytest.fixture
def rings(backbone):  # noqa: F811 - the fixture
    feed = BackboneFeed(backbone)
    feed.form("abc")
    feed.accepted(MemberUpdate("s/a0", address="a:1"))
    feed.down("s/b1")
    feed.down("s/c2")
    feed.hold("s/c2", "c")
    for name in ("t", "empty"):
        feed.accepted(ConfigPut(f"ring/{name}/prefix", f"{name}/"))
    feed.hold("t/joins")
    for state in ("up", "down", "draining"):
        feed.accepted(MemberJoin(state, f"{state}:1", state=state))
    backbone.append(*feed.news())
    return backbone


@pytest.mark.parametrize("check", [assert_owners, assert_warnings])
async def test_a_listener_serves_a_router(rings, check):
    async with following(rings) as listener:
        await listener.wait_ready(DEADLINE_S)
        check(listener)


@pytest.mark.parametrize("check", [assert_owners, assert_warnings])
async def test_a_blocking_listener_serves_a_router(rings, check):
    def use():
        place = rings.cluster, folder(rings.cluster, "listener")
        with BlockingListener(*place, name="b", options=QUICK) as listener:
            listener.wait_ready(DEADLINE_S)
            check(listener)

    await anyio.to_thread.run_sync(use)
