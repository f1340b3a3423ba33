"""What the dashboard makes of a listener's age and faults."""

import pytest
from msgspec.structs import replace

from tests.core.stream.test_listener_faults import WELL
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.listeners import standing
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import Followed, ListenerView, lag_slots
from trex_paxos.health.judge.listeners import troubles


class AtSlot50(View):
    tip_slot = 50


def heard(**fields):
    return ListenerView(replace(WELL, **fields), heard_ms=0, direct=True)


@pytest.mark.parametrize(
    ("fields", "codes"),
    [
        ({}, []),
        ({"level_known": 8}, ["listener_too_old"]),
        ({"age_ms": 12_000}, ["listener_old_ring"]),
        ({"is_store_stopped": True}, ["listener_store_stopped"]),
        ({"has_old_file": True}, ["listener_old_file"]),
    ],
)
def test_each_fault_is_a_finding(fields, codes):
    listeners = View().listeners.set(("cache", 1), heard(**fields))
    view = View(listeners=listeners, followed=Followed(0, 10, -1, 10, True, 0, {}, level=9))
    assert [each.code for each in troubles(Evidence(view=view))] == codes


def test_a_frozen_listener_lags_and_a_healthy_one_does_not():
    assert lag_slots(AtSlot50(now_ms=3_000), heard()) == 0
    assert lag_slots(AtSlot50(now_ms=5_000), heard()) == 40
    assert lag_slots(AtSlot50(), heard(age_ms=12_000)) == 40
    assert standing(heard(age_ms=12_000), 0, 6_000).word == "12 s old"
