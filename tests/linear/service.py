"""A trial of a service: commands, queries and reads at read replicas, under the same nemesis."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from unittest.mock import patch

import anyio

from tests.e2e.harness import config_of
from tests.linear import nemesis
from tests.linear.cable import Cable
from tests.linear.checker import appends, judge
from tests.linear.history import History
from tests.linear.journals import Journals
from tests.linear.machines import Machines
from tests.linear.nemesis import Field, Harm
from tests.linear.workload import DEADLINE_S, RESOLVE_S, Load
from trex_paxos import connect_service, open_replica
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unavailable
from trex_paxos.listeners import DeadlineError

SERVICE = "tests.linear.journals:Journals"
DEADLINES_S = (DEADLINE_S, DEADLINE_S, RESOLVE_S, RESOLVE_S)
"""One for each caller. The patient ones send a command again to the next leader."""


async def deaf_replica(f: Field) -> None:
    """One read replica hears nothing for a while."""
    f.cable.out = True
    f.faults["read replica cut off"] += 1
    try:
        await f.load.more(100)
    finally:
        f.cable.out = False
    await f.serves()


PROCESSES: tuple[Harm, ...] = (
    nemesis.kill_leader,
    deaf_replica,
    nemesis.stop_leader,
    nemesis.kill_followers,
    nemesis.kill_all,
)
"""The harms that need neither network namespaces nor a listener process."""
ALL: tuple[Harm, ...] = (*PROCESSES, *nemesis.NETWORKS)


async def run_service_trial(
    machines: Machines,
    harms: Sequence[Harm],
    *,
    seed: int = 0,
    until_s: float = 0.0,
    barrier: bool = True,
) -> Counter[str]:
    """As ``run_trial``, on ``machines`` that run SERVICE. Returns counts of the operations and the
    faults. ``barrier=False`` plants a defect: replicas are read without the barrier."""
    machines.start_voters()
    config, folder = config_of(machines), machines.credentials("listener")
    cable = Cable(config, folder, "replica", 0.03, alone=False)
    load = Load(machines, config, None, random.Random(seed), None)
    history = History()  # that of the load has what the nemesis does to the metadata
    async with AsyncExitStack() as stack:
        # Replicas with different names would share one network, and the cable would stay unused.
        opened = partial(open_replica, Journals, config, folder, name="replica")
        replicas = {"plain": await stack.enter_async_context(opened())}
        with patch("trex_paxos.listeners.listener.Sockets", return_value=cable) as plug_in:
            replicas["lossy"] = await stack.enter_async_context(opened())
        plug_in.assert_called_once()
        driver = await stack.enter_async_context(open_driver(config, load.folder, deadline_s=30))
        grounds = Field(machines, load, driver, cable)
        async with anyio.create_task_group() as group:
            for number, deadline_s in enumerate(DEADLINES_S):
                group.start_soon(_call, load, history, f"c{number}", deadline_s)
            for name, replica in replicas.items():
                await replica.wait_ready(nemesis.WAIT_S)
                group.start_soon(_read_replica, load, history, name, replica, barrier)
            with anyio.fail_after(nemesis.WAIT_S):
                while replicas.keys() - {op.client for op in history.ops if op.ended}:
                    await load.more(10)
            await load.more(50)
            while True:
                for harm in harms:
                    await harm(grounds)
                if time.monotonic() >= until_s:
                    break
            group.cancel_scope.cancel()  # what is under way stays pending
        for name, replica in replicas.items():  # nothing was lost after its key's last use
            await replica.barrier(nemesis.WAIT_S)
            for key in history.register():
                op = history.begin(f"the end at {name}", "get", key)
                history.end(op, "done", read=replica.local.read(key))
    for ops in history.register().values():
        judge(ops, appends)
    for ops in load.history.register().values():
        judge(ops)
    return grounds.faults + Counter(
        f"{op.kind}{f' at {op.client}' * (op.client in replicas)} {op.outcome}"
        for op in history.ops
        if not op.client.startswith("the end")
    )


async def _call(load: Load, history: History, name: str, deadline_s: float) -> None:
    async with connect_service(
        Journals, load.config, load.folder, deadline_s=deadline_s
    ) as journals:
        while True:
            key = load.key()
            try:
                if load.draw.random() < 0.6:
                    op = history.begin(name, "append", key, f"{load.value(name)};")
                    text = await journals.append(key, op.value)
                else:
                    op = history.begin(name, "get", key)
                    text = await journals.read(key)
            except OutcomeUnknown:
                continue
            except Unavailable, NoQuorum:
                history.end(op, "not_done")
                continue
            history.end(op, "done", read=text)
            load.note_answer()


async def _read_replica(load: Load, history: History, name: str, replica, barrier: bool) -> None:
    """After every few answers, read the key of the newest append that was answered."""
    while True:
        await load.more(4, 2 * nemesis.WAIT_S)
        done = (op for op in reversed(history.ops) if (op.kind, op.outcome) == ("append", "done"))
        op = history.begin(name, "get", next((op.key for op in done), "none yet"))
        with suppress(DeadlineError):
            if barrier:
                await replica.barrier(DEADLINE_S)
            history.end(op, "done", read=replica.local.read(op.key))
