"""The format of the records in an engine's storage, and their validation at startup (guarantee P2
in ``__init__``).

Each record is a frame (see ``wire.frames``) whose ``channel`` field is ENGINE_STORAGE. The frame's
header identifies the cluster, the voter, the incarnation and the boot number. An engine either
appends records or replaces all of them. The header's ``salt`` field counts the replacements during
that boot, and its ``counter`` field is the record's position in the list. The records contain, in
this order:

1. One :class:`Head`, which says how the storage was formatted and how many parts the snapshot has.
2. The parts of a snapshot (``core.snapshot``). There are none if the storage has never been started
   and was formatted without an initial state.
3. Arrays of the Paxos algorithm's journal records, with checksums of the commands' results (see
   ``results``). They may begin with the last few slots that the snapshot already covers (see
   ``log.Log``). If a :class:`Halt` is among them, the engine refuses to start again.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from trex_paxos.core.engine.marks import NO_MARKS, Marks
from trex_paxos.core.engine.messages import MESSAGE_BYTES_MAX, Position
from trex_paxos.core.engine.results import CheckedFixed, CheckedLearned
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.core.paxos.state import AcceptRecord, InstallRecord, PromiseRecord, Record
from trex_paxos.core.wire.frames import (
    Channel,
    Frame,
    FrameError,
    Identity,
    cluster_of,
    decoded,
    encode_body,
    frame,
    unframe,
)
from trex_paxos.core.wire.messages import VOTER_ID_MAX, VOTERS_MAX

RECORD_BYTES_MAX: Final = MESSAGE_BYTES_MAX
"""The size of the largest record that an engine writes: 1 MiB + 64 KiB."""
REPLACE_IT: Final = (
    "To replace this voter's storage, format an empty one with joining=True, start it, and call "
    "change_voters(add=[ID]) with the voter's id. That needs a majority of the voters. Without a "
    "majority, create a new cluster from salvage() or a backup"
)


class Founding(msgspec.Struct, frozen=True, array_like=True):
    """How a storage was formatted: for a cluster of ``voters``, which it founds or joins."""

    voters: tuple[int, ...]
    is_joining: bool


class Head(msgspec.Struct, frozen=True, array_like=True):
    """The first record of a replacement, which has ``records`` records in all. The next ``parts``
    records are a snapshot."""

    founding: Founding
    parts: int
    records: int


class MarkedHead(Head, frozen=True):
    """The head after a divergence (P12)."""

    marks: Marks = NO_MARKS


class Halt(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """The last record of an engine that the algorithm has stopped permanently (P7)."""

    reason: str


class Stored(msgspec.Struct, frozen=True):
    """The checked content of a storage, which ``writer`` has written."""

    writer: Identity
    founding: Founding
    snapshot: tuple[bytes, ...]
    records: list[Record]
    position: Position
    halted: str
    """Why the storage must never start again, or ""."""
    marks: Marks


_head: Final = msgspec.msgpack.Decoder(MarkedHead)
_batch: Final = msgspec.msgpack.Decoder(
    tuple[PromiseRecord | AcceptRecord | CheckedFixed | CheckedLearned | InstallRecord | Halt, ...]
)


def voter_ids(ids: Iterable[int]) -> tuple[int, ...]:
    """A caller's ``ids``, sorted. Raises ``ValueError`` unless they are distinct ids of voters."""
    if not isinstance(ids, Iterable):
        raise TypeError(f"Pass the voters' ids as a list, such as [4], not as {ids!r}")
    given = tuple(ids)
    for each in given:
        if type(each) is not int or not 0 < each <= VOTER_ID_MAX:
            raise ValueError(f"A voter's id must be an int from 1 to {VOTER_ID_MAX}, not {each!r}")
    if len(set(given)) < len(given):
        raise ValueError(f"Each voter may be listed only once, but the list is {given}")
    return tuple(sorted(given))


def initial_records(
    me: Identity, voters: Iterable[int], *, is_joining: bool, parts: Sequence[bytes] = ()
) -> list[bytes]:
    """The records of a new storage, with the ``parts`` of its first snapshot if there is one.
    Raises ``ValueError`` if the ids do not fit."""
    ids = voter_ids(voters)
    (voter,) = voter_ids([me.sender])
    if not 0 < len(ids) <= VOTERS_MAX:
        raise ValueError(f"A cluster has 1 to {VOTERS_MAX} voters, not {len(ids)}")
    if is_joining and ids == (voter,):
        raise ValueError("A joining voter copies the log from other voters. List them in `voters`")
    if not is_joining and voter not in ids:
        raise ValueError(
            f"Voter {voter} is not among {ids}. To add a voter to an existing cluster, pass "
            "joining=True"
        )
    founding = Founding(tuple(sorted({*ids, voter})), is_joining)
    return framed(me, 0, 0, replacement(founding, parts, ()))


def replacement(
    founding: Founding, parts: Sequence[bytes], rest: Sequence[bytes], marks: Marks = NO_MARKS
) -> list[bytes]:
    """The bodies that replace all records: a head, the snapshot's ``parts`` and the ``rest``."""
    fields = founding, len(parts), 1 + len(parts) + len(rest)
    head = Head(*fields) if marks == NO_MARKS else MarkedHead(*fields, marks)
    return [encode_body(head), *parts, *rest]


def framed(me: Identity, generation: int, first: int, bodies: Iterable[bytes]) -> list[bytes]:
    """``bodies`` as the records from position ``first``, after replacement ``generation``."""
    return [
        frame(me, Channel.ENGINE_STORAGE, body, salt=generation, counter=position)
        for position, body in enumerate(bodies, first)
    ]


def refusal(what: str) -> EngineStorageError:
    """The error for records with which a voter could contradict its earlier votes."""
    return EngineStorageError(
        f"The stored records are refused: {what}. A storage must return all its records, "
        f"unchanged and in order. {REPLACE_IT}"
    )


def read_records(records: Sequence[bytes]) -> Stored:
    """Check and decode all records of a storage. Raises :class:`EngineStorageError`."""
    if not records:
        raise EngineStorageError(
            "The storage has no records. An engine never starts from an empty storage, because the "
            "voter may have voted before. For a new cluster, store first_records(...), or call "
            f"format_storage. {REPLACE_IT}"
        )
    frames = [_unframed(position, data) for position, data in enumerate(records)]
    cluster_id, first = cluster_of(records[0]), frames[0]
    for position, each in enumerate(frames):
        if cluster_of(records[position]) != cluster_id or _origin(each) != _origin(first):
            raise refusal(
                f"record {position} does not belong with record 0. It comes from another cluster, "
                "voter or run, or a replace has left old records behind"
            )
    _check_order([each.counter for each in frames])
    try:
        head = decoded(_head, first.body)
        batches = [decoded(_batch, each.body) for each in frames[1 + head.parts :]]
    except FrameError:
        raise _too_new("A record") from None
    if len(frames) < head.records:
        raise refusal(f"a replacement is incomplete, with {len(frames)} of {head.records} records")
    contents = [record for batch in batches for record in batch]
    return Stored(
        Identity(cluster_id, first.sender, first.incarnation, first.boot),
        head.founding,
        tuple(each.body for each in frames[1 : 1 + head.parts]),
        [record for record in contents if not isinstance(record, Halt)],
        (first.boot, first.salt, len(frames)),
        next((record.reason for record in contents if isinstance(record, Halt)), ""),
        head.marks,
    )


def count_readable(records: Sequence[bytes]) -> int:
    """The number of records before the first that is damaged, foreign or out of order."""
    origins = set()
    for position, data in enumerate(records):
        try:
            record = _unframed(position, data)
        except EngineStorageError:
            return position
        origins.add((cluster_of(data), _origin(record)))
        if record.counter != position or len(origins) > 1:
            return position
    return len(records)


def check_may_start(stored: Stored, voter: int | None) -> None:
    """Raise :class:`EngineStorageError` if the storage has halted, or is not that of ``voter``."""
    if voter is not None and voter != stored.writer.sender:
        raise EngineStorageError(
            f"This is the storage of voter {stored.writer.sender}, not of voter {voter}. Check the "
            "path and the id. Never copy a storage: each voter needs its own"
        )
    if stored.halted:
        raise EngineStorageError(
            f"This storage must never start again: {stored.halted}. {REPLACE_IT}"
        )


def _unframed(position: int, data: bytes) -> Frame:
    try:
        return unframe(data, cluster_of(data), Channel.ENGINE_STORAGE)
    except FrameError as error:
        if error.reason == "version":
            raise _too_new(f"Record {position}") from None
        raise refusal(f"record {position} is damaged ({error.reason})") from None


def _too_new(which: str) -> EngineStorageError:
    return EngineStorageError(
        f"{which} has an unknown version. If a newer TRex has written it, install that version. "
        f"Otherwise the record is damaged. {REPLACE_IT}"
    )


def _origin(record: Frame) -> tuple[int, int, int, int]:
    return record.sender, record.incarnation, record.boot, record.salt


def _check_order(positions: list[int]) -> None:
    for expected, found in enumerate(positions):
        if found == expected:
            continue
        if found < expected:
            raise refusal(f"record {found} is repeated")
        if expected in positions:
            raise refusal(f"they are in the wrong order, with record {found} before {expected}")
        raise refusal(f"there is a gap, because record {expected} is missing")
