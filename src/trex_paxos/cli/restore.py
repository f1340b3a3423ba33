"""Runs ``trex snapshot restore``, which puts a backup's keys into the running cluster."""

from __future__ import annotations

import json
import shlex
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import anyio
import typer

from trex_paxos.admin import backup
from trex_paxos.cli.common import BROKEN, REFUSED, UNKNOWN, Call, end, say
from trex_paxos.cli.edits import COMPLETES, DIFFERENT, Changes, counted
from trex_paxos.cli.keyfiles import bulk, rollback
from trex_paxos.cli.keyfiles.formats import listed, quoted
from trex_paxos.cli.keyfiles.rollback import Difference, MemberEdit, Step
from trex_paxos.client import Client, machines
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import METADATA, TooOld
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.request_errors import Fenced
from trex_paxos.core.seed import decode_seed, machine_of
from trex_paxos.health.fmt import plural
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.system import files
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.voters.recovery.restore import first_life

LOCK: Final = "trex-snapshot-restore"
_ONLY_BUILT_IN: Final = (
    "No transaction can write the state of your own code. To take that back, use `trex-voter "
    "recover --seed FILE --go-back`"
)
_OTHER_HISTORY: Final = (
    "has this cluster's id but another history, so nothing was changed. The voters have started "
    "again from new disks, which repeats slots and fencing tokens. To continue the file's history, "
    "stop all voters, move their directories aside, and recover from the file: see "
    "docs/recovery.md. To copy only its keys into the running history, add --force"
)


class Restore:
    """One run of the command. Long steps run in a thread, so that the lock stays renewed."""

    def __init__(
        self,
        call: Call,
        file: Path,
        prefix: str,
        *,
        members: bool,
        dry_run: bool,
        yes: bool,
        force: bool,
    ) -> None:
        """Read ``file``. Raises :class:`ConfigError` if it cannot be restored."""
        self._call, self._prefix, self._members = call, prefix, members
        self._dry_run, self._yes, self._force = dry_run, yes, force
        self._changes: Final = Changes(call)
        self._member_slots: Final[dict[str, int]] = {}
        self._undo = ""
        self._neighbours: list[str] = []
        """The names that the restore changes although the prefix matches them only in part."""
        merged = backup.read_seeds([file])
        self._seed: Final = merged.newest
        if (name := merged.machine or machine_of(self._seed.snapshot, merged.values)) != METADATA:
            raise ConfigError(
                f"{self._seed.name} is from {machines.in_words(name)}. {_ONLY_BUILT_IN}"
            )
        machine = MetadataMachine()
        try:
            first_life(merged, machine, lambda text: say(f"Warning: {text}"))
        except (TooOld, StateError) as error:
            raise ConfigError(f"{self._seed.name} cannot be restored: {error}") from error
        self._old: Final = machine.state

    async def run(self, client: Client) -> None:
        """Show the difference, and write it unless this is a dry run."""
        if (name := (await client.driver.find_leader()).machine) != METADATA:
            raise ConfigError(f"The cluster runs {machines.in_words(name)}. {_ONLY_BUILT_IN}")
        if self._dry_run:
            return await self._restore(client)
        for holder in await client.locks(LOCK):
            say(f"Waiting for the restore by {holder.value}")
        try:
            async with client.lock(LOCK, deadline_s=self._call.deadline_s):
                await self._restore(client)
        except Fenced as error:
            code = UNKNOWN if self._undo else REFUSED
            end(code, f"lease lost: {error}. {self.interrupted(client.driver.uncertain)}")

    def interrupted(self, _: bool) -> str:
        """The message if the command is stopped."""
        return f"The restore may be half done. {COMPLETES}" if self._undo else "Nothing was changed"

    async def _restore(self, client: Client) -> None:
        call, changes = self._call, self._changes
        cluster, base = call.read_cluster()
        credentials = Credentials(call.credentials_folder(base), cluster.cluster_id_bytes)
        data = await backup.take(client.driver, credentials, 0, call.deadline_s)
        slot, found = await call_in_thread(lambda: self._compare(data))
        changes.planned = (*found.keys, *found.settings)
        if wrong := await bulk.refusal(client, changes.planned):
            raise ConfigError(f"{wrong}. Nothing was changed")
        await call_in_thread(lambda: changes.show(self._member_lines(found.members)))
        for what in found.left:
            say(f"Not restored: {what}")
        try:
            if not (changes.planned or found.members):
                say("Nothing else differs" if found.left else "Nothing differs")
            elif self._dry_run:
                raise typer.Exit(DIFFERENT)
            else:
                rings = await call_in_thread(lambda: rollback.ring_transactions(found))
                await self._ask(found, bulk.commands_for(found.keys) + len(rings))
                await call_in_thread(lambda: self._save(data, slot))
                await self._write(client, found, rings, slot)
        finally:
            changes.show_json(map(self._member_row, found.members))

    def _compare(self, data: bytes) -> tuple[int, Difference]:
        """The slot of ``data``, which is a new backup, and how the file differs from it."""
        seed, now = self._seed, decode_seed("", data)
        if seed.tail.cluster_id:
            is_own = seed.tail.cluster_id == now.tail.cluster_id
            if is_own and seed.snapshot.formed not in (None, now.snapshot.genesis):
                if not self._force:
                    raise ConfigError(f"{seed.name} {_OTHER_HISTORY}")
                is_own = False
        else:  # a file from a voter's snapshots folder
            is_own = seed.snapshot.genesis == now.snapshot.genesis
        if not (is_own or self._force):
            raise ConfigError(
                f"{seed.name} is from another cluster, so nothing was changed. To restore it all "
                "the same, as with a backup of this cluster's predecessor, add --force"
            )
        state = state_from(now.snapshot.machine)
        found = rollback.difference(self._old, state, self._prefix, with_members=self._members)
        self._check_prefix(found, is_own=is_own)
        return now.slot, found

    def _check_prefix(self, found: Difference, *, is_own: bool) -> None:
        """Refuse to change names that the prefix matches only in part. A --force that was needed
        for another cluster's backup is no consent to that."""
        prefix = self._prefix
        keys = (edit.key for edit in (*found.keys, *found.settings))
        self._neighbours = bulk.neighbours((*keys, *(edit.id for edit in found.members)), prefix)
        if self._neighbours and not (self._force and is_own):
            how = "add --force" if is_own else "run the command with a --prefix for each"
            raise ConfigError(
                f"--prefix {prefix!r} also matches {listed(self._neighbours)}, so nothing was "
                f"changed. To restore only what is below it, pass --prefix {f'{prefix}/'!r}. To "
                f"restore the others too, {how}"
            )

    def _member_lines(self, edits: Sequence[MemberEdit]) -> Iterator[str]:
        for edit in edits:
            name = f"member {quoted(edit.id)}"
            if not self._changes.with_values:
                yield f"{edit.kind} {name}"
                continue
            for sign, member in (("-", edit.found), ("+", edit.wanted)):
                if member:
                    yield f"{sign}{name} = {json.dumps(rollback.fields_of(member))}"

    def _member_row(self, edit: MemberEdit) -> dict[str, object]:
        return {
            "change": edit.kind,
            "member": edit.id,
            "old": rollback.fields_of(edit.found),
            "new": rollback.fields_of(edit.wanted),
            "slot": self._member_slots.get(edit.id),
        }

    async def _ask(self, found: Difference, transactions: int) -> None:
        """Exit unless the operator agrees."""
        if self._yes:
            return
        if self._call.as_json or not sys.stdin.isatty():
            end(REFUSED, "Nothing was changed. To restore without being asked, add --yes")
        rows = {
            "key": [edit.kind for edit in self._changes.planned],
            "member": [edit.kind for edit in found.members],
        }
        what = ", ".join(
            f"{plural(count, noun)} will be {kind}"
            for noun, kinds in rows.items()
            for kind, count in Counter(kinds).items()
        )
        say(f"{what}. Counters go back too, and may then issue the same numbers again.")
        if transactions > 1:
            say(f"This takes {transactions} transactions, so readers can see it half done.")
        typer.echo("Restore? [y/N] ", nl=False, err=True)
        await anyio.wait_readable(sys.stdin)
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            end(REFUSED, "Nothing was changed")

    def _save(self, data: bytes, slot: int) -> None:
        file = Path(f"before-restore-{slot}.backup")
        try:
            write_whole(file, [data])
        except OSError as error:
            end(
                BROKEN,
                f"Nothing was changed, because {file} cannot be written: "
                f"{files.reason_of(error, file.parent)}. Run the command in another directory",
            )
        force = ["--force"] if self._neighbours else []
        prefix = ["--prefix", self._prefix, *force] if self._prefix else []
        members = ["--members"] if self._members else []
        self._undo = shlex.join(["trex", "snapshot", "restore", str(file), *prefix, *members])
        say(f"{file} undoes only this run. To undo an earlier run too, use the file that it saved.")
        say(f"To undo this, run: {self._undo}")

    async def _write(
        self, client: Client, found: Difference, rings: list[list[Step]], read_slot: int
    ) -> None:
        changes = self._changes
        with changes.writing() as told:
            busy = await bulk.write(client, found.keys, changes.slots, told, skips_busy=True)
            if busy:
                say(f"Not restored, because somebody wrote them meanwhile: {listed(busy, 100)}")
            for steps in rings:
                if not (slot := await rollback.write_rings(client, steps, read_slot)):
                    end(
                        REFUSED,
                        "Somebody changed a member, a ring's setting or a plan meanwhile, so the "
                        f"rings are not fully restored. {COMPLETES}",
                    )
                for edit in (edit for step in steps for edit in step.edits):
                    if isinstance(edit, MemberEdit):
                        self._member_slots[edit.id] = slot
                    else:
                        changes.slots[edit.key] = slot
        keys = counted([edit.kind for edit in changes.planned if edit.key in changes.slots])
        members = counted([edit.kind for edit in found.members], "member")
        say(", ".join(filter(None, (keys, members))) or "Nothing was changed")
