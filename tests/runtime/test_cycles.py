"""A failure or a cancellation leaves no large buffer to the garbage collector.

TRex's processes collect rarely, and by the number of objects. So a reference cycle that holds a
buffer, usually through the traceback of an exception, acts like a leak.
"""

import asyncio
import gc
import sys
import threading
import tracemalloc
from contextlib import closing, contextmanager, suppress

import pytest

from tests.agent.render.test_template import facts
from tests.client.test_checks import result_of, sending, serving
from tests.engine.test_blocking import Storage, alone
from tests.helpers.waiting import until_async
from tests.listeners.http.served import backbone, here, storing
from tests.listeners.workload import put
from tests.runtime.test_stop_iteration import in_daemon_executor, in_workers
from trex_paxos import connect_blocking
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.client import NoQuorum, Rejected
from trex_paxos.listeners.http import streaming
from trex_paxos.listeners.sql.queries import SqlTooLargeError
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.testing import open_cluster_blocking

__all__ = ["backbone", "here"]
pytestmark = pytest.mark.anyio
LARGE = 900_000


@contextmanager
def no_buffer_in_a_cycle():
    # A thread that ran during the collection could free its last buffer, which would count too.
    usual_s = sys.getswitchinterval()
    sys.setswitchinterval(60)
    gc.disable()
    tracemalloc.start()
    try:
        yield
        before, _ = tracemalloc.get_traced_memory()
        gc.collect()
        held = before - tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()
        sys.setswitchinterval(usual_s)
    assert held < LARGE / 2


def fail():
    buffer = bytes(LARGE)
    raise LookupError(len(buffer))


async def test_a_cycle_is_noticed():
    def keep():
        kept = []
        try:
            fail()
        except LookupError as error:
            kept.append(error)

    with pytest.raises(AssertionError), no_buffer_in_a_cycle():
        keep()


@pytest.mark.parametrize("way", [call_in_thread, in_daemon_executor, in_workers])
async def test_a_failure_in_a_thread(way):
    before = set(threading.enumerate())
    with no_buffer_in_a_cycle():
        for _ in range(5):
            with suppress(LookupError):
                await way(fail)
        for thread in set(threading.enumerate()) - before:
            if thread.name == "trex-aside":  # until it exits, it still refers to the error
                thread.join()


async def test_a_cancelled_call_in_a_thread():
    with closing(Workers("test")) as workers, no_buffer_in_a_cycle():
        for _ in range(5):
            task = asyncio.create_task(workers.run(bytes, LARGE))
            asyncio.get_running_loop().call_soon(task.cancel)
            await asyncio.wait([task])


async def test_a_failed_health_check():
    answer = b"HTTP/1.1 503 x\r\n%s\r\nno" % (b"A: %s\r\n" % (b"a" * 60_000) * 3)
    with serving(*[sending(answer)] * 5) as place, no_buffer_in_a_cycle():
        for _ in range(5):
            assert (await result_of(f"http://{place}/")).error == "HTTP status 503"


@pytest.mark.parametrize("path", ["/v1/changes?since=0", "/v1/config"])
async def test_a_response_that_its_client_drops(here, monkeypatch, path):
    ended, respond = [], streaming.StreamedResponse.__call__

    async def counted(*arguments):
        try:
            await respond(*arguments)
        finally:
            ended.append(True)

    monkeypatch.setattr(streaming.StreamedResponse, "__call__", counted)
    for name in range(40):
        await here.add(put(str(name), "x" * 60_000))
    with no_buffer_in_a_cycle():
        for _ in range(10):
            async with here.web.open(path) as stream:
                await stream.reader.readexactly(1000)
        await until_async(lambda: len(ended) == 10, 10)


async def test_a_query_whose_result_is_too_large(backbone, tmp_path):
    async with storing(backbone, tmp_path) as (listener, _):
        with no_buffer_in_a_cycle():
            for _ in range(2):
                with pytest.raises(SqlTooLargeError):
                    await listener.sql("SELECT repeat('x', 100_000) FROM range(1000)")


def test_a_template_that_fails_late():
    template = FileTemplate("{% for _ in range(1000) %}{{ config.a }}{% endfor %}{{ b.c }}", "t")
    with no_buffer_in_a_cycle(), pytest.raises(RenderError, match="undefined"):
        template.text(facts(a="x" * 1000))


def test_a_rejected_write_of_a_blocking_client():
    with (
        open_cluster_blocking() as cluster,
        connect_blocking(cluster.config_path) as client,
        no_buffer_in_a_cycle(),
    ):
        for _ in range(3):
            with pytest.raises(Rejected):
                client.put("a", "x" * LARGE, lease=1)


def test_a_command_for_an_engine_without_a_majority():
    with alone(Storage(1, (1, 2))) as voter, no_buffer_in_a_cycle():
        for _ in range(3):
            with pytest.raises(NoQuorum):
                voter.submit(bytes(LARGE), 0.01)
