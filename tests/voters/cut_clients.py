"""Cuts between clients and voters that run in the test's own event loop."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.voters.driver.connection import _Link, _linked
from trex_paxos.voters.driver.relayed import link_through
from trex_paxos.voters.server.voter import Voter

SOON_S = 50


async def close_client_port(voter: Voter) -> None:
    """Refuse new clients, and end the direct connections. ``voter._clients.bind`` undoes this."""
    clients = voter._clients
    acceptor, clients._acceptor = clients._acceptor, None
    await acceptor.aclose()
    for connection in clients.all_connections():
        if connection not in clients.relayed:
            connection.transport.abort()


@asynccontextmanager
async def relayed(
    config: ClusterConfig, credentials: Credentials, follower: int, leader: int
) -> AsyncIterator[_Link]:
    """A connection to ``leader`` through ``follower``."""
    cluster_id = config.cluster_id_bytes
    async with _linked(config.voter(follower), cluster_id, credentials, SOON_S) as outer:
        yield await link_through(outer, config.voter(leader), cluster_id, credentials)
