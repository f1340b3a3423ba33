"""Ordinary bad days of four workers with 24 partitions and default settings. Each day returns its
figures."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import Counter
from contextlib import contextmanager

from tests.add_ons.partitions.simulation.judge import KEYS
from tests.add_ons.partitions.simulation.program import Worker
from tests.add_ons.partitions.simulation.world import opened

COUNT = 24
TTL_S = 10
START_S = 1.5
"""From the end of a process until its successor joins."""


class PlainWorker(Worker):
    """A program of 0.4.0: its function gives no signs of progress."""

    def __init__(self, world, name, works_for_s=math.inf, killers=(), kills_after_s=0.5):
        super().__init__(world, name, ttl_ms=TTL_S * 1000)
        self.works_for_s = works_for_s
        self.killers, self.kills_after_s = killers, kills_after_s

    def can_do(self, name):
        return super().can_do(name) and name not in self.killers

    async def _work(self, _client, partition):
        clock = self._world.clock
        ends_s = clock.now_s + self.works_for_s
        if partition.name in self.killers:
            await asyncio.sleep(self.kills_after_s)
            clock.after(0, self.kill)
        while not self.raises and clock.now_s < ends_s:
            await asyncio.sleep(0.5)
        raise ConnectionError("the database does not answer")


class Day:
    """A group at rest. With ``has_fixed_names``, a successor has its predecessor's name."""

    def __init__(self, world, workers, has_fixed_names, options):
        self.world = world
        self._numbers = itertools.count(1000)
        self._has_fixed_names = has_fixed_names
        self.options = options
        self.workers = [self.start() for _ in range(workers)]
        world.clock.run(3)
        world.judge.most_held = 0

    def start(self, predecessor=None):
        keeps_name = predecessor and self._has_fixed_names
        name = predecessor.name if keeps_name else f"host-{next(self._numbers)}"
        return PlainWorker(self.world, name, **self.options)

    def supervise(self):
        """From now on, replace each worker that has ended."""
        for at, worker in enumerate(self.workers):
            if not worker.is_alive:
                self.workers[at] = self.start(worker)
        self.world.clock.after(START_S, self.supervise)

    def crash_loop(self, lives, life_s=0.5, *, by_error=False):
        """A further worker that ends ``life_s`` after each join."""
        clock = self.world.clock

        def start(predecessor, left):
            if left:
                wait_for_join(self.start(predecessor), self.world.voters.state.slot, left)

        def wait_for_join(worker, since_slot, left):
            entry = self.world.voters.state.config.get(KEYS.workers + worker.name)
            if entry is None or entry.slot <= since_slot:
                clock.after(0.05, lambda: wait_for_join(worker, since_slot, left))
                return
            worker.crashes = by_error
            clock.after(life_s, worker.stop if by_error else worker.kill)
            clock.after(life_s + START_S, lambda: start(worker, left - 1))

        start(None, lives)

    def after_a_crash_loop(self):
        self.crash_loop(7, by_error=True)
        self.world.clock.run(20)
        self.world.judge.most_held = 0

    def seconds_until(self, condition, most_s=400):
        began_s = self.world.clock.now_s
        while not condition() and self.world.clock.now_s < began_s + most_s:
            self.world.clock.run(0.25)
        return self.world.clock.now_s - began_s

    def seconds_until_all_work(self):
        return self.seconds_until(lambda: len(self.world.worked_on) == COUNT)

    def set_database(self, *, is_down):
        for worker in self.workers:
            worker.raises = is_down


@contextmanager
def day_of(seed, workers=4, *, has_fixed_names=False, **options):
    with opened(seed, COUNT) as world:
        yield Day(world, workers, has_fixed_names, options)


def work_with_an_error_every_12_s(seed):
    with day_of(seed, works_for_s=12) as day:
        share = day.world.share_worked_on(100)
        day.workers[0].stop()
        return min(share, day.world.share_worked_on(100)), day.world.judge.most_held


def work_with_killers(seed, killers=("7",), after_s=0.5, *, has_fixed_names=False):
    """The share of work, and the group at the end."""
    with day_of(seed, has_fixed_names=has_fixed_names) as day:
        day.options.update(killers=killers, kills_after_s=after_s)
        for worker in day.workers:
            worker.killers, worker.kills_after_s = killers, after_s
        for call in day.world.judge.running:
            if call.partition.name in killers:
                day.world.clock.after(after_s, call.process.kill)
        day.supervise()
        return day.world.share_worked_on(300), day.world.ask("info")


def most_held_in_deployments(seed, pace_s=15, *, is_clean=False, **names):
    with day_of(seed, **names) as day:
        if is_clean:
            day.after_a_crash_loop()
        for at in list(range(4)) * 4:
            worker = day.workers[at]
            worker.stop() if is_clean else worker.kill()
            day.world.clock.run(START_S)
            day.workers[at] = day.start(worker)
            day.world.clock.run(pace_s)
        return day.world.judge.most_held


def shares_after_a_fixed_release(seed):
    """All workers are stopped after a crash loop, and started one by one."""
    with day_of(seed) as day:
        day.after_a_crash_loop()
        for worker in day.workers:
            worker.stop()
        for _ in range(4):
            day.world.clock.run(2)
            day.start()
        day.world.clock.run(15)
        return sorted(Counter(day.world.worked_on.values()).values())


def seconds_until_a_newcomer_helps(seed):
    with day_of(seed) as day:
        day.after_a_crash_loop()
        day.set_database(is_down=True)
        day.world.clock.run(3)
        day.start()
        return day.seconds_until_all_work()


def stops_after_an_outage(seed):
    """How long each move after the database's return has stopped a partition that worked."""
    with day_of(seed) as day:
        world = day.world
        day.set_database(is_down=True)
        world.clock.run(120)
        day.set_database(is_down=False)
        last_s, stops_s = {}, [0]
        for _ in range(1000):
            world.clock.run(0.1)
            for name in world.worked_on:
                stops_s.append(world.clock.now_s - last_s.get(name, world.clock.now_s))
                last_s[name] = world.clock.now_s
        return max(stops_s), len(world.worked_on)


def failing_everywhere_after_two_hiccups(seed, between_s=9):
    with day_of(seed) as day:
        for rest_s in between_s, 3:
            day.set_database(is_down=True)
            day.world.clock.run(1)
            day.set_database(is_down=False)
            day.world.clock.run(rest_s)
        return day.world.ask("info").failing_everywhere


def work_beside_a_crash_loop(seed, healthy=3, life_s=0.5, **names):
    with day_of(seed, healthy, **names) as day:
        day.crash_loop(1000, life_s)
        day.world.clock.run(30 + 6 * life_s)
        return day.world.share_worked_on(120)


def seconds_until_one_of_two_does_all(seed):
    with day_of(seed, 2) as day:
        day.workers[1].raises = True
        return day.seconds_until_all_work()
