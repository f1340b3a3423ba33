"""A new listener has the state at once, and its history later."""

from __future__ import annotations

import random

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.test_observer import snapshot_of
from tests.listeners.workload import put, replayed, same, workload
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import AskOther, CatchupRequest
from trex_paxos.listeners import (
    ListenerOptions,
    Reset,
    SlotChanges,
    SqlDeadlineError,
    Subscription,
    open_listener,
)
from trex_paxos.listeners.following import catching_up
from trex_paxos.listeners.sql.queries import SqlInvalidError

DEADLINE_S = 60
QUICK = LearnerConfig("", (), silence_ms=150, retry_ms=5)
SNAPSHOT = 300


class Voters(Backbone):
    """Voters with a whole log and a snapshot, which they offer to who wants the newest state."""

    tells_history = False

    def answer(self, voter, request):
        """Of what the snapshot skips nothing is told before ``tells_history``."""
        if isinstance(request, CatchupRequest) and request.first <= SNAPSHOT:
            if request.state and self.snapshot:
                self.retained_from = self.tip + 1
                offer = super().answer(voter, request)
                self.retained_from = 1
                return offer
            if not self.tells_history:
                return AskOther(0, "later")
        return super().answer(voter, request)


@pytest.fixture
async def voters():
    made = Voters(make_cluster())
    try:
        made.append(*workload(random.Random(3), 400))
        made.snapshot = (SNAPSHOT, snapshot_of(made, SNAPSHOT))
        async with made.serving(heartbeat_s=0.03):
            yield made
    finally:
        made.close()


def following(voters, name="one", history="all", learner=QUICK, **arguments):
    options = ListenerOptions(learner=learner, history=history)
    credentials = folder(voters.cluster, "listener")
    return open_listener(voters.cluster, credentials, name=name, options=options, **arguments)


async def test_the_state_can_be_asked_at_once_and_history_once_it_is_filled(voters, tmp_path):
    async with following(voters, directory=tmp_path) as one:
        await one.wait_ready(DEADLINE_S)
        assert one.counters["resets"] == 1
        assert same(one.state, replayed(voters)[0])
        await one.wait_stored(voters.tip, DEADLINE_S)
        keys = await one.sql("SELECT count(*) FROM config", deadline_s=DEADLINE_S)
        assert keys.rows == ((len(one.state.config),),)
        assert one.status.filled == 0
        for text in ("FROM ballots", f"FROM members_at({voters.tip})", "SELECT 1 FROM Commits"):
            with pytest.raises(SqlDeadlineError, match=f"up to slot 0 of {voters.tip}. Try again"):
                await one.sql(text, deadline_s=0.2)
        with pytest.raises(SqlInvalidError, match="nosuch"):
            await one.sql("SELECT nosuch FROM members", deadline_s=DEADLINE_S)
        counted = []

        async def count() -> None:
            answer = await one.sql("SELECT min(slot), count(*) FROM commits", deadline_s=DEADLINE_S)
            counted.append(answer.rows)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(count)
            voters.tells_history = True
        assert counted == [((1, voters.tip),)]
        assert one.status.filled is None


async def test_without_a_store_or_history_nothing_is_filled(voters, tmp_path):
    voters.tells_history = True
    async with (
        following(voters) as memory,
        following(voters, "two", "none", directory=tmp_path) as none,
    ):
        for each in (memory, none):
            await each.wait_ready(DEADLINE_S)
            assert (each.counters["resets"], each.status.filled) == (1, None)
            first = await anext(each.changes(since=0))
            assert isinstance(first, Reset)
        await none.wait_stored(voters.tip, DEADLINE_S)
        held = await none.sql("SELECT (SELECT count(*) FROM commits), stored FROM listener")
        assert held.rows == ((0, voters.tip),)


async def test_who_is_far_behind_skips_and_keeps_its_history(voters, tmp_path, monkeypatch):
    monkeypatch.setattr(catching_up, "SKIPPED_SLOTS", 200)
    voters.tells_history = True
    log, voters.snapshot = voters.log, None
    del log[50:], voters.chains[51:]
    async with following(voters, directory=tmp_path) as one:
        await one.wait_stored(50, DEADLINE_S)
        assert one.counters["resets"] == 0, "there is no snapshot yet"
    voters.append(*(put(f"later/{n}", "x") for n in range(350)))
    voters.snapshot = (SNAPSHOT, snapshot_of(voters, SNAPSHOT))
    # It must hear a heartbeat before it asks, because one answer would bring all that it lacks.
    patient = LearnerConfig("", (), silence_ms=1000 * DEADLINE_S)
    async with following(voters, learner=patient, directory=tmp_path) as one:
        await one.wait_stored(voters.tip, DEADLINE_S)
        assert one.counters["resets"] == 1
        answer = await one.sql(
            "SELECT min(slot), max(slot), count(*) FROM commits", deadline_s=DEADLINE_S
        )
        assert answer.rows == ((1, voters.tip, voters.tip),)


async def resumed(voters: Voters, changes: Subscription, since: int) -> None:
    """``changes`` has each slot after ``since`` that changed something."""
    told = replayed(voters)[2]
    with anyio.fail_after(DEADLINE_S):
        for slot in sorted(slot for slot in told if slot > since):
            assert await anext(changes) == SlotChanges(slot, told[slot])


async def test_who_resumes_gets_every_change_and_not_a_snapshot(voters):
    voters.tells_history = True
    async with following(voters) as one:
        await resumed(voters, one.changes(since=100), 100)
        assert one.counters["resets"] == 0


async def test_who_resumes_while_a_snapshot_is_fetched_gets_every_change(voters):
    voters.tells_history = True
    fetching, go_on = anyio.Event(), anyio.Event()
    async with following(voters) as one:
        archives = one._replica.network.archives
        fetch = archives.snapshot

        async def slowly(*what):
            fetching.set()
            await go_on.wait()
            return await fetch(*what)

        archives.snapshot = slowly
        await fetching.wait()
        changes = one.changes(since=100)
        go_on.set()
        await resumed(voters, changes, 100)
        assert one.counters["resets"] == 0


@pytest.mark.parametrize("wanted", ["some", "-1", -1, "1.5", ""])
async def test_a_bad_length_of_history_is_refused(voters, tmp_path, wanted):
    with pytest.raises(ConfigError, match='"all", "none", a number of slots'):
        async with following(voters, history=wanted, directory=tmp_path):
            pass
