"""The judge fails when a store does what must never happen."""

# ruff: noqa: PT012 - the judge fails at some step of each history
from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import Disk, Row
from tests.add_ons.node.simulation.scenes import KEY, hang, stop, store
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.ranges import TokenRanges


def test_a_disk_that_keeps_the_older_value_is_noticed(monkeypatch):
    with pytest.raises(AssertionError, match=r"a \(current\) has .* after"), store() as world:
        monkeypatch.setattr(Disk, "store", lambda disk, key, row: disk.rows.setdefault(key, row))
        world.write_all(world.gateway())


@pytest.mark.parametrize("found", ["absent", "old", "foreign"])
def test_a_wrong_read_is_noticed(found):
    why = "has served foreign data" if found == "foreign" else f"a read of {KEY} at . returns"
    with pytest.raises(AssertionError, match=why), store() as world:
        old = world.disks["a"].rows[KEY]
        world.write_all(world.gateway())
        for disk in world.disks.values():
            disk.rows[KEY] = {"absent": None, "old": old, "foreign": Row("v", -1)}[found]
        world.read_all(world.gateway())


def test_a_deletion_beside_a_copy_is_noticed():
    with pytest.raises(AssertionError, match="c deletes while it copies"), store() as world:
        stop(world, "c")
        hang(world, "copy")
        world.start("c")
        process = world.running["c"]
        world.run_until(lambda: process.me.copies)
        world.tasks.run(20)
        world.end(world.begin(process, [process.program.delete(TokenRanges())]))


def test_a_report_that_leaves_too_few_owners_is_noticed(monkeypatch):
    monkeypatch.setattr(faults, "is_needed", lambda *_: False)
    with pytest.raises(AssertionError, match=r"without b, only \['a'\]"), store() as world:
        stop(world, "c")
        world.hold_out("b")
        world.settle()


def test_a_node_that_never_becomes_current_is_noticed():
    with pytest.raises(AssertionError, match="not all are current"), store() as world:
        stop(world, "c")
        world.start("c")
        world.tasks.cancel_all(world.running["c"])
