"""Defines the format of the journal's files, and how recovery tells an interrupted write, which is
harmless, from corruption. This module does no I/O.

Format
======
A journal is a directory that contains a file ``lock``, and consecutively numbered *segment* files
named ``<10 digits>.journal``. A segment is *prepared* before its first use by filling it with
zeros, so that a sync has to write only data and no file metadata. A segment is never reused.

A segment holds a sequence of frames (:mod:`trex_core.wire.frames`) with no padding between them,
followed by zeros. In each frame, the channel is JOURNAL, the salt is the segment's number, and the
counter is the frame's offset in the segment. The sender, incarnation and boot number are the
voter's. A frame's body is::

    offset size field
    0      4    length of the body with all bits inverted: the length is known to be right
                before the checksum is looked at
    4      ..   MessagePack of one entry
    last   1    0xff: the last sector of a frame is never all zero

An entry is one of

- :class:`SegmentHeader`, only as the first entry of each segment. It records the voter's state from
  *before* the batch that follows: the promise, the newest committed slot (``fixed``), the chain,
  and the content of the cluster's first slot (``genesis``). It also records the highest slot in any
  earlier segment, the end of the previous segment, and the size to which this file was filled. Each
  header repeats what is still valid, so deleting an old segment loses no promise.
- :class:`Batch`, which holds records, and the offset up to which this segment was synced before the
  batch was written (all earlier segments were fully synced). One write consists of one or more
  Batch frames, preceded by the header if the write opens a segment, and followed by one
  ``fdatasync``.
- :class:`Stop`, which means that the voter shut down cleanly. Nothing follows in this segment.

Reading
=======
Only the last write can be unfinished, since each write waits for the previous write's sync. So at
the first unreadable frame, at offset o of segment n, the reader decides:

1. Everything from o on is zero, or the file ends at o: this is the end of the journal.
2. n is not the last segment, or a readable frame after o has a synced offset above o, or a Stop
   precedes o: synced data was lost. The journal is refused.
3. The frame is cut off by the end of the file, or one of the frame's 512-byte sectors is still
   zero: this is a torn write. The frame was never synced, so no vote depends on it (etcd's rule).
   The torn write is discarded and reported.
4. Anything else is damage. The journal is refused.

Missing or short files are damage too. The zeros, name and size of a segment are durable before its
first use, and at startup a segment is truncated only after the next one's header is durable. So the
last segment must have the size that its header states, and only a batch that extends beyond that
size can be cut off by the end of the file. If the file is shorter, then either its end or all later
segments have been lost. Likewise, a prepared segment proves that the previous segment must exist
and have a header.

At startup, the voter skips the oldest segments if they hold no slot beyond its snapshot. They are
kept only for catch-up, which checks what it reads. The voter reads their headers to see who wrote
them, and ignores any damage in them.

Some damage cannot be detected. In the very last write, two kinds look like a torn write: a sector
that was turned to zeros, and any damage to a frame whose values contain an aligned sector of zeros.
And if the last segment is zero from the start of some entry on, or is missing together with the
prepared segment that follows, the journal seems to end there.
"""

from __future__ import annotations

import errno
import os
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    FixedRecord,
    InstallRecord,
    LearnedRecord,
    PromiseRecord,
    Record,
    State,
)
from trex_paxos.core.wire.frames import (
    HEADER_BYTES,
    Channel,
    Frame,
    FrameError,
    Identity,
    body_bytes,
    frame,
    unframe,
)
from trex_paxos.core.wire.messages import TCP_BODY_BYTES_MAX, Ballot, Genesis
from trex_paxos.runtime.system.durable import SECTOR_BYTES, has_zero_sector

SEGMENT_SUFFIX: Final = ".journal"
HEAD_BYTES: Final = 8 * SECTOR_BYTES
"""A segment's header lies within this many bytes."""

_GUARD_BYTES: Final = 4
_END: Final = b"\xff"
_OVERHEAD_BYTES: Final = _GUARD_BYTES + len(_END)
_LENGTH_AT: Final = 56  # offset of the length in a frame's header: the table in wire
_SAME_BYTES: Final = 20  # magic, version, channel and cluster id: the same in all our frames
_ALL_ONES: Final = 0xFFFFFFFF
REPLACE: Final = (
    "move the voter's directory aside (and its journal_directory, if it has one), and then follow "
    "docs/operations.md"
)
KEEP: Final = (
    "Do not repair, delete or format these files. Leave this voter stopped: the cluster works "
    f"without it while a majority of its voters runs. To replace it in that case, {REPLACE}."
)

assert HEADER_BYTES + _OVERHEAD_BYTES < SECTOR_BYTES, "a frame's header spans two sectors at most"


class JournalError(BaseTrexError):
    """The journal cannot be used. The message names the file and the position, and what to do.

    ``path`` is the file or directory. ``offset`` is the byte position, or None for the whole file.
    """

    def __init__(self, path: str | Path, why: str, offset: int | None = None) -> None:
        where = str(path) if offset is None else f"{path} at byte {offset}"
        super().__init__(f"{where}: {why}")
        self.path = Path(path)
        self.offset = offset
        self._why = why

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.path, self._why, self.offset), vars(self)


# --- entries --------------------------------------------------------------------------------


class SegmentHeader(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The first entry of a segment. ``last_slot`` is the highest slot in any record of an earlier
    segment. ``previous_end`` is the end offset of the previous segment. ``size_bytes`` is the size
    to which this file was filled before first use (0: not filled).
    """

    promised: Ballot
    fixed: int
    chain: bytes
    genesis: Genesis | None
    last_slot: int
    previous_end: int
    size_bytes: int = 0


class Batch(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Records, and the offset below which the segment was synced before they were written."""

    synced: int
    records: tuple[Record, ...]


class Stop(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The record of a clean shutdown. Everything below the offset ``synced`` was synced."""

    synced: int


Entry: TypeAlias = SegmentHeader | Batch | Stop

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Entry)


def segment_name(number: int) -> str:
    """File name of a segment."""
    return f"{number:010d}{SEGMENT_SUFFIX}"


def segment_numbers(names: Sequence[str]) -> list[int]:
    """The numbers of the segments among file names, ascending."""
    return sorted(
        int(name[:10])
        for name in names
        if len(name) == 10 + len(SEGMENT_SUFFIX)
        and name.endswith(SEGMENT_SUFFIX)
        and name[:10].isdecimal()
    )


# --- encoding -------------------------------------------------------------------------------


class Tail(msgspec.Struct, frozen=True):
    """The position of the next batch: ``offset`` in segment ``number``. ``last_slot`` is the
    highest slot in the journal. ``fresh`` means that the segment holds only the header.
    """

    number: int
    offset: int
    last_slot: int
    fresh: bool = True


class Write(msgspec.Struct, frozen=True):
    """One write: ``data`` at ``offset`` of segment ``number``. Offset 0 opens that segment."""

    number: int
    offset: int
    data: bytes


def highest_slot(records: Sequence[Record], highest: int = 0) -> int:
    """The highest slot in ``records``, or ``highest`` if that is higher."""
    for record in records:
        if type(record) is AcceptRecord or type(record) is LearnedRecord:
            slot = record.first + len(record.values) - 1
        elif type(record) is FixedRecord:
            slot = record.last
        elif type(record) is InstallRecord:
            slot = record.slot
        else:
            continue
        if slot > highest:  # noqa: PLR1730 - max() takes ten times as long
            highest = slot
    return highest


def encode_entry(identity: Identity, number: int, offset: int, entry: Entry) -> bytes:
    """The frame of one entry at ``offset`` of segment ``number``."""
    data = _encoder.encode(entry)
    guard = (len(data) + _OVERHEAD_BYTES) ^ _ALL_ONES
    body = b"".join((guard.to_bytes(_GUARD_BYTES, "big"), data, _END))
    return frame(identity, Channel.JOURNAL, body, salt=number, counter=offset)


def encode_batch(
    identity: Identity, number: int, offset: int, synced: int, records: tuple[Record, ...]
) -> bytes:
    """Encode a batch for ``offset`` of segment ``number``, which is on disk up to ``synced``. The
    result is one frame, or several if a single frame would exceed TCP_BODY_BYTES_MAX. Raises
    ``ValueError`` if one record alone exceeds that limit.
    """
    data = encode_entry(identity, number, offset, Batch(synced, records))
    if len(data) - HEADER_BYTES <= TCP_BODY_BYTES_MAX:
        return data
    if len(records) == 1:
        raise ValueError(f"one record of {len(data)} bytes exceeds the limit of a frame")
    # Both halves carry the same `synced`, because they are one write. The second must not pass for
    # proof that the first was synced.
    half = len(records) // 2
    before = encode_batch(identity, number, offset, synced, records[:half])
    return before + encode_batch(identity, number, offset + len(before), synced, records[half:])


def open_segment(
    identity: Identity,
    number: int,
    state: State,
    last_slot: int,
    previous_end: int,
    size_bytes: int = 0,
) -> tuple[Write, Tail]:
    """The write that opens a segment with a header from ``state``, and the tail (the position of
    the next write) after that write. ``last_slot`` is the highest slot in earlier segments,
    ``previous_end`` the end offset of the previous segment, and ``size_bytes`` the size to which
    the new file was filled (0: not filled). All records of ``state`` must be synced.
    """
    header = SegmentHeader(
        state.promised, state.fixed, state.chain, state.genesis, last_slot, previous_end, size_bytes
    )
    data = encode_entry(identity, number, 0, header)
    return Write(number, 0, data), Tail(number, len(data), last_slot)


def place(
    identity: Identity, tail: Tail, records: tuple[Record, ...], before: State, segment_bytes: int
) -> tuple[Write, Tail]:
    """The single write that appends a batch at ``tail``, and the tail after that write.

    A batch that does not fit opens the next segment. The new header is built from ``before``, the
    state before these records. A batch that is larger than a segment makes that segment larger.
    """
    last_slot = highest_slot(records, tail.last_slot)
    data = encode_batch(identity, tail.number, tail.offset, tail.offset, records)
    end = tail.offset + len(data)
    # A batch that is too large for an empty segment would not fit into the next one either.
    if tail.fresh or end <= segment_bytes:
        return Write(tail.number, tail.offset, data), Tail(tail.number, end, last_slot, False)
    header, fresh = open_segment(
        identity, tail.number + 1, before, tail.last_slot, tail.offset, segment_bytes
    )
    # Encoded again, since a frame names its segment and offset. `synced` is 0, because the header
    # is part of this same write, and may be torn with it.
    data = encode_batch(identity, fresh.number, fresh.offset, 0, records)
    write = Write(fresh.number, 0, header.data + data)
    return write, Tail(fresh.number, len(write.data), last_slot, False)


# --- decoding and recovery ------------------------------------------------------------------


class UnreadableError(BaseTrexError):
    """No entry can be read at this offset. ``end_at`` is the frame's end, if the frame's length is
    certain.
    """

    def __init__(self, why: str, end_at: int | None = None) -> None:
        super().__init__(why)
        self.end_at = end_at


def read_header(data: bytes, number: int) -> tuple[Identity, SegmentHeader, int]:
    """Decode the start of a segment. Returns the writer's identity, the header and the header's end
    offset. Raises :class:`UnreadableError` if ``data`` does not start with an intact header of
    segment ``number``, or :class:`FrameError` for an unknown format version.
    """
    cluster_id = data[4:_SAME_BYTES]
    try:
        length = body_bytes(data[:HEADER_BYTES], cluster_id)
    except FrameError as error:
        # Only the checksum tells another version's file from a damaged version byte.
        if error.reason == "version" and unframed_version(data):
            raise
        raise UnreadableError(error.reason) from error
    end = HEADER_BYTES + length
    if not _is_length_certain(data, 0):
        raise UnreadableError("the frame's length fails its check")
    found, entry = _open(data, 0, end, cluster_id)
    # The checksum also holds for a file that was copied or renamed to another segment's name.
    if not isinstance(entry, SegmentHeader) or found.salt != number or found.counter != 0:
        raise UnreadableError("not the header of this segment")
    return Identity(cluster_id, found.sender, found.incarnation, found.boot), entry, end


def unframed_version(data: bytes) -> bool:
    """True if ``data`` starts with a journal frame of another format version and a valid
    checksum.
    """
    length = int.from_bytes(data[_LENGTH_AT : _LENGTH_AT + 4], "big")
    whole = data[: HEADER_BYTES + length]
    # The checksum is in bytes 60 to 63, which count as zeros while it is computed.
    crc = zlib.crc32(whole[64:], zlib.crc32(bytes(4), zlib.crc32(whole[:60])))
    return len(whole) == HEADER_BYTES + length and whole[60:64] == crc.to_bytes(4, "big")


def read_entry(
    data: bytes, at: int, number: int, identity: Identity, base: int = 0
) -> tuple[Entry, int]:
    """Decode the entry at ``data[at:]``, and return the entry and its end in ``data``. ``data``
    starts at byte ``base`` of segment ``number``, which ``identity`` wrote. Raises
    :class:`UnreadableError` if no intact entry of that writer is there.
    """
    # All of the header before the length is known in advance. So an intact frame that belongs to
    # another place, voter or boot is refused too.
    expected = frame(identity, Channel.JOURNAL, b"", salt=number, counter=base + at)
    if data[at : at + _LENGTH_AT] != expected[:_LENGTH_AT]:
        raise UnreadableError("not the header of a frame")
    # The length says where the frame ends, so it needs a check of its own before it is used.
    if not _is_length_certain(data, at):
        raise UnreadableError("the frame's length fails its check")
    end = at + HEADER_BYTES + int.from_bytes(data[at + _LENGTH_AT : at + _LENGTH_AT + 4], "big")
    _, entry = _open(data, at, end, identity.cluster_id)
    return entry, end


def _is_length_certain(data: bytes, at: int) -> bool:
    length = int.from_bytes(data[at + _LENGTH_AT : at + _LENGTH_AT + 4], "big")
    guard = data[at + HEADER_BYTES : at + HEADER_BYTES + _GUARD_BYTES]
    return guard == (length ^ _ALL_ONES).to_bytes(_GUARD_BYTES, "big")


def _open(data: bytes, at: int, end: int, cluster_id: bytes) -> tuple[Frame, Entry]:
    if end > len(data):
        raise UnreadableError("cut off by the end of the file", end)
    try:
        found = unframe(data[at:end], cluster_id, Channel.JOURNAL)
        return found, _decoder.decode(memoryview(found.body)[_GUARD_BYTES:-1])
    except FrameError as error:
        raise UnreadableError(f"bad {error.reason}", end) from error
    except (ValueError, RecursionError, OverflowError) as error:
        raise UnreadableError(f"bad body ({error})", end) from error


def _is_zero(data: bytes, start: int, end: int) -> bool:
    part = data[start:end]
    return part == bytes(len(part))


def _is_torn(data: bytes, at: int, end: int | None) -> bool:
    """True if the frame at ``at`` is cut off by the end of the file or has a sector that is still
    zero. ``end`` is the frame's end, or None if the frame's header cannot be trusted.
    """
    # A damaged length could reach into the zeros after the last entry, and make damage look like a
    # torn write. So only the bytes that every frame has are examined.
    if end is None:
        end = at + HEADER_BYTES + _OVERHEAD_BYTES
    if end > len(data):
        return at > 0  # a segment's header always fits: the file was filled before
    return has_zero_sector(data, at, end)


def _proof_of_sync(data: bytes, at: int, number: int, cluster_id: bytes) -> int | None:
    """The offset of a readable frame after ``at`` which proves that ``at`` was synced; None if
    there is no such frame. Any boot number is accepted, because the segment header that holds the
    boot number may be the damaged part.
    """
    # The damaged frame's length cannot lead to the next frame, so search for a frame's first bytes.
    same = frame(Identity(cluster_id), Channel.JOURNAL, b"")[:_SAME_BYTES]
    found = data.find(same, at + 1)
    while found >= 0:
        length = int.from_bytes(data[found + _LENGTH_AT : found + _LENGTH_AT + 4], "big")
        try:
            held, entry = _open(data, found, found + HEADER_BYTES + length, cluster_id)
        except UnreadableError:
            pass
        else:
            # A user's value may hold a copy of a frame, so a frame counts only at its own place.
            # And a later frame of the same write proves nothing: sectors are stored in any order.
            here = held.salt == number and held.counter == found
            if here and isinstance(entry, Batch | Stop) and entry.synced > at:
                return found
        found = data.find(same, found + 1)
    return None


class Segment(msgspec.Struct, frozen=True):
    """A segment as found on disk: the writer's identity, the header, the end of the last entry, the
    file size, the highest slot in this or an earlier segment, and whether the last entry is a Stop.
    """

    number: int
    identity: Identity
    header: SegmentHeader
    end: int
    size_bytes: int
    last_slot: int
    stopped: bool


class Cut(msgspec.Struct, frozen=True):
    """A torn write to discard: ``size_bytes`` at ``offset`` of segment ``number``. Offset 0 means
    the whole segment, which had no header yet."""

    number: int
    offset: int
    size_bytes: int


class Survey(msgspec.Struct, frozen=True):
    """The result of reading a journal: the segments, the torn write to discard (None: none), and
    the number of the segment that was prepared but not used (0: none). ``skipped`` has the older
    segments that a snapshot replaces: the number of each, and a slot that no earlier one exceeds.
    """

    segments: tuple[Segment, ...]
    cut: Cut | None
    unused: int
    skipped: tuple[tuple[int, int], ...] = ()

    @property
    def identity(self) -> Identity:
        """Cluster, voter, incarnation, and the newest boot number."""
        return self.segments[-1].identity

    @property
    def last(self) -> Segment:
        """The newest segment that was used."""
        return self.segments[-1]


def entries(
    number: int, data: bytes, cluster_id: bytes, is_last: bool, path: str | Path = ""
) -> Iterator[tuple[int, Entry, Identity, int]]:
    """Yield the entries of a segment as (offset, entry, writer, end). Raises :class:`JournalError`
    for damage, and :class:`UnreadableError` for a torn write, which only the journal's last segment
    (``is_last``) may have.
    """
    path = path or segment_name(number)
    try:
        identity, header, at = read_header(data, number)
    except FrameError as error:
        raise JournalError(
            path, "written by another version of TRex. Use that version, or a newer one", 0
        ) from error
    except UnreadableError as error:
        _require_torn(data, 0, number, cluster_id, error, is_last, False, path)
        raise
    yield 0, header, identity, at
    stopped = False
    # A frame never begins with zero, so the first byte saves a scan for each entry. But only zeros
    # up to the file's end are the end: data after a gap is a torn write, or damage.
    while at < len(data) and (data[at] or not _is_zero(data, at, len(data))):
        try:
            entry, end = read_entry(data, at, number, identity)
        except UnreadableError as error:
            _require_torn(data, at, number, cluster_id, error, is_last, stopped, path)
            raise
        # The frame is intact, so no crash explains it, and a voter never writes such an entry.
        if stopped or isinstance(entry, SegmentHeader) or entry.synced > at:
            raise JournalError(path, f"this entry is not valid at this position. {KEEP}", at)
        stopped = isinstance(entry, Stop)
        yield at, entry, identity, end
        at = end


def _require_torn(
    data: bytes,
    at: int,
    number: int,
    cluster_id: bytes,
    error: UnreadableError,
    is_last: bool,
    stopped: bool,
    path: str | Path,
) -> None:
    """Return if the unreadable frame at ``at`` is a torn write; raise :class:`JournalError` if not.
    A write can be torn only in the last segment (``is_last``), and not after the record of a clean
    stop (``stopped``).
    """
    if not is_last:
        raise JournalError(path, f"damaged ({error}), and later segments exist. {KEEP}", at)
    if stopped:
        raise JournalError(path, f"there is data after the record of a clean shutdown. {KEEP}", at)
    proof = _proof_of_sync(data, at, number, cluster_id)
    if proof is not None:
        raise JournalError(
            path, f"damaged ({error}); the entry at byte {proof} proves it was synced. {KEEP}", at
        )
    if not _is_torn(data, at, error.end_at):
        raise JournalError(path, f"damaged ({error}): not a torn write. {KEEP}", at)


def survey(
    numbers: Sequence[int],
    read: Callable[[int], bytes],
    cluster_id: bytes,
    voter: int,
    directory: str | Path = "journal",
    *,
    snapshot_slot: int = 0,
    read_head: Callable[[int], bytes] | None = None,
) -> Survey:
    """Read and validate a journal by the rules in this module's docstring, except the segments that
    a snapshot at ``snapshot_slot`` (0: none) replaces. ``numbers`` are the journal's segments,
    ascending. Returns the findings: the segments, and any torn write. The only I/O is ``read``,
    which returns the bytes of a segment, and ``read_head``, which may stop after HEAD_BYTES. Raises
    :class:`JournalError` if the journal is missing, foreign or damaged.
    """
    directory = Path(directory)
    if not numbers:
        raise JournalError(
            directory,
            "there is no journal here. If this voter is new, format it: "
            f"`trex-voter format --id {voter}`. If it ran before, do not format it, because its "
            "promises are lost with the journal: put the old disk back. Only if that disk is lost "
            "or corrupt, format and replace the voter as docs/operations.md describes",
        ) from FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(directory))
    found: list[Segment] = []
    cut: Cut | None = None
    unused = 0
    newest = read(numbers[-1])
    # A file of zeros is the prepared segment, and the one before it is the last, which may be torn.
    # If it is the only file, the journal's content is lost, which the loop below reports.
    if len(numbers) > 1 and _is_zero(newest, 0, len(newest)):
        unused, numbers = numbers[-1], numbers[:-1]
        if unused != numbers[-1] + 1:
            raise JournalError(
                directory / segment_name(unused - 1), f"this segment is missing. {KEEP}"
            )
    skipped = _replaced(numbers, read_head or read, cluster_id, voter, directory, snapshot_slot)
    for number in numbers[len(skipped) :]:
        path = directory / segment_name(number)
        is_last = number == numbers[-1]
        if found and number != found[-1].number + 1:
            raise JournalError(
                directory / segment_name(found[-1].number + 1), f"this segment is missing. {KEEP}"
            )
        data = read(number)
        try:
            segment = _survey_segment(number, data, cluster_id, is_last, path)
        except _TornError as torn:
            cut = Cut(number, torn.offset, len(data.rstrip(b"\0")) - torn.offset)
            # The header itself is unreadable. The file may be dropped only if that header can never
            # have been synced. A voter prepares the next segment, and shortens or deletes the
            # previous one, only after that sync.
            if torn.segment is None:
                if unused or not found or found[-1].size_bytes < found[-1].header.size_bytes:
                    raise JournalError(
                        path,
                        "the header is lost. It must have been synced, because the next segment "
                        f"exists, or the previous one was shortened or is gone. {KEEP}",
                        0,
                    ) from torn
                break
            segment = torn.segment
        _check_order(found, segment, cluster_id, voter, path)
        found.append(segment)
    return Survey(tuple(found), cut, unused, skipped)


def _replaced(
    numbers: Sequence[int],
    read_head: Callable[[int], bytes],
    cluster_id: bytes,
    voter: int,
    directory: Path,
    snapshot_slot: int,
) -> tuple[tuple[int, int], ...]:
    """The oldest segments, as in ``Survey.skipped``. A segment is replaced only if the intact
    header of a later one says so, and that header also repeats the promise."""
    bounds: list[int] = []
    before: Identity | None = None
    for index, number in enumerate(numbers if snapshot_slot else ()):
        try:
            who, header, _ = read_header(read_head(number), number)
        except UnreadableError, FrameError, JournalError:
            continue  # unless a later header replaces this segment, the survey reports it
        _check_writer(before, who, cluster_id, voter, directory / segment_name(number))
        # By `last_slot`, for the reason in `first_needed`.
        if header.last_slot > snapshot_slot:
            break
        before = who
        bounds += [header.last_slot] * (index + 1 - len(bounds))
    return tuple(zip(numbers, bounds[:-1], strict=False))


class _TornError(Exception):
    """A torn write at ``offset``. ``segment`` is the part before it; None if the header is torn."""

    def __init__(self, offset: int, segment: Segment | None) -> None:
        super().__init__(offset)
        self.offset = offset
        self.segment = segment


def _survey_segment(
    number: int, data: bytes, cluster_id: bytes, is_last: bool, path: Path
) -> Segment:
    segment: Segment | None = None
    end = filled_bytes = 0
    try:
        for _, entry, identity, end in entries(number, data, cluster_id, is_last, path):
            match entry:
                case SegmentHeader():
                    segment = Segment(
                        number, identity, entry, end, len(data), entry.last_slot, False
                    )
                    last_slot, stopped = entry.last_slot, False
                    # Only the last segment must have its full size, since each start truncates the
                    # segment before its own. `_check_order` checks where the others end.
                    filled_bytes = entry.size_bytes if is_last else 0
                case Batch(records=records):
                    last_slot = max(last_slot, highest_slot(records))
                case Stop():
                    stopped = True
    except UnreadableError as error:
        # First, because a file that has lost its end would pass for a torn write.
        _check_size(data, filled_bytes, path)
        if segment is not None:
            segment = msgspec.structs.replace(segment, end=end, last_slot=last_slot)
        raise _TornError(end, segment) from error
    assert segment is not None, "entries() gives a header first or raises"
    _check_size(data, filled_bytes, path)
    return msgspec.structs.replace(segment, end=end, last_slot=last_slot, stopped=stopped)


def _check_size(data: bytes, filled_bytes: int, path: Path) -> None:
    if len(data) < filled_bytes:
        raise JournalError(
            path,
            f"the file ends here, but it was filled up to byte {filled_bytes} before its first "
            f"use. Its end, or the segment that came after it, is lost. {KEEP}",
            len(data),
        )


def _check_writer(
    before: Identity | None, who: Identity, cluster_id: bytes, voter: int, path: Path
) -> None:
    if who.cluster_id != cluster_id:
        raise JournalError(
            path,
            f"this journal belongs to cluster {who.cluster_id.hex()}, not to {cluster_id.hex()}. "
            "Check the cluster file and the voter's directory",
            0,
        )
    if who.sender != voter:
        raise JournalError(
            path,
            f"this journal belongs to voter {who.sender}, not to voter {voter}. "
            "Check --id and the voter's directory",
            0,
        )
    # Each formatting gives a new incarnation, and each start a higher boot number. So this file is
    # from another journal of this voter, or from an older copy of its folder.
    if before is not None and (who.incarnation != before.incarnation or who.boot < before.boot):
        raise JournalError(
            path,
            "this segment is from a different journal, or an older copy, than the segment before "
            f"it. {KEEP}",
            0,
        )


def _check_order(
    found: list[Segment], segment: Segment, cluster_id: bytes, voter: int, path: Path
) -> None:
    _check_writer(found[-1].identity if found else None, segment.identity, cluster_id, voter, path)
    # The oldest segment can have any number, since those before it may have been deleted.
    if not found:
        return
    before = found[-1]
    # A segment that has lost whole entries at its end looks intact. Only its successor shows that.
    if segment.header.previous_end != before.end or segment.header.last_slot != before.last_slot:
        raise JournalError(
            path.with_name(segment_name(before.number)),
            f"ends at byte {before.end}, but the next segment says it was synced up to byte "
            f"{segment.header.previous_end}. {KEEP}",
            before.end,
        )


def first_needed(found: Survey, base_slot: int, directory: str | Path = "journal") -> int:
    """Index of the segment from which a journal is replayed onto a snapshot at ``base_slot`` (0:
    none). Raises :class:`JournalError` when slots above the snapshot were in deleted segments."""
    # By `last_slot`, not `fixed`: a value that was accepted but is not committed must be replayed
    # too, because this voter has voted for it.
    for index in range(len(found.segments) - 1, -1, -1):
        if found.segments[index].header.last_slot <= base_slot:
            return index
    raise JournalError(
        directory,
        f"the journal begins above slot {found.segments[0].header.last_slot}, but the newest "
        f"intact snapshot is at slot {base_slot}. If you still have a newer snapshot file of this "
        f"voter, put it back into its snapshots folder. {KEEP}",
    )


def records_of(
    found: Survey, read: Callable[[int], bytes], base_slot: int, directory: str | Path = "journal"
) -> Iterator[tuple[int, int, Record]]:
    """Yield the records to replay with ``state.replay`` on the state at ``base_slot``, each with
    the record's segment and offset. A segment's header counts as a promise and a committed slot.
    ``read`` returns the bytes of a segment. Raises :class:`JournalError` if slots above
    ``base_slot`` were in deleted segments.
    """
    for segment in found.segments[first_needed(found, base_slot, directory) :]:
        # Only up to `end`: a torn write stays in the file until the journal is started.
        data = read(segment.number)[: segment.end]
        for offset, entry, _, _ in entries(segment.number, data, segment.identity.cluster_id, True):
            match entry:
                case SegmentHeader(promised=promised, fixed=fixed, chain=chain):
                    yield segment.number, offset, PromiseRecord(promised)
                    yield segment.number, offset, FixedRecord(fixed, chain)
                case Batch(records=records):
                    for record in records:
                        yield segment.number, offset, record
                case Stop():
                    pass
