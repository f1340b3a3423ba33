"""``trex ring``: plans, step by step, with a real voter."""

from __future__ import annotations

import pytest

from tests.dashboard.cli.test_cli import Ran, patient
from tests.dashboard.cli.test_locks import client  # noqa: F401 - a fixture


def step(*arguments):
    (row,) = Ran("ring", *arguments, "--json").rows
    return row["change"], row["step"], row["fetching"]


@pytest.mark.slow
def test_a_plan_is_taken_step_by_step(client):  # noqa: F811 - the fixture
    for number in range(4):
        client.join(f"n{number}", tokens=(number * 100,))
    before = Ran("ring", "--json").rows
    assert step("join", "n4", "--token", "50", "--attribute", "role=store") == (
        "join", "prepared", ["n4"],
    )  # fmt: skip
    moves = Ran("ring", "plans", "n4", "--json").rows
    assert moves[1] == {
        "start": 1, "end": 50, "before": ["n1", "n2", "n3"], "after": ["n4", "n1", "n2"],
    }  # fmt: skip
    late = Ran("ring", "finish", "n4")
    assert late.code == 1 and "Start the plan for n4 first: `trex ring start n4`" in late.err
    assert step("start", "n4") == ("join", "started", ["n4"])
    run = ("ring", "run", "n4", "--where", "role=store")
    waiting = patient(*run, until=lambda ran: ran.err.startswith("Waiting"))
    assert waiting.code == 4 and waiting.err.startswith("Waiting for n4 to fetch ranges\n")
    assert "`trex ring run n4` goes on with the plan" in waiting.err
    assert step("fetched", "n4") == step("plans") == ("join", "started", [])
    assert Ran("ring", "--json").rows == before
    assert step("finish", "n4") == ("join", "finished", [])
    assert len(Ran("ring", "--json").rows) == 5
    assert client.plans.list() == ()


def test_a_plan_is_cancelled(client):  # noqa: F811 - the fixture
    for number in range(4):
        client.join(f"n{number}")
    assert step("move", "n0", "--weight", "2")[:2] == ("move", "prepared")
    assert step("cancel", "n0")[:2] == ("move", "cancelled")
    assert step("leave", "n0")[:2] == ("leave", "prepared")
    gone = Ran("ring", "run", "n9")
    assert gone.code == 1 and "There is no plan for n9" in gone.err
    assert client.plans.cancel("n0").change == "leave"
    assert client.members().rows[0].weight == 1
    assert "There are no plans" in Ran("ring", "plans").err
