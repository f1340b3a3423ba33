"""A group of a sharded service with real voters: backup, salvage and listeners."""

import pytest

from tests.add_ons.service.groups import BUCKET, KEY, Diaries, LocalGroup, cut, value_in
from tests.admin.restoring import PATIENT, in_a_new_life, refusal, salvaged, state_in
from tests.admin.with_machine import running
from tests.helpers.command import Ran
from tests.voters.here import SOON_S, no_archive
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import BucketPlace, ShardsInit
from trex_paxos.service.shards.buckets import StepResult
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.testing import open_cluster
from trex_paxos.voters.server.archive_process import ArchiveChild

pytestmark = pytest.mark.compatibility


def arrival():
    """The commands by which a new group gets a bucket in several parts, and then a call."""
    source, target = LocalGroup(name="a"), LocalGroup(name="b")
    source("write", KEY, "first")
    source.step("freeze", 1, to="b")
    whole = source.part(1)
    steps = [target.request("install", 1, part) for part in cut(whole.data, whole.source, 16)]
    call = target.machine.service.methods["write"].encode_call((KEY, "second"), {})
    return [*map(calls.encode_request, (ShardsInit("b", ("a",)), *steps)), call]


def group_machine():
    return machine_for(Diaries)


def test_a_backup_in_the_middle_of_a_move_is_restored_without_the_class(tmp_path):
    backup, (init, first, *parts, call) = tmp_path / "backup", arrival()
    with running(tmp_path / "old", 1, group_machine) as old:
        old.submit(init)
        old.submit(first)
        assert old.trex("snapshot", "save", str(backup), *PATIENT).code == 0
    assert Ran("snapshot", "verify", str(backup)).code == 0
    with running(tmp_path / "new", 1, group_machine, "--seed", str(backup)) as new:
        last = [calls.decode_call_result(new.submit(part)) for part in parts][-1]
        assert value_in(last, StepResult).place == BucketPlace("serving", 2)
        new.submit(call)
        held = new.voters[1].replica.machine.instance
    assert held.table.group == "b" and held.instances[BUCKET].entries == {KEY: ["first", "second"]}


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_salvage_applies_the_steps_beyond_a_snapshot(tmp_path, monkeypatch, has_snapshot):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)
    with running(tmp_path / "old", 1, group_machine) as old:
        for number, command in enumerate(arrival()):
            old.submit(command)
            if has_snapshot and number == 1:
                assert old.trex("snapshot", *PATIENT).code == 0
        state = old.portal.call(lambda: b"".join(old.voters[1].replica.machine.snapshot()))
    seed, option = salvaged(old), ("--service", f"{Diaries.__module__}:Diaries")
    assert "Add --service MODULE:CLASS" in refusal(tmp_path, "--seed", seed)
    ran = Ran("init", str(tmp_path / "new"), "--voters", "1", "--seed", seed, *option)
    assert ran.code == 0, ran.err
    life = tmp_path / "new" / "life.seed"
    assert b"second" in state and state_in(life) == in_a_new_life(state, life)


async def test_a_listener_without_the_class_follows_and_names_each_step(tmp_path):
    commands = arrival()
    async with open_cluster(service=Diaries, buckets=False, deadline_s=SOON_S) as cluster:
        listener = await cluster.listener(directory=tmp_path)
        client = await cluster.client()
        slots = [(await client.driver.submit(command)).slot for command in commands]
        await client.put("colour", "green")
        await listener.wait_stored(await listener.barrier(SOON_S), SOON_S)
        found = await listener.sql(
            f"select kind, key from commits where slot in {tuple(slots)} order by slot"
        )
        installs = [("bucket_install", str(BUCKET))] * (len(commands) - 2)
        assert list(map(tuple, found.rows)) == [("shards_init", None), *installs, ("call", "write")]
        assert listener.state.config["colour"].value == "green"
