"""Calls of a sharded service are linearizable and count once, while buckets move between real
processes that are killed. Run with ``-s`` to see the longest wait of a call."""

from __future__ import annotations

import itertools

import pytest

from tests.linear.checker import NotLinearizable, judge
from tests.linear.history import History
from tests.linear.shards import MOVES, UNDOES, Kills, deposits, run_shards_trial


async def test_groups_grow_and_are_drained_with_a_kill_in_each_step_of_a_move(tmp_path):
    growing = [Kills("freeze", "sent", "both"), Kills("install", "sent", "leader")]
    figures = await run_shards_trial(tmp_path, 1, growing, [Kills("drop", "sent", "both")])
    print(figures)
    assert figures["deposits"] and figures["reads"]


@pytest.mark.long
@pytest.mark.timeout(1800)
async def test_leaders_and_the_mover_are_killed_in_every_step(tmp_path):
    each = itertools.product((*MOVES, *UNDOES), ("sent", "done"), ("leader", "mover", "both"))
    kills = [Kills(*one) for one in each]
    figures = await run_shards_trial(tmp_path, 3, kills, kills)
    print(figures)
    assert all(figures[f"{one.victims} killed in {one.step}"] >= 4 for one in kills)


@pytest.mark.parametrize("balances", ["11", "13"])
def test_a_lost_or_doubled_deposit_is_found(balances):
    history = History()
    for balance in balances:
        history.end(history.begin("c", "append", "ann"), "done", read=balance)
    judge(history.ops[:1], deposits)
    with pytest.raises(NotLinearizable):
        judge(history.ops, deposits)
