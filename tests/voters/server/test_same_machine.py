"""A cluster knows its state machine: real voters and clients with the right and the wrong one."""

from __future__ import annotations

import shutil
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import anyio
import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.voters.adder import Adder
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos import connect, open_driver
from trex_paxos.client.change_voters import change_voters
from trex_paxos.client.driver.connection import ask_voter
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import Kind, Query, Submit
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.service import command
from trex_paxos.voters import NoQuorum, Rejected, Unavailable
from trex_paxos.voters.config import StartError
from trex_paxos.voters.recovery.restore import Life, format_files
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.startup import directories, format_voter, open_voter
from trex_paxos.voters.storage.machine_file import MACHINE_FILE, read_machine

pytestmark = pytest.mark.anyio


class Tickets:
    sold: int

    def __init__(self) -> None:
        self.sold = 0

    @command
    def sell(self) -> None:
        self.sold += 1


class Seats(Tickets):
    pass


TICKETS, SEATS = "service:Tickets", "service:Seats"
ADVICE = {
    METADATA: r"`trex-voter run --id \d`$",
    OWN_MACHINE: r"your program, which calls `open_voter\(voter_id=\d, machine=...\)`$",
    TICKETS: r"`trex-voter run --id \d --service MODULE:Tickets`$",
}
PUT = encode_command(ConfigPut("a", "b"))


class Mixed(Here):
    """Voters that run the machine ``name``, unless they are started with another."""

    name = METADATA

    def _open(self, voter, name=""):
        name = name or self.name
        return open_voter(
            self.cluster,
            voter,
            self.path(voter),
            Adder() if name == OWN_MACHINE else None,
            service={TICKETS: Tickets, SEATS: Seats}.get(name),
            credentials=folder(self.cluster, f"voter-{voter}"),
        )

    @property
    def admin(self):
        return folder(self.cluster, "admin")

    async def refuses(self, voter, wrong, *, has_data=True):
        """Check that ``voter`` stops with the machine ``wrong``, and names the right one."""
        with pytest.raises(StartError, match=ADVICE[self.name]):
            async with self._open(voter, wrong):
                await anyio.sleep(0 if has_data else SOON_S)

    async def write(self):
        async with open_driver(self.cluster, self.admin, deadline_s=SOON_S) as driver:
            return await driver.submit(b"own" if self.name == OWN_MACHINE else PUT)

    async def ask(self, voter, request):
        held = Credentials(self.admin, self.cluster.cluster_id_bytes)
        return await ask_voter(self.cluster, held, voter, request, SOON_S)


@asynccontextmanager
async def cluster_of(name, directory, voters=1):
    with some_cluster(voters) as cluster:
        async with Mixed(cluster, directory) as here:
            here.name = name
            yield here


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("name", ADVICE)
async def test_a_voter_refuses_its_data_to_each_other_machine(tmp_path, name):
    async with cluster_of(name, tmp_path) as here:
        await here.start()
        await here.write()
        await here.stop(1)
        assert read_machine(here.path(1)) == name
        before = files_in(tmp_path)
        for wrong in {*ADVICE, SEATS} - {name}:
            await here.refuses(1, wrong)
        assert files_in(tmp_path) == before
        await here.start()
        await here.write()
        assert here.running[1].status().machine == name


@pytest.mark.parametrize(
    ("name", "snapshot"),
    [(METADATA, False), (OWN_MACHINE, False), (OWN_MACHINE, True), (TICKETS, True)],
)
async def test_without_the_file_the_data_shows_the_machine(tmp_path, name, snapshot):
    async with cluster_of(name, tmp_path) as here:
        await here.start()
        await here.write()
        if snapshot:
            async with open_driver(here.cluster, here.admin, deadline_s=SOON_S) as driver:
                await driver.snapshot_now(1)
        await here.stop(1)
        (here.path(1) / MACHINE_FILE).unlink()
        for wrong in {*ADVICE, SEATS} - {name}:
            await here.refuses(1, wrong)
        await here.start()
        assert read_machine(here.path(1)) == name


async def test_a_cluster_does_not_form_with_a_wrong_voter_and_does_once_it_is_right(tmp_path):
    async with cluster_of(TICKETS, tmp_path, 3) as here:
        await here.start(1, 2)
        with pytest.raises(NoQuorum, match="has not joined"):
            await here.ask(1, Query(1, b"", linearizable=False))
        await here.refuses(3, METADATA, has_data=False)
        assert [read_machine(here.path(voter)) for voter in (1, 2, 3)] == [""] * 3
        await here.start(3)
        await here.write()


async def test_two_voters_with_different_machines_ignore_each_other(tmp_path):
    async with cluster_of(OWN_MACHINE, tmp_path, 2) as here:
        await here.start(1)
        async with here._open(2, METADATA) as wrong:
            both = (here.running[1], wrong)
            await here.until(lambda: all(each.counters.get("peer.other_machine") for each in both))
            tick = wrong.state.tick + 2 * wrong.config.election_ticks_max
            await wrong.until(lambda: wrong.state.tick > tick, SOON_S)
            assert [each.status().peers[0].heard_ms for each in both] == [-1, -1]
        await here.start(2)
        await here.write()


async def test_a_new_disk_with_the_wrong_machine_stops_and_joins_with_the_right_one(tmp_path):
    async with cluster_of(TICKETS, tmp_path, 3) as here:
        await here.start()
        await here.write()
        await here.stop(3)
        shutil.rmtree(here.path(3) / "journal")
        format_voter(here.cluster, 3, here.path(3))
        await here.refuses(3, SEATS, has_data=False)
        await here.start(3)
        async with connect(here.cluster, here.admin, deadline_s=SOON_S) as client:
            entry = here.cluster.voter(3)
            await client.change_voters(add=[f"{entry.host}:{entry.client_port}"], remove=[3])
            assert (await client.get("a")).value == "b"


async def test_a_change_of_voters_names_the_command_and_takes_no_voter_of_another_machine(tmp_path):
    async with cluster_of(TICKETS, tmp_path) as here:
        await here.start()
        leader = (await here.leader()).status()
    other = replace(leader, voter=2, machine=METADATA)
    driver = AsyncMock(Driver)
    driver._admin = driver
    driver.find_leader.return_value = leader
    driver.status_at.side_effect = [Unavailable("it cannot be reached"), other]
    place = [f"{leader.seat.host}:{leader.seat.client_port}"]
    with pytest.raises(Unavailable, match="`trex-voter run --id N --service MODULE:Tickets`"):
        await change_voters(driver, place, deadline_s=0.1)
    with pytest.raises(Rejected, match="Voter 2 does not run the service Tickets"):
        await change_voters(driver, place, [9])


async def test_the_metadata_client_sends_nothing_to_a_machine_of_the_users(tmp_path):
    async with cluster_of(OWN_MACHINE, tmp_path) as here:
        await here.start()
        async with connect(here.cluster, here.admin, deadline_s=SOON_S) as client:
            for call in (
                lambda: client.put("a", "b"),
                lambda: client.get("a"),
                lambda: client.get("a", read="local"),
                lambda: client.get("b", read="local"),  # on the connection of the first
                lambda: client.driver.renew((1,)),
                lambda: client.driver.changed("config", "a", 0),
                lambda: client.driver.changed("claim", "1", 0),
            ):
                with pytest.raises(Rejected, match="runs a state machine of your own, so it has"):
                    await call()
            assert (await client.status(1)).machine == OWN_MACHINE
            assert await client.driver.settled_slot() == await client.driver.snapshot_now(1) == 1
            assert (await client.driver.submit(b"own")).body == b"3"
            for linearizable in (True, False):
                assert (await client.driver.query(b"", linearizable)).body == b"3"


async def test_only_an_older_clients_metadata_command_is_kept_from_apply(tmp_path):
    async with cluster_of(OWN_MACHINE, tmp_path) as here:
        await here.start()
        async with open_driver(here.cluster, here.admin, deadline_s=SOON_S) as driver:
            session = await driver.open_session()
            with pytest.raises(Rejected, match="runs a state machine of your own"):
                await here.ask(1, Submit(1, Kind.COMMAND, session, 1, 1, PUT))
            alike = await here.ask(1, Submit(1, Kind.COMMAND, session, 1, 1, PUT + b"!"))
            assert int(alike.body) == len(PUT) + 1
            assert int((await driver.submit(PUT)).body) == 2 * len(PUT) + 1


async def test_a_driver_that_demands_a_service_takes_no_other(tmp_path):
    async with cluster_of(TICKETS, tmp_path) as here:
        await here.start()

        async def submit(wanted):
            async with Driver(here.cluster, here.admin, SOON_S, machine=wanted).opened() as driver:
                try:
                    await driver.submit(PUT)
                except Rejected as error:
                    return error.detail
                return ""

        assert [await submit(each) for each in (TICKETS, SERVICE_PREFIX, METADATA)] == [""] * 3
        assert "runs the service Tickets, not the service Seats" in await submit(SEATS)


async def test_a_service_and_a_machine_exclude_each_other():
    with pytest.raises(TypeError, match="`service` or `machine`, not both"):
        async with open_voter(None, 1, machine=Adder(), service=Tickets):
            pass


@pytest.mark.parametrize("name", [METADATA, OWN_MACHINE])
async def test_a_directory_from_a_seed_has_the_machine_of_the_seed(tmp_path, name):
    """The state looks like that of the metadata, so only the seed's own word can tell."""
    with some_cluster(1) as cluster:
        replica = Replica(MetadataMachine(), bytes(32))
        data = b"".join(replace(replica.capture(), slot=1 << 32).encode())
        life = Life(decode_snapshot(data), data, name)
        format_files(directories(tmp_path / "voter-1"), cluster.cluster_id_bytes, 1, life)
        here = Mixed(cluster, tmp_path)
        here.name = name
        for wrong in ADVICE.keys() - {name}:
            await here.refuses(1, wrong)
