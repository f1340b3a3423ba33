"""A check that fails often. In a story, "x" is a failed try, "." a pass, and "u" an unlisting."""

from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from trex_paxos.agent.settings import MemberTable
from trex_paxos.client.holding.agent_holder import AgentHolder, HolderState
from trex_paxos.client.holding.health import Outcome, Result

pytestmark = pytest.mark.anyio
FLAKY, STEADY = "client.member.check_flaky", "client.member.check_steady"


def holder_after(story, previous=None, **keys):
    options = MemberTable("web", check_command="unused", **keys).options(Path())
    holder = AgentHolder(Mock(), options, previous)
    for each in story:
        if each == "u":
            holder.set_listed(False)
            holder.set_listed(True)
            holder._checking = type(holder._checking)()
        else:
            holder._note_result(
                Result(Outcome.NO, "503") if each == "x" else Result(Outcome.PASSED)
            )
    return holder


def events(caplog):
    return [word for text in caplog.messages if (word := text.split()[0]) in (FLAKY, STEADY)]


@pytest.mark.parametrize(
    ("story", "failures", "logged"),
    [
        pytest.param(".xx" * 80, 3, [FLAKY], id="two of three"),
        pytest.param(".xx" * 80 + "." * 30, 3, [FLAKY, STEADY], id="over"),
        pytest.param(".xxx" * 30, 3, [FLAKY], id="up and down"),
        pytest.param("..x" * 80, 3, [], id="a third"),
        pytest.param(("..x" * 10 + ".x" * 3 + "." * 9) * 20, 3, [FLAKY], id="at the threshold"),
        pytest.param("x" * 20 + "." * 5, 3, [], id="starting"),
        pytest.param("." + "x" * 99, 3, [], id="down"),
        pytest.param("." + "x" * 25 + ".x.", 3, [], id="back"),
        pytest.param("." + "x" * 25 + ".", 20, [], id="back with much patience"),
        pytest.param("." + "x" * 19 + ".", 20, [FLAKY], id="up only by patience"),
        pytest.param(".uxxxx" * 20, 3, [], id="restarts"),
        pytest.param(".xx" * 9 + "u.", 3, [FLAKY, STEADY], id="restarted"),
        pytest.param(".xx" * 9 + "x" * 40 + ".", 3, [FLAKY, STEADY], id="repaired"),
    ],
)
async def test_what_is_logged(caplog, story, failures, logged):
    holder_after(story, check_failures=failures)
    assert events(caplog) == logged


async def test_the_member_stays_up_and_a_reload_forgets_nothing(caplog):
    holder = holder_after(".xx" * 20 + ".")
    assert holder.flaky == "the check has failed in 20 of its last 30 tries. Last failure: 503"
    state = msgspec.json.decode(msgspec.json.encode(holder.export_state()), type=HolderState)
    assert state.down is None
    assert holder_after("xx.", state).flaky == holder.flaky
    assert holder_after("xxx", state).flaky == holder_after("u", state).flaky == ""
    assert events(caplog) == [FLAKY]
