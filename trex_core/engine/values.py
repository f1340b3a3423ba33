"""The values and errors that an engine gives to its caller."""

from __future__ import annotations

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.request_errors import TrexError


class EngineStorageError(BaseTrexError):
    """An engine's storage cannot be used: it is empty, damaged or in use, or it was to be formatted
    and is not empty. Nothing was changed."""


class EngineFailedError(BaseTrexError):
    """An engine has stopped after a fatal error. Commands without an answer may be applied or not.
    Discard the engine, and start a new one from the storage."""


class EngineAnswer(msgspec.Struct, frozen=True):
    """The one answer to ``request``. If ``error`` is None, ``result`` is what the machine has
    returned. Otherwise ``error.ran`` says whether the command ran (None: it may have)."""

    request: int
    result: bytes = b""
    error: TrexError | None = None


class EngineWrite(msgspec.Struct, frozen=True):
    """``records`` to append to the storage. With ``replaces``, they replace all stored records in
    one atomic step. Once they are durable, call ``stored(number)``."""

    number: int
    records: list[bytes]
    replaces: bool


class EngineWork(msgspec.Struct, frozen=True):
    """What an engine's caller must do. The three lists may be done at once, in any order.
    ``messages`` are pairs of a voter's id and the bytes to send to that voter."""

    messages: list[tuple[int, bytes]]
    answers: list[EngineAnswer]
    writes: list[EngineWrite]


class EngineStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One engine's view of itself and its cluster."""

    voter: int
    """This engine's id."""
    voters: tuple[int, ...]
    """The ids of the cluster's voters, as far as this engine knows."""
    is_voting: bool
    """False if this engine's storage was not added yet, or was removed or replaced."""
    leader: int | None
    """The voter that probably leads."""
    why_no_leader: str
    """Why this engine knows no leader, and what to do; "" if it knows one."""
    elections: int
    """How many won elections this engine has seen since its start."""
    silent: tuple[int, ...]
    """The voters from which no message has come for 150 ticks."""
    applied: int
    """The newest slot of the log that the local machine has applied."""
    waiting: int
    """The number of requests without an answer."""
    differs_from: tuple[int, ...]
    """The voters whose machines gave other results: ``apply`` is not deterministic, or a snapshot
    loses a part of the state. A voter stays here until its state is found equal, also through
    restarts. A copy of its state differs too."""
    snapshot_error: str
    """What the machine's last ``snapshot`` raised, or "". The storage grows until one succeeds."""
    dropped: dict[str, int]
    """The number of damaged or foreign messages, by reason."""
    warnings: tuple[str, ...] = ()
    """Mistakes that stop no voter but need a person, each with what to do."""
