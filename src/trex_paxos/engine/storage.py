"""The interface that an engine's storage must implement, and the formatting of a new voter's
storage."""

from __future__ import annotations

import hashlib
import inspect
import secrets
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol, TypeVar
from uuid import UUID

from trex_paxos.core.chain import chain_start
from trex_paxos.core.engine.log import parts_of
from trex_paxos.core.engine.records import initial_records
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.core.replica import Capture
from trex_paxos.core.seed import first_slot_after
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import MAGIC, NOT_FORMED, SnapshotError, decode_snapshot
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import CHAIN_BYTES

_T = TypeVar("_T")


class EngineStorage(Protocol):
    """A durable list of byte strings, which serves one engine at a time.

    The methods may block: :func:`open_engine` calls them in a thread of its own, one at a time. A
    method that raises ends the voter. ``trex_paxos.testing.check_storage`` tests a storage.

    A storage whose lock can end by itself also has ``check_lock()``, which raises once it has.
    :func:`open_engine` calls that every second, since an idle voter writes nothing.
    """

    def load(self) -> Iterable[bytes]:
        """Return all records, unchanged and in order."""

    def append(self, records: Sequence[bytes]) -> None:
        """Add ``records`` at the end, and return when they are durable. A crash before that may
        lose the last of them, or all, but never a part of a record."""

    def replace(self, records: Sequence[bytes]) -> None:
        """Replace all records, and return when that is durable. A crash before that leaves either
        all the old records or all the new ones."""


class ShortenedError(EngineStorageError):
    """A storage has noticed that its newest writes are gone. ``records`` are those that are left,
    which only ``salvage`` may use."""

    records: list[bytes]


def first_records(
    cluster_id: UUID,
    *,
    voter: int,
    voters: Iterable[int],
    joining: bool = False,
    state: bytes | None = None,
) -> list[bytes]:
    """The records of the new voter ``voter``. Store them once, at the installation.

    ``cluster_id`` is made once for each cluster, by ``uuid.uuid4()``. All founders name the same
    ``voters``. A later voter, or the replacement of a lost disk, needs ``joining=True``. It copies
    the log from ``voters``, and votes only once ``change_voters`` has added it.

    To found a cluster with data, give all founders the same ``state``, and a new ``cluster_id``.
    That is a saved state, from ``save_state`` or :func:`salvage`, or else the bytes that the
    machine's ``restore`` takes. The slots of the new cluster start far above the saved ones, so
    fencing tokens keep increasing.
    """
    given: object = cluster_id
    if not isinstance(given, UUID):
        raise TypeError(f"cluster_id must be a uuid.UUID, not {type(given).__name__}")
    incarnation = secrets.randbits(63) | 1
    me = Identity(cluster_id.bytes, voter, incarnation)
    if joining and state is not None:
        raise ValueError("A joining voter copies the state from the cluster. Leave out `state`")
    parts = () if state is None else tuple(parts_of(_first_state(me.cluster_id, state)))
    return initial_records(me, voters, is_joining=bool(joining), parts=parts)


def _first_state(cluster_id: bytes, state: object) -> Capture:
    """The first snapshot of a cluster that is founded from ``state``."""
    if not isinstance(state, bytes | bytearray | memoryview):
        raise TypeError(f"state must be bytes, not {type(state).__name__}")
    data, last_slot = bytes(state), 0
    if not data:
        raise ValueError(
            "The state is empty, which may mean that a backup failed. To start with no data, omit "
            "`state`"
        )
    if data.startswith(MAGIC):
        try:
            saved = decode_snapshot(data)
        except SnapshotError as error:
            raise ValueError(f"The saved state is damaged ({error}). Use another backup") from None
        if saved.chain == chain_start(cluster_id):
            raise ValueError(
                "The state was saved by a cluster with this same id. Create a new cluster_id, so "
                "that no old voter can take part in the new cluster"
            )
        data, last_slot = saved.machine, saved.slot
    slot = first_slot_after(last_slot)
    # E9: founders promise only to a candidate with the same chain.
    chain = hashlib.blake2b(data, key=b"%b%d" % (cluster_id, slot), digest_size=CHAIN_BYTES)
    return Capture(slot, chain.digest(), NOT_FORMED, NO_SESSIONS, [data], None)


def format_storage(
    storage: EngineStorage,
    cluster_id: UUID,
    *,
    voter: int,
    voters: Iterable[int],
    joining: bool = False,
    state: bytes | None = None,
) -> None:
    """Store the :func:`first_records` of a new voter. Raises :class:`EngineStorageError` if
    ``storage`` is not empty."""
    records = first_records(cluster_id, voter=voter, voters=voters, joining=joining, state=state)
    if list(require_blocking(storage.load())):
        raise EngineStorageError(
            "The storage is not empty, so it was not formatted: a voter must never forget its "
            "votes. Start the engine with this storage, or format another one"
        )
    write_to(storage, records, replaces=True)


def write_to(storage: EngineStorage, records: list[bytes], *, replaces: bool) -> None:
    """Make ``records`` durable."""
    write: Callable[[list[bytes]], object] = storage.replace if replaces else storage.append
    if (result := write(records)) is None:
        return
    if inspect.isgenerator(require_blocking(result)) or inspect.isasyncgen(result):
        raise TypeError("A method of the storage is a generator, so it has written nothing")


def require_blocking(result: _T) -> _T:
    """The ``result`` of a storage's method. Raises ``TypeError`` for a coroutine or a future,
    whose records would count as durable too early."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or hasattr(result, "add_done_callback"):
        raise TypeError(
            f"A method of the storage has returned a {type(result).__name__}. It must be a plain "
            "function that blocks until its work is done"
        )
    return result
