"""Both commands of a recovery can be interrupted anywhere, and then repeated."""

import os
import shutil
from contextlib import asynccontextmanager

import anyio
import pytest

from tests.e2e.recovery.site import FAR, SOON_S, eventually
from trex_paxos.client.change_voters import change_voters
from trex_paxos.core.eras import is_dormant

pytestmark = pytest.mark.full


async def remains_of_recover(site, monkeypatch, *options):
    """Recover voter 1. Returns the names of copies of its directory from just before each sync and
    rename. A process that is killed there leaves the same files."""
    names = []

    def copying(call):
        def copy_first(*arguments, **keywords):
            if (site.directory / "voter-1").exists():
                names.append(f"killed-{len(names)}")
                site.copy_disk(1, names[-1])
            return call(*arguments, **keywords)

        return copy_first

    with monkeypatch.context() as patch:
        for name in ("fsync", "fdatasync", "rename", "replace"):
            patch.setattr(os, name, copying(getattr(os, name)))
        await site.recover(1, *options)
    assert len(names) >= 3
    return names


async def test_a_killed_recover_leaves_the_old_voter_or_a_dormant_one(site, monkeypatch):
    await site.form()
    await site.stop_level()
    roles = []
    for name in await remains_of_recover(site, monkeypatch):
        site.put_back(1, name)
        await site.start(1)
        status = await site.status(1)
        roles.append(status.role)
        assert status.role == "dormant" or 0 < status.fixed < FAR
        await site.kill(1)
        await site.go_on_with(1)
        assert await site.keys() == ["kept"]
        await site.kill(1, 2, 3)
    assert roles[0] != "dormant" and roles[-1] == "dormant"


@pytest.mark.parametrize("site", [{"voters": 1}], ids=["one"], indirect=True)
async def test_a_killed_recover_on_a_new_machine_is_repeated(site, monkeypatch):
    await site.form()
    await site.do("snapshot", "save", "old.backup")
    await site.kill(1)
    shutil.rmtree(site.directory / "voter-1")
    sources = ("--seed", "old.backup", "--revoked", site.no_revocations())
    for name in await remains_of_recover(site, monkeypatch, *sources):
        site.put_back(1, name)
        await site.go_on_with(1, *sources)
        assert await site.keys() == ["kept"]
        await site.kill(1)


@asynccontextmanager
async def adding(site, *voters):
    """An add that runs during the block, and is then cut short."""
    places = [site.cluster.client_address(voter) for voter in voters]

    async def add():
        async with site.connect() as client:
            await change_voters(client.driver, add=places, deadline_s=SOON_S)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(add)
        yield
        tasks.cancel_scope.cancel()


async def prepare(site, blank):
    await site.form()
    await site.stop_level()
    site.wipe(*blank)
    await site.recover(1)
    await site.start(1, 2, 3)


async def interrupt_when_only_voter_2_has_copied(site):
    site.group.cut_off(3)
    async with adding(site, 2, 3):
        await site.are_dormant(2)
    await eventually(lambda: site.turns_away(1, "voter-3"))
    site.group.heal(3)


STEPS = {
    "invited": ((2, 3), lambda voters: voters[1]._admin.reconfiguration.waiting),
    "one-has-copied": ((3,), lambda voters: is_dormant(voters[2].state.eras)),
    "all-have-copied": ((), lambda voters: all(each.state.eras for each in voters.values())),
    "change-is-committed": ((), lambda voters: voters[1].state.eras.coming),
    "established": ((), lambda voters: not is_dormant(voters[1].state.eras)),
}
"""For each step of an add: the voters that cannot copy, and the sign that the step is reached."""


@pytest.mark.parametrize("step", STEPS)
async def test_an_add_is_repeated_after_it_and_all_voters_were_killed(site, step):
    held_back, is_reached = STEPS[step]
    await prepare(site, blank=(2, 3))
    for voter in held_back:
        site.group.cut_off(voter)
    voters = site.group.running
    async with adding(site, 2, 3):
        await site.group.until(lambda: is_reached(voters) or STEPS["established"][1](voters))
    await site.kill(1, 2, 3)

    await site.start(1, 2, 3)
    await site.add(2, 3)
    await site.kill(1)
    assert await site.keys() == ["kept"]


async def test_a_copy_is_not_passed_on_and_replaces_a_lost_recovered_voter(site, old):
    await prepare(site, blank=(2, 3))
    app = await site.application(old)
    await interrupt_when_only_voter_2_has_copied(site)
    await site.watch(3)
    await site.kill(1, 2, 3)
    await site.start(1, 2)
    await site.start(3, release=old)
    await site.watch(3)
    assert (await site.status(3)).fixed == 0
    assert not app.slots and "reads" not in app.child.output

    await site.kill(1, 2)
    slot = await site.recover(2)
    await site.start(2)
    await site.add(3)
    await app.writes(above=slot)
    await site.start(1)
    await site.follow(1, slot=slot)
    await site.add(1)
    await app.reads("kept")


@pytest.mark.parametrize("site", [{"voters": 5}], ids=["five"], indirect=True)
async def test_the_old_majority_returns_after_an_interrupted_add(site):
    await prepare(site, blank=(2,))
    await interrupt_when_only_voter_2_has_copied(site)
    await site.start(4, 5)
    assert await site.put("week") < FAR
    await site.watch(3)
    await site.are_old(3, 4, 5)
    await site.are_dormant(1, 2)
    await site.add_is_refused("works", 2, 3)
