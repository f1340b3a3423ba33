"""Calls of a service and reads at its replicas are linearizable, on real processes under harm.
`python -m tests.linear --only service` is the long form."""

from __future__ import annotations

import pytest

from tests.linear import hosts, nemesis
from tests.linear.checker import NotLinearizable
from tests.linear.machines import Machines
from tests.linear.service import SERVICE, deaf_replica, run_service_trial


async def test_calls_and_reads_while_the_leader_is_killed_and_cut_off(tmp_path):
    apart = not hosts.why_not()
    harms = [nemesis.kill_leader, nemesis.isolate_leader if apart else nemesis.stop_leader]
    with Machines(tmp_path, 3, listeners=(), apart=apart, service=SERVICE) as machines:
        counts = await run_service_trial(machines, [deaf_replica, *harms])
    print(counts)
    assert counts["kill -9 of the leader"] == counts["read replica cut off"] == 1
    assert counts["isolated leader" if apart else "SIGSTOP of the leader"] == 1
    assert counts["append done"] > 40 and counts["get done"] > 20
    assert counts["get at plain done"] and counts["get at lossy done"]


async def test_a_read_without_the_barrier_is_found(tmp_path):
    with (
        Machines(tmp_path, 1, listeners=(), service=SERVICE) as machines,
        pytest.raises(NotLinearizable),
    ):
        await run_service_trial(machines, [deaf_replica], barrier=False)
