"""Paxos as a library, with your own storage and network. docs/engine.md is the guide.

:class:`Engine` is one voter without I/O, which your program drives. :func:`open_engine` drives one
in an event loop, and :func:`open_engine_blocking` in a thread. They take an :class:`EngineStorage`
and an :class:`EngineNetwork`, such as :class:`FileStorage` and :class:`TcpNetwork`.
"""

from trex_paxos.core.engine.engine import Engine
from trex_paxos.core.engine.messages import MESSAGE_BYTES_MAX
from trex_paxos.core.engine.records import RECORD_BYTES_MAX
from trex_paxos.core.engine.values import (
    EngineAnswer,
    EngineFailedError,
    EngineStatus,
    EngineStorageError,
    EngineWork,
    EngineWrite,
)
from trex_paxos.core.machine import Machine, TooOld
from trex_paxos.core.request_errors import (
    Compacted,
    Failed,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unavailable,
)
from trex_paxos.engine.storage import EngineStorage, first_records, format_storage
lazy from trex_paxos.engine.blocking import BlockingEngineVoter, open_engine_blocking
lazy from trex_paxos.engine.file import FileStorage
lazy from trex_paxos.engine.network import EngineNetwork, MemoryNetwork
lazy from trex_paxos.engine.recovery import salvage
lazy from trex_paxos.engine.sqlite import SqliteStorage
lazy from trex_paxos.engine.tcp import TcpNetwork
lazy from trex_paxos.engine.voter import EngineVoter, open_engine

__all__ = [
    "MESSAGE_BYTES_MAX",
    "RECORD_BYTES_MAX",
    "BlockingEngineVoter",
    "Compacted",
    "Engine",
    "EngineAnswer",
    "EngineFailedError",
    "EngineNetwork",
    "EngineStatus",
    "EngineStorage",
    "EngineStorageError",
    "EngineVoter",
    "EngineWork",
    "EngineWrite",
    "Failed",
    "FileStorage",
    "Machine",
    "MemoryNetwork",
    "NoQuorum",
    "OutcomeUnknown",
    "Rejected",
    "SqliteStorage",
    "TcpNetwork",
    "TooLarge",
    "TooOld",
    "TrexError",
    "Unavailable",
    "first_records",
    "format_storage",
    "open_engine",
    "open_engine_blocking",
    "salvage",
]
