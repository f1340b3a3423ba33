"""Transfers on slow links: progress starts a deadline again, and a trickle does not."""

import asyncio
import socket
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from tests.helpers.waiting import until
from tests.runtime.test_catchup import REQUEST, WHO, framed
from trex_paxos.core.wire.frames import Channel, encode_body, frame
from trex_paxos.runtime.net import progress
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.runtime.net.catchup_server import CatchupPeer, _answer_requests
from trex_paxos.runtime.net.progress import PROGRESS_BYTES, Outflow
from trex_paxos.runtime.system.portable import IS_LINUX

TIMEOUT_S = 5
PACES = pytest.mark.parametrize(
    ("step_bytes", "outcome"),
    [(PROGRESS_BYTES, nullcontext()), (1, pytest.raises(TimeoutError))],
    ids=["slow", "trickle"],
)


class Clock:
    """The clock of a new event loop, which moves only when the test says so."""

    def __init__(self):
        self.now_s = 0.0

    def run(self, story):
        loop = asyncio.SelectorEventLoop()
        loop.time = lambda: self.now_s
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(story)

    async def advance(self, seconds):
        self.now_s += seconds
        for _ in range(5):  # timers fire, and their cancellations arrive
            await asyncio.sleep(0)


@PACES
def test_an_answer_may_take_long_if_it_makes_progress(step_bytes, outcome):
    clock, data = Clock(), framed("x" * 10 * PROGRESS_BYTES)
    steps = (data[at : at + step_bytes] for at in range(0, len(data), step_bytes))

    async def read(_size):
        await clock.advance(TIMEOUT_S - 1)
        return next(steps)

    with outcome:
        clock.run(CatchupLink(Mock(read=read), Mock(), Mock(), WHO).ask(REQUEST, TIMEOUT_S))


@PACES
def test_a_server_waits_for_a_request_while_its_answer_is_on_the_way(
    monkeypatch, step_bytes, outcome
):
    clock = Clock()

    def send_queue(_socket):
        return 1 << 20, step_bytes * int(clock.now_s / TIMEOUT_S)

    async def yes(*_arguments):
        return True

    async def story():
        reader = asyncio.StreamReader()
        service = Mock(admit=yes, answer=yes, request_timeout_s=lambda _session: TIMEOUT_S)
        session = CatchupPeer(reader, Mock(), Mock())
        serving = asyncio.ensure_future(_answer_requests(service, WHO.cluster_id, session))
        for _ in range(10):
            await clock.advance(TIMEOUT_S)
        reader.feed_data(frame(WHO, Channel.CATCHUP, encode_body(REQUEST)))
        reader.feed_eof()
        await serving

    monkeypatch.setattr(progress, "send_queue", send_queue)
    with outcome:
        clock.run(story())


@pytest.mark.skipif(not IS_LINUX, reason="only Linux tells")
def test_the_kernel_tells_what_waits_and_what_has_arrived():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sender,
        server.accept()[0] as receiver,
    ):
        sender.setblocking(False)
        sent = sender.send(bytes(32 << 20))
        outflow = Outflow(Mock(get_extra_info=lambda _name: sender))
        waiting, arrived = outflow.waiting_bytes, []
        assert 0 < waiting <= sent
        receiver.recv(sent, socket.MSG_WAITALL)
        until(lambda: arrived.append(outflow.look()) or not outflow.waiting_bytes)
        assert 0 < sum(arrived) <= waiting
    assert outflow.look() == 0
