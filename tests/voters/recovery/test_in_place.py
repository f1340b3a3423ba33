"""``trex-voter recover`` on real disks, and voters in this event loop that follow a recovery."""

from __future__ import annotations

import asyncio
import logging
import shutil

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.voters.adder import Adder
from tests.voters.here import SOON_S, Here, some_cluster
from tests.voters.recovery.test_restore import Begun
from trex_paxos import connect
from trex_paxos.core.access import REVOKED_KEY, revoked_in, voter_name
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.monitoring.vitals import JOURNAL_CORRUPT
from trex_paxos.core.request_errors import Rejected
from trex_paxos.core.seed import decode_seed
from trex_paxos.voters.recovery import in_place
from trex_paxos.voters.recovery.restore import MachineNeeded
from trex_paxos.voters.recovery.salvage import read_disk
from trex_paxos.voters.server import recoveries
from trex_paxos.voters.server.startup import directories, fence, format_voter
from trex_paxos.voters.storage.reader import Cursor, Files
from trex_paxos.voters.storage.segments import JournalError
from trex_paxos.voters.storage.snapshots import Snapshots


class Site(Here):
    def admin(self):
        return connect(self.cluster, credentials=folder(self.cluster), deadline_s=SOON_S)

    async def put(self, key, value="1"):
        """Write a key, and wait until all running voters have applied it."""
        async with self.admin() as client:
            slot = (await client.put(key, value)).slot
        voters = self.running.values()
        await self.until(lambda: all(each.replica.applied >= slot for each in voters))

    async def recover(self, voter, *seeds, revoked=None, accept_loss=True, **options):
        wanted = in_place.Wanted(seeds, revoked, accept_loss=accept_loss, **options)
        held = folder(self.cluster, voter_name(voter))
        paths = directories(self.path(voter))
        return await asyncio.to_thread(in_place.recover, self.cluster, voter, paths, held, wanted)

    async def add(self, *voters, go_back=False):
        places = [f"127.0.0.1:{self.cluster.voter(voter).client_port}" for voter in voters]
        async with self.admin() as client:
            return await client.change_voters(add=places, deadline_s=SOON_S, go_back=go_back)

    def salvage(self, voter):
        pieces, _ = read_disk(self.cluster, voter, directories(self.path(voter)))
        return decode_seed(f"voter-{voter}.seed", b"".join(pieces))

    def backup(self, voter):
        seed = self.salvage(voter)
        return type(seed)(seed.name, seed.snapshot)

    def wipe(self, voter):
        shutil.rmtree(self.path(voter))
        format_voter(self.cluster, voter, self.path(voter))

    def keys(self, voter):
        return self.running[voter].replica.metadata.state.config


@pytest.fixture
async def site(tmp_path):
    """Three stopped voters. Voter 1 lacks the last write and a revocation."""
    with some_cluster() as cluster:
        async with Site(cluster, tmp_path) as made:
            await made.start()
            await made.put("kept")
            await made.stop(1)
            await made.put("lost")
            await made.put(REVOKED_KEY, '["abc"]')
            await made.stop(2)
            await made.stop(3)
            yield made


async def test_the_library_wakes_a_recovery_and_a_late_voter_reports_what_it_gave_up(site):
    committed = site.salvage(1).slot  # the voter may have accepted a later slot
    outcome = await site.recover(1)
    assert outcome.silent == [2, 3] and not outcome.only_backups
    site.wipe(3)
    await site.start(1, 3)
    with pytest.raises(Rejected, match="Also add 1"):
        await site.add(1)
    assert site.running[1].status().role == "dormant"
    assert (await site.add(3)).now.voters == (1, 3)
    await site.start(2)
    late = site.running[2]
    await site.until(lambda: late.status().given_up)
    (file,) = late.status().given_up
    assert (file.recovered, file.revoked) == (committed, ("abc",))
    assert "kept" in site.keys(2) and "lost" not in site.keys(2)
    (path,) = site.path(2).glob("before-recovery-*")
    assert str(path) == file.file and b"lost" in path.read_bytes()
    await site.put(REVOKED_KEY, '["abc"]')
    await site.until(lambda: not late.status().given_up[0].revoked)
    path.unlink()
    await site.until(lambda: not late.status().given_up)
    assert not site.running[1].status().given_up
    assert JOURNAL_CORRUPT not in site.running[1].counters


async def test_a_voter_that_cannot_save_its_data_does_not_follow(site, monkeypatch):
    def refuse(*_):
        failures.append(True)
        raise OSError("no space")

    failures = []
    await site.recover(1)
    site.wipe(3)
    await site.start(1, 3)
    await site.add(3)
    with monkeypatch.context() as patch:
        patch.setattr(recoveries, "write_whole", refuse)
        await site.start(2)
        await site.until(lambda: len(failures) > 1)
        assert "lost" in site.keys(2)
        assert all(int(p.name[:16]) < 1000 for p in site.path(2).glob("snapshots/*.snapshot"))
    await site.until(lambda: "lost" not in site.keys(2))


async def test_the_journal_of_a_recovered_voter_can_be_read_across_the_gap(site):
    slot = (await site.recover(1)).slot
    await site.start(1)
    await site.stop(1)
    files = Files(directories(site.path(1)), site.cluster.cluster_id_bytes)
    files.refresh()
    cursor = Cursor(files, files.base_below(1))
    while cursor.advance():
        pass
    assert cursor.tip[0] >= slot


async def test_a_blank_disk_is_formatted_only_when_nothing_speaks_against_it(site):
    backup = site.backup(2)
    shutil.rmtree(site.path(1))
    with pytest.raises(ConfigError, match="no data"):
        await site.recover(1)
    with pytest.raises(ConfigError, match="--revoked"):
        await site.recover(1, backup)
    dry = await site.recover(1, backup, revoked=frozenset({"def"}), accept_loss=False)
    assert dry.only_backups and not dry.written and not site.path(1).exists()
    first = await site.recover(1, backup, revoked=frozenset({"def"}))
    again = await site.recover(1)
    assert again.slot > first.slot and again.data_slot == first.data_slot and again.only_backups
    await site.start(1)
    assert revoked_in(site.keys(1)[REVOKED_KEY]) == {"abc", "def"}


async def test_going_back_keeps_the_revocations_and_the_data_of_the_disk(site):
    await site.recover(2, site.backup(1), go_back=True)
    await site.start(2)
    assert "lost" not in site.keys(2) and revoked_in(site.keys(2)[REVOKED_KEY]) == {"abc"}
    await site.until(lambda: site.running[2].status().given_up)


@pytest.mark.parametrize("source", ["disk", "seed"])
async def test_a_repeated_recovery_refuses_a_cluster_file_that_omits_a_voter(site, source):
    seeds = [site.backup(2)] if source == "seed" else []
    await site.recover(1, *seeds)
    site.cluster = replace(site.cluster, voters=site.cluster.voters[:2])
    with pytest.raises(ConfigError, match="--lost 3"):
        await site.recover(1, *seeds)
    assert (await site.recover(1, *seeds, lost=[3])).written


async def test_older_data_does_not_decide_which_voters_a_repeated_recovery_needs(site):
    await site.start(2, 3)
    async with site.admin() as client:
        await client.change_voters(remove=[1], deadline_s=SOON_S)
    await site.put("later")
    await site.stop(2)
    await site.stop(3)
    older = site.backup(1)
    site.cluster = replace(site.cluster, voters=site.cluster.voters[1:])
    for _ in range(2):
        assert (await site.recover(2, older)).written


@pytest.mark.parametrize("fenced", [(2, 3), (1, 2, 3)])
async def test_a_fenced_majority_is_recovered_from_its_salvaged_disks(site, fenced):
    for voter in fenced:
        fence(site.path(voter), "the disk was rolled back")
    with pytest.raises(ConfigError, match=r"rolled back.*trex-voter salvage.*--seed"):
        await site.recover(2)
    seeds = [site.salvage(voter) for voter in fenced]
    for voter in fenced:
        site.wipe(voter)
    await site.recover(1, *seeds)
    await site.start()
    assert (await site.add(2, 3)).now.voters == (1, 2, 3)
    await site.put("later")
    assert {"kept", "lost", "later"} <= set(site.keys(3))


async def test_the_voter_cannot_start_until_the_recovery_is_written(site, monkeypatch):
    def save(self, *arguments):
        with pytest.raises(JournalError):
            asyncio.run_coroutine_threadsafe(site.start(1), loop).result()
        return real(self, *arguments)

    loop, real = asyncio.get_running_loop(), Snapshots.save
    monkeypatch.setattr(Snapshots, "save", save)
    assert (await site.recover(1)).written
    await site.start(1)
    with pytest.raises(JournalError, match="running"):
        await site.recover(1)


async def test_looking_for_a_recovery_at_a_stopped_voter_logs_nothing(site, monkeypatch, caplog):
    async def look_at(address):
        found = await real(address)
        answers.append((address.id, found))
        return found

    await site.start(2, 3)
    leader, answers = await site.leader(), []
    real = leader._catchup.look_at
    monkeypatch.setattr(leader._catchup, "look_at", look_at)
    with caplog.at_level(logging.INFO, "trex.voter"):
        await site.until(lambda: answers.count((1, None)) > 2)
    assert not [each for each in caplog.records if "catchup" in each.trex_event]


async def test_a_custom_machine_is_recovered_with_its_class_and_its_revocations(tmp_path):
    with some_cluster(1) as cluster:
        async with Site(cluster, tmp_path, Adder) as site:
            await site.start()
            async with site.running[1].open_driver() as driver:
                await driver.submit(b"four")
            await site.crash()
            paths = directories(site.path(1))
            seed = decode_seed("seed", b"".join(read_disk(cluster, 1, paths)[0]))
            shutil.rmtree(site.path(1))
            with pytest.raises(ConfigError, match="majority"):
                await site.recover(1, seed, machine=Adder())
            with pytest.raises(MachineNeeded, match="--machine"):
                await site.recover(1, seed, go_back=True)
            with pytest.raises(ConfigError, match="--revoked"):
                await site.recover(1, seed, go_back=True, machine=Adder())
            await site.recover(1, seed, go_back=True, machine=Adder(), revoked=frozenset({"abc"}))
            await site.start()
            await site.add(1, go_back=True)
            assert site.running[1].replica.machine.total == 4
            assert site.running[1]._clients.revoked == {"abc"}


async def test_a_cluster_that_began_with_a_seed_is_recovered_on_a_disk_with_that_seed(tmp_path):
    with some_cluster() as cluster:
        site = Site(cluster, tmp_path)
        async with Begun(cluster, tmp_path, ["red"] * 3) as begun:
            await begun.start()
            await site.put("kept")
            await begun.until(lambda: "kept" in begun.running[2].replica.metadata.state.config)
        backup = site.backup(2)
        for voter in cluster.voter_ids:
            shutil.rmtree(site.path(voter))
        async with Begun(cluster, tmp_path, ["red"] * 3) as begun:
            await site.recover(1, backup, revoked=frozenset())
            await begun.start()
            await site.add(2, 3)
            assert {"colour", "kept"} <= set(begun.running[3].replica.metadata.state.config)
