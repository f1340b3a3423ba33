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
from trex_paxos.core.engine.engine import check_slot
from trex_paxos.core.engine.log import parts_of
from trex_paxos.core.engine.records import initial_records
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.core.replica import Capture
from trex_paxos.core.seed import AFTER_SLOT_MAX, first_slot_after
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import MAGIC, NOT_FORMED, SnapshotError, decode_snapshot
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import CHAIN_BYTES

_T = TypeVar("_T")


class EngineStorage(Protocol):
    """The interface of a voter's storage: a durable list of byte strings, called records.

    Use :class:`FileStorage` or :class:`SqliteStorage`, or write your own class and test it with
    ``trex_paxos.testing.check_storage``. A storage must serve only one engine at a time.

    The methods may block, because :func:`open_engine` calls them in a separate thread, one at a
    time. If a method raises an exception, the voter stops.

    If your storage holds a lock that it can lose, also give it a method ``check_lock()`` that
    raises once the lock is lost. :func:`open_engine` calls it every 50 ticks, which is about a
    second by default, because an idle voter writes nothing, and so would not notice.
    """

    def load(self) -> Iterable[bytes]:
        """Return all records, unchanged and in order."""

    def append(self, records: Sequence[bytes]) -> None:
        """Add ``records`` at the end, and return only once they are durable.

        A crash before then may lose all of them, or some from the end, but must never leave part of
        a record.
        """

    def replace(self, records: Sequence[bytes]) -> None:
        """Replace all stored records with ``records``, and return only once that is durable.

        A crash before then must leave either all the old records or all the new ones.
        """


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
    after_slot: int = 0,
) -> list[bytes]:
    """Return the records that a new voter's storage starts with.

    Store them only once, when you install the voter. :func:`format_storage` does that for an
    :class:`EngineStorage`, and describes the arguments. Use this function if you drive an
    :class:`Engine` yourself.
    """
    given: object = cluster_id
    if not isinstance(given, UUID):
        raise TypeError(f"cluster_id must be a uuid.UUID, not {type(given).__name__}")
    incarnation = secrets.randbits(63) | 1
    me = Identity(cluster_id.bytes, voter, incarnation)
    if joining and state is not None:
        raise ValueError("A joining voter copies the state from the cluster. Leave out `state`")
    check_slot("after_slot", after_slot)
    if after_slot > AFTER_SLOT_MAX:
        raise ValueError(f"after_slot must be at most {AFTER_SLOT_MAX}, not {after_slot}")
    if after_slot and state is None:
        raise ValueError("after_slot is for a cluster that starts from a saved state. Pass `state`")
    parts = () if state is None else tuple(parts_of(_first_state(me.cluster_id, state, after_slot)))
    return initial_records(me, voters, is_joining=bool(joining), parts=parts)


def _first_state(cluster_id: bytes, state: object, after_slot: int) -> Capture:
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
    slot = first_slot_after(max(last_slot, after_slot))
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
    after_slot: int = 0,
) -> None:
    """Prepare empty storage for a new voter. Call this once, when you install the voter.

    Never format automatically at startup: an empty disk may mean that a voter has lost its record
    of how it voted. For example:

        cluster_id = uuid.uuid4()  # create it once, and use it for every voter
        with FileStorage("voter-1") as storage:
            format_storage(storage, cluster_id, voter=1, voters=[1, 2, 3])

    - ``voter``: this voter's id.
    - ``voters``: the ids of the cluster's voters. All initial voters must pass the same ids.
    - ``joining``: set this for a voter that you add later, or that replaces a lost disk. It copies
      the log from ``voters``, and votes only after ``change_voters`` has added it.
    - ``state``: the data that a new cluster starts with. This is a backup from ``save_state`` or
      :func:`salvage`, or else bytes that your machine's ``restore`` accepts. Pass the same bytes to
      all initial voters, with a new ``cluster_id``. The new cluster's slots start far above those
      of the backup, so fencing tokens keep increasing.
    - ``after_slot``: with ``state``, also start above this slot. If the backup has been restored
      before, pass the highest slot that the earlier cluster reached, so that no fencing token is
      issued twice. All initial voters must pass the same number.

    Raises :class:`EngineStorageError` if the storage is not empty.
    """
    records = first_records(
        cluster_id, voter=voter, voters=voters, joining=joining, state=state, after_slot=after_slot
    )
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
