"""A disk from ``trex-voter format`` only joins a cluster, unless it gets ``--new-cluster``."""

import asyncio
import logging
import shutil

import pytest

from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S
from tests.voters.here import Here, no_archive
from trex_paxos.core.chain import chain_start
from trex_paxos.core.paxos.state import CatchupFailed, Learn, first_state
from trex_paxos.core.wire.messages import NO_BALLOT
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.voters.__main__ import app
from trex_paxos.voters.server import voter as server
from trex_paxos.voters.server.founding import Founding
from trex_paxos.voters.server.startup import format_voter, open_voter
from trex_paxos.voters.storage.journal import JOINS_FILE
from trex_paxos.voters.storage.snapshots import Snapshots

NEW = "--new-cluster"


class Site(Here):
    """The unformatted voters of ``trex init``, which run in the test's event loop."""

    def __init__(self, directory, voters, *options):
        made = Ran("init", str(directory), "--voters", str(voters), "--stream", "unicast", *options)
        assert made.code == 0, made.err
        self.config = directory / "cluster.toml"
        text = self.config.read_text().replace("\n[timing]\n", "\n[timing]\ntick_ms = 5\n")
        self.config.write_text(text)
        super().__init__(read_cluster(self.config)[0], directory)

    async def __aenter__(self):
        return self

    def _open(self, voter):
        return open_voter(self.config, voter)

    def command(self, verb, voter, *options):
        return Ran(verb, "--config", str(self.config), "--id", str(voter), *options, app=app)

    def format(self, voter, *options):
        return self.command("format", voter, *options)

    def journal(self, voter):
        return {each.name: each.read_bytes() for each in (self.path(voter) / "journal").iterdir()}

    async def stay_without_an_election(self):
        for voter in self.running.values():
            tick = voter.state.tick + 2 * voter.config.election_ticks_max
            await voter.until(lambda v=voter, t=tick: v.state.tick > t, SOON_S)
        assert {each.state.promised for each in self.running.values()} == {NO_BALLOT}


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    monkeypatch.setattr(server, "PERIOD_S", 0.02)


async def test_running_voters_wait_until_one_gets_the_flag(tmp_path):
    async with Site(tmp_path, 3) as site:
        for voter in (1, 2, 3):
            ran = site.format(voter)
            assert ran.code == 0 and NEW in ran.err
        await site.start()
        await site.stay_without_an_election()
        disks = tuple(each.identity.incarnation for each in site.running.values())
        assert site.format(2, NEW).code == 0
        founder, tick = site.running[2], site.running[2].state.tick + 1_000
        await site.until(lambda: founder.config.may_found or founder.state.tick > tick)
        assert founder.config.may_found
        await site.until(lambda: all(each.state.genesis for each in site.running.values()))
        assert site.running[2].state.genesis.incarnations == disks
        await site.stop(2)  # the marks of the others no longer count
        assert (await site.leader()).config.voter in (1, 3)


async def test_the_flag_changes_nothing_but_the_mark_and_only_before_the_first_slot(tmp_path):
    async with Site(tmp_path, 1) as site:
        site.format(1)
        await site.start()
        await site.stop(1)
        before = site.journal(1)
        assert site.format(1).code == 3 and site.journal(1) == before
        del before[JOINS_FILE]
        for _ in range(2):
            assert site.format(1, NEW).code == 0 and site.journal(1) == before
        await site.start()
        await site.leader()
        await site.stop(1)
        before = site.journal(1)
        ran = site.format(1, NEW)
        assert ran.code == 3 and "already belongs to a cluster" in ran.err
        assert site.journal(1) == before


@pytest.mark.parametrize("how", ["flag", "Python"])
async def test_a_founder_inherits_no_mark_from_an_interrupted_format(tmp_path, how):
    async with Site(tmp_path, 1) as site:
        site.format(1)
        (segment,) = site.path(1).glob("journal/*.journal")
        segment.rename(segment.with_name("format.tmp"))
        if how == "flag":
            assert site.format(1, NEW).err == ""
        else:
            format_voter(site.config, 1)
        await site.start()
        assert site.running[1].config.may_found


@pytest.mark.usefixtures("trex_cluster")
async def test_the_flag_starts_no_cluster_without_the_seed_that_it_names(tmp_path):
    backup = str(tmp_path / "backup")
    assert (await asyncio.to_thread(Ran, "snapshot", "save", backup)).code == 0
    async with Site(tmp_path / "new", 1, "--seed", backup) as site:
        seed = "--seed", str((site.directory / "life.seed").rename(tmp_path / "life.seed"))
        site.format(1)
        ran = site.format(1, NEW, *seed)
        assert ran.code == 1 and "without this seed" in ran.err and JOINS_FILE in site.journal(1)
        shutil.rmtree(site.path(1))
        site.format(1, *seed)
        await site.start()
        assert not site.running[1].config.may_found
        assert site.format(1, NEW, *seed).code == 0
        await site.until(lambda: site.running[1].state.genesis)


async def test_an_interrupted_recovery_leaves_a_disk_that_only_joins(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError("no space left")

    async with Site(tmp_path, 1) as site:
        site.format(1, NEW)
        await site.start()
        await site.leader()
        await site.stop(1)
        seed = str(tmp_path / "seed")
        assert site.command("salvage", 1, "--out", seed).code == 0
        shutil.rmtree(site.path(1))
        monkeypatch.setattr(Snapshots, "save", fail)
        words = "recover", 1, "--seed", seed, "--go-back", "--accept-loss"
        assert "no space left" in (await asyncio.to_thread(site.command, *words)).err
        await site.start()
        assert not site.running[1].config.may_found


def test_a_voter_warns_once_and_only_if_all_others_are_empty(tmp_path, caplog):
    (tmp_path / JOINS_FILE).touch()
    founding, state = Founding(1, (1, 2, 3), tmp_path), first_state(bytes(16))

    def warnings_after(*events):
        for event in events:
            founding.hear(state, event)
        with caplog.at_level(logging.WARNING, "trex.voter"):
            assert not founding.is_unmarked()
        return [each.trex_fields["why"] for each in caplog.records]

    def answer(voter, tip_slot):
        return Learn(voter, 1, chain_start(bytes(16)), (), tip_slot)

    assert not warnings_after(answer(2, 0))
    assert not warnings_after(answer(3, 900))
    assert not warnings_after(CatchupFailed(2), answer(3, 0))
    (why,) = warnings_after(answer(2, 0))
    assert "docs/recovery.md" in why and f"`trex-voter format --id 1 {NEW}`" in why
    assert warnings_after(answer(3, 0)) == [why]
