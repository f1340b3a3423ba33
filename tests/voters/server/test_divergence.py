"""Running voters whose results or states differ, or whose state gives no snapshot."""

from __future__ import annotations

import asyncio
import itertools
import logging
import shutil
import sqlite3
from contextlib import asynccontextmanager, suppress

import pytest

from tests.helpers.credentials import folder
from tests.voters.asker import changed
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.client import connect
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.metrics import VOTER
from trex_paxos.core.monitoring.vitals import checks
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, Divergence, ListenerReport
from trex_paxos.health.judge import replicas
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.service import command
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.server.sliced import state_hasher
from trex_paxos.voters.server.startup import format_voter
from trex_paxos.voters.storage.snapshots import snapshot_name

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def short_seconds(monkeypatch):
    monkeypatch.setattr("trex_paxos.voters.server.voter.PERIOD_S", 0.05)


@pytest.fixture
def eager(monkeypatch):
    """Voters hash their state at every chance."""
    for name in ("QUIET_S", "AGAIN_S", "REST_S_MIN", "HASH_REST_RATIO"):
        monkeypatch.setattr(state_hasher, name, 0)


@pytest.fixture
def snapshots_only(monkeypatch):
    """Voters hash no state but that of a snapshot."""
    monkeypatch.setattr(state_hasher.StateHasher, "start", lambda _self: False)


class Own:
    """A machine whose results and snapshots a test can change at one voter."""

    result = padding = b""
    error = None

    def apply(self, _slot, _command):
        return self.result

    def query(self, _query):
        return b""

    def snapshot(self):
        return [self.padding]

    def restore(self, data):
        pass


@asynccontextmanager
async def running(tmp_path, machine=MetadataMachine, voters=3, **journal):
    with some_cluster(voters, journal=journal) as cluster:
        async with Here(cluster, tmp_path, machine) as here:
            await here.start()
            await here.leader()
            driver = Driver(cluster, folder(cluster), SOON_S)
            async with driver.opened():
                yield here, driver


async def submit(driver, data, times=CHAIN_CHECK_SLOTS):
    await asyncio.gather(*(driver.submit(data, SOON_S) for _ in range(times)))


def found(here):
    return {voter: each.status().divergence for voter, each in here.running.items()}


def least_applied(here):
    return min(each.replica.applied for each in here.running.values())


def outvoted(here):
    return [voter for voter, each in found(here).items() if each and each.outvoted]


async def snapshot_all(here, driver):
    """Have all voters write a snapshot at one slot, and return it."""
    while True:
        slots = {await driver.snapshot_now(voter, SOON_S) for voter in here.running}
        if len(slots) == 1:
            return slots.pop()


async def agreed_at_the_end(here):
    """Wait until all voters have compared their newest state with each other's."""

    def is_compared(voter):
        compared = voter._applying.divergence._comparison.compared()
        return [each.equal_states for each in compared] == [voter.replica.applied] * 2

    await here.until(lambda: all(map(is_compared, here.running.values())))


def monitored(voter):
    """The failing readiness checks of a voter, and its metrics."""
    now_s = asyncio.get_running_loop().time()
    vitals = voter._report.vitals(voter.state, now_s, clients=0, listeners=0, revoked=False)
    failing = {check.name for check in checks(vitals, vitals.at_s) if check.why}
    return failing, {metric.name: metric.of(vitals, vitals.at_s) for metric in VOTER}


def logged(caplog, event):
    return [fields_of(each) for each in caplog.records if event_of(each) == event]


@pytest.mark.usefixtures("snapshots_only")
async def test_a_leader_with_other_results_hands_over_each_time_and_is_not_ready(tmp_path, caplog):
    async with running(tmp_path, Own) as (here, driver):
        odd = await here.leader()
        me = odd.config.voter
        odd.replica.machine.result = b"other"
        await submit(driver, b"x")
        await here.until(lambda: outvoted(here) == [me] and here.leading() not in (None, odd))
        others = tuple(sorted(set(here.running) - {me}))
        since = found(here)[me].since
        assert found(here)[me] == Divergence(since, others, True, False, 0, (0, 0))
        assert 0 < since <= CHAIN_CHECK_SLOTS
        failing, metrics = monitored(odd)
        assert "state" in failing and "state" not in monitored(here.running[others[0]])[0]
        assert (metrics["trex_diverged_slot"], metrics["trex_outvoted"]) == (since, 1)
        said = [each for each in logged(caplog, "voter.divergence.found") if each["voter"] == me]
        assert f"trex voters replace {me}" in said[-1]["advice"]
        resigned = len(logged(caplog, "voter.leader.resigns"))
        async with asyncio.timeout(SOON_S):
            while len(logged(caplog, "voter.leader.resigns")) == resigned:
                with suppress(TrexError):  # it leads already, or a busy machine was too slow
                    await driver.hand_over(me, SOON_S)
                await each_second(here, 1)
        await here.until(lambda: here.leading() not in (None, odd))
        await submit(driver, b"it stops nobody", 1)


@pytest.mark.usefixtures("snapshots_only")
async def test_if_all_differ_nobody_hands_over(tmp_path, caplog):
    async with running(tmp_path, Own) as (here, driver):
        for voter, each in here.running.items():
            each.replica.machine.result = bytes(voter)
        await submit(driver, b"x")
        await here.until(lambda: all(d and len(d.voters) == 2 for d in found(here).values()))
        await each_second(here, 5)
        assert not outvoted(here) and not logged(caplog, "voter.leader.resigns")


async def each_second(here, times):
    """Wait until each voter has done its periodic work so many times."""
    for _ in range(times):
        due = {voter: voter._turns.checks.next_s for voter in here.running.values()}
        await here.until(lambda due=due: all(v._turns.checks.next_s > s for v, s in due.items()))


@pytest.mark.usefixtures("snapshots_only")
async def test_other_snapshots_of_an_own_machine_only_warn(tmp_path, caplog):
    async with running(tmp_path, Own) as (here, driver):
        await submit(driver, b"x", 1)
        odd = await here.leader()
        odd.replica.machine.padding = b" "
        await submit(driver, b"x", 1)
        await snapshot_all(here, driver)
        await here.until(lambda: (d := odd.status().divergence) and len(d.voters) == 2)
        assert odd.status().divergence.only_bytes and not outvoted(here)
        failing, metrics = monitored(odd)
        assert "state" not in failing and not metrics["trex_diverged_slot"]
        assert metrics["trex_snapshots_differ_slot"]
        assert logged(caplog, "voter.snapshot.differs")
        assert not logged(caplog, "voter.divergence.found")


@pytest.mark.usefixtures("eager")
async def test_damaged_metadata_is_found_when_quiet_and_after_restarts_until_the_disk_is_replaced(
    tmp_path, caplog
):
    caplog.set_level(logging.INFO, "trex.voter")
    async with running(tmp_path) as (here, driver):
        async with connect(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client:
            await client.put("k", "right")
        await here.until(lambda: "k" in here.running[3].replica.machine.state.config)
        machine = here.running[3].replica.machine
        assert machine._collect(machine.state.slot, "k", "wrong")
        await here.until(lambda: outvoted(here) == [3])
        await driver.snapshot_now(3, SOON_S)
        await here.stop(3)
        await here.start(3)
        await here.until(lambda: outvoted(here) == [3])
        await here.crash()
        await here.start()
        await here.until(lambda: all(found(here).values()))
        await here.stop(3)
        shutil.rmtree(here.path(3))
        format_voter(here.cluster, 3, here.path(3))
        await here.start(3)
        await here.until(lambda: here.running[3].state.fixed >= here.running[1].state.fixed)
        await changed(here, add=(3,))
        await agreed_at_the_end(here)
        assert not any(found(here).values()) and logged(caplog, "voter.divergence.ended")


@pytest.mark.usefixtures("snapshots_only")
@pytest.mark.parametrize("by_snapshot", [True, False])
async def test_a_restarted_majority_does_not_outvote_the_voter_that_kept_running(
    tmp_path, caplog, by_snapshot
):
    async with running(tmp_path, Own) as (here, driver):
        for _ in range(3):  # the sync for a vote also records which earlier slots are fixed
            slot = (await driver.submit(b"x", SOON_S)).slot
            await here.until(lambda slot=slot: least_applied(here) >= slot)
        if by_snapshot:
            await snapshot_all(here, driver)
        for each in here.running.values():
            each.replica.machine.result = b"what a restart loses"
        for voter in (1, 2):
            await here.crash(voter)  # a clean stop would write a snapshot
            await here.start(voter)
        await submit(driver, b"x", 2 * CHAIN_CHECK_SLOTS)
        await here.until(lambda: (d := found(here)[3]) and d.voters == (1, 2))
        await each_second(here, 5)
        *restarted, kept = (here.running[voter].status().restored_slot for voter in (1, 2, 3))
        assert not kept
        assert min(restarted) >= slot - 2, "the replay counts, not only the founders' snapshot"
        assert not outvoted(here) and "state" not in monitored(here.running[3])[0]
        assert not logged(caplog, "voter.leader.resigns")
        advice = [each["advice"] for each in logged(caplog, "voter.divergence.found")]
        assert "voter 3 never" in advice[-1] and "empty disk" not in "".join(advice)


class Shop:
    stock: dict[str, int]
    tags: set[str]
    db: sqlite3.Connection
    texts = itertools.count()
    not_state = ("Shop.texts",)

    def __init__(self) -> None:
        self.stock, self.tags = {}, set()
        self.db = sqlite3.connect(":memory:")

    @command
    def refuse(self) -> None:
        """Its message differs at each voter, as it may between versions of Python."""
        self.tags.add(str(len(self.tags)))
        self.db.execute("create table if not exists t (n, text)")
        self.db.execute("insert into t values (?, ?)", (len(self.tags), "x" * 300))
        self.db.execute("delete from t where n % 3 and n < ?", (len(self.tags) - 50,))
        raise ValueError("x" * (next(self.texts) % 7))

    @command
    def count(self, number: int) -> None:
        self.stock["a"] = number

    @command
    def spoil(self) -> None:
        """No form of a snapshot can hold a generator."""
        self.stock["a"] = (number for number in range(3))


def call(name, *args):
    return service_of(Shop).methods[name].encode_call(args, {})


@pytest.mark.usefixtures("eager")
async def test_a_service_raises_no_alarm_after_texts_restarts_and_an_installed_snapshot(
    tmp_path, caplog
):
    journal = {"segment_bytes": 1 << 16, "retain_bytes": 0, "snapshots_kept": 1}
    async with running(tmp_path, lambda: ServiceMachine(Shop), **journal) as (here, driver):
        caplog.set_level(logging.INFO, "trex.voter")
        await here.stop(3)
        await submit(driver, call("refuse"), 1500)
        for _ in range(10):  # the journal's first segments can go
            await submit(driver, encode_command(ConfigPut("k", "v" * 40_000)), 1)
        await snapshot_all(here, driver)
        await here.start(3)
        await here.until(lambda: logged(caplog, "voter.snapshot.installed"))
        await here.stop(2)
        await here.start(2)
        await submit(driver, call("refuse"), 1700)
        await agreed_at_the_end(here)
        assert all(each._report.agreed.results for each in here.running.values())
        assert not logged(caplog, "voter.divergence.found")


@pytest.mark.usefixtures("snapshots_only")
async def test_a_state_that_gives_no_snapshot_is_named_until_one_succeeds(tmp_path, caplog):
    journal = {"segment_bytes": 1 << 16, "retain_bytes": 0, "snapshot_slots": 500}
    async with running(tmp_path, lambda: ServiceMachine(Shop), 1, **journal) as (here, driver):
        voter = here.running[1]
        await submit(driver, call("spoil"), 1600)
        with pytest.raises(
            TrexError, match=r"could not be written: Shop\.stock\['a'\] is not of the type int"
        ):
            await driver.snapshot_now(1, SOON_S)
        assert "Shop.stock" in voter.status().snapshot_error
        assert "Shop.stock" in voter._report.digest(voter.state, 0, (0, 0)).snapshot_error
        assert "Shop.stock" in logged(caplog, "voter.snapshot.failed")[0]["why"]
        assert monitored(voter)[1]["trex_snapshot_failed"]
        assert not list((here.path(1) / "snapshots").iterdir())
        await here.crash(1)
        await here.start(1)  # from the whole journal
        assert list(here.running[1].replica.machine.instance.stock) == ["a"]
        with pytest.raises(TrexError):
            await driver.snapshot_now(1, SOON_S)
        await submit(driver, call("count", 1), 1)
        assert here.running[1].status().snapshot_error
        await driver.snapshot_now(1, SOON_S)
        assert not here.running[1].status().snapshot_error


@pytest.mark.usefixtures("eager")
async def test_a_quiet_voter_names_such_a_state_before_a_snapshot_is_due(tmp_path):
    async with running(tmp_path, lambda: ServiceMachine(Shop), 1) as (here, driver):
        await submit(driver, call("spoil"), 1)
        await here.until(lambda: "Shop.stock" in here.running[1].status().snapshot_error)
        await submit(driver, call("count", 1), 1)
        await here.until(lambda: not here.running[1].status().snapshot_error)


class Lazy:
    def __init__(self, error):
        self.error = error

    def __iter__(self):
        yield bytes(200_000)
        raise self.error


@pytest.mark.usefixtures("eager")
async def test_whatever_the_chunks_of_an_own_machine_raise_the_voter_goes_on(tmp_path):
    async with running(tmp_path, Own, 1) as (here, driver):
        voter = here.running[1]
        await here.until(lambda: voter.status().snapshot_slot == 1)
        for snapshot, said in (
            (lambda: Lazy(KeyError("gone")), "KeyError: 'gone'"),
            (lambda: Lazy(SystemExit("\ud800" * 5000)), r"SystemExit: \ud800"),
            (lambda: iter(Lazy(OverflowError())), "OverflowError"),
            (lambda: ("text",), "TypeError"),
        ):
            voter.replica.machine.snapshot = snapshot
            await submit(driver, b"x", 1)
            with pytest.raises(TrexError) as refused:
                await driver.snapshot_now(1, SOON_S)
            assert said in str(refused.value) and voter.status().snapshot_error
            assert voter._applying.hasher.start() or voter._applying.hasher._task
            await here.until(lambda: voter._applying.hasher._task is None)
        await submit(driver, bytes(600_000), 3)  # the undo wants a new base
        assert [file.name for file in (here.path(1) / "snapshots").iterdir()] == [snapshot_name(1)]


async def test_a_busy_voter_hashes_its_state_at_the_end_of_a_span_and_then_rests(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(state_hasher, "QUIET_S", 1e9)
    monkeypatch.setattr(state_hasher, "HASH_REST_RATIO", 1e12)
    monkeypatch.setattr(state_hasher, "REST_S_MIN", 0)
    async with running(tmp_path, Own, 1) as (here, driver):
        await submit(driver, b"x")
        hashes = here.running[1].replica.hashes
        await here.until(lambda: len(hashes.states) > 1)
        await submit(driver, b"x")
        await here.until(lambda: here.running[1]._applying.hasher._task is None)
        assert sorted(hashes.states) == [1, CHAIN_CHECK_SLOTS] and len(hashes.results) == 2


async def test_a_long_quiet_ends_the_rest_once_for_each_new_state(tmp_path, monkeypatch):
    for name, value in {"QUIET_S": 0, "AGAIN_S": 0, "HASH_REST_RATIO": 1e12}.items():
        monkeypatch.setattr(state_hasher, name, value)
    async with running(tmp_path, Own, 1) as (here, driver):
        replica = here.running[1].replica
        for _ in range(2):
            slot = (await driver.submit(b"x", SOON_S)).slot
            await here.until(lambda slot=slot: max(replica.hashes.states, default=0) >= slot)
        replica.hashes.states.clear()
        await each_second(here, 3)
        assert not replica.hashes.states


@pytest.mark.usefixtures("eager")
async def test_a_quiet_cluster_without_snapshots_compares_results_and_says_what_it_does_not(
    tmp_path,
):
    def gaps():
        statuses = {voter: each.status() for voter, each in here.running.items()}
        return [gap.words for gap in replicas.gaps(statuses)]

    async with running(tmp_path, lambda: ServiceMachine(Shop)) as (here, driver):
        await submit(driver, call("count", 1), 1)
        await agreed_at_the_end(here)
        assert not gaps()
        for each in here.running.values():
            each.replica.machine.instance.db.execute("create temporary table lost (n)")
        words = "the state of voters 1, 2 and 3 is not compared, only the results"
        await here.until(lambda: gaps() == [words])
        here.running[3].replica.machine.instance.stock = None  # so its next command raises
        await submit(driver, call("count", 2), 1)
        await here.until(lambda: outvoted(here) == [3])
        assert here.running[3].replica.applied < CHAIN_CHECK_SLOTS


@pytest.mark.usefixtures("snapshots_only")
async def test_snapshots_at_one_slot_compare_the_states_now_as_the_status_advises(tmp_path):
    def gaps():
        return replicas.gaps({voter: each.status() for voter, each in here.running.items()})

    async with running(tmp_path, Own) as (here, driver):
        await submit(driver, b"x", 1)
        await here.until(lambda: least_applied(here) and gaps())
        assert "trex snapshot --voter N" in gaps()[0].advice
        await snapshot_all(here, driver)
        await here.until(lambda: not gaps())


async def test_a_status_names_a_listener_while_it_reports_a_difference(tmp_path):
    async with running(tmp_path, voters=1) as (here, _):
        voter = here.running[1]
        for instance, since in enumerate((2048, 0)):
            report = ListenerReport(
                "web", instance, 1, 1, 1, 0, True, 0, 0, 0, 0, 9, "1", differs_since=since
            )
            voter._transport.drain_repairs = lambda *_, report=report: ([], [report])
            voter._transport.repairs_ready = True
            named = (("web", since),) if since else ()
            await here.until(lambda named=named: voter.status().differing_listeners == named)
