"""Recoveries that an operator wants, with survivors, rivals, other files and second attempts."""

import anyio
import pytest

from tests.e2e.recovery.site import FAR, eventually

pytestmark = pytest.mark.full

ONE = pytest.mark.parametrize("site", [{"voters": 1}], ids=["one"], indirect=True)
FIVE = pytest.mark.parametrize("site", [{"voters": 5}], ids=["five"], indirect=True)


@FIVE
async def test_survivors_of_the_old_release_are_added_or_return_late(site, old):
    await site.form()
    await site.kill(1)
    await site.recover_is_refused("works", 1)
    await site.follow(2, 3, 4, 5, slot=await site.put("missed"))
    await site.kill(4, 5)
    await site.have_no_leader(2, 3)
    await site.recover_is_refused("majority", 1)
    await site.kill(3)
    await site.recover_is_refused("more data", 1)
    assert "running" in (await site.try_recover(2)).text
    await site.kill(2)
    site.wipe(3)

    await site.recover(2)
    await site.start(2, 3)
    await site.start(1, release=old)
    await site.watch(1)
    await site.add_is_refused("Also add 1", 1)
    await site.are_old(1)
    await site.add(1, 3)
    assert await site.keys() == ["kept", "missed"]

    await site.start(4, release=old)
    await site.start(5)
    await site.follow(4, 5)
    await site.add(4, 5)
    await site.kill(2)
    await site.recover_is_refused("works|majority", 2)
    await site.put("after")


@pytest.mark.parametrize("release", ["old", "new"], indirect=True)
async def test_the_old_majority_returns_gives_way_and_has_saved_its_writes(site, release):
    """Voters 2 and 3 were only out of reach, and a blank machine has taken the place of voter 2."""
    await site.form()
    app = await site.application(release)
    await site.kill(1)
    await site.follow(2, 3, slot=await site.put("lost"))
    await app.reads("kept", "lost")
    await site.kill(2, 3)
    site.copy_disk(2, "unreachable")
    site.wipe(2)
    slot = await site.recover(1)
    await site.start(1, 2)
    await site.add(2)
    await app.writes(above=slot)
    await app.reads("kept")

    await site.kill(2)
    site.put_back(2, "unreachable")
    await site.start(2, 3)
    await site.follow(2, 3)
    await site.kill(1)  # it has no majority any more, since the blank machine is gone
    await site.have_no_leader(2, 3)
    slot = await site.recover(1)
    await site.start(1)
    await site.add(2, 3)
    await app.until(lambda: app.slots[-1] > slot)
    await site.do("snapshot", "restore", site.given_up(3)[0], "--prefix", "k/", "--yes")
    await app.reads("kept", "lost")


async def test_two_operators_recover_two_voters_and_add_at_the_same_time(site):
    await site.form()
    await site.stop_level()
    site.wipe(3)
    listener = await site.listener()
    slots = {voter: await site.recover(voter) for voter in (1, 2)}
    low, high = sorted(slots, key=slots.get)
    assert slots[low] < slots[high]
    await site.start(1, 2, 3)
    await site.are_dormant(1, 2)

    codes = []

    async def add():
        codes.append((await site.trex(*site.adding(3), release={})).code)

    async with anyio.create_task_group() as operators:
        operators.start_soon(add)
        operators.start_soon(add)
    assert 0 in codes
    await site.follow(1, 2, 3, slot=slots[high])
    assert await site.put("after") > slots[high]
    await eventually(lambda: listener.status.applied > slots[high])
    await site.add(low)
    assert await site.keys() == ["after", "kept"]


async def test_a_later_rival_does_not_replace_a_recovery_that_is_in_use(site):
    await site.form()
    await site.stop_level()
    site.wipe(3)
    first = await site.recover(2)
    assert await site.recover(1, "--after-slot", first) > first
    await site.start(2, 3)
    await site.add(3)
    await site.follow(3, slot=await site.put("week"))
    await site.kill(2)

    await site.start(1)
    await site.have_no_leader(3)
    await site.add_is_refused("Voter 3 has more data", 3)
    await site.start(2)
    assert await site.keys() == ["kept", "week"]
    await site.add_is_refused("works", 3)
    await site.are_dormant(1)


@ONE
async def test_a_single_voter_is_dormant_until_it_is_added_too(site, old):
    await site.form()
    app = await site.application(old)
    await site.do("snapshot", "save", "old.backup")
    await site.put("lost")
    await app.reads("kept", "lost")
    await site.kill(1)
    site.wipe(1)

    slot = await site.recover(1, "--seed", "old.backup", "--revoked", site.no_revocations())
    await site.start(1)
    await site.watch(1, seconds=13)  # by now, a leader would have logged its address
    await site.are_dormant(1)
    await app.is_unmoved("kept", "lost")
    await site.add(1)
    await app.reads("kept")
    await site.kill(1)
    await site.start(1)
    await app.writes(above=slot)


async def test_both_cluster_files_need_a_majority_and_later_ones_do_not(site):
    await site.form()
    await site.stop_level()
    short = site.file_with(1)
    with_short = ("--config", short)
    await site.recover_is_refused("--lost", 1, *with_short, "--lost", 2)
    await site.recover(1, *with_short, "--lost", 2, "--lost", 3)

    await site.start(1, file=short)
    await site.add_is_refused("Also add 1", 1)
    await site.kill(1)
    await site.start(1)
    await site.add_is_refused("Also add 1", 1, options=with_short)
    await site.are_dormant(1)
    await site.kill(1)
    await site.start(1, file=short)
    await site.add(1, options=with_short)

    await site.kill(1)
    await site.start(1)
    assert await site.put("alone") > FAR
    await site.start(2)
    await site.follow(2)
    await site.add(2)
    await site.do("voters", "remove", 1)
    await site.kill(1, 2)
    await site.start(2)
    assert await site.keys() == ["alone", "kept"]


async def test_a_mistaken_recovery_is_undone_and_the_voters_go_back_a_release(site, old):
    await site.form()
    app = await site.application(old)
    await site.do("cert", "issue", "thief", "--role", "writer")
    await site.kill(1)
    await site.do("cert", "revoke", "thief")
    await site.follow(2, slot=await site.put("week"))
    await site.kill(2, 3)
    site.wipe(3)
    await site.recover(1)
    await site.start(1, 3)
    await site.add(3)
    await site.start(2)
    await site.follow(2)
    await app.reads("kept")
    (saved,) = site.given_up(2)

    await site.kill(1, 2, 3)
    sources = ("--seed", saved, "--revoked", site.no_revocations())
    slot = await site.recover(2, *sources, "--go-back")
    await site.start(1, 2, 3)
    await app.writes()
    await site.add_is_refused("works", 1, 3, options=["--go-back"])
    await site.kill(3)
    await site.have_no_leader(1)
    await site.add_is_refused("To keep", 1)
    await site.add(1, options=["--go-back"])
    await app.reads("kept", "week")
    await app.writes(above=slot)
    assert await site.is_revoked("thief")
    await site.start(3)
    await site.follow(3, slot=slot)
    await site.add(3)

    for voter in site.ids:
        await site.kill(voter)
        await site.start(voter, release=old)
        await site.follow(*site.ids, slot=await site.put("old"))
    await app.writes()


async def test_an_image_of_a_dormant_disk_is_recovered_again_above_its_first_use(site, old):
    await site.form()
    app = await site.application(old)
    await site.kill(1, 2, 3)
    site.wipe(2, 3)
    await site.recover(1)
    site.copy_disk(1, "image")
    await site.start(1, 2)
    await site.add(2)
    await site.put("week")
    await app.reads("kept", "week")
    await app.writes(above=FAR)
    await site.kill(1, 2)

    site.put_back(1, "image")
    await app.writes(above=await site.go_on_with(1))
    await app.reads("kept")


async def test_after_the_add_all_start_without_an_operator(site):
    """Their newest snapshot is still the one of the dormant recovery."""
    await site.form()
    await site.stop_level()
    await site.recover(1)
    await site.start(1, 2)
    await site.add(2)
    await site.kill(1, 2)
    assert site.given_up(2)

    await site.start(1, 2, 3)
    await site.follow(3, slot=await site.put("after"))
    await site.add(3)
    await site.kill(1, 2, 3)
    await site.start(2, 3)
    assert await site.keys() == ["after", "kept"]
