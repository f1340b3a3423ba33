"""No tool counts its own pause as another's silence, and no pause hides a fault."""

from __future__ import annotations

import selectors
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace

from tests.dashboard.samples import World
from tests.health.scripted import Cluster
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.dashboard import feed
from trex_paxos.dashboard.state.judgement import findings, verdict
from trex_paxos.dashboard.tabs.overview import voter_cells
from trex_paxos.health.evidence.heard import Clock, Paused, Reported, Tipped
from trex_paxos.health.gather import own_pauses, probes
from trex_paxos.health.judge.rules import apply_rules

# --- the dashboard --------------------------------------------------------------------------------


def watched() -> World:
    world = World(3, listeners=2)
    world.votes = (1, 2, 3)
    world.lead(1, 2)
    world.run(4_000)
    assert verdict(world.view).state == "healthy"
    return world


def pause(world: World, ms: int, *, is_buffered: bool = True):
    """Pause the dashboard. Returns its view before it has read what came meanwhile."""
    tell, queued = world.tell, []
    world.tell = queued.append
    world.run(ms)
    world.tell = tell
    tell(Paused(world.now_ms, ms))
    tell(Clock(world.now_ms))
    woken = world.view
    for event in queued:
        if is_buffered and isinstance(event, Tipped | Reported):
            tell(replace(event, at_ms=world.now_ms))
    return woken


def blamed(world: World) -> list[str]:
    return [each.subject for each in world.view.log if each.level in ("warn", "bad")]


@pytest.mark.parametrize("ms", [300, 500, 800, 1_400, 2_000, 20_000])
def test_pauses_of_the_dashboard_blame_nobody(ms):
    world = watched()
    lanes = world.view.spans
    for _ in range(3):
        woken = pause(world, ms)
        assert {each.code for each in findings(woken)} <= {"paused"}
        assert ms < 500 or verdict(woken).state == "unknown", "it has no evidence yet"
        assert "silent" not in str(voter_cells(woken, woken.voter(1), "ok"))
        assert not findings(world.run(60))
    assert not blamed(world) and world.view.spans == lanes


def test_reports_that_were_lost_in_short_pauses_make_no_listener_silent():
    world = watched()
    for _ in range(15):
        pause(world, 1_000, is_buffered=False)
        world.tell(Tipped(world.now_ms, 1, world.tip(world.peers[1])))
    assert not blamed(world)


@pytest.mark.parametrize("ms", [300, 1_000, 5_000])
@pytest.mark.parametrize("dead", [(1,), (1, 2, 3)])
def test_a_starved_dashboard_reports_a_dead_leader(ms, dead):
    world = watched()
    world.kill(*dead)
    for _ in range(12):
        pause(world, ms)
        world.run(20)
        assert ms < 500 or verdict(world.view).state != "healthy"
    world.tell(Clock(world.now_ms))
    pause(world, ms)
    if dead == (1,):
        assert blamed(world) == ["voter 1"]
    else:  # without any heartbeat, the dashboard's own stream may be at fault
        assert verdict(world.view).state == "unknown" and set(blamed(world)) <= {"dashboard"}


def test_a_starved_dashboard_believes_the_voters_that_miss_another():
    world = watched()
    world.kill(3)
    for _ in range(5):
        pause(world, 1_000)
    assert blamed(world) == ["voter 3"] and verdict(world.view).state == "degraded"


def test_a_pause_is_forgiven_only_once():
    world = watched()
    pause(world, 5_000)
    world.run(1_000)
    world.kill(1)
    assert verdict(world.run(860)).level == "bad"
    world.run(760)
    assert blamed(world) == ["voter 1"]


def test_the_live_clock_reports_a_gap_between_its_readings(monkeypatch):
    clock, pauses = feed._WallClock(), []
    clock.on_pause = pauses.append
    monkeypatch.setattr(clock, "passed_ms", iter((80, 200, 1_000, 1_010)).__next__)
    times = [clock.now_ms() for _ in range(4)]
    assert pauses == [Paused(times[2], 800)]


# --- the commands ---------------------------------------------------------------------------------


@pytest.fixture
def machine(monkeypatch):
    """A machine whose time passes only in the loop's waits, each ``late_s`` longer than asked."""
    made = SimpleNamespace(now_s=0.0, worked_s=0.0, late_s=0.0)
    select = selectors.DefaultSelector.select

    def wait(selector, timeout):
        made.now_s += timeout + (made.late_s if timeout else 0)
        return select(selector, 0)

    clocks = SimpleNamespace(
        monotonic=lambda: made.now_s, process_time=lambda: made.worked_s, time=lambda: made.now_s
    )
    monkeypatch.setattr(selectors.DefaultSelector, "select", wait)
    monkeypatch.setattr(own_pauses, "time", clocks)
    monkeypatch.setattr(probes, "time", clocks)
    return made


@pytest.mark.parametrize("worked_s", [0, 60], ids=["suspended", "blocked"])
def test_a_pause_ends_no_time_limit(machine, worked_s):
    async def ask():
        with anyio.fail_after(1):
            machine.now_s += 60
            machine.worked_s += worked_s
            await anyio.sleep(0.5)

    own_pauses.run(ask)


@pytest.mark.parametrize(("late_s", "most_s"), [(0, 3.01), (0.2, 15), (1, 30)])
def test_every_time_limit_ends(machine, late_s, most_s):
    machine.late_s = late_s
    own_pauses.run(lambda: anyio.sleep(3))
    assert 2.99 < machine.now_s < most_s


@pytest.mark.parametrize(
    ("pauses_s", "paused_ms", "is_starved"),
    [([0], 0, False), ([1], 0, False), ([60, 0], 0, False), ([60, 30], 30_000, True)],
)
def test_evidence_is_gathered_once_more_after_a_long_pause(
    machine, pauses_s, paused_ms, is_starved
):
    left = iter(pauses_s)

    async def gather():
        machine.now_s += next(left)
        return Cluster().evidence

    evidence = own_pauses.run(lambda: own_pauses.sample(gather))
    assert (evidence.paused_ms, evidence.is_starved) == (paused_ms, is_starved)
    assert next(left, None) is None
    assert any(each.code == "tool_slow" for each in apply_rules(evidence)) == bool(paused_ms)


@pytest.mark.parametrize(
    ("paused_s", "answer_ms", "is_clock_read"), [(0, 100, True), (5, 100, False), (0, 2_400, False)]
)
def test_a_pause_shows_no_slow_voter_and_no_delay_shows_a_wrong_clock(
    machine, monkeypatch, paused_s, answer_ms, is_clock_read
):
    async def status(_voter, _deadline_s):
        machine.now_s += paused_s
        await anyio.sleep(answer_ms / 1000)
        return replace(FakeCluster(5).status(1, 1), time_ms=1, eras=None)

    async def archive_answers(*_):
        return ""

    async def ask():
        probe = probes._VoterProbe(Cluster().config, None, None, [], None, 0)
        await probe._ask(1)
        return probe

    monkeypatch.setattr(probes, "Driver", lambda *_: SimpleNamespace(status=status))
    monkeypatch.setattr(probes._VoterProbe, "_archive_trouble", archive_answers)
    probe = own_pauses.run(ask)
    assert probe.replies[1].took_ms == pytest.approx(answer_ms, abs=10)
    assert bool(probe.offsets_ms) == is_clock_read


def test_the_doctor_takes_its_pause_for_no_slow_disk(machine, monkeypatch, tmp_path):
    async def paused_meanwhile(work, _otherwise):
        work()
        machine.now_s += 0.8

    monkeypatch.setattr(probes, "_apart", paused_meanwhile)
    monkeypatch.setattr(probes, "_sync_times_us", lambda _: [800_000])
    probe = probes._MachineProbe(Cluster().config)
    own_pauses.run(lambda: probe.measure(tmp_path, tmp_path))
    (place,) = probe.places
    assert not place.sync_p50_us and place.free_bytes and "was paused" in place.trouble


def test_a_starved_command_blames_only_a_voter_that_has_refused_it():
    cluster = Cluster(changes={1: None, 2: None})
    cluster.found[2].__cause__ = TimeoutError()

    def said(**changes):
        found = apply_rules(replace(cluster.evidence, **changes))
        return {(each.subject, each.code) for each in found if each.level == "warn"}

    assert said() - said(is_starved=True) == {("voter 2", "voter_silent")}
    assert said(is_starved=True) - said() == {("here", "too_slow")}
    assert ("voter 1", "voter_silent") in said(is_starved=True)


@pytest.mark.usefixtures("machine")
def test_the_doctor_takes_a_quiet_stream_for_no_pause_of_its_own():
    cluster = Cluster().config
    held = probes.Credentials(folder(cluster), cluster.cluster_id_bytes)

    async def listen():
        probe = probes._StreamProbe(cluster, held, "unicast")
        await probe.listen(3.2)
        return probe.view()

    view = own_pauses.run(listen)
    assert not view.paused_ms and view.is_in_gap
