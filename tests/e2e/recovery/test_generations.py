"""Real voters of two generations, at the same addresses and at different ones."""

import json
import logging
import re
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from tests.e2e.recovery.site import FAR, Site, eventually
from tests.e2e.recovery.test_invariants import back_up
from tests.helpers.releases import VERSIONS, check_out, environment_of
from trex_paxos.core import generations
from trex_paxos.core.addresses import with_port

NEW_HOST = "127.0.0.16"


@pytest.fixture(autouse=True)
def hurry(monkeypatch):
    monkeypatch.setattr(generations, "NAMED_S", 2)
    monkeypatch.setattr(generations, "FORMER_S", 1)


async def test_an_old_majority_that_hears_the_recovered_voter_follows_it(site, monkeypatch):
    await site.form()
    await site.stop_level()
    for voter in (2, 3):
        site.copy_disk(voter, f"unmounted-{voter}")
    await site.go_on_with(1)
    await site.follow(1, slot=await site.put("recovered"))
    await site.kill(1, 2, 3)
    for voter in (2, 3):
        site.put_back(voter, f"unmounted-{voter}")
    # Nobody counts as silent, so the test cannot pass by a look just before the first greeting.
    monkeypatch.setattr("trex_paxos.voters.server.recoveries.RUNNING_MS", 10**9)
    await site.start(2, 3)
    await site.follow(2, 3, slot=await site.put("stray"))
    await site.start(1)
    await site.follow(2, 3)
    assert all(b"k/stray" in site.given_up(voter)[0].read_bytes() for voter in (2, 3))


async def test_the_looks_of_a_healthy_cluster_leave_no_warning(site, caplog):
    await site.form()
    await site.watch(1, seconds=1)
    caplog.clear()
    with caplog.at_level(logging.WARNING):
        await site.watch(1)
    assert not [each for each in caplog.records if re.search("catchup|archive", each.trex_event)]


@pytest.fixture
async def elsewhere(site):
    """The same cluster on another host, with disks of its own."""
    (directory := site.directory / "elsewhere").mkdir()
    (directory / "credentials").symlink_to(site.directory / "credentials")
    file = directory / "cluster.toml"
    file.write_text(site.config_path.read_text().replace("127.0.0.1", NEW_HOST))
    cluster = SimpleNamespace(
        directory=directory,
        config_path=file,
        credentials=site.credentials,
        voter_ids=site.ids,
        children={},
        client_address=lambda voter: with_port(NEW_HOST, site.config.voter(voter).client_port),
    )
    made = Site(cluster, AsyncExitStack(), None)
    yield made
    assert not await made.group.crash()


@pytest.mark.parametrize("site", [{"voters": 1}], ids=["one"], indirect=True)
async def test_the_old_site_is_reported_and_left_alone(site, elsewhere):
    there = ("--config", elsewhere.config_path)
    await site.form()
    await site.until_all([1], lambda each: each.eras.now.seats[0].host)
    sources = await back_up(site)
    await site.kill(1)
    await elsewhere.recover(1, *sources, *there)
    await site.start(1)
    await elsewhere.start(1)
    await elsewhere.until_all([1], lambda each: each.rivals)
    await elsewhere.add_is_refused("cluster works.*voter 1 at 127.0.0.1:", 1, options=there)
    assert (await elsewhere.trex("status", *there)).code == 4

    await site.kill(1)
    await elsewhere.until_all([1], lambda each: not each.rivals)
    await elsewhere.add(1, options=there)
    await elsewhere.do("status", *there)
    await site.start(1)
    await elsewhere.until_all([1], lambda each: each.rivals)
    told = await elsewhere.trex("status", *there)
    assert told.code == 3 and "Two clusters" in told.text and "at 127.0.0.1:" in told.text
    told = await elsewhere.trex("status", "--json", *there)
    assert told.code == 3 and json.JSONDecoder().raw_decode(told.text)[0][0]["rivals"]
    assert "Two clusters" in told.text
    told = await elsewhere.trex("doctor", *there)
    assert told.code == 1 and "two clusters" in told.text
    assert await site.put("old") < FAR and not site.given_up(1)
    await site.do("status")

    await elsewhere.do("config", "delete", generations.FORMER_KEY, *there)

    async def is_well():
        return (await elsewhere.trex("status", *there)).code == 0

    await eventually(is_well)


@pytest.mark.full
async def test_looks_work_beside_voters_of_the_last_release(site, tmp_path_factory):
    checkout = check_out(VERSIONS["0.15.0"], tmp_path_factory.mktemp("last"))
    last = environment_of(checkout) | {"PYTHONDONTWRITEBYTECODE": ""}
    await site.start(1)
    await site.start(2, 3, release=last)
    await site.follow(1, 2, 3, slot=await site.put("kept"))
    await site.watch(1)
    await site.do("status")
    assert (await site.trex("status", release=last)).code == 0

    await site.stop_level()
    await site.recover(1)
    await site.start(2, 3, release=last)
    await site.start(1)
    await site.until_all([1], lambda each: len(each.rivals) == 2)
    await site.do("status")  # because the recovery is dormant
    assert await site.put("later") < FAR
