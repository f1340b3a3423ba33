"""Imports the recorded history of conftool, Wikimedia's configuration tool. Each commit in that
history becomes one TRex transaction.

A node in conftool becomes the member ``DC/CLUSTER/HOST``. The node's data centre becomes the zone,
the host becomes the address, and the services become an attribute. A config object becomes a
configuration key of the same name. Lists and objects are stored as compact JSON with sorted names.

A *progress key* records the last imported commit. Each transaction does three things atomically:

- It checks that each member or key still has the old value that the history gives for it (the
  event's ``prev`` field).
- It writes the new values.
- It advances the progress key from the previous commit to this one.

As a result, a commit is applied only once, however many clients send it, and no commit is applied
after a rejected one. It is therefore safe to have many commits in flight.

The progress key is ``import/`` followed by 16 hex digits of the sha256 of the first commit's name,
so the key stays the same when the file grows. Its value is ``conftool`` followed by the name of the
last imported commit.
"""

from __future__ import annotations

import hashlib
import re
from collections import deque
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from trex_paxos.cli.importers.common import (
    KEYS,
    Imported,
    ImportRefusedError,
    ImportStoppedError,
    Told,
    lines_of,
)
from trex_paxos.client import Client, connect, do, when
from trex_paxos.client.base import done
from trex_paxos.client.driver.pipeline import Ticket
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.commands import (
    TXN_OPERATIONS_MAX,
    BytesEntry,
    ConfigCompare,
    ConfigEntry,
    Member,
    MemberCompare,
    Operation,
    Txn,
    TxnDone,
    encode_command,
)
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.health.fmt import not_text
from trex_paxos.runtime.system.files import text_of

LINE_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX
"""Maximum length of a line. The two values of a longer line could not fit into a command."""
_MARK: Final = "conftool "
"""The prefix of the value at an import's key."""
_FAILED_OPERATION: Final = re.compile(r"then\[(\d+)\]: ")

_Name: TypeAlias = Annotated[str, msgspec.Meta(pattern=r"^[^/]+\Z")]


class _Line(msgspec.Struct, frozen=True, tag_field="op"):
    commit: Annotated[str, msgspec.Meta(min_length=1, max_length=256)]


class _Node(_Line, frozen=True):
    dc: _Name
    cluster: _Name
    host: _Name

    @property
    def member(self) -> str:
        return f"{self.dc}/{self.cluster}/{self.host}"


class _NodeJoin(_Node, frozen=True, tag="node_join"):
    value: list[str]


class _NodeUpdate(_Node, frozen=True, tag="node_update"):
    value: list[str]
    prev: list[str]


class _NodeLeave(_Node, frozen=True, tag="node_leave"):
    prev: list[str]


class _ConfigPut(_Line, frozen=True, tag="config_put"):
    key: str
    value: Any
    prev: Any = msgspec.UNSET


class _ConfigDelete(_Line, frozen=True, tag="config_delete"):
    key: str
    prev: Any


_decoder: Final = msgspec.json.Decoder(
    _NodeJoin | _NodeUpdate | _NodeLeave | _ConfigPut | _ConfigDelete
)


class RowChange(msgspec.Struct, frozen=True):
    """One line of a conftool history: a row (a member or a key) changes from ``before`` to
    ``after`` (None: the row does not exist). ``write`` is applied only if ``guard`` holds.
    """

    line: int
    row: str
    """The row's name in messages."""
    before: str | None
    after: str | None
    guard: ConfigCompare | MemberCompare
    write: Operation


class Commit(msgspec.Struct, frozen=True):
    """All events of one commit, and the encoded transaction that applies them."""

    name: str
    events: tuple[RowChange, ...]
    command: bytes


class EventFile(msgspec.Struct, frozen=True):
    """A history file whose lines are all valid. ``name`` is the file's name in messages."""

    name: str
    key: str
    commits: tuple[Commit, ...]

    def imported(self, entry: ConfigEntry | None) -> int:
        """The number of imported commits, given the ``entry`` at the key that records the import's
        progress. Raises ImportRefusedError if the entry names no commit of this file."""
        if entry is None:
            return 0
        for number, commit in enumerate(self.commits, 1):
            if entry.value == _MARK + commit.name:
                return number
        raise ImportRefusedError(
            f"The key {self.key} says that {str(entry.value)[:80]!r} was imported last, but "
            f"{self.name} has no such commit. Import a file that has it"
        )


def _text(value: object) -> str:
    return msgspec.json.encode(value, order="deterministic").decode()


def _event(number: int, line: bytes) -> tuple[str, RowChange] | None:
    """Parse line ``number`` of a conftool history into the name of its commit and the change. None
    for a blank line. Raises ``ValueError`` if the line is too long or is not a valid event."""
    if len(line) > LINE_BYTES_MAX:
        raise ValueError(f"the line is longer than {LINE_BYTES_MAX} bytes")
    if not (text := text_of(line)).strip():
        return None
    try:
        found = _decoder.decode(text)
        value = getattr(found, "value", msgspec.UNSET)
        prev = getattr(found, "prev", msgspec.UNSET)
        after = None if value is msgspec.UNSET else _text(value)
        before = None if prev is msgspec.UNSET else _text(prev)
    except (msgspec.MsgspecError, UnicodeError, OverflowError, RecursionError) as error:
        raise ValueError(f"this is not a conftool event: {error}") from error
    guard: ConfigCompare | MemberCompare
    write: Operation
    if isinstance(found, _Node):
        row = f"member {found.member}"
        guard = when.member(found.member, exists=False)
        if before is not None:
            guard = when.member(found.member, attributes={"services": before})
        attributes = {"cluster": found.cluster, "services": after or ""}
        if after is None:
            write = do.leave(found.member)
        elif before is None:
            write = do.join(found.member, address=found.host, zone=found.dc, attributes=attributes)
        else:
            write = do.update(found.member, attributes=attributes)
    else:
        if found.key.startswith(KEYS):
            raise ValueError(f"keys that begin with {KEYS} are for the progress of imports")
        row = f"key {found.key}"
        guard = when.config(found.key, exists=before is not None, value=before)
        write = do.delete(found.key) if after is None else do.put(found.key, after)
    return found.commit, RowChange(number, row, before, after, guard, write)


def examine(path: Path, name: str = "") -> EventFile:
    """Read and check a whole conftool history, and return its commits as transactions. ``name`` is
    the file's name in messages. Raises ImportRefusedError at the first fault."""
    name = name or str(path)
    commits: dict[str, list[RowChange]] = {}
    latest: dict[str, RowChange] = {}
    """The last event of each row."""
    last = ""
    for number, line in enumerate(lines_of(path, name, LINE_BYTES_MAX), 1):
        try:
            if (parsed := _event(number, line)) is None:
                continue
            commit, event = parsed
            if commit != last and commit in commits:
                raise ValueError(f"the events of commit {commit} are not on consecutive lines")
            earlier = latest.get(event.row)
            if earlier is not None and earlier.after != event.before:
                raise ValueError(
                    f"its `prev` differs from the state in which line {earlier.line} left "
                    f"{event.row}"
                )
            if earlier is not None and commit == last and earlier in commits[commit]:
                raise ValueError(f"commit {commit} has changed {event.row} in line {earlier.line}")
        except ValueError as error:
            raise ImportRefusedError(
                f"{name}, line {number}: {error}. Correct the file and run the same command "
                "again. Nothing was sent"
            ) from error
        commits.setdefault(commit, []).append(event)
        latest[event.row] = event
        last = commit
    if not commits:
        raise ImportRefusedError(f"{name} has no events")
    key = f"{KEYS}{hashlib.sha256(next(iter(commits)).encode()).hexdigest()[:16]}"
    return EventFile(name, key, tuple(_chained(name, key, commits)))


def _chained(name: str, key: str, commits: dict[str, list[RowChange]]) -> list[Commit]:
    """The transactions of the commits. Each transaction applies only directly after the previous
    transaction. For that, each transaction checks and updates the progress at ``key``. Raises
    ImportRefusedError, which calls the file ``name``, if a commit is too large for one transaction.
    """
    chained: list[Commit] = []
    for commit, events in commits.items():
        before = _MARK + chained[-1].name if chained else None
        progress = when.config(key, exists=before is not None, value=before)
        compare = (progress, *(event.guard for event in events))
        then = (*(event.write for event in events), do.put(key, _MARK + commit))
        command = encode_command(Txn(compare, then))
        if len(events) >= TXN_OPERATIONS_MAX or len(command) > COMMAND_BYTES_MAX:
            raise ImportRefusedError(
                f"{name}, line {events[0].line}: commit {commit} is too large for one transaction: "
                f"{len(events)} events in {len(command)} bytes. The limits are "
                f"{TXN_OPERATIONS_MAX - 1} and {COMMAND_BYTES_MAX}. Nothing was sent"
            )
        chained.append(Commit(commit, tuple(events), command))
    return chained


async def _send(client: Client, history: EventFile, first: int, told: Told) -> int | None:
    """Send the commits from number ``first`` on. Returns the number of the first commit whose
    comparisons did not hold, or None if all commits are applied. Commits are numbered from 0.
    Raises ImportRefusedError if the cluster rejects a commit."""
    in_flight: deque[tuple[int, Ticket]] = deque()
    stopped: int | None = None

    async def settle() -> None:
        nonlocal stopped
        number, ticket = in_flight.popleft()
        try:
            result = done(await client.driver.finish(ticket))
        except Rejected as error:
            raise _refused(history, number, error) from error
        assert isinstance(result, TxnDone), "a transaction was sent"
        if result.held:
            told(number + 1, len(history.commits))
        elif stopped is None:
            stopped = number

    for number in range(first, len(history.commits)):
        in_flight.append((number, await client.driver.begin(history.commits[number].command)))
        while in_flight and in_flight[0][1].done.is_set():
            await settle()
        if stopped is not None:
            break
    while in_flight:
        await settle()
    return stopped


def _refused(history: EventFile, number: int, error: Rejected) -> ImportRefusedError:
    """The error for a commit that the cluster rejected."""
    commit = history.commits[number]
    event, of, why = commit.events[0], "", str(error)
    if (failed := _FAILED_OPERATION.match(error.detail)) and int(failed[1]) < len(commit.events):
        event = commit.events[int(failed[1])]
        of, why = f" because of {event.row:.120}", why.replace(failed[0], "")
    return ImportRefusedError(
        f"{history.name}, line {event.line}: the cluster refused commit {commit.name}{of}: "
        f"{why}. {_stopped_at(number)}"
    )


def _stopped_at(number: int) -> str:
    before = {0: "No commit is imported", 1: "The commit before it is imported"}
    return (
        f"{before.get(number, f'The {number} commits before it are imported')}. Fix the problem, "
        "and run the same command again to continue with this commit"
    )


async def _explain(client: Client, history: EventFile, number: int) -> None:
    """Raise ImportRefusedError for the row (a member or a key) that differs from what commit
    ``number`` expects. Returns if no row differs any more, or if another import of the same history
    has applied this commit."""
    if history.imported(await client.get(history.key)) != number:
        return
    commit = history.commits[number]
    for event in commit.events:
        guard = event.guard
        if (await client.txn(compare=[guard])).held:
            continue
        expected = "not exist" if event.before is None else f"be {event.before:.200}"
        row: ConfigEntry | Member | None
        if isinstance(guard, ConfigCompare):
            row = await client.get(guard.key)
        else:
            row = await client.member(guard.id)
        match row:
            case BytesEntry(raw=raw, slot=slot):
                found = f"slot {slot} made it {not_text(raw)}"
            case ConfigEntry(value=value, slot=slot):
                found = f"slot {slot} made it {value:.200}"
            case Member(attributes=attributes, updated_slot=slot):
                found = f"slot {slot} made it {attributes.get('services', 'without services'):.200}"
            case None:
                found = "it does not exist"
        raise ImportRefusedError(
            f"{history.name}, line {event.line}: commit {commit.name} expects {event.row} to "
            f"{expected}, but {found}. Somebody else has changed it, so change it back. "
            f"{_stopped_at(number)}"
        )


async def import_history(
    cluster: ClusterConfig,
    credentials: Path,
    history: EventFile,
    *,
    in_flight_max: int,
    deadline_s: float,
    told: Told,
) -> Imported:
    """Import the commits of ``history`` that are not imported yet, ``in_flight_max`` at a time.

    ``deadline_s`` is how long a commit may go unacknowledged. Raises ImportRefusedError for a
    commit that the cluster refuses, and ImportStoppedError if a request fails otherwise, as without
    a quorum. A retry continues from the same place.
    """
    total = len(history.commits)
    first = imported = None

    def acknowledged(commits: int, _total: int) -> None:
        nonlocal imported
        imported = commits
        told(commits, total)

    try:
        async with connect(
            cluster, credentials, deadline_s=deadline_s, in_flight_max=in_flight_max
        ) as client:
            while True:
                entry = await client.get(history.key)
                begin = history.imported(entry)
                acknowledged(begin, total)
                first = first or begin + 1
                if entry is not None and begin == total:
                    return Imported(total, first, entry.slot, history.key)
                stopped = await _send(client, history, begin, acknowledged)
                if stopped is not None:
                    await _explain(client, history, stopped)
    except TrexError as error:
        where = (
            "before its first commit"
            if imported is None
            else f"after {imported} of {total} commits"
        )
        raise ImportStoppedError(
            f"The import stopped {where}: {error}. Run the same command again to continue, "
            "without repeating or losing a commit"
        ) from error
