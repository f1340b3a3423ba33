"""Cuts between clients and voters that run in the test's own event loop."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.doors.sites import Site
from tests.helpers.waiting import until_async
from trex_paxos.client.driver.connection import _Link, _linked
from trex_paxos.client.driver.relayed import link_through
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.testing import cluster as testing
from trex_paxos.voters.server.voter import Voter

SOON_S = 50
STEADY = {"tick_ms": 10, "election_ticks_min": 300, "election_ticks_max": 310}
"""No election happens on a busy machine, once there is a leader."""


class Trio(Site):
    """Three voters, of which two offer a relay to ``leader``. ``client`` has not connected yet."""

    async def settle(self) -> None:
        self.leader_id = await self.cluster.leader()
        self.leader = self.voters[self.leader_id]
        self.follower_id, self.other_id = sorted(self.voters.keys() - {self.leader_id})
        self.follower = self.voters[self.follower_id]
        self.followers = [self.follower, self.voters[self.other_id]]
        await until_async(lambda: all(each._relays.is_offered for each in self.followers))
        self.client = await self.cluster.client(deadline_s=SOON_S)

    def held(self, folder: Path | None = None) -> Credentials:
        """The credentials in ``folder``, or else the admin's."""
        return Credentials(folder or self.cluster.credentials(), self.id)

    def direct(self, voter: int, folder: Path | None = None):
        """A connection to ``voter``, for ``async with``."""
        return _linked(self.config.voter(voter), self.id, self.held(folder), SOON_S)

    @asynccontextmanager
    async def relayed(
        self, folder: Path | None = None, outer: Path | None = None
    ) -> AsyncIterator[_Link]:
        """A connection to the leader with the credentials in ``folder``, through a follower that
        is shown those in ``outer``."""
        async with self.direct(self.follower_id, outer) as link:
            place = self.config.voter(self.leader_id)
            yield await link_through(link, place, self.id, self.held(folder))


@pytest.fixture
async def trio(monkeypatch) -> AsyncIterator[Trio]:
    monkeypatch.setattr(testing, "TIMING", STEADY)
    async with testing.open_cluster(3, deadline_s=SOON_S) as cluster:
        made = Trio(cluster)
        await made.settle()
        yield made


async def close_client_port(voter: Voter) -> None:
    """Refuse new clients, and end the direct connections. ``voter._clients.bind`` undoes this."""
    clients = voter._clients
    acceptor, clients._acceptor = clients._acceptor, None
    await acceptor.aclose()
    for connection in clients.all_connections():
        if connection not in clients.relayed:
            connection.transport.abort()
