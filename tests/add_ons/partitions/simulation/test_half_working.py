"""Workers that only half work (W8 to W12): one costs at most its share, for a bounded time."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import contextmanager, suppress

import pytest

from tests.add_ons.partitions.simulation import scenes
from tests.add_ons.partitions.simulation.judge import GROUP, KEYS
from tests.add_ons.partitions.simulation.process import Process
from tests.add_ons.partitions.simulation.program import PROGRESS_S, TTL_S, Worker
from tests.add_ons.partitions.simulation.world import QUIET_S, opened
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.partitions.client.groups import default_name
from trex_paxos.partitions.core.deaths import PROBATION_S_MIN, RECENT_MS
from trex_paxos.partitions.core.failures import REST_S_MAX, REST_S_MIN
from trex_paxos.partitions.core.planning import DRAINED_MS

pytestmark = pytest.mark.computes

MOVED_S = 30
"""The time within which a partition that fails at once is worked on elsewhere."""


@contextmanager
def group(names="ab", count=8, **options):
    with opened(count=count) as world:
        for name in names:
            Worker(world, name, **options)
            scenes.is_even_at_once(world)
        world.settle()
        yield world


def grants(world):
    return {name: world.judge.token_of(name) for name in world.names}


def all_are_worked_on(world, within_s):
    for _ in range(within_s):
        world.clock.run(1)
        if len(world.worked_on) == len(world.names):
            return
    pytest.fail(f"after {within_s} s, only these are worked on: {world.worked_on}")


def crash_loop(world, names, *, grace_s=0, by_error=False):
    """A process for each of ``names`` in turn, which dies half a second after it has joined."""

    def start():
        if (name := next(names, None)) is not None:
            worker = Worker(world, name, grace_s=grace_s)
            worker.crashes = by_error
            wait_for_join(worker, world.voters.state.slot)

    def wait_for_join(worker, since_slot):
        entry = world.voters.state.config.get(KEYS.workers + worker.name)
        if entry is None or entry.slot <= since_slot:
            world.clock.after(0.05, lambda: wait_for_join(worker, since_slot))
        else:
            world.clock.after(0.5, worker.stop if by_error else worker.kill)
            world.clock.after(1.5, start)

    start()


@pytest.mark.parametrize("kind", ["new names", "one name", "one name and grace", "an exception"])
def test_a_crash_loop_gets_nothing(kind):
    with group("abc", 12) as world:
        names = (f"bad-{number}" if kind == "new names" else "bad" for number in range(60))
        grace_s = 2 * scenes.GRACE_S if "grace" in kind else 0
        crash_loop(world, names, grace_s=grace_s, by_error=kind == "an exception")
        world.clock.run(20)
        before = grants(world)
        assert world.share_worked_on(50) == 1 and grants(world) == before
        info = world.ask("info")
        assert info.deaths > 3 and info.last_dead.startswith("bad")
        assert {each.state for each in info.workers if "bad" in each.name} <= {
            "probation",
            "leaving",
        }
        names.close()
        world.clock.run(QUIET_S)
        world.settle()


def test_a_clean_restart_just_after_a_failure_is_no_death_and_keeps_the_grace_time():
    with group(count=2, grace_s=scenes.GRACE_S) as world:
        before, worker = world.owners, world.workers[1]
        worker.raises = True
        world.until(lambda: len(world.owners) == 1, QUIET_S, "a failure")
        worker.stop()
        world.clock.run(1)
        assert len(world.owners) == 1
        Worker(world, "b", grace_s=scenes.GRACE_S)
        world.clock.run(1)
        assert world.owners == before and not world.ask("info").deaths


def test_a_process_that_lives_a_little_longer_each_time_must_wait_longer():
    with group() as world:
        shares = []
        for _ in range(4):
            worker = Worker(world, "bad")
            world.clock.run(3 * PROBATION_S_MIN)
            shares.append(Counter(world.owners.values())["bad"])
            worker.kill()
            world.clock.run(TTL_S + 1)
        assert shares == [2, 2, 2, 0]


def test_a_newcomer_gets_its_share_after_its_probation_and_the_death_is_forgotten():
    with group("abc", 6) as world:
        for worker in world.workers[1:]:
            worker.kill()
        world.clock.run(TTL_S + 1)
        assert world.ask("info").deaths == 1, "workers that die together count once"
        Worker(world, "d")
        world.clock.run(PROBATION_S_MIN - 1)
        assert set(world.owners.values()) == {"a"}
        world.clock.run(2)
        scenes.is_even_at_once(world)
        world.clock.run(RECENT_MS / 1000)
        assert not world.ask("info").deaths and len(world.voters.state.leases) == 2


def test_a_worker_that_is_alone_does_not_wait_after_a_death():
    with group("a") as world:
        world.workers[0].kill()
        world.clock.run(TTL_S)
        Worker(world, "b")
        scenes.is_even_at_once(world)


@pytest.mark.parametrize("grace_s", [0, scenes.GRACE_S])
def test_a_clean_restart_is_no_death(grace_s):
    with group(grace_s=grace_s) as world:
        world.workers[1].stop()
        world.clock.run(1)
        Worker(world, "b", grace_s=grace_s)
        scenes.is_even_at_once(world)
        assert not world.ask("info").deaths


def test_partitions_that_fail_at_one_worker_move_and_come_back_by_steps():
    with group() as world:
        bad = world.workers[1]
        bad.raises = True
        world.clock.run(10)
        all_are_worked_on(world, MOVED_S)
        assert world.share_worked_on(600) > 0.98, "each try costs one partition some seconds"
        tries = [call for call in world.judge.calls if call.process is bad]
        assert len({call.grant for call in tries}) <= 4 + 5, "the rests grow"
        bad.raises, shares = False, set()
        for _ in range(int(REST_S_MAX) + 60):
            world.clock.run(1)
            shares.add(Counter(world.owners.values())["b"])
        assert shares >= {1, 2, 4}
        world.settle()


def test_a_partition_that_fails_at_one_worker_stays_where_it_works():
    with group() as world:
        name = next(name for name, owner in world.owners.items() if owner == "b")
        world.workers[1].fails_on = {name}
        world.clock.run(10)
        all_are_worked_on(world, MOVED_S)
        token = world.judge.token_of(name)
        world.settle()
        assert world.judge.token_of(name) == token


@pytest.mark.parametrize(("fails_after_s", "progress_s"), [(0, None), (5, None), (25, PROGRESS_S)])
def test_a_partition_that_fails_everywhere_stops_moving_and_harms_no_other(
    fails_after_s, progress_s
):
    with group("abcd", 12, progress_s=progress_s) as world:
        for worker in world.workers:
            worker.fails_after_s = fails_after_s
        before, world.poisoned = grants(world), {"3"}
        world.clock.run(4 * (MOVED_S + 3 * fails_after_s))
        tried = {call.process.name for call in world.judge.calls if call.partition.name == "3"}
        assert tried == set("abcd") and world.ask("info").failing_everywhere == ("3",)
        after = grants(world)
        assert [name for name in before if before[name] != after[name]] == ["3"]
        for _ in range(10):
            world.clock.run(17)
            assert any("3" in each.troubles.failing for each in world.ask("info").workers)
        assert grants(world) == after
        world.poisoned = set()
        world.settle()


def test_a_slow_failure_is_shown_with_its_time_but_moves_nothing():
    with group() as world:
        before, worker = grants(world), world.workers[1]
        worker.raises, worker.fails_after_s = True, 25
        world.clock.run(40)
        for _ in range(20):
            world.clock.run(7)
            troubles = scenes.troubles_of(world, worker)
            assert troubles.failing_count == 4 and troubles.failed_ms
        assert troubles.failed_after_ms == 25_000 and grants(world) == before


def test_nothing_moves_while_all_workers_fail_and_one_that_recovers_takes_over():
    with group() as world:
        before = grants(world)
        for worker in world.workers:
            worker.raises = True
        world.clock.run(10 * REST_S_MIN)
        assert grants(world) == before and len(world.ask("info").failing_everywhere) == 8
        world.workers[0].raises = False
        all_are_worked_on(world, 4 * MOVED_S)


def test_the_only_partition_moves_to_a_worker_that_waits():
    with group(count=1) as world:
        world.workers[0].raises = True
        world.clock.run(10)
        all_are_worked_on(world, MOVED_S)


def test_a_function_that_stalls_is_stopped_and_tried_elsewhere():
    with group(progress_s=PROGRESS_S) as world:
        world.workers[1].stalls = True
        world.clock.run(PROGRESS_S - 11)
        assert len(world.worked_on) == 4
        all_are_worked_on(world, 30)


def test_a_stall_stands_while_the_function_stalls_again():
    with group("a", 1, progress_s=PROGRESS_S) as world:
        world.workers[0].stalls = True
        world.clock.run(PROGRESS_S + 12)
        for _ in range(10):
            assert world.ask("info").workers[0].troubles.stalled == ("0",)
            world.clock.run(13)
        assert len({call.grant for call in world.judge.calls}) > 2


def test_a_function_that_stalls_and_does_not_stop_keeps_its_partition():
    with group(progress_s=PROGRESS_S) as world:
        before, worker = world.owners, world.workers[1]
        worker.stalls = worker.hangs = True
        world.clock.run(PROGRESS_S + 15)
        assert world.owners == before and scenes.troubles_of(world, worker).overdue_count == 4


def program(world, work, **options):
    async def be_worker(client):
        async with client.partitions.worker(GROUP, work, count=1, ttl_ms=TTL_S * 1000, **options):
            await asyncio.Event().wait()

    return Process(world, "program", be_worker)


@pytest.mark.parametrize(("lasts_s", "signs", "fails"), [(60, 0, 0), (1, 1, 0), (1, 0, 1)])
def test_a_daemon_that_ends_is_started_again(lasts_s, signs, fails):
    calls = []

    async def work(partition):
        calls.append(partition.token)
        await asyncio.sleep(lasts_s)
        if signs:
            partition.alive()

    with opened(count=1) as world:
        program(world, work, restart=True)
        world.clock.run(150)
        troubles = world.ask("info").workers[0].troubles
        assert len(calls) > 2 and (troubles.failing_count, troubles.returned) == (fails, ())


def test_a_function_that_loses_a_cancellation_is_cancelled_again_once_the_lease_can_have_ended():
    events = []

    async def work(_):
        try:
            for _ in range(2):
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                events.append((world.clock.now_s, world.judge.token_of("0")))
            await asyncio.Event().wait()
        finally:
            events.append((world.clock.now_s, world.judge.token_of("0")))

    with opened(count=1) as world:
        process = program(world, work)
        world.clock.run(5)
        process.cut(100)
        world.clock.run(2 * TTL_S)
        assert len(events) == 3, "the function still runs"
        (told_s, token), (again_s, _), (ended_s, _) = events
        assert token and again_s - told_s == pytest.approx(TTL_S / 6) and ended_s < again_s + 1


def test_the_drain_of_a_chosen_name_never_expires():
    with group() as world:
        world.ask("drain", "b")
        world.workers[1].stop()
        world.settle()
        Worker(world, "b")
        world.settle()
        assert set(world.owners.values()) == {"a"}


def test_the_drain_of_a_default_name_stays_over_a_restart_and_is_forgotten_when_it_is_gone():
    name = default_name()
    with group(["a", name]) as world:
        world.ask("drain", name)
        for _ in range(3):
            world.workers[1].stop()
            world.clock.run(1)
            lease = world.voters.state.config[KEYS.drained + name].lease
            assert world.voters.state.leases[lease].ttl_ms == DRAINED_MS
            Worker(world, name)
            world.clock.run(1)
            assert not world.voters.state.config[KEYS.drained + name].lease
            assert set(world.owners.values()) == {"a"} and len(world.voters.state.leases) == 2
        world.workers[1].stop()
        world.settle()
        assert not [key for key in world.voters.state.config if key.endswith(name)]


def test_end_hold_ends_the_lease_of_a_dead_planner_that_owns_nothing():
    with group(count=1, ttl_ms=3_600_000) as world:
        world.ask("drain", "a")
        world.workers[0].kill()
        assert world.ask("end_hold", "a") == 0
        assert world.below(KEYS.workers) == ["b"]


def test_end_hold_of_a_healthy_worker_is_no_death():
    with group() as world:
        assert world.ask("end_hold", "b") == 0
        world.clock.run(QUIET_S)
        assert world.below(KEYS.workers) == ["a", "b"] and not world.ask("info").deaths


def test_an_operator_sees_when_a_probation_and_a_rest_end():
    def waits_s():
        workers = (each for each in world.ask("info").workers if each.until_ms)
        return {each.name: (each.until_ms - now_ms()) / 1000 for each in workers}

    with group("abc") as world:
        world.workers[2].kill()
        world.clock.run(TTL_S + 1)
        Worker(world, "d")
        world.clock.run(1)
        assert waits_s() == {"d": pytest.approx(PROBATION_S_MIN - 1, abs=0.2)}
        world.settle()
        world.workers[1].raises = True
        world.until(lambda: world.below(KEYS.failures), MOVED_S, "a partition is given up")
        assert waits_s() == {"b": pytest.approx(REST_S_MIN, abs=0.2)}
        world.workers[1].raises = False
        world.settle()
        assert not waits_s()
