"""An optional part is started again after a failure, and the failure is logged."""

import asyncio
import logging

import anyio

from trex_paxos.runtime.output.logs import fields_of
from trex_paxos.runtime.processes import optional


async def test_a_part_that_fails_later_runs_again_until_it_is_cancelled(monkeypatch, caplog):
    monkeypatch.setattr(optional, "AGAIN_S_MIN", 0)
    failures, runs_well = [KeyError("late"), MemoryError()], asyncio.Event()

    async def run():
        await asyncio.sleep(0)
        if failures:
            raise failures.pop()
        runs_well.set()
        await anyio.sleep_forever()

    part = optional.OptionalPart(logging.getLogger("trex.tested"), "tested.part.failed", {})
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(part.keep_running, run)
        await runs_well.wait()
        tasks.cancel_scope.cancel()
    assert [fields_of(each)["why"] for each in caplog.records] == [
        "MemoryError: ",
        "KeyError: 'late'",
    ]
