"""How the calls and iterators of a blocking listener end at its close."""

from concurrent.futures import ThreadPoolExecutor

from anyio.to_thread import run_sync

from tests.helpers.waiting import until
from tests.listeners.backbone import DEADLINE_S, backbone
from tests.listeners.test_memory_reads import threaded
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import MemberJoin
from trex_paxos.listeners import ListenerStoppedError
from trex_paxos.voters import Unavailable

__all__ = ["backbone"]


async def test_all_iterators_end_if_the_body_of_a_loop_closes_the_listener(backbone):
    backbone.append(engine(MemberJoin("a")), put("k", "v"))

    def follow(listener):
        seen, rings, plans = [], listener.ring_changes(), listener.fetches()
        for change in listener.changes(0, deadline_s=DEADLINE_S):
            seen.append(change)
            listener.close()
        return len(seen), list(rings), list(plans)

    async with threaded(backbone) as listener:
        assert await run_sync(follow, listener) == (1, [], [])


async def test_calls_during_and_after_a_close_say_that_nothing_ran(backbone):
    backbone.append(engine(MemberJoin("a")))

    def errors_of(listener):
        with ThreadPoolExecutor(1) as threads:
            calls = [threads.submit(listener.wait_applied, 99, DEADLINE_S)]
            until(lambda: listener._thread._tasks)
            listener.close()
            calls += [threads.submit(listener.barrier), threads.submit(listener.owners, "k")]
        return [call.exception() for call in calls]

    async with threaded(backbone) as listener:
        for error in await run_sync(errors_of, listener):
            assert isinstance(error, ListenerStoppedError) and isinstance(error, Unavailable)
            assert error.ran is False
