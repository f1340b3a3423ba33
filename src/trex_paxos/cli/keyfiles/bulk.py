"""Changes many configuration keys together without overwriting concurrent changes.

This module computes the difference between the desired and the current keys, formats it, and writes
it. A change that fits in one command is written as one transaction, and a larger change as several.
If the cluster's feature level has no transactions, the keys are written one by one. In every case,
a key is written only if it still has the version that the difference was computed from. Running an
interrupted change again completes it.

Only etcd's commands can write a key that is not text, or a value above 1 MiB. Each such key is
written in a separate command, before the other keys.
"""

from __future__ import annotations

import base64
import difflib
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from trex_paxos.cli.importers.common import KEYS as IMPORTS_PREFIX
from trex_paxos.cli.keyfiles import group_keys
from trex_paxos.cli.keyfiles.formats import listed, quoted, toml_entry
from trex_paxos.client import (
    Client,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    Ticket,
    TrexError,
    Unavailable,
    do,
    when,
)
from trex_paxos.client.base import done
from trex_paxos.client.driver.driver import known_grant
from trex_paxos.core.access import RESERVED_PREFIX, may_read, why_unreadable
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.levels import BYTES_LEVEL, ETCD_LEVEL, RINGS_LEVEL, TXN_LEVEL
from trex_paxos.core.metadata.commands import (
    BYTES_PREFIX,
    KEY_BYTES_MAX,
    TEXT_PREFIXES,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    ConfigEntry,
    Reason,
    cas_of,
    decode_result,
    encode_command,
    text_bytes,
    text_or_bytes,
)
from trex_paxos.core.metadata.kv.commands import KvCompare, KvDelete, KvDone, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import etcd_key
from trex_paxos.core.metadata.partitions.guard import is_group_key
from trex_paxos.core.metadata.partitions.layout import PREFIX as GROUPS_PREFIX
from trex_paxos.core.metadata.partitions.layout import group_of
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings.specs import key_fault, parts_of
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX, KV_COMMAND_BYTES_MAX
from trex_paxos.health.fmt import not_text, plural
from trex_paxos.runtime.interpreter.prefixes import shared_prefix

LINE_CHARS_MAX: Final = 1000
"""Maximum length of a line in a diff. A longer line is cut to where the difference begins."""
BEFORE_CHARS: Final = 40
"""Characters of context that a cut line shows before the first difference."""
COMPARED_LINES_MAX: Final = 2000
"""Two values with more lines than this are shown whole, one after the other."""
EDIT_BYTES: Final = 32
"""Overhead of one key in a transaction, in bytes, on top of the name (twice) and the value."""
_PART_BYTES_MAX: Final = COMMAND_BYTES_MAX - EDIT_BYTES
_PLACE: Final = re.compile(r"then\[(\d+)\]")
"""How the reason of a rejected transaction names the operation."""
_LOST: Final = (Unavailable, NoQuorum, OutcomeUnknown)
"""Errors after which no answer to the other writes is expected either."""
_NOTE: Final = re.compile(
    rf"{RESERVED_PREFIX}|{PLAN_PREFIX}|{FETCHED_PREFIX}|{IMPORTS_PREFIX}[0-9a-f]{{16}}\Z"
)


class Edit(msgspec.Struct, frozen=True, gc=False):
    """A change of one key: the entry that was ``found``, and the new ``value`` (None: delete the
    key).
    """

    key: str
    found: ConfigEntry | None
    value: str | bytes | None

    @property
    def kind(self) -> str:
        """The kind of change: "added", "changed" or "removed"."""
        if self.found is None:
            return "added"
        return "removed" if self.value is None else "changed"

    @property
    def is_leased(self) -> bool:
        """True if the key was on a lease when it was read."""
        return self.found is not None and self.found.lease != 0


class StoppedError(Exception):
    """Writing stopped at ``key`` (empty: at no particular key). Earlier writes stay."""

    def __init__(self, key: str, cause: TrexError) -> None:
        why = cause.summary if isinstance(cause, OutcomeUnknown) else str(cause)
        super().__init__(f"Stopped at {key!r}: {why}" if key else why)
        self.cause = cause


# --- what differs -------------------------------------------------------------------------------


def is_note(key: str) -> bool:
    """True if ``key`` is the cluster's own bookkeeping, such as revoked certificates or the
    progress of imports. Such a key means nothing in another cluster, and an old copy does harm.
    """
    return _NOTE.match(key) is not None and not _is_binary(key)


def _is_binary(key: str) -> bool:
    """True if ``key`` stands for a key of etcd's clients that is not text."""
    return key.startswith(BYTES_PREFIX) and etcd_key(key) is not None


def is_exported(key: str, prefix: str) -> bool:
    """True if an export of ``prefix`` includes ``key``."""
    return not is_note(key) or _means_notes(prefix)


def exported(entries: Iterable[ConfigEntry], prefix: str) -> list[ConfigEntry]:
    """The ``entries`` that an export includes. All ``entries`` must be below ``prefix``."""
    included = [each for each in entries if is_exported(each.key, prefix)]
    groups = group_keys.groups_among(included)
    return [each for each in included if not group_keys.is_live(each.key, groups)]


def fault(edit: Edit, level: int = ETCD_LEVEL) -> str:
    """Why a cluster at this feature ``level`` would reject ``edit``; empty if it would not."""
    if edit.value is None:
        return ""
    key, size = edit.key, len(_command(edit))
    of_etcd = _etcd_key(edit)
    if (key_bytes := text_bytes(of_etcd or key)) > KEY_BYTES_MAX:
        return f"the key {key[:40]!r}... has {key_bytes} bytes. The limit is {KEY_BYTES_MAX}"
    limit = KV_COMMAND_BYTES_MAX if of_etcd and level >= ETCD_LEVEL else COMMAND_BYTES_MAX
    if size > limit:
        return (
            f"{key!r} and its value have {size} bytes together. The limit is {limit}. Split the "
            "value, or store the path of a file instead"
        )
    if of_etcd:
        return (
            ""
            if level >= ETCD_LEVEL
            else (
                f"{key!r} stands for a key that is not text in UTF-8. Such keys need feature level "
                f"{ETCD_LEVEL}, and the cluster has {level} (`trex upgrade`)"
            )
        )
    if key.startswith(BYTES_PREFIX) and level >= ETCD_LEVEL:
        return (
            f"{key!r} is not a valid encoded etcd key. {BYTES_PREFIX} must be followed by the "
            "lower-case hexadecimal form of a key that is not UTF-8 text"
        )
    if isinstance(edit.value, bytes):
        if key.startswith(TEXT_PREFIXES):
            return f"{key!r} is read by the cluster itself, so its value must be text"
        return ""
    if level < RINGS_LEVEL and parts_of(key):
        return (
            f"{key!r} belongs to a named ring. Those need feature level {RINGS_LEVEL}, and the "
            f"cluster has {level} (`trex upgrade`)"
        )
    wrong = key_fault(key, edit.value, level) if key.startswith(SETTING_PREFIX) else ""
    return f"{key!r} is a setting of the ring: {wrong}" if wrong else ""


def version_of(edit: Edit) -> int:
    """The version that the key must still have for ``edit`` to be made; 0: it must not exist."""
    return edit.found.slot if edit.found is not None else 0


def _cas(edit: Edit) -> bytes:
    return encode_command(cas_of(edit.key, version_of(edit), edit.value))


def _etcd_key(edit: Edit) -> bytes | None:
    """The etcd key of ``edit``, if only etcd's commands can make the edit; otherwise None."""
    is_large = _size(edit) > _PART_BYTES_MAX and len(_cas(edit)) > COMMAND_BYTES_MAX
    return etcd_key(edit.key) if is_large or edit.key.startswith(BYTES_PREFIX) else None


def _command(edit: Edit) -> bytes:
    if (key := _etcd_key(edit)) is None:
        return _cas(edit)
    value = edit.value.encode() if isinstance(edit.value, str) else edit.value
    write = KvDelete(key) if value is None else KvPut(key, value)
    return encode_command(KvTxn((KvCompare(key, b"", "slot", "=", version_of(edit)),), (write,)))


def _value_of(entry: ConfigEntry | None) -> str | bytes | None:
    """The value of ``entry``, in the form that an edit uses."""
    return None if entry is None else text_or_bytes(entry.raw)


def edits(
    wanted: Mapping[str, str | bytes], found: Iterable[ConfigEntry], prune: str | None
) -> tuple[Edit, ...]:
    """The edits that turn ``found`` into ``wanted``, sorted by key, removals last. Other keys are
    removed only if they begin with ``prune`` (None: none are)."""
    before = {entry.key: entry for entry in found}
    changed = [
        Edit(key, before.get(key), value)
        for key, value in sorted(wanted.items())
        if _value_of(before.get(key)) != value
    ]
    if prune is not None:
        changed += [
            Edit(key, entry, None)
            for key, entry in sorted(before.items())
            if key not in wanted and key.startswith(prune) and _may_prune(key, prune)
        ]
    return tuple(changed)


async def plan(
    client: Client, wanted: Mapping[str, str | bytes], prune: str | None
) -> tuple[Edit, ...]:
    """The edits that give the cluster's keys the ``wanted`` values, and remove other keys that
    begin with ``prune`` (None: none). Raises Unauthorized if a limit on reading may hide keys that
    are to be pruned, and ConfigError for the deletion of a group of workers that is in use."""
    grant = await known_grant(client.driver)
    if prune is not None and not may_read(grant, prune):
        what = f"all of {prune!r}, which --prune needs unless --prefix narrows it"
        raise Unauthorized(why_unreadable(grant, what))
    prefix = shared_prefix(wanted) if prune is None else prune
    found = await client.list(prefix) if wanted or prune is not None else ()
    planned = edits(wanted, found, prune)
    if not wanted and prefix.startswith(GROUPS_PREFIX):  # `trex config delete` removes a group
        if wrong := await _harm_to_groups(client, planned):
            raise ConfigError(f"Nothing was removed, because {wrong}")
        return planned
    named = group_keys.named_by(edit.key for edit in planned if edit.value is None)
    groups = group_keys.groups_among(
        await group_keys.readable(client, (keys.group for keys in named))
    )
    return tuple(
        edit
        for edit in planned
        if edit.value is not None or not group_keys.is_of_group(edit.key, groups)
    )


async def refusal(client: Client, planned: Sequence[Edit]) -> str:
    """Why the cluster would reject some of the ``planned`` edits; empty if no reason is known."""
    level = await _level(client) if planned else ETCD_LEVEL
    if wrong := next(filter(None, (fault(edit, level) for edit in planned)), ""):
        return wrong
    if wrong := await _harm_to_groups(client, planned):
        return wrong
    binary = [edit.key for edit in planned if isinstance(edit.value, bytes)]
    if not binary or level >= BYTES_LEVEL:
        return ""
    return (
        f"values that are not text in UTF-8 need feature level {BYTES_LEVEL}, and the cluster has "
        f"{level} (`trex upgrade`). These keys have such values: {listed(binary)}"
    )


async def _harm_to_groups(client: Client, planned: Sequence[Edit]) -> str:
    """Why some of the ``planned`` edits would harm a group of partitions; empty if none would."""
    written = [
        ConfigEntry(edit.key, edit.value, 0) for edit in planned if isinstance(edit.value, str)
    ]
    keys = [edit.key for edit in planned]
    named = group_keys.named_by(keys)
    stored = await group_keys.readable(client, (each.group for each in named))
    groups = group_keys.groups_among((*stored, *written))
    put = (edit.key for edit in planned if edit.value is not None)
    if live := [key for key in put if group_keys.is_live(key, groups)]:
        return (
            "only the workers of a group of partitions may write these keys, and writing a copy "
            f"of them can block a partition indefinitely: {listed(live)}. Remove them from the "
            "file"
        )
    planners = (each.planner for each in named if each.name in groups)
    running = {group_of(each.key) for each in await group_keys.readable(client, planners)}
    if in_use := [key for key in keys if group_keys.is_of_group(key, running)]:
        return (
            "these keys belong to a group of partitions whose workers are running: "
            f"{listed(in_use)}. Stop the workers first, or change the group with `trex partitions`"
        )
    return ""


async def _level(client: Client) -> int:
    """The feature level, according to the leader that answered when the difference was computed."""
    leader = await client.status(client.driver.leader)
    if leader.level_pending:
        leader = await client.driver.find_leader()
    return leader.level


def _may_prune(key: str, prefix: str) -> bool:
    """True if ``key`` may be pruned. Ring settings and bookkeeping keys may be pruned only if
    ``prefix`` selects nothing else.
    """
    if key.startswith(SETTING_PREFIX):
        return prefix.startswith(SETTING_PREFIX)
    return not is_note(key) or _means_notes(prefix)


def _means_notes(prefix: str) -> bool:
    return prefix.startswith((RESERVED_PREFIX, IMPORTS_PREFIX, PLAN_PREFIX, FETCHED_PREFIX))


def skipped_note(leased: Sequence[str]) -> str:
    """The message that the keys ``leased`` were skipped because they are on a lease."""
    return f"Skipped {plural(len(leased), 'key')} on a lease: {listed(leased)}"


def neighbours(keys: Iterable[str], prefix: str) -> list[str]:
    """The names that ``prefix`` matches only in part, among ``keys``, which all begin with it. For
    the prefix ``app``, ``app-dev/`` is such a name. Empty if the prefix ends with a separator.
    """
    if not prefix[-1:].isalnum():
        return []
    rests = {key[len(prefix) :] for key in keys}
    names = {"".join(rest.partition("/")[:2]) for rest in rests} - {"", "/"}
    return sorted(prefix + name for name in names)


# --- showing the difference ---------------------------------------------------------------------


def diff_lines(edit: Edit) -> Iterator[str]:
    """A change in the style of `diff`: removed lines begin with ``-``, added lines with ``+``. For
    a binary value, only the length is shown.
    """
    old, new = _lines(edit.key, _value_of(edit.found)), _lines(edit.key, edit.value)
    if len(old) > 1 and len(new) > 1 and len(old) + len(new) <= COMPARED_LINES_MAX:
        yield f" {old[0]}"
        hunks = difflib.unified_diff(old[1:], new[1:], n=2, lineterm="")
        next(hunks), next(hunks)  # skip the two header lines, which name files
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
    """A change as an object for machine-readable output. ``slot`` in the result is the slot of the
    write, taken from ``slots``, or None if the key was not written."""
    shown: dict[str, object] = {"change": edit.kind, "key": edit.key}
    encoded: dict[str, object] = {}
    for name, value in (("old", _value_of(edit.found)), ("new", edit.value)):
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
    *,
    skips_busy: bool = False,
) -> tuple[str, ...]:
    """Write the ``planned`` edits, in one transaction if possible.

    ``slots`` receives the slot of each written key, and ``told`` is called with the number of
    written keys. Returns the keys that another client has changed meanwhile. These keys are left as
    they are. If there are such keys and all edits fit into one transaction, no other key is written
    either, unless ``skips_busy`` is set. That is for keys that do not depend on each other. Raises
    :class:`StoppedError` if a write fails. Earlier writes then stay.
    """
    if await _level(client) < TXN_LEVEL:
        return await _write_each(client, planned, slots, told)
    alone, parts = _split(planned)
    passed = [*await _write_each(client, alone, slots, told)]
    is_one = len(parts) == 1 and not alone
    for part in parts:
        if _size(part[0]) > _PART_BYTES_MAX:
            passed += await _write_each(client, part, slots, told)
        elif is_one or not skips_busy:
            all_or_none = is_one and not skips_busy
            passed += await _write_at_once(client, part, slots, all_or_none=all_or_none)
        elif not await _transact(client, part, slots):
            # Another attempt could fail for each further key that others write.
            passed += await _write_each(client, part, slots, told)
        told(len(slots))
    return tuple(passed)


def commands_for(planned: Sequence[Edit]) -> int:
    """The number of commands in which :func:`write` makes the edits, if no other client writes."""
    alone, parts = _split(planned)
    return len(alone) + len(parts)


def _split(planned: Sequence[Edit]) -> tuple[list[Edit], list[list[Edit]]]:
    """The edits that need a command each, and the others in parts for one transaction each."""
    others = (edit for edit in planned if not _goes_alone(edit))
    return [edit for edit in planned if _goes_alone(edit)], list(parts_by_size(others, _size))


def _goes_alone(edit: Edit) -> bool:
    """True if ``edit`` needs a separate command. The voters refuse to delete a group of partitions
    in one transaction with other keys.
    """
    return _etcd_key(edit) is not None or (edit.value is None and is_group_key(edit.key))


async def _write_each(
    client: Client, planned: Sequence[Edit], slots: dict[str, int], told: Callable[[int], None]
) -> tuple[str, ...]:
    in_flight: deque[tuple[Edit, Ticket]] = deque()
    passed: list[Edit] = []
    failures: list[StoppedError] = []
    left_s: float | None = None

    async def settle() -> None:
        nonlocal left_s
        edit, ticket = in_flight.popleft()
        try:
            outcome = await client.driver.finish(ticket, left_s)
            slot = done(outcome).slot
            if isinstance(result := decode_result(outcome.body), KvDone) and not result.held[0]:
                passed.append(edit)
                return
            slots[edit.key] = slot
            told(len(slots))
        except TrexError as error:
            if isinstance(error, Rejected) and error.reason == Reason.CAS_FAILED:
                passed.append(edit)
                return
            failures.append(StoppedError(edit.key, error))
            if isinstance(error, _LOST):
                left_s = 0  # the other writes in flight have waited just as long

    not_begun: list[StoppedError] = []
    for edit in planned:
        try:
            in_flight.append((edit, await client.driver.begin(_command(edit))))
        except TrexError as error:
            not_begun.append(StoppedError(edit.key, error))
            left_s = 0
        while in_flight and in_flight[0][1].done.is_set():
            await settle()
        if failures or not_begun:
            break
    while in_flight:
        await settle()
    failures += not_begun  # last, since the earlier failures caused these
    if failures:
        unknown = (each for each in failures if isinstance(each.cause, OutcomeUnknown))
        raise next(unknown, failures[0])
    return (await _recheck(client, passed, slots))[1]


def _size(edit: Edit) -> int:
    return 2 * text_bytes(edit.key) + text_bytes(edit.value or "") + EDIT_BYTES


def parts_by_size[T](planned: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Split the edits, in order, into parts that fit into a transaction. An edit that is too large
    for a transaction gets a part of its own.
    """
    part: list[T] = []
    size = 0
    for edit in planned:
        size += size_of(edit)
        if part and (
            size > _PART_BYTES_MAX or len(part) == min(TXN_COMPARES_MAX, TXN_OPERATIONS_MAX)
        ):
            yield part
            part, size = [], size_of(edit)
        part.append(edit)
    if part:
        yield part


async def _write_at_once(
    client: Client, planned: Sequence[Edit], slots: dict[str, int], *, all_or_none: bool
) -> tuple[str, ...]:
    passed: tuple[str, ...] = ()
    while planned and not await _transact(client, planned, slots):
        planned, theirs = await _recheck(client, planned, slots)
        passed += theirs
        if theirs and all_or_none:
            break
    return passed


async def _transact(client: Client, planned: Sequence[Edit], slots: dict[str, int]) -> bool:
    """Make the edits in one transaction. Returns False if one of the keys has another version."""
    try:
        result = await client.txn(
            compare=[when.config(edit.key, slot=version_of(edit)) for edit in planned],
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
    return result.held


async def _recheck(
    client: Client, refused: Iterable[Edit], slots: dict[str, int]
) -> tuple[list[Edit], tuple[str, ...]]:
    """Read the keys of refused edits again. Returns the edits that can still be made, and the keys
    that another client has changed. A key that already has the new value, as after another run of
    the same command, counts as written, and is added to ``slots``."""
    left, theirs = [], []
    for edit in refused:
        entry = await client.get(edit.key)
        version = entry.slot if entry is not None else 0
        if _value_of(entry) == edit.value:
            slots[edit.key] = version
        elif version == version_of(edit):
            left.append(edit)
        else:
            theirs.append(edit.key)
    return left, tuple(theirs)
