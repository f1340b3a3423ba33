"""P11: queries that ask no other voter, and queries that wait for a slot."""

import pytest

from tests.core.engine.group import Group, founded_from, serving
from trex_paxos.core.engine.engine import barrier
from trex_paxos.engine import Failed, Unavailable


def local(group, voter, query=b""):
    return group.answer(voter, group[voter].query(query, read="local"), 1)


def test_a_lone_voter_answers_with_only_what_is_committed():
    group = serving()
    group.submit(1, b"a")
    group.paused = {2, 3}
    group[1].submit(b"b")
    group.until(lambda: group[1].leader is None)
    assert local(group, 1).result == b"a"
    group.slow = {1}
    group.start(1)
    assert local(group, 1).result == b"a"
    assert isinstance(local(group, 1, b"!").error, Failed)


@pytest.mark.parametrize("new_group", [Group, lambda: founded_from(b"data")])
def test_a_founder_refuses_until_it_has_the_first_slot(new_group):
    group = new_group()
    assert isinstance(local(group, 1).error, Unavailable)
    group.read(1)
    assert local(group, 1).error is None


def test_a_voter_refuses_while_it_has_no_vote():
    group = serving()
    group.submit(1, b"a")
    group.format(4, joining=True)
    group.until(lambda: group.machines[4].data == b"a")
    assert isinstance(local(group, 4).error, Unavailable)
    group.change(4, add=[4])
    assert local(group, 4).result == b"a"
    waiting = group[4].query(b"", read="local", at_least=1 << 40)
    group.change(4, remove=[4])
    assert "no vote" in str(group.answer(4, waiting).error)
    assert isinstance(local(group, 4).error, Unavailable)


@pytest.mark.parametrize("read", ["local", "linearizable"])
def test_a_query_waits_for_its_slot_and_holds_up_no_other(read):
    group = serving()
    slot = group[2].applied
    never, soon = (group[2].query(b"", read=read, at_least=slot + more) for more in (99, 1))
    assert group.read(2) == b""
    group.submit(1, b"a")
    assert group.result(2, soon) == b"a"
    error = group.give_up(2, never)
    assert isinstance(error, Unavailable)
    assert f"needs slot {slot + 99}" in str(error)


def test_a_barrier_does_not_call_the_machine():
    group = serving()
    group.machines[2].query = None
    assert group.result(2, barrier(group[2])) == b""


@pytest.mark.parametrize("wrong", [{"read": "stale"}, {"at_least": -1}, {"at_least": "1"}])
def test_a_wrong_argument_is_named_and_stops_nothing(wrong):
    group = Group(1)
    with pytest.raises((TypeError, ValueError), match=next(iter(wrong))):
        group[1].query(b"", **wrong)
    assert group.read(1) == b""
