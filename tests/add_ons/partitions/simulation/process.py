"""A process: an event loop with a client, which can be paused and killed between any two events."""

from __future__ import annotations

import asyncio
import math

import anyio

from tests.add_ons.partitions.simulation.clock import Loop
from tests.add_ons.partitions.simulation.driver import Driver
from trex_paxos.client.api import Client
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.request_errors import TrexError


class Process:
    """Runs ``program`` with a client. It ends with that: with its ``result``, or its ``error``."""

    def __init__(self, world, name, program):
        self.name = name
        self.is_alive = True
        self.pauses = 0
        self.result = self.error = None
        self.driver = Driver(world, self)
        self._world = world
        self._timer_s = math.inf
        self._faults = []
        self._loop = Loop(world.clock)
        self._loop.set_exception_handler(lambda _, context: self._faults.append(context))
        self._main = self._loop.create_task(self._with_client(program))
        world.processes.append(self)
        world.clock.after(0, self.run)

    def __repr__(self):
        return self.name

    async def _with_client(self, program):
        keeper = LeaseKeeper(self.driver)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(keeper.run)
            try:
                self.result = await program(Client(self.driver, keeper))
            except TrexError as error:
                self.error = error
                self._world.note(f"a program ends with {type(error).__name__}", self, error)
            tasks.cancel_scope.cancel()

    def run(self):
        """Let it do all that is due."""
        if self.pauses or not self.is_alive:
            return
        timer_s = self._loop.run_until_idle()
        assert not self._faults, f"the loop of {self} reports {self._faults}"
        self._world.judge.has_run(self)
        self.driver.send()
        if self._main.done():
            self._main.result()
            self.kill()
        elif timer_s < self._timer_s:
            self._timer_s = timer_s
            self._world.clock.at(timer_s, self._wake)

    def _wake(self):
        if self._world.clock.now_s >= self._timer_s:
            self._timer_s = math.inf
            self.run()

    def pause(self, seconds):
        def resume():
            self.pauses -= 1
            self.run()

        self.pauses += 1
        self._world.clock.after(seconds, resume)

    def cut(self, seconds):
        def mend():
            self.driver.cuts -= 1
            self.driver.reconnect()

        self.driver.cuts += 1
        self._world.clock.after(seconds, mend)

    def stall(self, seconds):
        self.driver.stalled_until_s = self._world.clock.now_s + seconds

    def kill(self):
        """End it at once. Its tasks are unwound, but nothing that they do is sent or judged."""
        if not self.is_alive:
            return
        self.is_alive = False
        self._world.judge.has_died(self)
        for _ in range(100):
            tasks = asyncio.all_tasks(self._loop)
            if not tasks:
                break
            for task in tasks:
                task.cancel()
            self._loop.run_until_idle()
        self._loop.close()
