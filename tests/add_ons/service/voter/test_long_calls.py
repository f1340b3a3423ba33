"""A voter goes on while it reads a long call, and commands keep their order."""

import threading
from dataclasses import dataclass, field

import anyio
import msgspec
import pytest

from tests.voters.here import SOON_S
from trex_paxos.core.metadata import calls
from trex_paxos.service import command, query
from trex_paxos.service.calls.long_requests import SMALL_BYTES
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.values.packing import encode_unsorted
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Rejected


class Gate:
    """Stands for work that takes long: it ends when the test says so."""

    def __init__(self):
        self.reached, self.opened = threading.Semaphore(0), threading.Semaphore(0)
        self.threads = []

    def wait(self):
        self.threads.append(threading.current_thread())
        self.reached.release()
        return int(self.opened.acquire(timeout=SOON_S))

    async def until_reached(self):
        assert await anyio.to_thread.run_sync(lambda: self.reached.acquire(timeout=SOON_S))


GATE = Gate()


@dataclass
class Batch:
    numbers: list[int]
    passed: int = field(default_factory=GATE.wait)


class Notes:
    sizes: list[int]

    def __init__(self):
        self.sizes = []

    @command
    def add(self, batch: Batch) -> list[int]:
        self.sizes.append(len(batch.numbers))
        return self.sizes

    @query
    def size(self, batch: Batch) -> int:
        return len(batch.numbers)


def call_of(method, **batch):
    return calls.encode_request(calls.ServiceCall(method, 1, {"batch": encode_unsorted(batch)}))


def value_in(reply, kind):
    return msgspec.msgpack.decode(calls.decode_call_result(reply.body).value, type=kind)


async def test_the_loop_answers_while_a_call_is_read():
    many = [0] * SMALL_BYTES
    async with open_cluster(service=Notes, deadline_s=SOON_S) as cluster:
        client = await cluster.client()
        await client.raise_level()  # or the leader might do it in between
        driver, answers = client.driver, []

        async def ask(request):
            answers.append(await driver.query(request))

        for request in (
            calls.encode_request(calls.ServiceParseJson("size", b'{"batch": {"numbers": []}}')),
            calls.encode_request(calls.ServiceParse("size", ('{"numbers": []}',), {})),
            call_of("size", numbers=many),
        ):
            async with anyio.create_task_group() as group:
                group.start_soon(ask, request)
                await GATE.until_reached()
                await client.put("meanwhile", "yes")
                GATE.opened.release()
        assert value_in(answers[0], calls.ParsedCall).call
        assert value_in(answers[2], int) == len(many)

        before = (await client.put("meanwhile", "no")).slot
        long = await driver.begin(call_of("add", numbers=many))
        short = await driver.begin(
            service_of(Notes).methods["add"].encode_call([Batch([1], 1)], {})
        )
        for _ in ("the leader checks it", "the replica applies it"):
            await GATE.until_reached()
            await client.status(1)
            GATE.opened.release()
        first = await driver.finish(long)
        assert (first.slot, value_in(first, list[int])) == (before + 1, [len(many)])
        assert value_in(await driver.finish(short), list[int]) == [len(many), 1]
        assert len(GATE.threads) == 5, "no call is read again in the loop"
        assert threading.current_thread() not in GATE.threads

        with pytest.raises(Rejected, match="must be Batch"):
            await driver.submit(call_of("add", numbers=[*many, "no number"]))
