"""The benchmark of the limits, at the one that is reached soonest."""

from __future__ import annotations

import json

from benchmarks.limits import measure


async def test_every_request_works_at_the_limit_of_leases_and_no_node_ends(capsys):
    """Whether there is an election depends on the machine's load, so that is not checked."""
    await measure("leases", has_listener=True, prints_steps=False)
    line = json.loads(capsys.readouterr().out)
    assert line["ended"] == [] and line["voter_mib"] > 0 and line["listener_mib"] > 0
