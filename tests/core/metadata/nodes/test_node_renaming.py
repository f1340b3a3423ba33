"""A node that has the disk of a dead node takes that node's place without a copy."""

from __future__ import annotations

import pytest

from tests.core.metadata.nodes.logs import StampedLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import steps, transitions
from trex_paxos.core.metadata.nodes.view import holder_key, holder_text


def start_with_disk_of(log, old, new, *, has_label=True):
    disk = log.state.members[old].node.disk
    log.start([new], disk=disk)
    if has_label:
        log.must(c.ConfigPut(holder_key(new), holder_text(log.state.members[new].lease, disk)))


def with_successor(*, has_label=True):
    """The node a is down, and e runs with its disk."""
    log = StampedLog("abcd", "wxyz")
    log.expire("a")
    start_with_disk_of(log, "a", "e", has_label=has_label)
    return log


def replaces_by_copying(log, successor="e"):
    log.begin("replace", "a", successor=successor)
    return "a" in log.state.members and steps.fetching(log.view, log.view.started) == (successor,)


def test_the_successor_returns_in_one_step_as_the_old_node_would():
    log = with_successor()
    old = log.state.members["a"]
    log.begin("replace", "a", successor="e")
    new = log.state.members["e"]
    assert list(log.state.nodes) == list("bcde") and not log.view.plans
    assert (new.zone, new.weight, new.tokens) == (old.zone, old.weight, old.tokens)
    assert (new.node.current_until, new.node.has_data) == (old.node.current_until, True)
    assert log.status("e") == "returning" and new.node.epoch == log.state.slot


def test_the_step_fails_if_the_old_node_is_back():
    log = with_successor()
    log.ask("replace", "a", successor="e")
    step = log.next()
    log.start("a")
    assert not log.do(step.txn).held


def test_a_disk_without_a_label_is_copied_to():
    assert replaces_by_copying(with_successor(has_label=False))


def test_a_disk_is_copied_to_if_its_twin_has_run_since():
    log = with_successor()
    log.start("a")
    log.report("a")
    log.expire("a")
    assert replaces_by_copying(log)


def test_a_node_with_too_many_tokens_is_replaced_by_a_copy(monkeypatch):
    for module in (steps, transitions):
        monkeypatch.setattr(module, "RENAMED_TOKENS_MAX", 0)
    log = with_successor()
    assert log.reason(c.Txn((), (c.NodeRename("e", "a"), c.MemberLeave("a")))) == "quota"
    assert replaces_by_copying(log)


@pytest.mark.parametrize(
    ("new", "old", "why"),
    [
        ("e", "b", "only a joining node can get the place of one that is down"),
        ("b", "a", "only a joining node can get the place of one that is down"),
        ("f", "a", "different disks"),
        ("s/g", "a", "different rings"),
    ],
)
def test_no_other_node_can_be_renamed(new, old, why):
    log = with_successor()
    log.start("f")
    log.must(c.ConfigPut("ring/s/prefix", "s/"))
    start_with_disk_of(log, "a", "s/g")
    assert why in log.why_not(c.NodeRename(new, old), c.MemberLeave(old))
