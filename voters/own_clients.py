"""The clients that a program gets from the voter that it embeds.

They are ordinary clients with the voter's cluster file and credentials. They reach the leader over
the network, whichever voter that is, and do not depend on this voter. The client's code is imported
on first use, so that ``trex-voter`` never loads it.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack

from trex_paxos.core.cluster import ClusterConfig

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client
    from trex_paxos.voters.driver.driver import Driver


class ClientOptions(TypedDict, total=False):
    """The arguments of ``connect`` besides the cluster and the credentials."""

    deadline_s: float
    in_flight_max: int


class DriverOptions(ClientOptions, total=False):
    """The same for ``open_driver``."""

    session: int
    next_sequence: int


class OwnClients:
    """The part of a voter that opens clients. They have the rights of a writer while the voter has
    a seat."""

    def __init__(self, cluster: ClusterConfig, credentials: Path) -> None:
        self.access = (cluster, credentials)
        """The first two arguments of ``connect`` and its like."""

    def connect(self, **options: Unpack[ClientOptions]) -> AbstractAsyncContextManager[Client]:
        """As :func:`trex_paxos.connect`, with the credentials of this voter."""
        from trex_paxos.voters.client.api import connect

        return connect(*self.access, **options)

    def open_driver(self, **options: Unpack[DriverOptions]) -> AbstractAsyncContextManager[Driver]:
        """As :func:`trex_paxos.open_driver`, with the credentials of this voter."""
        from trex_paxos.voters.driver.driver import open_driver

        return open_driver(*self.access, **options)
