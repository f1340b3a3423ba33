"""Listeners and read replicas that compare themselves with the voters."""

import logging
from functools import partial

import anyio
import pytest

from tests.add_ons.service.listener.stage import SOON_S, Accounts, call, pretended, real_voters
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.vitals import checks
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS
from trex_paxos.listeners import NotReadyError, differences, open_replica, open_replica_blocking
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.service import command, query


class Generous(Accounts):
    service_name = "Accounts"

    @command
    def deposit(self, name: str, amount: int) -> int:
        return super().deposit(name, amount + 1)


class Counting(Accounts):
    @query
    def visit(self) -> None:
        self.balances["visits"] = 1


async def heard(voters, listener):
    """Wait until ``listener`` has compared itself with the voters' present hashes."""
    await listener.wait_applied(voters.tip, SOON_S)
    slot = voters.fix(encode_command(ConfigPut("k", "v")))
    await listener.wait_applied(slot, SOON_S)  # it learns of it by a heartbeat


async def test_other_results_are_logged_reported_and_end_readiness_until_a_snapshot(caplog):
    caplog.set_level(logging.INFO, "trex.listener")
    async with (
        pretended(Accounts) as voters,
        voters.read_replica(name="right") as right,
        voters.read_replica(Generous, name="wrong") as wrong,
        voters.listener() as plain,
    ):
        balance = wrong.local.balance
        voters.call("deposit", "ann", 1, times=CHAIN_CHECK_SLOTS)
        await voters.until(lambda: wrong.status.differs_since, SOON_S)
        wrong._reports.soon()
        await voters.until(lambda: any(report.differs_since for report in voters.reports), SOON_S)
        for each in (right, plain):
            await heard(voters, each)
            assert (each.ready, each.status.differs_since) == (True, None)
        differing = {(r.name, r.differs_since) for r in voters.reports if r.differs_since}
        assert differing == {("wrong", CHAIN_CHECK_SLOTS)}
        assert (wrong.ready, wrong.status.differs_since) == (False, CHAIN_CHECK_SLOTS)
        vitals = wrong.vitals(0)
        assert "since slot 1,024" in dict(checks(vitals, vitals.at_s))["state"]
        assert list(map(event_of, caplog.records)).count("listener.replica.differs") == 1
        await wrong.wait_applied(voters.tip)
        with pytest.raises(NotReadyError, match=r"has diverged.*use `unchecked`"):
            balance("ann")
        assert wrong.unchecked.balance("ann") == 2 * CHAIN_CHECK_SLOTS
        assert right.local.balance("ann") == CHAIN_CHECK_SLOTS

        slot = voters.fix(encode_command(ConfigPut("k", "w")))
        voters.cut_log()  # the other two may still hold the slots before, but not this one
        await wrong.wait_applied(slot)
        assert wrong.ready
        assert wrong.local.balance("ann") == CHAIN_CHECK_SLOTS


async def test_a_listener_of_the_metadata_compares_its_results():
    async with pretended(Accounts) as voters:
        voters.replica = MachineReplica(MetadataMachine(), voters.chains[0])
        voters.machine = "metadata"
        voters.fix(*[encode_command(ConfigPut("k", "v"))] * CHAIN_CHECK_SLOTS)
        async with voters.listener() as listener:
            await listener.wait_ready(SOON_S)
            await listener.wait_applied(voters.fix(encode_command(ConfigPut("k", "w"))), SOON_S)
            assert listener.ready
            voters.replica.hashes.results[CHAIN_CHECK_SLOTS] += 1
            enough = voters.heartbeats + 200
            await voters.until(lambda: not listener.ready or voters.heartbeats > enough, SOON_S)
            assert listener.status.differs_since == CHAIN_CHECK_SLOTS


async def test_a_query_that_wrote_is_found_by_the_hash_of_the_state(monkeypatch):
    monkeypatch.setattr(differences, "REST_RATIO", 0)
    async with pretended(Counting) as voters, voters.read_replica() as replica:
        hashes = replica._replica._replica.hashes
        slot = voters.call("deposit", "ann", 1)
        voters.hash_state()
        await voters.until(lambda: slot in hashes.states, SOON_S)
        assert replica.ready
        replica.local.visit()
        slot = voters.call("deposit", "ann", 1)
        voters.hash_state()
        await voters.until(lambda: not replica.ready, SOON_S)
        assert replica.status.differs_since == slot


async def test_a_replica_whose_state_cannot_be_compared_says_so(caplog):
    class Wider(Accounts):
        service_name = "Accounts"
        note: str = ""

    async with pretended(Accounts) as voters, voters.read_replica(Wider) as replica:
        voters.call("deposit", "ann", 1)
        voters.hash_state()
        await voters.until(
            lambda: "listener.replica.uncompared" in map(event_of, caplog.records), SOON_S
        )
        replica._reports.soon()
        await voters.until(lambda: any(each.is_uncompared for each in voters.reports), SOON_S)
        assert replica.ready


async def test_a_replica_that_differs_from_real_voters_notices_and_an_equal_one_does_not():
    async with (
        real_voters(Accounts, 3) as cluster,
        open_replica(Accounts, cluster.config_path) as right,
        open_replica(Generous, cluster.config_path) as wrong,
    ):
        driver = await cluster.driver(deadline_s=SOON_S)

        async def deposit():
            await driver.submit(call(Accounts, "deposit", "ann", 1))

        with anyio.fail_after(SOON_S):
            while not wrong.status.differs_since:
                async with anyio.create_task_group() as tasks:
                    for _ in range(128):
                        tasks.start_soon(deposit)
        await right.barrier(SOON_S)
        assert right.ready


async def test_a_blocking_replica_that_differs_rejects_queries_but_gives_out_its_data():
    async with real_voters(Accounts) as cluster:
        driver = await cluster.driver(deadline_s=SOON_S)
        opening = partial(open_replica_blocking, Generous, cluster.config_path, deadline_s=SOON_S)
        replica = await anyio.to_thread.run_sync(opening)
        try:
            await anyio.to_thread.run_sync(replica.wait_ready)
            await driver.submit(call(Accounts, "deposit", "ann", 1))
            with anyio.fail_after(SOON_S), pytest.raises(NotReadyError, match="has diverged"):  # noqa: PT012
                while True:
                    await anyio.to_thread.run_sync(replica.barrier)
                    replica.local.balance("ann")
            assert replica.unchecked.balance("ann") == 2
        finally:
            await anyio.to_thread.run_sync(replica.close)
