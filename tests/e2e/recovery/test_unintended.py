"""A recovery that nobody has put to use never harms the cluster that it would replace."""

import json

import pytest

pytestmark = pytest.mark.full


async def forget_a_recovery(site, old, release=None):
    """Voter 1 is recovered, but then the other disks turn up, and go on. Returns an application."""
    await site.form()
    await site.stop_level()
    await site.recover(1)
    await site.start(2, 3, release=release)
    app = await site.application(old)
    await site.follow(2, 3, slot=await site.put("week"))
    await app.reads("kept", "week")
    return app


async def test_it_starts_beside_the_working_cluster_and_is_dropped(site, old):
    app = await forget_a_recovery(site, old)
    await site.start(1)
    await site.watch(1)
    assert "dormant" in await site.do("status")
    assert "dormant" in (await site.trex("doctor")).text
    for words in (["status"], ["voters"], ["snapshot", "save", "now.backup"]):
        told = await site.trex(*words, release=old)
        assert told.code == 0, told.text
    (backup,) = json.loads(await site.do("snapshot", "verify", "now.backup", "--json"))
    assert backup["slot"] <= (await site.put("week"))

    await site.add_is_refused("works", 2, 3)
    await site.add_is_refused("works", 1)
    refused = await site.trex("voters", "replace", 1)
    assert refused.code == 1 and "ormat" in refused.text, refused.text

    await site.kill(1)
    site.wipe(1)
    await site.start(1)
    await site.do("voters", "replace", 1)
    await site.are_old(1, 2, 3)
    await app.is_unmoved("kept", "week")


@pytest.mark.parametrize("site", [{"stream": "multicast"}], ids=["multicast"], indirect=True)
@pytest.mark.parametrize("release", ["old", "new"], indirect=True)
async def test_it_starts_first_after_a_power_cut(site, old, release):
    app = await forget_a_recovery(site, old, release or None)
    await site.do("cert", "issue", "thief", "--role", "writer")
    await site.do("cert", "revoke", "thief")
    await site.kill(2, 3)

    await site.start(1)
    await site.start(2, release=release or None)
    new = await site.application({}, name="new")
    await site.watch(2)
    await site.are_old(2)
    await site.start(3, release=release or None)
    for each in (app, new):
        await each.writes()
        await each.is_unmoved("kept", "week")
    assert await site.is_revoked("thief")


async def test_it_restarts_again_and_again_while_the_cluster_has_no_majority(site, old):
    app = await forget_a_recovery(site, old)
    await site.kill(2)
    for _ in range(3):
        await site.start(1)
        await site.watch(1, seconds=2)
        await site.kill(1)
    await site.start(1, 2)
    await app.writes()
    await app.is_unmoved("kept", "week")
    await site.are_dormant(1)


async def test_an_image_from_before_the_add_takes_no_write(site):
    await site.form()
    await site.stop_level()
    site.wipe(2, 3)
    await site.recover(1)
    site.copy_disk(1, "image")
    await site.start(1, 2, 3)
    await site.add(2, 3)
    slot = await site.put("week")
    await site.follow(2, 3, slot=slot)
    await site.kill(1, 2, 3)

    site.put_back(1, "image")
    await site.start(1, release={})  # the others may find that its disk was rolled back, and end it
    await site.are_dormant(1)
    assert (await site.trex("config", "put", "k/stray", 1, "--deadline", 3)).code
    await site.start(2, 3)
    assert await site.put("after") > slot
    assert await site.keys() == ["after", "kept", "week"]


@pytest.mark.parametrize("is_revoked", [False, True], ids=["trusted", "revoked"])
async def test_somebody_practises_on_a_removed_voter(site, old, is_revoked):
    await site.form()
    app = await site.application(old)
    await site.kill(3)
    site.copy_disk(3, "unaware")
    await site.start(3)
    await site.do("voters", "remove", 3)
    await site.follow(3, slot=await site.put("month"))
    await site.kill(3)
    if is_revoked:
        await site.do("cert", "revoke", "voter-3")

    await site.kill(1, 2)  # so that the command cannot reach them
    await site.recover_is_refused("removed", 3)
    site.put_back(3, "unaware")
    await site.recover(3)
    await site.start(3, 1, 2)
    await app.writes()
    await site.watch(1)
    await site.add_is_refused("works", 1, 2)

    await site.kill(1)
    await site.have_no_leader(2)
    await site.watch(2)
    await site.start(1)
    await app.writes()
    await app.is_unmoved("kept", "month")
    assert "Writes succeed" in (await site.trex("status")).text


async def stop_all_with_voter_1_behind(site):
    await site.form()
    await site.kill(1)
    await site.put("week")
    await site.stop_level(2, 3)


async def test_the_stalest_of_three_stopped_voters_is_recovered(site):
    await stop_all_with_voter_1_behind(site)
    await site.recover(1)
    await site.start(1, 2)
    await site.add_is_refused("Voter 2 has more data", 2)
    await site.start(3)
    await site.add_is_refused("works|majority", 2, 3)
    assert await site.keys() == ["kept", "week"]

    await site.stop_level(2, 3)
    await site.recover(2)
    await site.start(2)
    await site.add(1)
    assert await site.keys() == ["kept", "week"]


async def test_the_salvage_of_a_stale_recovery_does_not_outrank_newer_data(site):
    await stop_all_with_voter_1_behind(site)
    await site.recover(1)
    await site.go_on_with(2, "--seed", await site.salvage(1))
    assert await site.keys() == ["kept", "week"]


async def test_a_repeat_on_a_dormant_disk_uses_a_better_seed(site):
    await stop_all_with_voter_1_behind(site)
    await site.recover(1)
    await site.go_on_with(1, "--seed", await site.salvage(2))
    assert await site.keys() == ["kept", "week"]
