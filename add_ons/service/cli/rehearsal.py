"""The rehearsal of a deployment: how a voter with new code would start from a backup.

A rehearsal uses the same functions as a real start. It restores the snapshot, replays the later
calls, and captures and verifies the next snapshot. No file is written, and no cluster is joined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.machine import StateUnwritable, TooOld
from trex_paxos.core.metadata.calls import BUCKETS, StateHead, split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.seed import Seed, SeedTail, commands_in, encode_seed, machine_of, merge
from trex_paxos.runtime.interpreter.code_fingerprint import parts_in_words
from trex_paxos.service.calls.edits import NOT_JUDGED, Edits, stored_classes
from trex_paxos.service.calls.origin import (
    Origin,
    StoredCommand,
    changed_results,
    decode_origin,
    misread_calls,
    origin_of,
    outdated_attributes,
    version_changes,
)
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.shards.machine import ShardedMachine, machine_for
from trex_paxos.service.snapshots.changes.record import Change, recording
from trex_paxos.voters.config import CommandsEditedError, ResultsDifferError
from trex_paxos.voters.recovery.restore import MachineNeeded, Replayed, check_machine, replayed
from trex_paxos.voters.storage.results import ResultFiles

WayBack: TypeAlias = Literal["yes", "until_raise", "unknown", "no"]
"""Whether the old code can load the snapshots of the new code."""

_WAYS_BACK: Final[tuple[WayBack, ...]] = ("yes", "until_raise", "unknown", "no")
"""The values of ``WayBack``, from the best to the worst."""
_EFFECTS: Final = {
    "added": "added",
    "renamed": "renamed",
    **dict.fromkeys(("migrated", "converted", "edited"), "changed"),
    **dict.fromkeys(("removed", "dropped"), "lost"),
}
_PLAIN_DATA: Final = (
    "What your methods expect inside plain dicts and lists. The object form has no types for that"
)
_LIBRARY_CODE: Final = (
    "Whether a command has the same result and effect with both versions of {}. If it does not, "
    "voters with the two would differ: stop them all, and then deploy"
)
_IDLE_HOOK: Final = (
    "The @migration function was never asked, because nothing stored looks unfit. To convert what "
    "is inside plain dicts and lists, mark it @migration(always=True)"
)
_UNASKED_HOOK: Final = (
    "The @migration(always=True) function gets a typed state that fits only if its snapshot is of "
    "feature level 9. Before you deploy, run `trex upgrade raise`, and then `trex snapshot`"
)
_NO_PRINTS: Final = (
    "Whether the code of the stored classes, the constants or the types of results have changed. "
    "Snapshots have fingerprints of these from feature level 9 on: run `trex upgrade raise`"
)
_NO_SOURCE: Final = (
    "Whether {} has changed. Its source cannot be read, or no import statement of the service "
    "leads to it, or the service has too many modules"
)


class Rehearsed(msgspec.Struct):
    """What a rehearsal has found. The fields are the keys of the JSON.

    ``starts`` is True if there are no ``faults``. ``calls`` says how the new code would misread
    calls that the old code accepts, so that the two must not run side by side. ``outdated`` lists
    attributes that would be loaded with another class than the new code expects. ``unchecked`` says
    what the backups cannot show.

    ``verdict`` says whether the new code's fingerprints equal those in the snapshots.
    ``edited_code`` names the parts of the code that differ, and ``taken_as_is`` the stored classes
    and constants of those parts. ``results`` says how callers with the old code may misread what
    the methods return.
    """

    starts: bool = False
    faults: list[str] = []
    calls: list[str] = []
    outdated: list[str] = []
    versions: list[dict[str, str | None]] = []
    changes: list[dict[str, object]] = []
    way_back: WayBack = "unknown"
    warnings: list[str] = []
    unchecked: list[str] = []
    verdict: Literal["unchanged", "changed", "unknown"] = "unknown"
    edited_code: list[str] = []
    taken_as_is: list[dict[str, object]] = []
    results: list[str] = []


def names_commands(seed: Seed) -> bool:
    """True if a backup describes the commands of the code that wrote the backup."""
    try:
        head, _, _ = split_state(seed.snapshot.machine)
    except StateError:
        return False
    return head is not None and bool(head.origin)


class Rehearsal:
    """A dry run of a voter's start with the new class ``cls``, from a backup of the cluster, or of
    each group of a sharded service.
    """

    def __init__(self, cls: type) -> None:
        self._service: Final = service_of(cls)
        self._found: Final = Rehearsed()
        self._changes: Final[Counter[tuple[str, str, str, bool]]] = Counter()
        """The number of changed objects, by (class, attribute, effect, changed by the hook)."""
        self._taken: Final[Counter[tuple[str, str]]] = Counter()
        """The number of objects that are taken as they are, by ("class" or "constant", name)."""
        self._can_tell = True
        self._ways_back: Final[set[WayBack]] = set()
        self._buckets: Final[set[int]] = set()
        service = self._service
        self._has_objects: Final = not service.has_own_snapshot and (
            service.asks_for_objects or not service.attributes.keys() >= {*service.initial.declared}
        )

    def add(self, seed: Seed, commands: Mapping[str, StoredCommand] | None = None) -> bytes:
        """Rehearse against one backup.

        ``commands`` are the commands that the backup's cluster reports, and are used if the backup
        does not describe any. Returns the backup that the new code would write, or b"" if the new
        code would not start. Raises ``ServiceError`` if the class itself cannot work.
        """
        machine = machine_for(self._service.cls)
        try:
            written = self._started(machine, seed, commands or {})
        except ResultsDifferError as error:
            fault = (
                f"The calls after its snapshot would get other results: {error.differences}. Start "
                "that voter with the old code, and stop it with SIGTERM, which writes a snapshot"
            )
        except CommandsEditedError as error:
            fault = (
                f"The calls after its snapshot would run edited code: {error.edited}. Start that "
                "voter with the old code, and stop it with SIGTERM, which writes a snapshot. If "
                "the edit does not change what those calls do, use --accept-edited-commands instead"
            )
        except StateUnwritable as error:
            fault = f"The state loads, but no snapshot of it could be written: {error}"
        except (StateError, TooOld, MachineNeeded) as error:
            fault = str(error)
        else:
            _extend(self._found.warnings, *machine.notices.texts)
            return written
        _extend(self._found.faults, f"{seed.name}: {fault}")
        return b""

    def result(self) -> Rehearsed:
        """What was found in all backups."""
        found = self._found
        found.starts = not found.faults
        if not found.starts:
            return found
        found.way_back = max(self._ways_back, key=_WAYS_BACK.index)
        found.changes = [
            {"class": cls, "attribute": name, "change": effect, "objects": count, "by_hook": hook}
            for (cls, name, effect, hook), count in sorted(self._changes.items())
        ]
        found.taken_as_is = [
            {"kind": kind, "name": name, "objects": count}
            for (kind, name), count in sorted(self._taken.items())
        ]
        if found.edited_code or self._taken:
            _extend(found.unchecked, NOT_JUDGED)
        differences = (found.edited_code, self._taken, found.changes, found.results, found.calls)
        if any(differences) or found.outdated:
            found.verdict = "changed"
        elif self._can_tell:
            found.verdict = "unchanged"
        if libraries := [each["package"] for each in found.versions]:
            _extend(found.unchecked, _LIBRARY_CODE.format(", ".join(map(str, libraries))))
        if self._service.keys and (missing := BUCKETS - len(self._buckets)):
            text = f"{missing} of the {BUCKETS} buckets are in none of these groups. Name all"
            _extend(found.unchecked, text)
        if self._has_objects:
            _extend(found.unchecked, _PLAIN_DATA)
            hook = self._service.migration
            if hook and not hook.always and not any(by_hook for *_, by_hook in self._changes):
                _extend(found.warnings, _IDLE_HOOK)
        return found

    def _started(
        self, machine: ServiceMachine, seed: Seed, commands: Mapping[str, StoredCommand]
    ) -> bytes:
        merged = merge([seed])
        check_machine(machine, merged.machine, machine_of(seed.snapshot, merged.values))
        head, _, stored = split_state(seed.snapshot.machine)
        old = decode_origin(head.origin if head else b"")
        self._compare_origin(old, head.level if head else 1, commands)
        recorded = ResultFiles(Path(), seed.tail.incarnation, copy=seed.tail.results)
        with recording() as changes:
            done = replayed(seed.snapshot, merged.values, machine, recorded)
        done.check.require_accepted(new_results=False, edited_commands=False)
        if done.check.doubt:
            _extend(self._found.warnings, done.check.doubt)
        written, state = _next_backup(seed, done, machine)

        for change, count in changes.items():
            by_hook = change.action in ("migrated", "renamed", "removed")
            self._changes[change.cls, change.attribute, _EFFECTS[change.action], by_hook] += count
        is_same = not commands_in(merged.values) and split_state(state)[2] == stored
        self._ways_back.add(self._way_back(head, changes, is_same=is_same))
        if isinstance(machine, ShardedMachine):
            self._note_buckets(seed, machine)
        if self._has_objects:
            for instance in machine.instances():
                _extend(self._found.outdated, *outdated_attributes(self._service, instance, old))
        self._compare_prints(old, stored, machine)
        return written

    def _compare_origin(self, old: Origin, level: int, known: Mapping[str, StoredCommand]) -> None:
        found = self._found
        for change in version_changes(old.versions, origin_of(self._service).versions):
            if change._asdict() not in found.versions:
                found.versions.append(change._asdict())
        _extend(found.calls, *misread_calls(self._service, old.commands or known, level))
        if not old.versions:
            lacks = "the types and defaults of the arguments" if known else "the commands"
            _extend(
                found.unchecked,
                f"The snapshot does not name the old versions, or {lacks}. Snapshots do from "
                "feature level 8 on: run `trex upgrade raise`, and rehearse against the cluster",
            )

    def _compare_prints(self, old: Origin, state: bytes, machine: ServiceMachine) -> None:
        found, service = self._found, self._service
        if old.prints is None:
            self._can_tell = False
            _extend(found.unchecked, _NO_PRINTS)
            if service.migration and service.migration.always and not self._has_objects:
                _extend(found.warnings, _UNASKED_HOOK)
            return
        edits, stored = Edits(service, old, state), stored_classes(service, machine.instances())
        _extend(found.edited_code, *sorted(edits.parts))
        _extend(found.results, *changed_results(service, old))
        for kind, counts in ("class", edits.classes_in(stored)), ("constant", edits.constants):
            self._taken.update({(kind, name): count for name, count in counts.items()})
        if unread := edits.unread | edits.modules_without_prints(stored):
            self._can_tell = False
            _extend(found.unchecked, _NO_SOURCE.format(parts_in_words(unread)))

    def _way_back(
        self, old: StateHead | None, changes: Counter[Change], *, is_same: bool
    ) -> WayBack:
        """Judge whether the old code could load the new code's snapshot.

        ``old`` is the header of the old code's snapshot, ``changes`` is what loading has changed,
        and ``is_same`` means that the new code writes the same state. The old code is not available
        here. The only certainty is that the old code loads the bytes that it has written itself.
        """
        if old is None:
            return "unknown"
        is_newer = self._service.level_known > old.level_known
        if is_same and not changes and old.layout == self._service.layout.data:
            return "until_raise" if is_newer else "yes"
        actions = {change.action for change in changes} - {"edited"}  # an edit goes both ways
        if not actions:
            return "unknown"
        return "until_raise" if is_newer and actions == {"added"} else "no"

    def _note_buckets(self, seed: Seed, machine: ShardedMachine) -> None:
        held = machine.instance
        self._buckets.update(held.instances)
        if held.arriving or any(place.status == "frozen" for place in held.table.places):
            _extend(
                self._found.unchecked,
                f"{seed.name}: a bucket is moving. Finish or cancel that first: see `trex shards`",
            )


def _next_backup(seed: Seed, done: Replayed, machine: ServiceMachine) -> tuple[bytes, bytes]:
    """The backup ``seed`` as ``machine`` would write it after the replay ``done``, and the state in
    that backup's snapshot.

    Raises ``StateUnwritable`` if the state cannot be encoded.
    """
    captured = done.replica.capture()
    state = b"".join(captured.machine)
    snapshot = msgspec.structs.replace(captured, machine=[state]).encode()
    tail = SeedTail(seed.tail.cluster_id, seed.tail.cluster, machine=machine.name)
    return b"".join(encode_seed(snapshot, tail)), state


def _extend(texts: list[str], *more: str) -> None:
    """Append the texts that are not in ``texts`` yet. Groups usually report the same texts."""
    texts.extend(text for text in dict.fromkeys(more) if text not in texts)
