"""The census that a listener keeps, what a return costs another node, and the limit on nodes."""

from __future__ import annotations

import random

import pytest

from tests.core.metadata.nodes.logs import NodeLog, StampedLog
from tests.helpers.work import Work
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes import transitions
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import KeptViews, holder_key, holder_text
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.node.core.actions import Wait
from trex_paxos.node.core.holding_states import Phase
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.process import NodeProcess


def groups(view):
    return view.runner, view.without_stamps, view.joining, view.returning, view.down


def plain_groups(view):
    """The definition of what :func:`groups` gives."""
    live = [each for each in view.nodes if each.lease]
    live.sort(key=lambda each: (not each.node.listens, each.lease))
    joining, returning, down = (
        [each for each in view.nodes if status_of(each) == status]
        for status in ("joining", "returning", "down")
    )
    without_stamps = [each for each in view.nodes if each.lease and not view.carries_stamps(each)]
    returning.sort(key=lambda each: each.node.since_slot)
    return live[0].id if live else None, without_stamps, joining, returning, down


def some_command(log, draw):
    name = draw.choice(["a", "b", "c", "d", "e", "other/a", "other/b"])
    lease = getattr(log.state.members.get(name), "lease", 0)
    if not lease:
        return c.Txn((), (c.NodeHold(name, log.grant(), True, listens=draw.random() < 0.7),))
    event = draw.choice(["down", "current", "new_epoch"])
    return draw.choice(
        [
            c.LeaseExpire(lease),
            c.Txn((), (c.NodeUpdate(name, event),)),
            c.ConfigPut(holder_key(name), holder_text(lease, "disk")),
            c.ConfigDelete(holder_key(name)),
            c.MemberUpdate(name, address=f"host:{draw.randrange(100)}"),
        ]
    )


def test_a_node_counts_as_without_stamps_until_it_writes_its_holder_key():
    log, kept = StampedLog("a"), KeptViews()
    kept.jump(log.state)
    assert kept.has_nodes_without_stamps("")
    log.must(c.ConfigPut(holder_key("a"), holder_text(log.state.members["a"].lease, "disk")))
    kept.follow(log.state, log.changes)
    assert not kept.has_nodes_without_stamps("")


@pytest.mark.parametrize("seed", range(5))
def test_the_kept_census_is_the_plain_one(seed):
    log, kept, draw = StampedLog(), KeptViews(), random.Random(seed)
    log.must(c.ConfigPut("ring/other/prefix", "other/"))
    kept.jump(log.state)
    for _ in range(100):
        log.do(some_command(log, draw))
        kept.follow(log.state, log.changes)
        for name in ("", "other"):
            view = kept.of(log.state, name, ring_of(log.state, name), ())
            assert groups(view) == plain_groups(view)
            assert kept.has_nodes_without_stamps(name) == bool(view.without_stamps)
        assert groups(log.view) == plain_groups(log.view)


def test_an_older_state_gets_its_own_census():
    log, kept = NodeLog(), KeptViews()
    kept.jump(older := log.state)
    log.expire("a")
    kept.follow(log.state, log.changes)
    assert kept.of(older, "", ring_of(older), ()).runner == "a"


def test_only_those_that_lose_ranges_are_awaited():
    log = NodeLog("abcde")
    assert not log.view.loses_ranges("a")
    log.begin("leave", "a")
    assert [name for name in "abcde" if log.view.loses_ranges(name)] == ["a"]


# --- another node's return ---------------------------------------------------------------------


class Bystander:
    """The node "1" among ``count`` current ones, with the work that its listener does for it."""

    def __init__(self, count):
        log = StampedLog("")
        names = [str(number) for number in range(count)]
        leases = {name: log.grant() for name in names}
        holds = [c.NodeHold(name, leases[name], False, listens=True) for name in names]
        current = [c.NodeUpdate(name, "current") for name in names]
        log.must(c.Txn(tuple(places_unchanged([], log.state.rings, "")), (*holds, *current)))
        self.leases, self.state = leases, MetadataMachine(log.state)
        self.views, self.plans = KeptViews(), KeptPlans()
        self.views.jump(log.state)
        self.me = NodeProcess("1", b"", "salt", lease=leases["1"], label="saved")
        self.machine = NodeMachine(self.me, holds[1], 5000, deletes=True)
        self.machine.holding.phase = Phase.HELD
        self.view = self.newest_view()
        self.machine.transfers.lease, self.me.tidied = self.me.lease, self.view.layout
        self.wakes = 0

    def newest_view(self):
        state = self.state.state
        return self.views.of(state, "", self.state.ring, self.plans.of(state))

    def apply(self, command):
        """Its parts look at each view, as if something else had woken them."""
        slot = self.view.slot + 1
        result = c.decode_result(self.state.apply(slot, c.encode_command(command)))
        assert isinstance(result, c.Done), result
        self.views.follow(self.state.state, self.state.changes)
        before, self.view = self.view, self.newest_view()
        self.wakes += self.machine.is_woken(before, self.view)
        for part in self.machine.parts:
            assert isinstance(part.next(self.me, self.view, 1), Wait)
        return slot

    def see_a_return(self, name):
        self.apply(c.LeaseExpire(self.leases[name]))
        lease = self.apply(c.LeaseGrant(5000))
        holder = c.ConfigPut(holder_key(name), holder_text(lease, "disk"))
        self.apply(c.Txn((), (c.NodeHold(name, lease, True, listens=True), holder)))
        self.apply(c.Txn((), (c.NodeUpdate(name, "current"),)))


def test_a_return_costs_another_node_the_same_in_any_ring():
    lines = {}
    for count in (30, 1000):
        node = Bystander(count)
        with Work() as work:
            node.see_a_return("7")
        lines[count] = work.lines
        assert not node.wakes
    assert lines[1000] < 1.2 * lines[30], lines


def test_a_node_at_rest_is_woken_by_what_concerns_it():
    node = Bystander(4)

    def is_woken(command):
        before = node.view
        node.state.apply(before.slot + 1, c.encode_command(command))
        node.views.follow(node.state.state, node.state.changes)
        node.view = node.newest_view()
        return node.machine.is_woken(before, node.view)

    assert not is_woken(c.ConfigPut("ring-fetched/2@asked", ""))
    assert is_woken(c.ConfigPut("ring-fetched/1@asked", ""))
    assert is_woken(c.ConfigPut("ring-fetched/1@fault", "{}"))
    assert is_woken(c.LeaseExpire(node.leases["3"])), "whether it can be spared depends on others"
    assert is_woken(c.ConfigDelete("ring-fetched/1@fault"))
    node.me.tidied = None
    assert is_woken(c.ConfigPut("ring-fetched/2@asked", "")), "its deletion waits for others"
    node.me.tidied = node.view.layout
    assert is_woken(c.LeaseExpire(node.leases["0"])), "it is the runner now"


# --- limits ------------------------------------------------------------------------------------


def test_a_join_beyond_the_limit_is_refused_until_a_node_has_left(monkeypatch):
    monkeypatch.setattr(transitions, "NODES_MAX", 4)
    NodeLog("abcd").start("e")  # a logged command of level 7 keeps its result
    log = StampedLog("abcd")
    log.expire("d")
    why = log.why_not(c.NodeHold("e", log.grant(), False, listens=True))
    assert "has 4 nodes" in why and "trex ring leave" in why
    log.start("d")
    log.report("d")
    log.begin("leave", "d")
    log.finish()
    log.start("e")


def test_a_join_beyond_the_tokens_is_refused_with_advice(monkeypatch):
    old, log = NodeLog("ab"), StampedLog("ab")
    monkeypatch.setattr(c, "TOKENS_MAX", 10)

    def why_not(log):
        return log.why_not(c.NodeHold("e", log.grant(), False, listens=True, weight=2))

    assert why_not(old).endswith("over 10 tokens of all members")
    assert "needs 16 ring tokens, and 8 of the cluster's 10 are left; give it less" in why_not(log)
    log.start("e", weight=1)
