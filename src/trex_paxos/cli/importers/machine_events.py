"""Imports Google's trace of machine events as changes to members. Each row is applied exactly once,
even if the import is interrupted.

The whole file is validated before anything is sent. Each row then becomes one command, and all of
them are sent in a single client session, which numbers its commands consecutively. The cluster
stores the number that the session expects next, so an interrupted import can ask the cluster where
to continue. Blank lines and a header do not count as rows.

To find its session again, the import stores the session's id in the configuration key
``import/HASH``, where HASH is the first 16 hex digits of the sha256 of the uncompressed file. The
key is written by compare-and-set, so two imports that start at the same time use the same session.
It has one of these values:

===================  =========================================================================
value                meaning
===================  =========================================================================
``SESSION``          in progress; the row number equals the session's sequence number
``SESSION ROWS``     in progress; ROWS rows were imported earlier, and SESSION sends the rest
``done ROWS``        all rows are imported, and the session is closed
===================  =========================================================================

A file that has no such key yet may be a corrected or extended version of an earlier file. Suppose
that the earlier import stopped after N rows. If the first N rows of the new file would produce
exactly the current members, the import continues after row N (:func:`_earlier`). This needs no
other record, so it also works for imports that an older release began.

A session can expire, but only when SESSIONS_MAX other sessions were used more recently. The
progress is then unknown, and the import refuses to guess.

The file format is that of Google's data set ``ClusterData2011_2``.
"""

from __future__ import annotations

import csv
import hashlib
import re
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import anyio.lowlevel
import msgspec

from trex_paxos.cli.importers.common import (
    FORMATS,
    KEYS,
    Imported,
    ImportRefusedError,
    ImportStoppedError,
    Told,
    lines_of,
    readable,
)
from trex_paxos.client import Client, connect
from trex_paxos.client.base import done
from trex_paxos.client.driver.driver import Driver, open_driver
from trex_paxos.client.driver.pipeline import Ticket
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.commands import (
    ConfigEntry,
    Member,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.request_errors import Compacted, OutcomeUnknown, Rejected, TrexError
from trex_paxos.runtime.system.files import text_of

__all__ = [
    "FORMATS",
    "KEYS",
    "REMOVE",
    "ImportRefusedError",
    "ImportStoppedError",
    "Imported",
    "Told",
    "TraceFile",
    "commands",
    "examine",
    "import_file",
    "readable",
]

LINE_BYTES_MAX: Final = 4096
"""A longer line is refused."""
COLUMNS: Final = ("time", "machine id", "event type", "platform id", "cpus", "memory")
ADD, REMOVE, UPDATE = "0", "1", "2"
_SESSION_ENDED: Final = "session_expired"
DONE: Final = "done"
BREATH_ROWS: Final = 1024
"""A check yields to other tasks after this many rows."""
READS_MAX: Final = 10
"""Maximum number of attempts to read a progress that keeps changing, as happens when another import
is running.
"""

_NUMBER: Final = re.compile(r"(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?", re.ASCII)
_MACHINE: Final = re.compile(r"[0-9]{1,20}")
_TIME: Final = re.compile(r"[0-9]+")
_HEADINGS: Final = ("time", "machine", "event", "platform", "cpu", "mem")
"""Text that each column's heading must contain, ignoring case."""

Event: TypeAlias = MemberJoin | MemberLeave | MemberUpdate


class TraceFile(msgspec.Struct, frozen=True):
    """A trace file whose lines are all valid: the path, the sha256 of the uncompressed bytes, the
    number of rows, and the file's name in messages.
    """

    path: Path
    sha256: str
    rows: int
    name: str = ""

    @property
    def key(self) -> str:
        """The configuration key that records the import of this file."""
        return f"{KEYS}{self.sha256[:16]}"


def _rows(
    path: Path, name: str, take: Callable[[bytes], None] = lambda _: None
) -> Iterator[tuple[int, Event]]:
    """The line number and the command of each row. ``take`` is called with every raw line. Raises
    ImportRefusedError, which names the line, the value and what to do."""
    begun = False
    for number, line in enumerate(lines_of(path, name, LINE_BYTES_MAX), 1):
        take(line)
        try:
            fields = _fields(line)
            if not any(fields) or (not begun and _is_header(fields)):
                continue
            event = _event(fields)
        except ValueError as error:
            raise ImportRefusedError(
                f"{name}, line {number}: {error}. Correct the file and run the same command "
                "again. Nothing was sent"
            ) from error
        begun = True
        yield number, event


def _fields(line: bytes) -> list[str]:
    """The columns of one line; a blank line has none. Raises ``ValueError`` if the line is too
    long, is not CSV in UTF-8, or has the wrong number of columns."""
    if len(line) > LINE_BYTES_MAX:
        raise ValueError(f"the line is longer than {LINE_BYTES_MAX} bytes")
    text = text_of(line).rstrip("\n")
    if "\n" in text:
        raise ValueError("it contains a CR. Save the file with line ends as on Linux or Windows")
    try:
        fields = next(csv.reader([text], strict=True, skipinitialspace=True), [])
    except csv.Error as error:
        raise ValueError(f"a quotation mark is unmatched or misplaced ({error})") from error
    if len(fields) != len(COLUMNS) and any(fields):
        raise ValueError(
            f"{len(fields)} columns instead of {len(COLUMNS)} ({', '.join(COLUMNS)}) in "
            f"{text[:80]!r}"
        )
    return [field.strip() for field in fields]


def _is_header(fields: list[str]) -> bool:
    """True if ``fields`` are headings. Raises ``ValueError`` if they name the wrong columns."""
    if any(letter.isdigit() for field in fields[:3] for letter in field) or not all(fields):
        return False
    for name, heading, field in zip(COLUMNS, _HEADINGS, fields, strict=True):
        if heading not in field.lower():
            raise ValueError(
                f"the heading {field!r} appears where {name!r} was expected; the columns are "
                f"{', '.join(COLUMNS)}"
            )
    return True


def _event(fields: list[str]) -> Event:
    time, machine, event, platform, cpus, memory = fields
    for name, value, pattern in (
        ("time", time, _TIME),
        ("machine id", machine, _MACHINE),
    ):
        if not pattern.fullmatch(value):
            raise ValueError(f"{name} {value!r} is not a whole number")
    for name, value in (("cpus", cpus), ("memory", memory)):
        if value and not _NUMBER.fullmatch(value):
            raise ValueError(f"{name} {value!r} is not a number such as 0.25")
    attributes = {"platform": platform, "cpus": cpus, "memory": memory}
    match event:
        case "0":
            return MemberJoin(machine, attributes=attributes)
        case "1":
            return MemberLeave(machine)
        case "2":
            return MemberUpdate(machine, attributes=attributes)
        case _:
            raise ValueError(f"event type {event!r} is not 0 (ADD), 1 (REMOVE) or 2 (UPDATE)")


def examine(path: Path, name: str = "") -> TraceFile:
    """Read a file once, to check all lines and count the rows. ``name`` is the file's name in
    messages. Raises ImportRefusedError if the file cannot be read or has an invalid line."""
    digest, rows = hashlib.sha256(), 0
    for _ in _rows(path, name or str(path), digest.update):
        rows += 1
    return TraceFile(path, digest.hexdigest(), rows, name or str(path))


def commands(source: TraceFile, first_row: int) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the encoded command of each row from ``first_row`` on. Rows are numbered
    from 1. Raises ImportRefusedError if the file cannot be read or has an invalid line."""
    for row, (_, event) in enumerate(_rows(source.path, source.name), 1):
        if row >= first_row:
            yield row, encode_command(event)


async def _settle(driver: Driver, source: TraceFile, row: int, ticket: Ticket) -> int:
    """Wait until a row is acknowledged. Returns the row's slot, or 0 if another import of the file
    has taken the result. Raises ImportRefusedError if the cluster rejects the row, but ``Rejected``
    if the reason is that the session has ended."""
    try:
        return done(await driver.finish(ticket)).slot
    except Compacted:
        return 0
    except Rejected as error:
        if error.reason == _SESSION_ENDED:
            raise
        line, event = next(
            each for count, each in enumerate(_rows(source.path, source.name), 1) if count == row
        )
        raise ImportRefusedError(
            f"{source.name}, line {line}: the cluster refused the change of member {event.id}: "
            f"{error}. The rows after it that were already sent are imported. Make this change "
            "yourself with `trex members`, and run the same command again to continue after them"
        ) from error


async def _swap(client: Client, key: str, slot: int, value: str | None) -> int:
    """Set ``key`` to ``value`` (None: delete), if the key was last written in ``slot`` (0: the key
    is absent). Returns the slot of the write, or 0 if another client was first."""
    try:
        try:
            return (await client.cas(key, slot, value)).slot
        except OutcomeUnknown as error:
            return (await client.resolve(error)).slot
    except Rejected as error:
        if error.reason not in ("cas_failed", "not_found"):
            raise
        return 0


class _ImportProgress(NamedTuple):
    """The progress of an import, as recorded at the import's key."""

    entry: ConfigEntry
    session: int
    """The id of the client session that sends the rows, or 0 if the import is done."""
    before: int
    """Rows imported before this session."""

    async def imported(self, client: Client) -> int | None:
        """The number of imported rows; None if that is unknown because the session has expired."""
        if self.session == 0:
            return self.before
        sequence = await client.driver.next_sequence(self.session)
        return self.before + sequence - 1 if sequence else None


def _progress(entry: ConfigEntry) -> _ImportProgress | None:
    """Parse the value at an import's key; None if the value was not written by an import."""
    first, _, second = (entry.value or "").partition(" ")
    if first == DONE and second.isdecimal():
        return _ImportProgress(entry, 0, int(second))
    if first.isdecimal() and (not second or second.isdecimal()):
        return _ImportProgress(entry, int(first), int(second or 0))
    return None


async def _begun(client: Client) -> list[tuple[int, _ImportProgress]]:
    """All imports that have imported rows, each with the number of those rows."""
    places = [place for entry in await client.list(KEYS) if (place := _progress(entry)) is not None]
    return [(rows, place) for place in places if (rows := await place.imported(client))]


async def _consistent_read(
    client: Client,
) -> tuple[list[tuple[int, _ImportProgress]], dict[str, Member]]:
    """The progress of all imports that have begun, and all members, as of the same moment. Rows
    that were in flight when an import stopped may arrive meanwhile: then both are read again. After
    READS_MAX tries the last reads are returned, even if rows still arrive."""
    begun = await _begun(client)
    for _ in range(READS_MAX):
        members = {member.id: member for member in await client.members()}
        before, begun = begun, await _begun(client)
        if begun == before:
            break
    return begun, members


async def _earlier(
    source: TraceFile, all_begun: list[tuple[int, _ImportProgress]], members: dict[str, Member]
) -> tuple[_ImportProgress, int] | None:
    """Find the import of an earlier version of this file, and the number of rows that it imported;
    None if no import in ``all_begun`` matches.

    An import matches if applying that many rows of this file gives exactly the current members. At
    least one of those members must exist, and no such member may be older than the session:
    otherwise any file would match.
    """
    begun: dict[int, list[_ImportProgress]] = {}
    for rows, place in all_begun:
        if rows <= source.rows:
            begun.setdefault(rows, []).append(place)
    found = None
    alive: set[str] = set()
    differ: set[str] = set()
    for row, (_, event) in enumerate(_rows(source.path, source.name), 1):
        if row > max(begun, default=0):
            break
        member = members.get(event.id)
        if isinstance(event, MemberLeave):
            alive.discard(event.id)
            same = member is None
        elif isinstance(event, MemberJoin) and event.id in alive:
            continue  # the cluster refused this row
        else:
            alive.add(event.id)
            same = member is not None and member.attributes == event.attributes
        (differ.discard if same else differ.add)(event.id)
        if row in begun and alive and not differ:
            oldest = min(members[each].updated_slot for each in alive)
            places = [each for each in begun[row] if each.session < oldest]
            if places:
                found = max(places, key=lambda each: each.session), row
        if row % BREATH_ROWS == 0:
            await anyio.lowlevel.checkpoint()
    return found


async def _check(source: TraceFile, imported: int, members: dict[str, Member]) -> None:
    """Raise ImportRefusedError for a row that a cluster with these ``members`` would refuse. The
    first ``imported`` rows are skipped."""
    alive = set(members)
    for row, (line, event) in enumerate(_rows(source.path, source.name), 1):
        if row % BREATH_ROWS == 0:
            await anyio.lowlevel.checkpoint()
        if row <= imported:
            continue
        joins = isinstance(event, MemberJoin)
        if joins == (event.id in alive):
            what = "is a member already, so it cannot be added" if joins else "is not a member"
            advice = (
                "Remove the line if it was imported already, or the member (`trex members leave`)"
                if joins and event.id in members
                else "Correct the line"
            )
            raise ImportRefusedError(
                f"{source.name}, line {line}: machine {event.id} {what}. {advice}, and run the "
                "same command again. Nothing was sent"
            )
        (alive.discard if isinstance(event, MemberLeave) else alive.add)(event.id)


async def _begin(client: Client, source: TraceFile) -> None:
    """Create the key that records the progress of the import of ``source``. The import continues
    after the rows of an earlier version of the file, if those were imported. Raises
    ImportRefusedError if the cluster would refuse a remaining row."""
    begun, members = await _consistent_read(client)
    earlier = await _earlier(source, begun, members)
    imported = 0 if earlier is None else earlier[1]
    await _check(source, imported, members)
    session, value = 0, f"{DONE} {source.rows}"
    if earlier is not None and earlier[0].session:
        # Keep the earlier session, so that rows in flight cannot be applied twice.
        value = earlier[0].entry.value
    elif imported < source.rows:
        session = await client.driver.open_session()
        value = f"{session} {imported}" if imported else str(session)
    if not await _swap(client, source.key, 0, value) and session:
        await client.driver.close_session(session)
    if earlier is not None and earlier[0].session:
        await _swap(client, earlier[0].entry.key, earlier[0].entry.slot, None)


async def _session(client: Client, source: TraceFile) -> tuple[_ImportProgress, int]:
    """The progress of the import of ``source``, and the number of imported rows. Begins the import
    if there is none. Raises ImportRefusedError if the cluster would refuse a row of a new import,
    if the import's key has a foreign value, or if the import's session has expired."""
    while True:
        entry = await client.get(source.key)
        if entry is None:
            try:
                await _begin(client, source)
            except ImportRefusedError:
                if await client.get(source.key) is None:
                    raise  # or else another import of the file began meanwhile
            continue
        place = _progress(entry)
        if place is None:
            raise ImportRefusedError(
                f"The key {source.key} holds {(entry.value or entry.raw)[:40]!r}, which no import "
                "wrote. If nobody needs it, remove it with `trex config delete`"
            )
        imported = await place.imported(client)
        if imported is not None:
            return place, imported
        again = await client.get(source.key)
        if again is not None and again.slot == entry.slot:
            raise ImportRefusedError(
                f"The session {place.session} of this import has expired, so its progress is "
                "unknown. To begin again at the first row, remove the members it added and "
                f"`trex config delete {source.key}`"
            )


async def import_file(
    cluster: ClusterConfig,
    credentials: Path,
    source: TraceFile,
    *,
    in_flight_max: int,
    deadline_s: float,
    told: Told,
) -> Imported:
    """Import the remaining rows of ``source``, ``in_flight_max`` at a time.

    ``deadline_s`` is how long a row may go unacknowledged. Raises ImportRefusedError for a row that
    the cluster refuses, and ImportStoppedError if a request fails otherwise, as without a quorum. A
    retry continues from the same place.
    """
    row = None
    try:
        async with connect(cluster, credentials, deadline_s=deadline_s) as client:
            place, row = await _session(client, source)
            first_row = row + 1
            told(row, source.rows)
            if place.session == 0:
                return Imported(source.rows, first_row, place.entry.slot, source.key)
            last_slot = 0

            def acknowledged(slot: int) -> None:
                nonlocal row, last_slot
                row = (row or 0) + 1
                last_slot = max(last_slot, slot)
                told(row, source.rows)

            async with open_driver(
                cluster,
                credentials,
                deadline_s=deadline_s,
                in_flight_max=in_flight_max,
                session=place.session,
                next_sequence=first_row - place.before,
            ) as driver:
                in_flight: deque[tuple[int, Ticket]] = deque()
                failure: ImportRefusedError | None = None
                try:
                    for number, command in commands(source, first_row):
                        in_flight.append((number, await driver.begin(command)))
                        while in_flight and in_flight[0][1].done.is_set():
                            acknowledged(await _settle(driver, source, *in_flight.popleft()))
                except ImportRefusedError as error:
                    failure = error
                while in_flight:
                    try:
                        acknowledged(await _settle(driver, source, *in_flight.popleft()))
                    except ImportRefusedError as error:
                        failure = failure or error
                if failure is not None:
                    raise failure
            finished = await _swap(client, source.key, place.entry.slot, f"{DONE} {source.rows}")
            await client.driver.close_session(place.session)
            return Imported(source.rows, first_row, finished or last_slot, source.key)
    except TrexError as error:
        if isinstance(error, Rejected) and error.reason == _SESSION_ENDED:
            # Another import has finished, or the session has expired. The key tells which.
            return await import_file(
                cluster,
                credentials,
                source,
                in_flight_max=in_flight_max,
                deadline_s=deadline_s,
                told=told,
            )
        where = "before its first row" if row is None else f"after {row} of {source.rows} rows"
        raise ImportStoppedError(
            f"The import stopped {where}: {error}. Run the same command again to continue, "
            "without repeating or losing a row"
        ) from error
