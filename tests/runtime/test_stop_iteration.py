"""A function that raises ``StopIteration`` fails its caller, whichever way the error travels."""

from __future__ import annotations

import asyncio
from contextlib import closing
from types import SimpleNamespace

import anyio
import pytest

import trex_paxos
from tests.helpers.waiting import SOON_S
from trex_paxos.etcd.store import slices
from trex_paxos.runtime.aio.daemon_threads import DaemonExecutor, call_in_thread
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.testing import open_cluster_blocking


class NoMorePages(StopIteration):
    """If a future accepted a subclass, ``await`` would return as if the call had succeeded."""


async def in_daemon_executor(function):
    return await asyncio.get_running_loop().run_in_executor(DaemonExecutor("test"), function)


async def in_workers(function):
    with closing(Workers("test")) as workers:
        return await workers.run(function)


async def in_a_later_turn(function):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(slices, "TURN_S", 1e-12)
        slicer, caller = slices.Slicer(SOON_S), SimpleNamespace(connection=1)
        await slicer.step(caller, lambda: sum(range(1000)))  # it uses up this turn
        return await slicer.step(caller, function)


WAYS = (
    call_in_thread,
    asyncio.to_thread,
    in_daemon_executor,
    in_workers,
    in_a_later_turn,
    anyio.to_thread.run_sync,
)


@pytest.mark.anyio
@pytest.mark.parametrize("kind", [StopIteration, NoMorePages], ids=["plain", "subclass"])
@pytest.mark.parametrize("way", WAYS)
async def test_the_task_that_waits_gets_an_error(way, kind):
    stop = kind()

    def function():
        raise stop

    with anyio.fail_after(SOON_S), pytest.raises(RuntimeError, match="raised") as caught:
        await way(function)
    assert caught.value.__cause__ is stop


@pytest.mark.parametrize("kind", [StopIteration, NoMorePages], ids=["plain", "subclass"])
def test_a_blocking_copy_that_raises_it_is_called_again(kind):
    calls = []

    def copy(source, _ranges):
        calls.append(source.id)
        if len(calls) == 1:
            raise kind
        with first.answering(source.stamp) as request:
            pass
        source.answered(request.answer_stamp)

    def opened(name):
        saved = [""]
        return trex_paxos.open_node_blocking(
            name,
            copy=copy,
            load_label=lambda: saved[-1],
            save_label=saved.append,
            ttl_ms=60_000,
            cluster=cluster.config_path,
        )

    with open_cluster_blocking(voters=1) as cluster, opened("a") as first:
        first.wait_current(deadline_s=SOON_S)
        with opened("b") as second:
            second.wait_current(deadline_s=SOON_S)
    assert calls == ["a", "a"]
