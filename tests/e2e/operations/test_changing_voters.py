"""Voters come, go and are replaced between real processes, while clients write."""

from __future__ import annotations

import json
import shutil

import anyio

from tests.e2e.harness import Ledger, LocalCluster, all_config, missing, write_for_ever
from trex_paxos.client.change_voters import _request
from trex_paxos.client.driver.connection import ask_voter
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.wire.messages import StatusRequest
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.config import voter_paths
from trex_paxos.voters.recovery.restore import format_files

DEADLINE_S = 60


class Changing(LocalCluster):
    """Five voters, of which 1 to 3 form the cluster: their file names no others."""

    def __enter__(self):
        super().__enter__()
        text = self.config_path.read_text()
        self.config = parse_cluster(text)
        self.small = self.directory / "three.toml"
        self.small.write_text("[[voters]]".join(text.split("[[voters]]")[:4]))
        self.admin = Credentials(self.credentials(), self.config.cluster_id_bytes)
        return self

    def begin(self, *voters):
        for voter in voters:
            extra = {"TREX_CONFIG": str(self.small)} if voter <= 3 else {}
            command = ("trex_paxos.voters", "run", "--id", str(voter))
            self.start(f"voter-{voter}", *command, extra=extra)

    async def copies(self, voter, why):
        """Wait until ``voter`` says that it copies the log; what it says is for people."""
        line = await anyio.to_thread.run_sync(
            self.voter(voter).wait_for_line, ".*voter.seat.none.*", DEADLINE_S
        )
        assert json.loads(line[0])["why"] == why

    async def status(self, voter):
        return await ask_voter(self.config, self.admin, voter, StatusRequest(1), DEADLINE_S)

    async def change(self, driver, add=(), remove=()):
        """Have the leader change the voters; the eras once the new ones have fixed a slot."""
        new = [await self.status(voter) for voter in add]
        seats = [(each.seat, each.fixed) for each in new]
        era = (await driver.find_leader()).eras.now
        # This asks again if the leader has just written the voters' addresses into the log.
        return await _request(driver, seats, remove, era, DEADLINE_S)


async def test_three_voters_become_five_and_three_others_while_clients_write(tmp_path):
    ledger = Ledger()
    with Changing(tmp_path) as cluster:
        cluster.begin(1, 2, 3)
        async with open_driver(cluster.config, cluster.credentials(), deadline_s=60) as driver:
            async with anyio.create_task_group() as group:
                for writer in range(4):
                    group.start_soon(write_for_ever, driver, ledger, str(writer))
                await ledger.more(20)
                cluster.begin(4, 5)
                for new in (4, 5):
                    entry = cluster.config.voter(new)
                    await cluster.copies(
                        new,
                        f"Voter {new} copies the log and does not vote yet. Next: trex voters add "
                        f"{entry.host}:{entry.client_port}",
                    )
                assert (await cluster.change(driver, add=(4, 5))).now.voters == (1, 2, 3, 4, 5)
                await ledger.more(20)
                assert (await cluster.change(driver, remove=(1, 2))).now.voters == (3, 4, 5)
                await ledger.more(20)
                for gone in (1, 2):
                    assert cluster.voter(gone).running, "nobody stops by itself"
                    cluster.voter(gone).kill()
                await ledger.more(20)
                group.cancel_scope.cancel()
            assert missing(ledger, await all_config(driver)) == {}


async def test_a_wiped_voter_is_replaced_though_the_leader_is_killed_in_the_middle(tmp_path):
    ledger = Ledger()
    with Changing(tmp_path) as cluster:
        cluster.begin(1, 2, 3)
        async with open_driver(cluster.config, cluster.credentials(), deadline_s=60) as driver:
            async with anyio.create_task_group() as group:
                for writer in range(4):
                    group.start_soon(write_for_ever, driver, ledger, str(writer))
                await ledger.more(20)
                leader = (await driver.find_leader()).voter
                lost = leader % 3 + 1
                cluster.voter(lost).kill()
                paths = voter_paths(cluster.config, lost, cluster.directory)
                shutil.rmtree(paths.directory)
                format_files(paths, cluster.config.cluster_id_bytes, lost)
                cluster.begin(lost)
                await cluster.copies(
                    lost,
                    f"Voter {lost} copies the log and does not vote yet. Next: trex voters replace "
                    f"{lost}",
                )
                replaced = []

                async def replace():
                    replaced.append(await cluster.change(driver, add=(lost,)))

                before = (await cluster.status(leader)).eras
                group.start_soon(replace)
                with anyio.fail_after(DEADLINE_S):
                    while (await cluster.status(leader)).eras == before:
                        pass
                cluster.voter(leader).kill()
                cluster.begin(leader)
                await ledger.more(20)
                with anyio.fail_after(DEADLINE_S):
                    while not replaced:
                        await ledger.more(1)
                new = (await cluster.status(lost)).seat
                assert replaced[0].now.has(lost, new.incarnation) and replaced[0].now.number == 1
                # The third one is not needed any more: the new disk makes the majority.
                cluster.voter(6 - leader - lost).kill()
                await ledger.more(20)
                group.cancel_scope.cancel()
            assert missing(ledger, await all_config(driver)) == {}
