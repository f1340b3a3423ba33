"""Plans of nodes that were written by hand. Any writer can put any text into their keys."""

from __future__ import annotations

import json
from itertools import product

import pytest

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import copying, health
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.plans import PlanError, plan_of


def text_of(**fields):
    return json.dumps({"change": "move", "step": "started", "of_nodes": True, **fields})


@pytest.mark.parametrize(
    "wrong",
    [
        {"weight": 0},
        {"weight": c.WEIGHT_MAX + 1},
        {"weight": 1 << 70},
        {"zone": "z" * (c.NAME_BYTES_MAX + 1)},
        {"tokens": [-1]},
        {"tokens": [1 << 64]},
        {"tokens": [7, 7]},
        {"tokens": [*range(c.RENAMED_TOKENS_MAX + 1)]},
    ],
)
def test_a_plan_that_gives_an_impossible_place_is_no_plan(wrong):
    place = {"id": "a", "zone": None, "weight": 1, "tokens": None} | wrong
    for text in (text_of(step="prepared", **wrong), text_of(places=[[*place.values()]])):
        with pytest.raises(PlanError, match=r"'ring-plans/a' holds no plan.*delete the key"):
            plan_of(c.ConfigEntry("ring-plans/a", text, 7))


def test_the_largest_place_is_possible():
    place = ["a", "z", c.WEIGHT_MAX, [*range(c.MEMBER_TOKENS_MAX)]]
    text = text_of(places=[place], weight=c.WEIGHT_MAX, zone="", tokens=[])
    assert plan_of(c.ConfigEntry("ring-plans/a", text, 7)).places[0].weight == c.WEIGHT_MAX


def ask_everything(view):
    """What nodes and listeners compute from a view."""
    health.node_waits(view, health.plan_waits(view))
    view.writers("k")
    for node in view.nodes:
        if node.lease and (task := copying.task_of(view, node.id)):
            copying.copies_of(view, task, TokenRanges())


@pytest.mark.parametrize("change", ["join", "leave", "move", "replace"])
def test_no_rule_raises_whomever_a_plan_names(change):
    log = NodeLog()
    log.expire("b")
    log.start("e")
    log.must(c.MemberJoin("plain", state="joining"))
    before = log.state
    names = ("a", "b", "e", "plain", "nobody")
    placed = [(), ("a", "a"), ("",), *zip(names)]
    cases = product(names, ("prepared", "started"), placed, ("", "a", "e", "nobody"))
    for member, step, ids, successor in cases:
        places = [[name, None, 1, [at]] for at, name in enumerate(ids)]
        text = text_of(change=change, step=step, places=places, successor=successor)
        log.state = before
        log.must(c.ConfigPut(f"ring-plans/{member}", text))
        ask_everything(log.view)
        if due := log.next():
            log.do(due.txn)
            ask_everything(log.view)
