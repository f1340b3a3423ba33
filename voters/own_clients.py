"""Opens clients from an embedded voter, for the program that embeds it.

They are ordinary clients that use the voter's cluster file and credentials. They reach the leader
over the network, whichever voter that is, and do not depend on this voter. The client's code is
imported on first use, so that ``trex-voter`` never loads it.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, Unpack, overload

from trex_paxos.add_ons import load_add_on
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.machine import Machine
from trex_paxos.core.metadata.service_machine import BaseServiceMachine

if TYPE_CHECKING:
    from trex_paxos.client.api import Client
    from trex_paxos.client.driver.driver import Driver

T = TypeVar("T")


class ClientOptions(TypedDict, total=False):
    """The arguments of ``connect`` besides the cluster and the credentials."""

    deadline_s: float
    in_flight_max: int


class DriverOptions(ClientOptions, total=False):
    """The arguments of ``open_driver`` besides the cluster and the credentials."""

    session: int
    next_sequence: int


class OwnClients:
    """The part of a voter that opens clients. These clients have the rights of a writer while the
    voter is one of the cluster's voters.
    """

    def __init__(self, cluster: ClusterConfig, credentials: Path, machine: Machine) -> None:
        self.access = (cluster, credentials)
        """The first two arguments of ``connect`` and similar functions: the cluster and the
        credentials.
        """
        self._service = machine.cls if isinstance(machine, BaseServiceMachine) else None

    def service_class(self) -> type:
        """The class that this voter replicates. Raises ``TypeError`` if there is no service."""
        if self._service is None:
            raise TypeError(
                "this voter runs no service. Open it with service=YourClass, or use connect() for "
                "the metadata and open_driver() for a Machine"
            )
        return self._service

    def connect(self, **options: Unpack[ClientOptions]) -> AbstractAsyncContextManager[Client]:
        """As :func:`trex_paxos.connect`, with the credentials of this voter."""
        from trex_paxos.client.api import connect

        return connect(*self.access, **options)

    @overload
    def connect_service(
        self, **options: Unpack[ClientOptions]
    ) -> AbstractAsyncContextManager[Any]: ...

    @overload
    def connect_service(
        self, service: type[T], **options: Unpack[ClientOptions]
    ) -> AbstractAsyncContextManager[type[T]]: ...

    def connect_service(
        self, service: type | None = None, **options: Unpack[ClientOptions]
    ) -> AbstractAsyncContextManager[Any]:
        """As :func:`trex_paxos.connect_service`, with the credentials of this voter, and by default
        for the voter's service class. Pass the class so that a type checker knows the proxy's type.
        """
        connect = load_add_on("service.proxies").connect_service
        proxy: AbstractAsyncContextManager[Any] = connect(
            service or self.service_class(), *self.access, **options
        )
        return proxy

    def open_driver(self, **options: Unpack[DriverOptions]) -> AbstractAsyncContextManager[Driver]:
        """As :func:`trex_paxos.open_driver`, with the credentials of this voter."""
        from trex_paxos.client.driver.driver import open_driver

        return open_driver(*self.access, **options)
