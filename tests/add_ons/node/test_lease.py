"""What a node's lease announces, where nothing else can wake the watchers by accident."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from trex_paxos.node import lease
from trex_paxos.node.core.actions import Wait


@pytest.mark.anyio
async def test_a_removal_wakes_the_watchers_once(monkeypatch):
    monkeypatch.setattr(lease, "keeper_of", Mock())
    holding = Mock(has_started=True, is_held=False)
    position, view = Mock(me=Mock(is_removed=False)), Mock(members={})
    node_lease = lease.NodeLease(Mock(), position, holding, ttl_ms=10_000)
    await node_lease.follow(view, Wait())
    position.wake.reset_mock()

    position.me.is_removed = True
    await node_lease.follow(view, Wait())
    await node_lease.follow(view, Wait())
    assert position.wake.call_count == 1
