"""`prepare_ring`, what lookups build, and that keys keep their owners."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from tests.helpers.releases import VERSIONS, check_out, environment_of
from tests.helpers.waiting import until_async
from tests.helpers.work import Work
from tests.listeners import ring_history
from tests.listeners.backbone import DEADLINE_S, backbone, cluster, following
from tests.listeners.held_builds import HeldBuilds
from tests.listeners.test_memory_reads import commit
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import (
    Change,
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
)
from trex_paxos.core.metadata.members import table, tokens
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.listeners import ListenerStoppedError
from trex_paxos.listeners.following import built_rings, ring_versions
from trex_paxos.listeners.view import routing_steps

__all__ = ["backbone"]


@pytest.fixture
def voters(backbone):
    joins = (engine(MemberJoin(name)) for name in ("a", "r/old"))
    backbone.append(engine(LevelRaise(7)), put("ring/r/prefix", "r/"), *joins)
    return backbone


async def preparing(listener, builds, callers=1):
    """Tasks that call `prepare_ring`, once the build has begun."""
    await listener.wait_ready(DEADLINE_S)
    tasks = [asyncio.create_task(listener.prepare_ring("r")) for _ in range(callers)]
    await until_async(lambda: builds.count)
    return tasks


def prepared_owners(listener, monkeypatch, ring="r"):
    """The owners of a key. The lookups fail if any work is left for them."""
    with monkeypatch.context() as patch:
        patch.delattr(built_rings.BuiltRings, "_lock")
        owners = [each.id for each in listener.owners("k", ring=ring)]
        assert listener.pick("k", ring).id == owners[0]
    return owners


@pytest.mark.parametrize(("spread", "count"), [("zone", 1), ("none", 1), ("balanced", 2)])
async def test_callers_share_a_build_that_includes_later_changes(
    voters, monkeypatch, spread, count
):
    voters.append(put("ring/r/spread", spread), *(engine(MemberJoin(f"r/{n}")) for n in range(8)))
    builds = HeldBuilds(monkeypatch)
    async with following(voters) as listener:
        tasks = await preparing(listener, builds, callers=3)
        first = ring_of(listener.state, "r").owner("k")
        await listener.wait_applied(commit(voters, engine(MemberLeave(first))), DEADLINE_S)
        assert not any(task.done() for task in tasks)
        builds.may_end.set()
        await asyncio.gather(*tasks)
        expected = list(ring_of(listener.state, "r").replicas("k"))
        assert prepared_owners(listener, monkeypatch) == expected
        assert builds.count == count


async def test_the_last_caller_builds_the_ring_if_all_others_are_cancelled(voters, monkeypatch):
    builds = HeldBuilds(monkeypatch)
    async with following(voters) as listener:
        *others, last = await preparing(listener, builds, callers=20)
        for count, task in enumerate(others, 1):
            task.cancel()
            await until_async(lambda count=count: builds.count > count or last.done())
        assert not last.done()
        builds.may_end.set()
        await last
        assert all(task.cancelled() for task in others)
        assert prepared_owners(listener, monkeypatch) == ["r/old"]


def is_up_to_date(listener):
    return routing_steps(listener.last_known(), "r") is None


@pytest.mark.parametrize(
    "changes",
    [
        [MemberLeave("r/old"), *(MemberJoin(f"r/{n}") for n in range(7))],
        [ConfigPut("ring/r/tokens_per_weight", "16")],
    ],
    ids=["members", "tokens"],
)
async def test_a_prepared_ring_is_updated_between_lookups(voters, monkeypatch, changes):
    voters.append(put("ring/r/tokens_per_weight", "256"))
    async with following(voters) as listener:
        await listener.wait_ready(DEADLINE_S)
        await listener.prepare_ring("r")
        await listener.wait_applied(commit(voters, *map(engine, changes)), DEADLINE_S)
        await until_async(lambda: is_up_to_date(listener), 20)
        expected = list(ring_of(listener.state, "r").replicas("k"))
        assert prepared_owners(listener, monkeypatch) == expected


async def test_an_update_between_lookups_does_not_replace_a_newer_index(voters, monkeypatch):
    async with following(voters) as listener:
        await listener.wait_ready(DEADLINE_S)
        await listener.prepare_ring("r")
        builds = HeldBuilds(monkeypatch)
        tokens = put("ring/r/tokens_per_weight", "16")
        await listener.wait_applied(commit(voters, tokens), DEADLINE_S)
        await until_async(lambda: builds.count)
        await listener.wait_applied(commit(voters, engine(MemberJoin("r/new"))), DEADLINE_S)
        builds.may_end.set()
        listener.pick("k", "r")
        await until_async(lambda: not listener.last_known()._built.turns._ends)
        assert is_up_to_date(listener) and builds.count == 2


async def test_a_close_ends_the_calls(voters, monkeypatch):
    async with following(voters) as listener:
        tasks = await preparing(listener, HeldBuilds(monkeypatch), callers=2)
    for call in (*tasks, listener.prepare_ring("r")):
        with pytest.raises(ListenerStoppedError):
            await call


async def test_a_ring_may_be_deleted_while_it_is_built(voters, monkeypatch):
    builds = HeldBuilds(monkeypatch)
    async with following(voters) as listener:
        (task,) = await preparing(listener, builds)
        deletion = engine(MemberLeave("r/old")), engine(ConfigDelete("ring/r/prefix"))
        await listener.wait_applied(commit(voters, *deletion), DEADLINE_S)
        builds.may_end.set()
        await task
        again = put("ring/r/prefix", "s/"), engine(MemberJoin("s/new"))
        await listener.wait_applied(commit(voters, *again), DEADLINE_S)
        await listener.prepare_ring("r")
        assert prepared_owners(listener, monkeypatch) == ["s/new"]


async def test_an_unknown_ring_is_no_error_also_without_voters(monkeypatch):
    async with cluster(heartbeat_s=0) as voters:
        voters.append(engine(MemberJoin("a")))
        voters.down = {1, 2, 3}
        async with following(voters) as listener:
            await listener.prepare_ring("unknown")
            await listener.prepare_ring()
            voters.down = set()
            await listener.wait_ready(DEADLINE_S)
            await listener.prepare_ring("unknown")
            await listener.prepare_ring("default")
            assert prepared_owners(listener, monkeypatch, "") == ["a"]


@pytest.mark.parametrize(
    ("spread", "first", "unused"),
    [
        ("zone", lambda listener: listener.pick("k", "r"), built_rings),
        ("none", lambda _: None, built_rings),
        ("balanced", lambda _: None, tokens),
        ("zone", lambda listener: listener.rings["r"], tokens),
    ],
)
async def test_owners_builds_no_second_copy_of_a_ring(voters, monkeypatch, spread, first, unused):
    voters.append(put("ring/r/spread", spread))
    monkeypatch.delattr(unused, "_built")
    async with following(voters) as listener:
        await listener.wait_ready(DEADLINE_S)
        first(listener)
        assert [each.id for each in listener.owners("k", ring="r")] == ["r/old"]


async def test_a_program_that_uses_the_ring_too_applies_a_change_once(voters, monkeypatch):
    async with following(voters) as listener:
        await listener.wait_ready(DEADLINE_S)
        listener.owners("k", ring="r"), listener.writers("k", ring="r")
        changes = engine(MemberLeave("r/old")), engine(MemberJoin("r/new"))
        await listener.wait_applied(commit(voters, *changes), DEADLINE_S)
        with monkeypatch.context() as patch:
            patch.delattr(table.RoutingTable, "with_rows")
            assert [each.id for each in listener.owners("k", ring="r")] == ["r/new"]
        await listener.wait_applied(commit(voters, engine(MemberJoin("r/next"))), DEADLINE_S)
        await listener.prepare_ring("r")
        assert sorted(prepared_owners(listener, monkeypatch)) == ["r/new", "r/next"]


async def test_a_replacement_costs_the_same_in_a_larger_ring(backbone, monkeypatch):
    async def lines_among(count):
        joins = (engine(MemberJoin(f"{count}/{number}")) for number in range(count))
        await listener.wait_applied(commit(backbone, *joins), DEADLINE_S)
        listener.owners("k")
        changes = engine(MemberLeave(f"{count}/0")), engine(MemberJoin(f"{count}/new"))
        await listener.wait_applied(commit(backbone, *changes), DEADLINE_S)
        with Work() as work, monkeypatch.context() as patch:
            patch.delattr(table.RoutingTable, "with_only")
            listener.pick("k"), listener.owners("k")
        return work.lines

    monkeypatch.setattr(ring_versions, "RECENT_MAX", 2)
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        assert 1.5 * await lines_among(40) > await lines_among(300)


def test_versions_name_the_members_between_them_in_both_directions():
    old = ring_versions.Version().after([Change("member", "a", None, None)])
    new = old.after([Change("member", name, None, None) for name in "bc"])
    assert new.members_changed(old) == old.members_changed(new) == ("b", "c")
    assert new.members_changed(new) == ()
    assert new.after([Change("config", "ring/spread", None, None)]).members_changed(new) is None


@pytest.mark.parametrize("seed", range(4))
def test_lookups_are_those_of_a_new_ring_after_any_history(seed, monkeypatch):
    monkeypatch.setattr(ring_versions, "RECENT_MAX", 4)
    for view, name, _ in ring_history.lookups(seed):
        ring = ring_of(view.state, name)
        for key in ring_history.KEYS:
            assert tuple(each.id for each in view.owners(key, ring=name)) == ring.replicas(key)


@pytest.mark.full
def test_every_key_has_the_owners_and_picks_of_0_11_0(tmp_path):
    def answers(environment):
        command = sys.executable, "-P", ring_history.__file__, "20"
        return json.loads(subprocess.check_output(command, env=os.environ | environment))

    old_file, *old = answers(environment_of(check_out(VERSIONS["0.11.0"], tmp_path)))
    new_file, *new = answers({})
    assert old_file.startswith(str(tmp_path)) and not new_file.startswith(str(tmp_path))
    assert [seed for seed, each in enumerate(new) if each != old[seed]] == []
    assert sum(len(owners) > 1 for each in new for lookup in each for owners in lookup) > 2000
