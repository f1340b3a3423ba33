"""The client through which programs read and write a cluster's keys, members, leases and locks, and
change its rings.

Start with ``api``, which has :class:`Client`. The basic requests are in ``base``, and the other
modules build on them. ``blocking`` has the same client for programs that use threads.
"""

import trex_paxos.runtime  # noqa: F401 - on Windows it says what is needed
lazy from trex_paxos.client.api import Client, connect
lazy from trex_paxos.client.base import Rows
lazy from trex_paxos.client.blocking import BlockingClient, connect_blocking
lazy from trex_paxos.client.driver.connection_state import ConnectionState
lazy from trex_paxos.client.driver.driver import Driver, open_driver
lazy from trex_paxos.client.driver.pipeline import Ticket
lazy from trex_paxos.client.leases import HeldLease
lazy from trex_paxos.core.request_errors import (
    Compacted,
    Failed,
    Fenced,
    NoQuorum,
    NotGranted,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unauthorized,
    Unavailable,
)

__all__ = [
    "BlockingClient",
    "Client",
    "Compacted",
    "ConnectionState",
    "Driver",
    "Failed",
    "Fenced",
    "HeldLease",
    "NoQuorum",
    "NotGranted",
    "OutcomeUnknown",
    "Rejected",
    "Rows",
    "Ticket",
    "TooLarge",
    "TrexError",
    "Unauthorized",
    "Unavailable",
    "connect",
    "connect_blocking",
    "open_driver",
]
