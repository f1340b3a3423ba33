"""The values and errors that an engine gives to its caller."""

from __future__ import annotations

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.request_errors import TrexError


class EngineStorageError(BaseTrexError):
    """An engine's storage cannot be used, because it is empty, corrupt or in use, or because you
    tried to format it and it is not empty. Nothing was changed."""


class EngineFailedError(BaseTrexError):
    """An engine has stopped after a fatal error. Commands that were not answered may or may not be
    applied. Discard the engine, and start a new one from its storage."""


class EngineAnswer(msgspec.Struct, frozen=True):
    """The answer to the request with the number ``request``. Each request is answered once.

    If ``error`` is None, ``result`` is what the machine returned. Otherwise, ``error.ran`` says
    whether the command ran, and is None if that is unknown.
    """

    request: int
    result: bytes = b""
    error: TrexError | None = None


class EngineWrite(msgspec.Struct, frozen=True):
    """A write that you must make to the engine's storage.

    Append ``records``, or, if ``replaces`` is true, atomically replace all stored records with
    them. Once the write is durable, call ``engine.stored(number)``.
    """

    number: int
    records: list[bytes]
    replaces: bool


class EngineWork(msgspec.Struct, frozen=True):
    """The work that :meth:`Engine.take_work` hands to you. Do it in any order, or concurrently.

    - ``messages``: pairs of a voter's id and the bytes to send to that voter.
    - ``answers``: the answers to your requests.
    - ``writes``: the writes to make to the storage.
    """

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
    """False if this engine has not been added as a voter yet, or has been removed or replaced."""
    leader: int | None
    """The voter that probably leads."""
    why_no_leader: str
    """Why this engine knows no leader, and what to do; "" if it knows one."""
    elections: int
    """How many successful elections this engine has seen since it started."""
    silent: tuple[int, ...]
    """The voters from which no message has come for 150 ticks."""
    applied: int
    """The newest slot of the log that the local machine has applied."""
    waiting: int
    """The number of requests without an answer."""
    differs_from: tuple[int, ...]
    """The voters whose machines gave different results from this one. Either ``apply`` is not
    deterministic, or a snapshot loses part of the state. A voter stays listed, even across
    restarts, until its state is found to be equal. Any copy of that voter's state differs too."""
    snapshot_error: str
    """What the machine's last ``snapshot`` raised, or "". The storage grows until one succeeds."""
    dropped: dict[str, int]
    """The number of damaged or foreign messages, by reason."""
    warnings: tuple[str, ...] = ()
    """Problems that do not stop a voter, but need an operator's attention. Each says what to do."""
