"""A client whose link, or whose leader's link, is slow."""

import asyncio
import itertools

import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.client.driver import leader_connection, send_window
from trex_paxos.client.driver.deadlines import loop_time
from trex_paxos.client.driver.send_window import (
    LATE_S,
    WINDOW_BYTES_MAX,
    WINDOW_BYTES_MIN,
    SendWindow,
)
from trex_paxos.core.overload import Overload
from trex_paxos.core.wire.messages import Answer, Kind, Submit
from trex_paxos.runtime.net import progress
from trex_paxos.voters import NoQuorum, connect

pytestmark = pytest.mark.anyio
NEVER_S = 3600


def test_late_answers_narrow_the_window_and_timely_ones_widen_it():
    window = SendWindow()

    def round_trips(count, took_s):
        for number in range(count):
            window.sent([Submit(number, Kind.COMMAND, 1, 1, 1, bytes(WINDOW_BYTES_MIN))], 0.0)
            window.answered([Answer(number, 0, b"")], took_s)
        return window.free_bytes

    assert round_trips(3, LATE_S) == WINDOW_BYTES_MAX
    assert round_trips(1, 2 * LATE_S) == WINDOW_BYTES_MAX // 2
    assert round_trips(20, 2 * LATE_S) == WINDOW_BYTES_MIN
    assert round_trips(WINDOW_BYTES_MAX // WINDOW_BYTES_MIN, 0.0) == WINDOW_BYTES_MAX


async def test_commands_beyond_the_window_wait_in_the_client_and_can_be_given_up():
    async with (
        FakeCluster(1, patient=True) as fake,
        connect(fake.config, folder(fake.config)) as client,
    ):
        await client.put("a", "1")
        fake.script, before = lambda _voter, _submit: Do.MUTE, len(fake.seen)
        tickets = [await client.driver.begin(bytes(WINDOW_BYTES_MAX // 8)) for _ in range(9)]
        await fake.until(lambda: len(fake.seen) >= before + 8)
        await client.driver.renew((7,))  # a renewal passes
        with pytest.raises(NoQuorum, match="definitely was not proposed"):
            await client.driver.finish(tickets[-1], 0.0)


async def test_a_client_stays_while_its_upload_moves_and_leaves_when_it_stops(monkeypatch):
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        # TCP is slow to start, stands still after a loss, goes on, and then stops for good.
        steps = [0, 1000, 0, progress.PROGRESS_BYTES, 0]
        arrived = itertools.accumulate(itertools.chain(steps, itertools.repeat(0)))
        connections = []

        def send_queue(_socket):
            connections.append(fake.connections)
            if len(connections) == len(steps):
                client.driver._dispatcher._connection._slow_until = 0.0
            return 1 << 20, next(arrived)

        monkeypatch.setattr(leader_connection, "SLOW_LINK_S", NEVER_S)
        monkeypatch.setattr(progress, "send_queue", send_queue)
        first, fake.silent = fake.connections, {1}
        write = asyncio.ensure_future(client.put("a", "2", deadline_s=NEVER_S))
        await fake.until(lambda: fake.connections > first)
        assert connections[: len(steps)] == [first] * len(steps)
        fake.silent.clear()
        await write


async def test_a_client_has_more_patience_only_while_a_large_command_is_late(monkeypatch):
    monkeypatch.setattr(leader_connection, "SLOW_LINK_S", NEVER_S)
    monkeypatch.setattr(send_window, "LATE_S", NEVER_S)
    async with (
        FakeCluster(1, patient=True) as fake,
        connect(fake.config, folder(fake.config)) as client,
    ):
        await client.put("a", "1")
        connection, before = client.driver._dispatcher._connection, len(fake.seen)
        fake.script = lambda _voter, _submit: Do.MUTE
        await client.driver.begin(bytes(1000))
        await fake.until(lambda: len(fake.seen) > before)
        await client.driver.renew((7,))
        assert not connection._is_link_slow(loop_time())
        monkeypatch.setattr(send_window, "LATE_S", -1)
        await client.driver.renew((7,))
        assert connection._is_link_slow(loop_time())


async def test_a_write_that_an_overload_leaves_out_fails_at_its_deadline_unsent(monkeypatch):
    judged = []

    def answered(overload, now, submitted, sent, _deadline):
        assert began_s <= submitted <= sent <= now <= loop_time()
        overload.until = now + NEVER_S

    def leaves_out(_overload, _now, submitted, deadline, _is_alone):
        judged.append(round(deadline - submitted))
        return deadline - submitted < NEVER_S / 2

    monkeypatch.setattr(Overload, "answered", answered)
    monkeypatch.setattr(Overload, "leaves_out", leaves_out)
    began_s = loop_time()
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        before = len(fake.seen)
        late = asyncio.ensure_future(client.put("a", "2", deadline_s=0.2))
        await asyncio.ensure_future(client.put("a", "3", deadline_s=NEVER_S))
        with pytest.raises(NoQuorum, match="definitely was not proposed"):
            await late
        assert judged[-1] == NEVER_S and len(fake.seen) == before + 1
