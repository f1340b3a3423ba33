"""Whom ``trex-voter recover`` asks, and what ``trex voters add`` refuses and reports."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.test_dormancy import HIGH, dormant
from tests.voters.here import SOON_S, some_cluster
from tests.voters.recovery.test_in_place import Site
from trex_paxos.admin.authority import make_authority
from trex_paxos.client.change_voters import change_voters
from trex_paxos.client.driver.admin import Admin
from trex_paxos.client.waking import IN_USE
from trex_paxos.core.cluster import ConfigError, VoterEntry
from trex_paxos.core.request_errors import Rejected, Unavailable
from trex_paxos.voters.recovery import in_place
from trex_paxos.voters.server.admin import reconfiguration


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """Three running voters, whose log has their addresses."""
    monkeypatch.setattr(reconfiguration, "MOVED_S", 0.0)
    with some_cluster() as cluster:
        async with Site(cluster, tmp_path) as made:
            await made.start()
            await made.put("kept")
            voters = made.running.values()
            await made.until(lambda: all(each.state.eras.now.seats[0].host for each in voters))
            yield made


async def recover_with_moved(site, moved, voter, *seeds, **options):
    """Recover with a cluster file in which nothing listens at the addresses of ``moved``."""
    right = site.cluster
    entries = (replace(v, host="127.0.0.2") if v.id in moved else v for v in right.voters)
    site.cluster = replace(right, voters=tuple(entries))
    try:
        return await site.recover(voter, *seeds, **options)
    finally:
        site.cluster = right


async def test_a_recovery_asks_the_addresses_that_its_data_names(site):
    await site.stop(1)
    await site.put("paid")
    with pytest.raises(ConfigError, match="The cluster works"):
        await recover_with_moved(site, (2, 3), 1)

    await site.stop(3)
    await site.stop(2)  # so that it forgets its leader
    await site.start(2)
    backup = site.backup(1)
    site.wipe(1)
    address = f"127.0.0.1:{site.cluster.voter(2).client_port}"
    with pytest.raises(ConfigError, match=f"Voter 2 has more data.*answers at {address}"):
        await recover_with_moved(site, (2,), 1, backup, revoked=frozenset())

    await site.stop(2)
    outcome = await recover_with_moved(site, (1,), 1, backup, revoked=frozenset())
    assert outcome.silent == [1, 2, 3], "the old disk of voter 1 is on another machine"


async def test_a_repeated_recovery_asks_the_voters_from_before_the_first(site):
    await site.crash()
    assert (await site.recover(1)).silent == [2, 3]
    await site.start(2, 3)
    await site.put("paid")
    with pytest.raises(ConfigError, match="The cluster works"):
        await recover_with_moved(site, (2, 3), 1)


async def test_a_voter_that_only_an_older_source_names_is_not_missed(site):
    await site.stop(3)
    older = site.backup(3)
    async with site.admin() as client:
        await client.change_voters(remove=[3], deadline_s=SOON_S)
    await site.put("later")
    await site.crash()
    site.cluster = replace(site.cluster, voters=site.cluster.voters[:2])
    assert (await site.recover(1, older, accept_loss=False)).silent == [2]


async def prepare_to_go_back(site):
    """Voter 1 goes back to before the key "undone". Only it and voter 2 run."""
    await site.stop(3)
    backup = site.backup(3)
    await site.put("undone")
    await site.crash()
    outcome = await site.recover(1, backup, go_back=True)
    await site.start(1, 2)
    return outcome


async def test_going_back_needs_the_consent_of_whoever_adds_the_voters(site):
    words = in_place.in_words(await prepare_to_go_back(site))
    assert "Do not start all voters" in words and "2. Run `trex voters add --go-back`" in words
    with pytest.raises(Rejected, match="To keep the cluster's newest data"):
        await site.add(2)
    assert "undone" in site.keys(2)
    await site.add(2, go_back=True)
    await site.put("later")
    assert "kept" in site.keys(2) and "undone" not in site.keys(2)


async def test_an_abandoned_recovery_is_replaced_even_if_the_old_majority_is_gone(site):
    await prepare_to_go_back(site)
    await site.crash()
    (saved,) = site.path(1).glob("before-recovery-*.backup")
    await site.recover(1, site.salvage(2), *in_place.read_inputs([saved], None, site.cluster)[0])
    await site.start(1, 2)
    await site.add(2)
    await site.put("later")
    assert "undone" in site.keys(1)


@pytest.mark.parametrize("is_answer_lost", [False, True])
async def test_a_rival_that_appears_after_the_change_does_not_fail_it(
    site, monkeypatch, is_answer_lost
):
    async def ask_dormant(self, seat, request, deadline_s):
        eras = await real_ask(self, seat, request, deadline_s)
        if is_answer_lost:
            raise Unavailable("the connection broke")
        return eras

    async def survey(self, deadline_s):
        answers = await real_survey(self, deadline_s)
        if any(each and each.fixed > slot for each in answers.values()):
            answers[VoterEntry(3, "rival", 0, 1, 0, "")] = dormant(3, slot + HIGH)
        return answers

    await site.crash()
    slot = (await site.recover(1)).slot
    site.wipe(2)
    await site.start(1, 2)
    real_ask, real_survey, said = Admin.ask_dormant, Admin.survey, []
    monkeypatch.setattr(Admin, "ask_dormant", ask_dormant)
    monkeypatch.setattr(Admin, "survey", survey)
    place = f"127.0.0.1:{site.cluster.voter(2).client_port}"
    async with site.admin() as client:
        try:
            eras = await change_voters(client.driver, [place], deadline_s=SOON_S, says=said.append)
        except Rejected as error:
            pytest.fail(f"A change that was made ends with: {error}")
    assert eras.now.voters == (1, 2) and said[-1] == IN_USE


def test_the_list_of_revocations_may_be_missing_only_if_nothing_was_revoked(tmp_path):
    def revoked(path, cluster):
        return in_place.read_inputs((), tmp_path / path, cluster)[-1]

    def is_refused(path, cluster):
        with pytest.raises(ConfigError, match="cannot be used"):
            revoked(path, cluster)

    with some_cluster(1) as cluster, some_cluster(1) as other:
        authority = make_authority(tmp_path, cluster)
        assert revoked("authority/revoked.json", cluster) == frozenset()
        is_refused("authority/revoked.json", other)
        for typo in ("authority/revokd.json", "autority/revoked.json", "revoked.json"):
            is_refused(typo, cluster)
        authority.save_revoked(frozenset({"abc"}))
        assert revoked("authority/revoked.json", cluster) == {"abc"}
        (tmp_path / "authority/revoked.json").unlink()
        is_refused("authority/revoked.json", cluster)
