"""Calls through etcd endpoints are linearizable, and watches are exact, on real processes under
harm. `python -m tests.linear --only etcd` is the long form."""

from __future__ import annotations

import pytest

from tests.linear.endpoints import SHORT, Watching, run_etcd_trial
from tests.linear.machines import Machines
from tests.linear.promises import Broken

A, B, C = (2, "k/a", "1", None), (3, "k/a", "2", "1"), (5, "k/b", "3", None)


async def test_three_endpoints_while_the_leader_and_endpoints_are_killed_and_paused(tmp_path):
    with Machines(tmp_path, 3, listeners=()) as machines:
        counts = await run_etcd_trial(machines, SHORT)
    print(counts)
    assert counts["kill -9 of the leader"] == counts["kill -9 of an endpoint"] == 1
    assert counts["SIGSTOP of an endpoint"] == 1
    assert min(counts[f"{kind} done"] for kind in ("put", "get", "cas")) > 10
    assert counts["watch events"] > 2 * counts["put done"] and counts["progress answers"]


@pytest.mark.parametrize("got", [[A, C], [A, B], [A, B, B, C], [B, A, C], [A, (*B[:3], None), C]])
def test_a_missed_repeated_reordered_or_wrong_event_is_found(got):
    Watching((b"k/", b"k0"), 5, [A, B, C]).check([A, B, C])
    with pytest.raises(Broken):
        Watching((b"k/", b"k0"), 5, got).check([A, B, C])
