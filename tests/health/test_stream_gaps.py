"""What the dashboard misses of the stream is unknown, and no fault of a voter or a listener."""

import pytest
from msgspec.structs import replace

from tests.dashboard.samples import healthy_world
from tests.dashboard.services import sees
from tests.dashboard.staging import staged
from trex_paxos.core.wire.messages import ListenerDigest, ListenerSeen
from trex_paxos.dashboard.state.judgement import verdict
from trex_paxos.health.evidence.heard import (
    HERE_SILENT_MS,
    LEADER_SILENT_MS,
    Answered,
    Clock,
    Reported,
    replaced_listeners,
)


def verdicts(world, ms):
    return [verdict(world.run(20)) for _ in range(ms // 20)]


def gap(world, ms):
    """Only the clock goes on for the dashboard. Returns its verdicts."""
    tell = world.tell
    world.tell = lambda event: isinstance(event, Clock) and tell(event)
    seen = verdicts(world, ms)
    world.tell = tell
    return seen


def logged(world, since_ms):
    lines = (each for each in world.view.log if each.at_ms > since_ms - 1_000)
    return [f"{each.subject} {each.words}" for each in lines]


def roles(world, voter):
    return [each.role for each in world.view.spans if each.voter == voter]


@pytest.mark.parametrize("phase_ms", [0, 300, 600])
@pytest.mark.parametrize("gap_ms", [700, 1_200, 2_000, 8_000])
def test_a_gap_is_unknown_and_blames_nobody(phase_ms, gap_ms):
    world = healthy_world(3)
    began_ms = world.run(phase_ms).now_ms
    seen = gap(world, gap_ms) + verdicts(world, 2_500)
    assert "unknown" in {each.state for each in seen} and seen[-1].state == "healthy"
    assert not [each.words for each in seen if "silent" in each.words or "no leader" in each.words]
    is_long = gap_ms > HERE_SILENT_MS
    assert [line[:15] for line in logged(world, began_ms)] == ["dashboard hears"] * 2 * is_long
    assert roles(world, 3) == ["leader", *["unknown", "leader"] * is_long]


def test_voters_that_answer_directly_are_unknown_until_they_stop_answering():
    world = healthy_world(3)
    began_ms, world.lost = world.now_ms, {1, 3}
    world.poll(2)
    for _ in range(20):
        assert not [each for each in verdicts(world, 400) if "silent" in each.words]
        world.tell(Answered(world.now_ms, 1))
        world.tell(Answered(world.now_ms, 3))
    assert verdict(world.view).words.startswith("unknown: this machine's stream lacks voters 1 and")
    assert roles(world, 3) == ["leader", "unknown"] and "silent" not in str(logged(world, began_ms))
    assert verdict(world.run(2_300)).state == "no quorum"


def test_a_cluster_that_has_gone_is_a_failure_as_soon_as_its_leader_is_overdue():
    world = healthy_world(3)
    world.kill(1, 2, 3)
    world.run(LEADER_SILENT_MS + 20)
    world.tell(Clock(world.now_ms))
    assert {each.level for each in verdicts(world, HERE_SILENT_MS - LEADER_SILENT_MS)} == {"bad"}
    world.tell(Clock(world.now_ms))
    assert "They may all be down" in verdict(world.view).words
    assert verdict(world.run(60_000)).level == "bad"


def test_what_has_really_ended_in_a_gap_is_silent_after_it():
    world = healthy_world(3, listeners=2)
    began_ms = world.now_ms
    world.kill(1)
    del world.listeners["cache-01"]
    gap(world, 8_000)
    assert verdict(world.run(1_300)).state == "degraded"
    world.run(8_000)
    assert "Voter 1: silent" in verdict(world.view).words
    assert [line.partition(" for ")[0] for line in logged(world, began_ms)[2:]] == [
        "voter 1 fell silent",
        "listener cache-01 has not been heard from",
    ]
    assert roles(world, 1)[-2:] == ["unknown", "down"]


async def test_the_screen_shows_a_gap_as_unknown_and_the_leaders_time_goes_on():
    world = healthy_world(3)
    gap(world, 10_000)
    stage, running = staged((160, 48), view=world.view)
    async with running as pilot:
        await sees(stage, "Voters: unknown", "? 3 unknown", "? unknown ?")
        await pilot.press("2")
        await sees(stage, "0 silent, 6 unknown")
    stage, running = staged((160, 48), view=world.run(2_000))
    async with running:
        await sees(stage, "voter 3 has led under ballot 0.17.3", "(42 s)")


class Relayed:
    """Listeners whose reports arrive only in the voters' heartbeats, as by unicast."""

    def __init__(self):
        self.world = healthy_world(3, listeners=0)
        self.began_ms = self.world.now_ms
        self.running, self.killed_ms = {}, {}
        self.world._listener_digest = self._digest
        self._sample = healthy_world().report("cache-01")
        self.start("dash", 1)

    def start(self, name, instance):
        self.running[name, instance] = self.world.now_ms
        self.world.run(2_000)

    def _digest(self):
        now_ms, rows = self.world.now_ms, []
        for (name, instance), began_ms in self.running.items():
            said_ms = self.killed_ms.get((name, instance), now_ms)
            uptime_s = (said_ms - began_ms) // 1_000
            report = replace(self._sample, name=name, instance=instance, uptime_s=uptime_s)
            rows.append(ListenerSeen(now_ms - said_ms, report))
        silent = sum(each.age_ms > 6_000 for each in rows)
        return ListenerDigest(len(rows), 0, silent, 0, tuple(rows))


async def test_a_reloaded_agent_has_one_row():
    relayed = Relayed()
    for instance in (2, 3, 4):
        relayed.running.pop(("agent-a", instance - 1), None)
        relayed.start("agent-a", instance)
    stage, running = staged((160, 48), view=relayed.world.view)
    async with running as pilot:
        await pilot.press("2")
        await sees(stage, "2 listeners: 2 at tip")
        assert "twice" not in stage.text()
    assert sorted(relayed.world.run(8_000).listeners) == [("agent-a", 4), ("dash", 1)]
    assert not logged(relayed.world, relayed.began_ms)


@pytest.mark.parametrize("is_killed", [False, True])
def test_only_a_killed_listener_falls_silent(is_killed):
    relayed = Relayed()
    relayed.start("cache", 2)
    if is_killed:
        relayed.killed_ms["cache", 2] = relayed.world.now_ms
    else:
        del relayed.running["cache", 2]
    assert ("cache: silent" in verdict(relayed.world.run(8_000)).words) == is_killed


def test_processes_that_share_a_name_keep_their_rows():
    world = healthy_world(3, listeners=1)
    first = world.report("cache-01")
    world.tell(Reported(world.now_ms, replace(first, instance=2, uptime_s=20)))
    assert not replaced_listeners(world.view)
    world.tell(Reported(world.now_ms + 1, replace(first, instance=3, uptime_s=0)))
    assert not replaced_listeners(world.view)
