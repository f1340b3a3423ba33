"""A trial of shards: two groups grow to three and are drained back to two, while 16 callers write.
Leaders and the mover are killed in the steps of moves."""

from __future__ import annotations

import random
import signal
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import anyio
from anyio.to_thread import run_sync

from tests.linear.accounts import Accounts, name_in
from tests.linear.checker import Register, judge
from tests.linear.history import History, Op
from tests.linear.machines import ROOT, Machines
from trex_paxos import connect_service
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unavailable
from trex_paxos.dashboard.local import Child
from trex_paxos.service.proxies import resolve_call
from trex_paxos.service.shards.groups import ShardGroup, find_groups, open_groups
from trex_paxos.service.shards.mover import Mover

SERVICE = "tests.linear.accounts:Accounts"
WAIT_S = 120.0
DEADLINES_S = (WAIT_S, 0.5) * 8
"""One for each caller. The impatient ones resolve what is unknown."""
PAUSE_S = 0.04
"""A caller's mean pause between two calls. It leaves the mover some of the processor."""
MOVES, UNDOES = ("freeze", "install", "drop"), ("refuse", "thaw")


class Kills(NamedTuple):
    """``victims`` ("leader", "mover" or "both") are killed at ``moment`` of ``step``."""

    step: str
    moment: str
    victims: str


def deposits(now: Register, op: Op) -> Register | None:
    """A balance. A deposit of 1 is answered with it, so a lost or doubled one fits nowhere."""
    value = str(int(now.value or 0) + (op.kind != "get"))
    return Register(value) if op.outcome == "pending" or op.read == value else None


class ShardsTrial:
    """The callers and the faults of one run."""

    def __init__(self, machines: Sequence[Machines], groups: Sequence[ShardGroup]) -> None:
        self.machines, self.groups = machines, groups
        self.history, self.counts = History(), Counter[str]()
        self.is_over = False
        self.moving = 0
        """The bucket of the mover's newest step. Callers prefer it."""
        machines[0].on_line = self._note

    def _note(self, name: str, line: bytes) -> None:
        if name == "mover" and line.startswith(b"bucket "):
            self.moving = int(line.split()[1])

    async def call(self, number: int, deadline_s: float) -> None:
        draw, history = random.Random(number), self.history
        files = [each.config_path for each in self.machines]
        async with connect_service(Accounts, files, deadline_s=deadline_s) as accounts:
            while not self.is_over:
                await anyio.sleep(draw.uniform(0, 2 * PAUSE_S))
                name = name_in(self.moving if draw.random() < 0.5 else draw.randrange(BUCKETS))
                op = history.begin(f"c{number}", "append" if draw.random() < 0.8 else "get", name)
                method = accounts.balance if op.kind == "get" else accounts.deposit
                try:
                    try:
                        read = await method(name)
                    except OutcomeUnknown as error:
                        self.counts["resolved"] += 1
                        read = await resolve_call(accounts, error, deadline_s=WAIT_S)
                except Unavailable, NoQuorum:
                    assert deadline_s < WAIT_S, "a patient caller is always served"
                    history.end(op, "not_done")
                else:
                    history.end(op, "done", read=str(read))

    def start(self, *command: str | Path, step: str = "", moment: str = "") -> Child:
        named = [part for each in self.machines for part in ("--group", each.config_path)]
        return self.machines[0].start(
            "mover",
            *("tests.linear.halting_mover", step, moment, "shards", *command),
            *(named[:4] if command == ("init",) else named),
            *("--deadline", str(5 * WAIT_S)),
            extra={"PYTHONPATH": str(ROOT)},
        )

    async def run(self, *command: str | Path) -> None:
        await self.ended(self.start(*command))

    async def ended(self, mover: Child) -> None:
        assert await run_sync(mover.wait, 5 * WAIT_S) == 0, mover.output

    async def harm(self, command: Sequence[str | Path], kills: Kills) -> None:
        """Run ``command``, or a cancel of one of its moves, and kill in its next such step."""
        if kills.step in UNDOES:
            await self.run("cancel")  # so that the next move is a new one
            await self.harm(command, Kills("freeze", "done", "mover"))
            command = ["cancel"]
        mover = self.start(*command, step=kills.step, moment=kills.moment)
        halted = await run_sync(mover.wait_for_line, "halted at (.*)", WAIT_S)
        since = mover.line_count
        if kills.victims != "mover":
            await self.kill_leader([group.name for group in self.groups].index(halted[1]))
        if kills.victims == "leader" and kills.step in UNDOES:
            mover.send(signal.SIGUSR2)
            await self.ended(mover)
        elif kills.victims == "leader":  # the mover gets over it, and reaches another bucket
            mover.send(signal.SIGUSR1)
            await run_sync(mover.wait_for_line, "halted at", WAIT_S, since)
        mover.kill()
        self.counts[f"{kills.victims} killed in {kills.step}"] += 1

    async def kill_leader(self, number: int) -> None:
        leader = await self.groups[number].driver.find_leader()
        self.machines[number].voter(leader.voter).kill()
        self.machines[number].start_voters()

    async def served(self) -> list[int]:
        mover = Mover(self.groups, WAIT_S)
        assert await mover.faults() == {}
        assert mover.moves() == []
        return [len(mover.served_by(group)) for group in self.groups]


async def run_shards_trial(
    directory: Path, voters: int, growing: Sequence[Kills], draining: Sequence[Kills]
) -> dict[str, float]:
    """Run the trial on groups of ``voters`` voters, and judge it. Returns its figures."""
    with ExitStack() as stack:
        machines = [
            stack.enter_context(Machines(directory / name, voters, listeners=(), service=SERVICE))
            for name in "abc"
        ]
        files = [each.config_path for each in machines]
        for each in machines:
            each.start_voters()
        async with open_groups(find_groups(files, None), SERVICE_PREFIX, WAIT_S) as groups:
            trial, began = ShardsTrial(machines, groups), time.monotonic()
            await trial.run("init")
            async with anyio.create_task_group() as callers:
                for number, deadline_s in enumerate(DEADLINES_S):
                    callers.start_soon(trial.call, number, deadline_s)
                for command, all_kills, shares in (
                    (["balance"], growing, [85, 85, 86]),
                    (["drain", files[0]], draining, [0, 128, 128]),
                ):
                    for kills in all_kills:
                        await trial.harm(command, kills)
                    await trial.run(*command)
                    assert sorted(await trial.served()) == shares
                trial.is_over = True
        machines[0].close()  # the drained group is needed no more
        async with connect_service(Accounts, files, deadline_s=WAIT_S) as accounts:
            found = {name: n for each in await accounts.all_balances() for name, n in each.items()}
    ops = trial.history.ops
    done = [op for op in ops if op.outcome == "done"]
    assert found == Counter(op.key for op in done if op.kind != "get"), "each deposit counts once"
    for of_key in trial.history.register().values():
        judge(of_key, deposits)
    waits = sorted(op.ended - op.began for op in done)
    return {
        **trial.counts,
        "deposits": sum(found.values()),
        "reads": len(done) - sum(found.values()),
        "not done": len(ops) - len(done),
        "median wait, s": round(waits[len(waits) // 2], 3),
        "longest wait, s": round(waits[-1], 2),
        "whole run, s": round(time.monotonic() - began),
    }
