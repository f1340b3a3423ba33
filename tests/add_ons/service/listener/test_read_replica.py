"""Read replicas in an event loop: ``replica.local``, and the machines that they refuse."""

import subprocess
import sys

import anyio
import pytest

from tests.add_ons.service.listener.stage import (
    SOON_S,
    Accounts,
    NewerAccounts,
    Pair,
    SqlPair,
    call,
    pretended,
    real_voters,
)
from tests.helpers.credentials import folder
from tests.helpers.work import Work
from tests.voters.here import Here, some_cluster
from trex_paxos.listeners import (
    ConfigError,
    DeadlineError,
    LevelNotReached,
    ListenerStoppedError,
    NotReadyError,
    TooOld,
    open_replica,
)
from trex_paxos.service import ServiceError, command, query
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.testing import open_cluster
from trex_paxos.voters import open_driver


class Echo:
    """A ``Machine`` of the user's."""

    def apply(self, _slot, command):
        return command

    def query(self, query):
        return query

    def snapshot(self):
        return [b"echo"]

    def restore(self, data):
        pass


async def test_a_replica_starts_from_a_snapshot_and_reads_every_write_after_a_barrier():
    async with real_voters(Accounts, 3) as cluster:
        driver = await cluster.driver(deadline_s=SOON_S)
        await driver.submit(call(Accounts, "deposit", "ann", 5))
        for voter in cluster.voter_ids:
            await cluster.heal(voter)  # it has applied the call
            await driver.snapshot_now(voter)
        async with open_replica(Accounts, cluster.config_path, deadline_s=SOON_S) as replica:
            await replica.barrier()
            assert replica.local.balance("ann") == 5
            assert replica.status.counters["resets"] == 1
            assert replica.status.machine == "service:Accounts"
            for amount in range(6, 16):
                if amount == 10:
                    await cluster.stop_leader()
                await driver.submit(call(Accounts, "deposit", "ann", 1))
                await replica.barrier()
                assert replica.local.balance("ann") == amount
            with pytest.raises(KeyError, match="bob"):
                replica.local.balance("bob")


async def test_a_replica_follows_by_multicast(tmp_path):
    with some_cluster(1) as cluster:
        async with (
            Here(cluster, tmp_path, lambda: ServiceMachine(Accounts)) as here,
            open_driver(cluster, folder(cluster), deadline_s=SOON_S) as driver,
            open_replica(Accounts, cluster, folder(cluster, "listener")) as replica,
        ):
            await here.start()
            await replica.wait_ready(SOON_S)
            done = await driver.submit(call(Accounts, "deposit", "ann", 5))
            await replica.wait_applied(done.slot, SOON_S)
            assert replica.local.balance("ann") == 5
            assert replica.counters["datagrams"]


async def test_local_offers_only_queries_and_copies_what_is_mutable():
    async with pretended(Accounts) as voters, voters.read_replica() as replica:
        await replica.wait_applied(voters.call("deposit", "ann", 5))
        local = replica.local
        with pytest.raises(AttributeError, match=r"Accounts.deposit is a command.*connect_service"):
            local.deposit("ann", 1)
        with pytest.raises(AttributeError, match=r"Accounts.balances is state"):
            _ = local.balances
        with pytest.raises(AttributeError):
            local.balance = None
        local.everything().clear()
        assert local.everything() == {"ann": 5}
        assert (local.scaled("ann"), local.scaled("ann", 3, plus=0)) == (11, 15)
        assert local.scaled("ann", factor=1) == local.balance(name="ann") + 1
        with pytest.raises(TypeError, match=r"Accounts.balance\(\) missing .* 'name'"):
            local.balance()


async def test_a_query_with_an_immutable_result_runs_one_line_more_than_the_plain_method():
    plain = Accounts()
    plain.deposit("ann", 5)
    async with pretended(Accounts) as voters, voters.read_replica() as replica:
        await replica.wait_applied(voters.call("deposit", "ann", 5))
        with Work() as direct:
            plain.balance("ann")
        with Work() as replicated:
            replica.local.balance("ann")
    assert replicated.lines == direct.lines + 1


async def test_a_result_that_is_not_of_its_type_is_an_error_that_names_the_query():
    class Sloppy(Accounts):
        @query
        def names(self) -> list[int]:
            return list(self.balances)

    async with pretended(Sloppy) as voters, voters.read_replica() as replica:
        await replica.wait_applied(voters.call("deposit", "ann", 5))
        with pytest.raises(TypeError, match=r"Sloppy.names cannot be copied"):
            replica.local.names()


async def test_a_kept_method_answers_only_while_the_replica_is_ready_and_open():
    async with pretended(Accounts) as voters:
        voters.call("deposit", "ann", 5)
        voters.mute, voters.down = True, {1, 2, 3}
        async with voters.read_replica() as replica:
            everything = replica.local.everything
            with pytest.raises(DeadlineError, match="no voter has confirmed"):
                await replica.barrier(0.05)
            with pytest.raises(NotReadyError, match="wait_ready"):
                everything()
            voters.mute, voters.down = False, set()
            await replica.wait_ready()
            assert everything() == {"ann": 5}
        with pytest.raises(ListenerStoppedError, match="was closed"):
            everything()


async def test_a_wait_for_an_early_slot_ends_only_when_queries_are_answered():
    async with pretended(Accounts) as voters:
        voters.entries_max = 1
        voters.call("deposit", "ann", 1, times=5)
        voters.repairs = False
        async with voters.read_replica() as replica:
            await replica.wait_applied(1)
            assert replica.local.balance("ann") == 5


@pytest.mark.parametrize("cls", [Pair, SqlPair])
async def test_a_kept_method_follows_a_jump_to_a_snapshot(cls):
    async with pretended(cls) as voters, voters.read_replica() as replica:
        both = replica.local.both
        await replica.wait_applied(voters.call("bump"))
        assert both() == (1, 1)
        voters.call("bump", times=3)
        voters.cut_log()
        await replica.wait_applied(voters.call("bump"))
        assert (both(), replica.counters["resets"]) == ((5, 5), 1)
        assert replica.capture() == b"".join(voters.replica.capture().encode())


async def test_a_replica_reports_the_level_of_its_class_and_a_listener_none():
    async with (
        pretended(Accounts) as voters,
        voters.read_replica(NewerAccounts, name="web") as replica,
        voters.listener() as listener,
    ):
        for each in (replica, listener):
            each._reports.soon()
        await voters.until(lambda: len({report.name for report in voters.reports}) == 2, SOON_S)
    levels = {report.name: report.service_level_known for report in voters.reports}
    assert levels == {"web": 2, "plain": 0}


async def test_a_query_above_the_level_of_the_service_is_refused_until_that_is_raised():
    async with pretended(NewerAccounts) as voters, voters.read_replica() as replica:
        total = replica.local.total
        await replica.wait_applied(voters.call("deposit", "ann", 5))
        with pytest.raises(LevelNotReached, match=r"needs level 2.*trex upgrade raise"):
            total()
        await replica.wait_applied(voters.raise_level(2))
        assert total() == 5


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_a_class_that_is_too_old_stops_the_replica(by_snapshot):
    async with pretended(NewerAccounts) as voters:
        with pytest.raises(TooOld, match="at level 2"):  # noqa: PT012
            async with voters.read_replica(Accounts) as replica:
                await replica.wait_applied(voters.call("deposit", "ann", 5))
                slot = voters.raise_level(2)
                if by_snapshot:
                    voters.cut_log()
                await replica.wait_applied(slot)
        with pytest.raises(ListenerStoppedError, match=r"has stopped: .* at level 2"):
            replica.local.balance("ann")


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (lambda: ServiceMachine(Pair), "the service Pair"),
        (None, "no service"),
        (Echo, "a custom Machine"),
    ],
)
async def test_a_replica_of_another_machine_is_refused(machine, words):
    async with open_cluster(machine=machine) as cluster:
        with pytest.raises(ConfigError, match=f"service Accounts, but the cluster runs {words}"):
            async with open_replica(Accounts, cluster.config_path) as replica:
                await replica.wait_ready(SOON_S)


async def test_a_cluster_of_an_older_version_runs_no_service():
    async with pretended(Accounts) as voters:
        voters.machine = ""
        with pytest.raises(ConfigError, match="the cluster runs no service"):
            async with voters.read_replica() as replica:
                await replica.wait_ready()


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_catch_up_alone_tells_the_machine(by_snapshot):
    async with pretended(Accounts) as voters:
        voters.mute = True
        voters.call("deposit", "ann", 5)
        if by_snapshot:
            voters.cut_log()
        async with voters.read_replica() as replica:
            await replica.wait_ready()
            assert replica.local.balance("ann") == 5
        with pytest.raises(ConfigError, match="runs the service Accounts"):
            async with voters.read_replica(Pair) as replica:
                await replica.wait_ready()


async def test_nothing_is_applied_before_a_voter_with_data_has_named_the_machine():
    """A voter on a new disk may have been started with any machine."""
    async with pretended(Accounts) as voters:
        voters.mute, voters.machine = True, ""
        voters.call("deposit", "ann", 5)
        async with voters.read_replica() as replica:
            voters.mute = False
            voters.heartbeat(2, machine="metadata", tip=0)
            voters.mute = True
            voters.stream(1, voters.tip)
            await voters.until(lambda: len(voters.asked) >= 2)
            assert (replica.applied, replica.ready) == (0, False)
            voters.mute, voters.machine = False, "service:Accounts"
            await replica.wait_ready()


async def test_replicas_share_a_follower_only_with_those_of_their_class():
    async with (
        pretended(NewerAccounts) as voters,
        voters.listener() as listener,
        voters.read_replica(name="a") as first,
        voters.read_replica(Accounts, name="c") as older,
    ):
        async with voters.read_replica(name="b") as second:
            assert listener.counters is not first.counters is second.counters is not older.counters
        await first.wait_applied(voters.call("deposit", "ann", 5))
        assert first.local.balance("ann") == 5
        with pytest.raises(ListenerStoppedError):
            second.local.balance("ann")


async def test_bad_arguments_are_refused_at_once():
    class Vague:
        @command
        def put(self, anything) -> None: ...

    for cls, options, error, words in (
        (Vague, {}, ServiceError, "anything"),
        (Accounts(), {}, ServiceError, "a service is a class"),
        (Accounts, {"deadline_s": 0}, ValueError, "must be above 0"),
        (Accounts, {"deadline_s": "5"}, TypeError, "number of seconds"),
        (Accounts, {"name": ""}, ConfigError, "name"),
    ):
        with pytest.raises(error, match=words):
            async with open_replica(cls, **options):
                pass


async def test_a_replica_loads_neither_duckdb_nor_a_voter():
    program = (
        "import sys; from trex_paxos.listeners import open_replica_blocking\n"
        "from trex_paxos.service import query\n"
        "class Accounts:\n"
        "    balances: dict[str, int]\n"
        "    def __init__(self): self.balances = {}\n"
        "    @query\n"
        "    def count(self) -> int: return len(self.balances)\n"
        "with open_replica_blocking(Accounts, sys.argv[1], deadline_s=50) as replica:\n"
        "    replica.barrier(); print(replica.local.count())\n"
        "print([name for name in sys.modules if name.startswith(('duckdb', 'trex_paxos.voters'))])"
    )
    async with real_voters(Accounts) as cluster:
        arguments = [sys.executable, "-c", program, str(cluster.config_path)]
        done = await anyio.run_process(arguments, stderr=subprocess.STDOUT, check=False)
    assert done.stdout.split() == [b"0", b"[]"]
