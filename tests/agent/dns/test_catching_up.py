"""What DNS answers from while the agent's listener catches up for the first time."""

from contextlib import asynccontextmanager

import pytest

from tests.helpers.waiting import until_async
from tests.listeners.backbone import DEADLINE_S, cluster, following
from tests.listeners.workload import cut_snapshot, put
from trex_paxos.agent.following import ListenerThread
from trex_paxos.agent.reading import read_settings
from trex_paxos.core.wire.messages import CatchupRequest
from trex_paxos.listeners import ListenerOptions
from trex_paxos.listeners.source import catchup

SNAPSHOT = 2
TIP = 8


@asynccontextmanager
async def catching_up(tmp_path, on_request=lambda *_: None):
    """An agent's listener with an empty store, and voters without a leader. Yields the voters, the
    agent, and the slot that DNS served at each request for slots (None: SERVFAIL)."""
    (tmp_path / "a.toml").write_text("[dns]")
    agent = ListenerThread(read_settings(tmp_path), None, {}, list, bool, tmp_path, {})
    async with cluster(heartbeat_s=0) as voters:
        voters.append(put("a", "old"))
        cut_snapshot(voters)
        voters.append(*(put("a", "new") for _ in range(SNAPSHOT, TIP)))
        voters.entries_max, answer, served = 2, voters.answer, []

        def watched(voter, request):
            if isinstance(request, CatchupRequest) and SNAPSHOT < request.first <= TIP:
                served.append(slot_of(agent))
                on_request(voters, voter, request.first)
            return answer(voter, request)

        voters.answer = watched
        options = ListenerOptions(history="none")
        async with following(voters, directory=tmp_path / "store", options=options) as listener:
            agent._listener = listener
            yield voters, agent, served


def slot_of(agent):
    view = agent._dns_view()
    return view and view.applied


async def test_no_downloaded_past_is_served(tmp_path):
    def fail_once(voters, voter, first):
        if first == 5 and not voters.down:
            voters.down = {voter}

    async with catching_up(tmp_path, fail_once) as (_, agent, served):
        await until_async(lambda: slot_of(agent) == TIP, DEADLINE_S)
        assert len(served) > 3 and set(served) == {None}


async def test_all_that_a_minority_has_is_served(tmp_path):
    def leave_one(voters, voter, _first):
        voters.down = {1, 2, 3} - {voter}

    async with catching_up(tmp_path, leave_one) as (_, agent, _):
        await until_async(lambda: slot_of(agent) == TIP, DEADLINE_S)
        assert not agent._listener.ready


@pytest.mark.parametrize("fault", ["down", "silent"])
async def test_the_past_is_served_while_nothing_arrives(tmp_path, monkeypatch, fault):
    def fail(voters, _voter, first):
        if first == 5:
            setattr(voters, fault, {1, 2, 3})

    monkeypatch.setattr(catchup, "ANSWER_DEADLINE_S", 0.3)
    async with catching_up(tmp_path, fail) as (_, agent, _):
        await until_async(lambda: slot_of(agent) == 4, DEADLINE_S)
        assert agent.state().config["a"].value == "new"
