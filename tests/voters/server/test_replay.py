"""Real voters whose user code is edited between two runs, after a clean stop or a crash."""

import enum
import shutil
import threading
from contextlib import asynccontextmanager

import pytest

from tests.helpers.credentials import folder
from tests.voters.adder import Adder
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos import connect_service, open_driver
from trex_paxos.core.paxos.state import FixedRecord
from trex_paxos.service import command
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.voters.config import StartError, VoterFailedError
from trex_paxos.voters.recovery.salvage import salvage
from trex_paxos.voters.server import voter as server
from trex_paxos.voters.server.sliced import applier
from trex_paxos.voters.server.startup import directories, format_voter, open_voter
from trex_paxos.voters.storage.results import RESULTS_FOLDER
from trex_paxos.voters.storage.snapshots import Snapshots

pytestmark = pytest.mark.anyio


def bank(limit=1000, text="too much"):
    class Bank:
        total: int = 0

        @command
        def deposit(self, amount: int) -> int:
            if amount > limit:
                raise ValueError(text)
            self.total += amount
            return self.total

    return Bank


class Edited(Here):
    """Voters that start with the current ``code``, which makes a machine."""

    accepts = False

    def _open(self, voter):
        return open_voter(
            self.cluster,
            voter,
            self.path(voter),
            self.code(),
            credentials=folder(self.cluster, f"voter-{voter}"),
            accept_new_results=self.accepts,
        )

    def edit(self, *how):
        self.code = lambda: machine_for(bank(*how))

    async def deposit(self, *amounts):
        admin = folder(self.cluster, "admin")
        async with connect_service(bank(), self.cluster, admin, deadline_s=SOON_S) as proxy:
            return [await proxy.deposit(amount) for amount in amounts][-1]

    async def submit(self, data):
        admin = folder(self.cluster, "admin")
        async with open_driver(self.cluster, admin, deadline_s=SOON_S) as driver:
            await driver.submit(data)

    def total(self, voter=1):
        return self.running[voter].replica.machine.instance.total

    def snapshots(self, voter=1):
        return Snapshots(self.path(voter) / "snapshots").slots

    def contents(self):
        return {path: path.read_bytes() for path in self.directory.rglob("*") if path.is_file()}


@asynccontextmanager
async def running(directory, voters=1, code=None):
    with some_cluster(voters) as cluster:
        async with Edited(cluster, directory) as here:
            here.code = code or (lambda: machine_for(bank()))
            await here.start()
            await here.leader()
            yield here


def lose_fixed_records(voter):
    """From now on the journal of ``voter`` gets no record that only says what is fixed."""
    append = voter._journal.append
    voter._journal.append = lambda records: append(
        [each for each in records if type(each) is not FixedRecord]
    )


async def test_a_clean_stop_leaves_nothing_to_replay(tmp_path, monkeypatch):
    async with running(tmp_path, 3) as here:
        leader = await here.leader()
        follower = next(each for each in here.running.values() if each is not leader)
        number = follower.config.voter
        monkeypatch.setattr(applier, "SLICE_S", 0.0)
        follower._applying.applier.is_paused = True  # so it has a backlog when it stops
        await here.deposit(700, 1, 2)
        slot = leader.state.fixed
        await here.until(lambda: follower.state.fixed >= slot)
        aclose = follower.aclose

        async def resume_and_close(**how):
            follower._applying.applier.is_paused = False
            await aclose(**how)

        follower.aclose = resume_and_close
        await here.stop(number)
        assert here.snapshots(number) == (follower.state.fixed,)
        here.edit(500)
        await here.start(number)
        assert here.total(number) == 703


@pytest.mark.parametrize("is_marked", [True, False])
async def test_other_results_after_a_crash_are_refused_until_the_old_code_ran(tmp_path, is_marked):
    async with running(tmp_path) as here:
        if not is_marked:
            lose_fixed_records(here.running[1])
        await here.deposit(1, 700)
        await here.crash()
        before = here.contents()
        here.edit(500)
        with pytest.raises(StartError, match=r"`deposit` in slot \d+\. .*old code.*--accept-new"):
            await here.start()
        assert here.contents() == before
        here.edit()
        await here.start()
        await here.stop(1)
        here.edit(500)
        await here.start()
        assert await here.deposit(1) == 702
        await here.crash()
        shutil.rmtree(here.path(1) / "snapshots")
        here.edit()
        await here.start()  # the journal is whole by itself
        assert here.total() == 702


async def test_new_results_are_accepted_once(tmp_path):
    async with running(tmp_path) as here:
        await here.deposit(700, *[1] * 6)
        await here.crash()
        here.edit(500)
        with pytest.raises(StartError, match=r"in slots (\d+, ){4}\d+ and 2 more"):
            await here.start()
        for here.accepts in (True, False):
            await here.start()
            assert here.total() == 6
            await here.crash()
        here.edit()
        with pytest.raises(StartError, match="different results"):
            await here.start()


async def test_texts_of_exceptions_and_missing_records_refuse_nothing(tmp_path):
    async with running(tmp_path) as here:
        await here.deposit(700)
        with pytest.raises(ValueError, match="too much"):
            await here.deposit(2000)
        await here.crash()
        here.edit(1000, "far too much")
        await here.start()
        await here.crash()
        shutil.rmtree(here.path(1) / RESULTS_FOLDER)
        here.edit(500)
        await here.start()
        assert here.total() == 0


async def test_a_slot_that_the_journal_lost_is_checked_when_it_comes_again(tmp_path):
    async with running(tmp_path / "cluster", 3) as here:
        journal = here.path(3) / "journal"
        shutil.copytree(journal, tmp_path / "earlier")
        await here.deposit(700)
        await here.until(lambda: here.total(3) == 700)
        await here.crash(3)
        shutil.rmtree(journal)
        shutil.copytree(tmp_path / "earlier", journal)
        here.edit(500)
        for _ in range(2):
            with pytest.raises((VoterFailedError, StartError), match="`deposit` in slot"):  # noqa: PT012
                await here.start(3)
                await here.running[3].until(lambda: False, SOON_S)
            if 3 in here.running:  # the slot may come again before the start has ended, or after
                await here.crash(3)


def club(roles="GUEST ADMIN", fee=5, funds=0):
    role = enum.Enum("Role", roles)

    class Club:
        members: list[role]
        total: int

        def __init__(self):
            self.members, self.total = [], funds

        @command
        def join(self, who: role, paid: int = fee) -> None:
            self.members.append(who)
            self.total += paid

    return Club


@pytest.mark.parametrize(
    ("edit", "words"),
    [
        ({"roles": "ADMIN GUEST"}, "Role.GUEST is stored as 1"),
        ({"fee": 7}, "the default of 'paid' in Club.join has changed"),
        ({"funds": 100}, "__init__ gives Club.total another value"),
    ],
)
async def test_an_edit_that_changes_no_result_but_the_state_is_refused(tmp_path, edit, words):
    async with running(tmp_path, code=lambda: machine_for(club())) as here:
        await here.submit(service_of(club()).methods["join"].encode_call([1], {}))
        await here.crash()
        before = here.contents()
        here.code = lambda: machine_for(club(**edit))
        with pytest.raises(StartError, match=words):
            await here.start()
        assert here.contents() == before
        here.code = lambda: machine_for(club("GUEST ADMIN OWNER"))
        await here.start()
        assert here.total() == 5


async def test_a_new_disk_does_not_run_the_calls_from_before_a_bug_fix(tmp_path):
    async with running(tmp_path, 3) as here:
        await here.deposit(700)
        await here.until(lambda: all(here.total(voter) == 700 for voter in (1, 2, 3)))
        here.edit(500)
        for voter in (1, 2, 3):
            await here.stop(voter)
        shutil.rmtree(here.path(3))
        format_voter(here.cluster, 3, here.path(3))
        await here.start()
        await here.deposit(1)
        await here.until(lambda: here.total(3))
        assert here.total(3) in (700, 701)


async def test_a_machine_and_its_salvage_are_checked(tmp_path):
    class Doubler(Adder):
        def apply(self, slot, command):
            return super().apply(slot, command * 2)

    async with running(tmp_path, code=Adder) as here:
        lose_fixed_records(here.running[1])
        await here.submit(b"own")
        await here.crash()
        here.code = Doubler
        with pytest.raises(StartError, match="`apply` in slot"):
            await here.start()
        where = here.cluster, 1, directories(here.path(1)), tmp_path / "seed"
        with pytest.raises(StartError, match="`apply` in slot"):
            salvage(*where, Doubler())
        assert not (tmp_path / "seed").exists()
        assert salvage(*where, Adder()) == salvage(*where, Doubler(), accept_new_results=True)


@pytest.mark.parametrize("event", ["voter.snapshot.failed", "voter.snapshot.late"])
async def test_a_stop_without_its_snapshot_fails_and_loses_nothing(
    tmp_path, monkeypatch, caplog, event
):
    released = threading.Event()

    class Chunks:
        def __iter__(self):
            if event.endswith("late"):
                released.wait(SOON_S)
            raise ValueError("no")

    async with running(tmp_path, code=Adder) as here:
        await here.submit(b"own")
        here.running[1].replica.machine.snapshot = Chunks
        if event.endswith("late"):
            monkeypatch.setattr(server, "STOP_SNAPSHOT_S", 0.05)
        with pytest.raises(
            VoterFailedError, match="has stopped without writing its final snapshot"
        ):
            await here.stop(1)
        released.set()
        assert event in caplog.text
        slots = {int(path.stem, 16) for path in here.path(1).glob("snapshots/*.snapshot")}
        assert slots <= {1}, "only the founder's first state"
        await here.start()
        assert here.running[1].replica.machine.total == 3
