"""Running nodes, and a plan that was written by hand."""

from __future__ import annotations

import json

import pytest

from tests.add_ons.node.stores import open_stores
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Rejected

pytestmark = pytest.mark.anyio


async def test_nodes_write_and_join_beside_plans_with_impossible_places():
    async with open_cluster(voters=1) as cluster, open_stores(cluster, "s") as stores:
        await stores.serve(*"abc")
        damaged = {
            "ring-plans/s/a": {"step": "prepared", "weight": -1},
            "ring-plans/s/b": {"step": "started", "places": [["s/b", None, 1, [-1]]]},
        }
        for key, fields in damaged.items():
            await stores.client.put(key, json.dumps({"change": "move", "of_nodes": True, **fields}))
        await stores.settle()
        await stores.put_all("a", "kept")
        await stores.serve("d")
        assert stores.values() == {"kept"}
        with pytest.raises(Rejected, match=r"'ring-plans/s/a' holds no plan.*weight.*delete"):
            await stores.client.plans.run("s/a", deadline_s=0)
        for key in damaged:
            await stores.client.delete(key)
        await stores.remove("a")
