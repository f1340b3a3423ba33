"""Changes of many configuration keys at once: what differs, how it is shown, and writing it.

A change that fits into one command is one transaction. A larger one, or one of a cluster whose
feature level has no transactions, is written key by key. Either way each key must still have the
version that the difference was made from. So nobody's change in between is lost, and what an
interrupted run left is done by the next one.
"""

from __future__ import annotations

import base64
import difflib
import os
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from trex_paxos.core.access import RESERVED_PREFIX
from trex_paxos.core.metadata.commands import (
    KEY_BYTES_MAX,
    TEXT_PREFIXES,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    ConfigEntry,
    Reason,
    cas_of,
    encode_command,
    text_bytes,
    text_or_bytes,
)
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX
from trex_paxos.core.metadata.ring import SETTING_PREFIX, setting_fault
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.dashboard.fmt import not_text
from trex_paxos.dashboard.importers.common import KEYS as IMPORTS_PREFIX
from trex_paxos.dashboard.keyfiles.formats import listed, quoted, toml_entry
from trex_paxos.voters import do, when
from trex_paxos.voters.client import (
    Client,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    Ticket,
    TrexError,
    Unavailable,
)
from trex_paxos.voters.client.api import done

LINE_CHARS_MAX: Final = 1000
"""Of a longer line, a difference shows the part where it begins to differ."""
BEFORE_CHARS: Final = 40
"""So much of it is shown before that place."""
COMPARED_LINES_MAX: Final = 2000
"""Two values with more lines are shown whole, one after the other."""
EDIT_BYTES: Final = 32
"""At least so many bytes does a key take in a transaction, beside its name (twice) and value."""
TXN_LEVEL: Final = 2
"""The feature level that has transactions."""
BYTES_LEVEL: Final = 3
"""The feature level that has values that are not text."""
_PLACE: Final = re.compile(r"then\[(\d+)\]")
"""How the reason of a rejected transaction names the operation."""
_LOST: Final = (Unavailable, NoQuorum, OutcomeUnknown)
"""Errors after which no answer to the other writes is expected either."""
_NOTE: Final = re.compile(
    rf"{RESERVED_PREFIX}|{PLAN_PREFIX}|{FETCHED_PREFIX}|{IMPORTS_PREFIX}[0-9a-f]{{16}}\Z"
)


class Edit(msgspec.Struct, frozen=True, gc=False):
    """A key to be changed: what was ``found`` there, and its new ``value`` (None: it goes)."""

    key: str
    found: ConfigEntry | None
    value: str | bytes | None

    @property
    def kind(self) -> str:
        """ "added", "changed" or "removed"."""
        if self.found is None:
            return "added"
        return "removed" if self.value is None else "changed"


class StoppedError(Exception):
    """Writing stopped at ``key`` (empty: at none of them). What was written before stays."""

    def __init__(self, key: str, cause: TrexError) -> None:
        why = cause.summary if isinstance(cause, OutcomeUnknown) else str(cause)
        super().__init__(f"Stopped at {key!r}: {why}" if key else why)
        self.cause = cause


# --- what differs -------------------------------------------------------------------------------


def is_note(key: str) -> bool:
    """Whether the cluster wrote the key for itself: revoked certificates, progress of imports. It
    means nothing in another cluster, and an old copy does harm."""
    return _NOTE.match(key) is not None


def is_exported(key: str, prefix: str) -> bool:
    """Whether an export of ``prefix`` holds ``key``."""
    return not is_note(key) or _means_notes(prefix)


def fault(edit: Edit) -> str:
    """Why no cluster would carry out ``edit``; empty if one may."""
    if edit.value is None:
        return ""
    key, size = edit.key, len(_command(edit))
    if text_bytes(key) > KEY_BYTES_MAX:
        return f"the key {key[:40]!r}... has {text_bytes(key)} bytes. The limit is {KEY_BYTES_MAX}"
    if size > COMMAND_BYTES_MAX:
        return (
            f"{key!r} and its value have {size} bytes together. The limit is {COMMAND_BYTES_MAX}. "
            "Split the value, or store the place of a file instead"
        )
    if isinstance(edit.value, bytes):
        if key.startswith(TEXT_PREFIXES):
            return f"{key!r} means something to the cluster itself, so its value must be text"
        return ""
    wrong = setting_fault(key, edit.value) if key.startswith(SETTING_PREFIX) else ""
    return f"{key!r} is a setting of the ring: {wrong}" if wrong else ""


def _version(edit: Edit) -> int:
    return edit.found.slot if edit.found is not None else 0


def _command(edit: Edit) -> bytes:
    return encode_command(cas_of(edit.key, _version(edit), edit.value))


def _held(entry: ConfigEntry | None) -> str | bytes | None:
    """The value of ``entry`` as an edit has it."""
    return None if entry is None else text_or_bytes(entry.raw)


def edits(
    wanted: Mapping[str, str | bytes], found: Iterable[ConfigEntry], prune: str | None
) -> tuple[Edit, ...]:
    """What must change so that ``found`` becomes ``wanted``, by key, removals last. Other keys stay
    unless they begin with ``prune`` (None: all stay)."""
    before = {entry.key: entry for entry in found}
    changed = [
        Edit(key, before.get(key), value)
        for key, value in sorted(wanted.items())
        if _held(before.get(key)) != value
    ]
    if prune is not None:
        changed += [
            Edit(key, entry, None)
            for key, entry in sorted(before.items())
            if key not in wanted and key.startswith(prune) and _may_go(key, prune)
        ]
    return tuple(changed)


async def plan(
    client: Client, wanted: Mapping[str, str | bytes], prune: str | None
) -> tuple[Edit, ...]:
    """The :func:`edits` that the cluster needs now."""
    prefix = shared_prefix(wanted) if prune is None else prune
    found = await client.list(prefix) if wanted or prune is not None else ()
    return edits(wanted, found, prune)


async def refusal(client: Client, planned: Iterable[Edit]) -> str:
    """Why the cluster would not carry out all that is ``planned``; empty if it may."""
    if wrong := next(filter(None, map(fault, planned)), ""):
        return wrong
    binary = [edit.key for edit in planned if isinstance(edit.value, bytes)]
    level = (await _level(client)) if binary else BYTES_LEVEL
    if level >= BYTES_LEVEL:
        return ""
    return (
        f"values that are not text in UTF-8 need feature level {BYTES_LEVEL}, and the cluster has "
        f"{level} (`trex upgrade`). These keys have some: {listed(binary)}"
    )


async def _level(client: Client) -> int:
    """The feature level, as the leader says, which answered when the difference was made."""
    return (await client.status(client.driver.leader)).level


def _may_go(key: str, prefix: str) -> bool:
    """Settings of the ring and what the cluster noted go only if ``prefix`` means nothing else."""
    if key.startswith(SETTING_PREFIX):
        return prefix.startswith(SETTING_PREFIX)
    return not is_note(key) or _means_notes(prefix)


def _means_notes(prefix: str) -> bool:
    return prefix.startswith((RESERVED_PREFIX, IMPORTS_PREFIX, PLAN_PREFIX, FETCHED_PREFIX))


def shared_prefix(keys: Iterable[str]) -> str:
    """How all ``keys`` begin."""
    return os.path.commonprefix(list(keys))  # noqa: RUF071 - keys are no paths


# --- how it is shown ----------------------------------------------------------------------------


def diff_lines(edit: Edit) -> Iterator[str]:
    """A change as `diff` shows it: lines that go begin with ``-``, those that come with ``+``. Of a
    value that is not text it only says how long that is."""
    old, new = _lines(edit.key, _held(edit.found)), _lines(edit.key, edit.value)
    if len(old) > 1 and len(new) > 1 and len(old) + len(new) <= COMPARED_LINES_MAX:
        yield f" {old[0]}"
        hunks = difflib.unified_diff(old[1:], new[1:], n=2, lineterm="")
        next(hunks), next(hunks)  # the names of files
        yield from map(_cut, hunks)
        return
    same = len(shared_prefix((*old, *new))) if len(old) == len(new) == 1 else 0
    yield from (f"-{_cut(line, same)}" for line in old)
    yield from (f"+{_cut(line, same)}" for line in new)


def _lines(key: str, value: str | bytes | None) -> list[str]:
    if isinstance(value, bytes):
        return [f"{quoted(key)} = {not_text(value)}"]
    return [] if value is None else toml_entry(key, value).split("\n")


def _cut(line: str, place: int = 0) -> str:
    if len(line) <= LINE_CHARS_MAX:
        return line
    start = max(0, min(place - BEFORE_CHARS, len(line) - LINE_CHARS_MAX))
    before = "..." if start else ""
    return f"{before}{line[start : start + LINE_CHARS_MAX]}... ({len(line)} characters)"


def row(edit: Edit, slots: Mapping[str, int]) -> dict[str, object]:
    """A change as an object for programs. Its ``slot`` is the one that wrote it, if one did."""
    shown: dict[str, object] = {"change": edit.kind, "key": edit.key}
    encoded: dict[str, object] = {}
    for name, value in (("old", _held(edit.found)), ("new", edit.value)):
        shown[name] = None if isinstance(value, bytes) else value
        if isinstance(value, bytes):
            encoded[f"{name}_base64"] = base64.b64encode(value).decode()
    return shown | {"slot": slots.get(edit.key)} | encoded


# --- writing ------------------------------------------------------------------------------------


async def write(
    client: Client,
    planned: Sequence[Edit],
    slots: dict[str, int],
    told: Callable[[int], None] = lambda _: None,
) -> tuple[str, ...]:
    """Write all that is planned, in one transaction if that can be. ``slots`` receives the slot of
    each key that is written, ``told`` how many are. Returns the keys that somebody else has changed
    since: they stay as they are, and in a transaction so do all others. Raises
    :class:`StoppedError`."""
    if _fits(planned) and await _level(client) >= TXN_LEVEL:
        return await _write_at_once(client, planned, slots)
    flying: deque[tuple[Edit, Ticket]] = deque()
    passed: list[Edit] = []
    failures: list[StoppedError] = []
    left_s: float | None = None

    async def settle() -> None:
        nonlocal left_s
        edit, ticket = flying.popleft()
        try:
            slots[edit.key] = done(await client.driver.finish(ticket, left_s)).slot
            told(len(slots))
        except TrexError as error:
            if isinstance(error, Rejected) and error.reason == Reason.CAS_FAILED:
                passed.append(edit)
                return
            failures.append(StoppedError(edit.key, error))
            if isinstance(error, _LOST):
                left_s = 0  # the others have waited as long

    no_room: list[StoppedError] = []
    for edit in planned:
        try:
            flying.append((edit, await client.driver.begin(_command(edit))))
        except TrexError as error:
            no_room.append(StoppedError(edit.key, error))
            left_s = 0
        while flying and flying[0][1].done.is_set():
            await settle()
        if failures or no_room:
            break
    while flying:
        await settle()
    failures += no_room  # because of those before it
    if failures:
        unknown = (each for each in failures if isinstance(each.cause, OutcomeUnknown))
        raise next(unknown, failures[0])
    return (await _look_again(client, passed, slots))[1]


def _fits(planned: Sequence[Edit]) -> bool:
    """Whether all of it fits into one transaction."""
    if len(planned) > min(TXN_COMPARES_MAX, TXN_OPERATIONS_MAX):
        return False
    sizes = (2 * text_bytes(edit.key) + text_bytes(edit.value or "") for edit in planned)
    return sum(sizes) + (len(planned) + 1) * EDIT_BYTES <= COMMAND_BYTES_MAX


async def _write_at_once(
    client: Client, planned: Sequence[Edit], slots: dict[str, int]
) -> tuple[str, ...]:
    while planned:
        try:
            result = await client.txn(
                compare=[when.config(edit.key, slot=_version(edit)) for edit in planned],
                then=[
                    do.delete(edit.key) if edit.value is None else do.put(edit.key, edit.value)
                    for edit in planned
                ],
            )
        except TrexError as error:
            place = _PLACE.search(str(error))
            raise StoppedError(planned[int(place[1])].key if place else "", error) from error
        if result.held:
            slots.update((edit.key, result.slot) for edit in planned)
            break
        planned, theirs = await _look_again(client, planned, slots)
        if theirs:
            return theirs
    return ()


async def _look_again(
    client: Client, refused: Iterable[Edit], slots: dict[str, int]
) -> tuple[list[Edit], tuple[str, ...]]:
    """Of edits that were not carried out, those that still can be, and the keys that somebody else
    has changed. What another run of the same command has done is done."""
    left, theirs = [], []
    for edit in refused:
        entry = await client.get(edit.key)
        version = entry.slot if entry is not None else 0
        if _held(entry) == edit.value:
            slots[edit.key] = version
        elif version == _version(edit):
            left.append(edit)
        else:
            theirs.append(edit.key)
    return left, tuple(theirs)
