"""The Locks tab: the holders, and the order of the waiting clients."""

import msgspec
import pytest

from tests.dashboard.stage import on_stage, shown
from tests.dashboard.staging import after
from trex_paxos.core.metadata.commands import ClaimEnd, ClaimPut, LeaseGrant
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.locks import NO_HOLDERS, LocksPane
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.dashboard.widgets.rows import RowTable

pytestmark = pytest.mark.anyio


def claimed(*names):
    """Leases in slots 1 and 2, then a claim in each slot, on the first."""
    state = after(msgspec.structs.replace(EMPTY, level=2), LeaseGrant(1000), LeaseGrant(1000))
    return after(state, *(ClaimPut("lock", name, 1, False, 1, "") for name in names))


def table(stage):
    """The words of each row."""
    return [line.split() for line in stage.lines() if "●" in line or "◌" in line]


async def test_each_queue_is_shown_in_the_order_of_its_turns():
    state = claimed("b", "a", "a", "a")
    leader = ClaimPut("election", "e\x1b[2J", 2, False, 1, "*10.0.0.7*")
    async with on_stage(LocksPane(), state=after(state, leader)) as (stage, pilot):
        assert table(stage) == [
            ["▸●", "holds", "election", r"e\x1b[2J", "*10.0.0.7*", "2", "7"],
            ["●", "holds", "lock", "a", "1", "4"],
            ["◌", "waits", "#1", "lock", "a", "1", "5"],
            ["◌", "waits", "#2", "lock", "a", "1", "6"],
            ["●", "holds", "lock", "b", "1", "3"],
        ]
        assert "3 holders, 2 waiting" in stage.text()
        await pilot.press("down", "down")
        assert stage.pane.subject() == Subject("claim", "5")
        stage.listener.state = after(state, ClaimEnd(4, "a"))
        await shown(stage, pilot)
        assert ["▸●", "holds", "lock", "a", "1", "7"] in table(stage), "the cursor stays on it"
        stage.listener.state = EMPTY
        await shown(stage, pilot)
        assert stage.query_one(RowTable).row_count == 0 and NO_HOLDERS in " ".join(
            stage.text().split()
        )


async def test_a_claim_is_explained_and_its_words_stay_words():
    state = after(claimed("a", "a"), ClaimPut("election", "*x*", 2, False, 1, "<b>"))
    async with on_stage(LocksPane(), state=state) as (stage, _):
        told = [
            stage.pane.explain(Subject("claim", str(number)), View(), stage.feed)
            for number in (3, 4, 5, 9)
        ]
    assert "in slot 3 holds it since slot 3" in told[0] and "trex lease revoke 1" in told[0]
    assert "in slot 4 waits for its turn" in told[1]
    assert r"election \*x\*" in told[2] and r"It tells others: \<b\>" in told[2]
    assert "It has ended" in told[3]
    assert stage.pane.explain(Subject("voter", "1"), View(), stage.feed) is None
