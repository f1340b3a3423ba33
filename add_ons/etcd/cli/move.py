"""``trex config import --from-etcd``: copy a running etcd, and compare both sides.

A run reads one revision of etcd. The run then compares the cluster with that revision and writes
the difference, until a comparison finds no difference. Finally the run checks whether etcd has
changed since that revision.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections import Counter
from contextlib import closing, suppress
from typing import IO, Final, NoReturn

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    UNKNOWN,
    USAGE,
    Call,
    end,
    reader_may_leave,
    say,
)
from trex_paxos.cli.edits import COMPLETES, DIFFERENT, progress_bar, refusals
from trex_paxos.client import Client, NoQuorum, OutcomeUnknown, Unavailable
from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.metadata.kv.ids import id_of
from trex_paxos.etcd.importer import reading, writing
from trex_paxos.etcd.importer.difference import (
    EtcdDifference,
    Permits,
    difference,
    held_leases,
    kept_leases,
    obstacles,
    over_quotas,
)
from trex_paxos.etcd.importer.identity import target_of
from trex_paxos.etcd.importer.reading import EtcdCopy, MoveObstacle
from trex_paxos.etcd.importer.source import EtcdAccess, EtcdSource
from trex_paxos.etcd.importer.target import EtcdTarget, OvertakenError
from trex_paxos.health.fmt import plural

COMPARISONS_MAX: Final = 4
"""The maximum number of comparisons in one run. The second comparison finds no difference, unless a
lease has run out or somebody else writes.
"""


def move(call: Call, access: EtcdAccess, permits: Permits, *, dry_run: bool) -> None:
    """Copy a running etcd into the cluster. Returns only if both sides are equal, and otherwise
    exits. ``permits`` says what may be done to keys that the import has not written."""
    run = EtcdMove(call, permits, dry_run=dry_run)

    async def work(client: Client) -> None:
        source = EtcdSource(access, call.deadline_s)
        with closing(source), tempfile.TemporaryFile() as file:
            try:
                await run.carry_out(client, source, file)
            except OutcomeUnknown as error:
                end(UNKNOWN, f"outcome unknown: {error.summary}. {COMPLETES}")
            except (NoQuorum, Unavailable) as error:
                end(NO_QUORUM, f"{error}. {run.so_far()}")

    with refusals(run.refused):
        call.run(work, lambda _: run.so_far())


class EtcdMove:
    """One run of ``trex config import --from-etcd``."""

    def __init__(self, call: Call, permits: Permits, *, dry_run: bool) -> None:
        self.refused: Final = USAGE if dry_run else REFUSED
        self._call = call
        self._permits = permits
        self._dry_run = dry_run
        self._has_written = False
        self._counts = Counter(created=0, changed=0, deleted=0, granted=0, revoked=0)

    def so_far(self) -> str:
        """Whether anything was written, in words, for the end of a message that stops the run."""
        return f"The copy has begun. {COMPLETES}" if self._has_written else "Nothing was written"

    async def carry_out(self, client: Client, source: EtcdSource, file: IO[bytes]) -> None:
        """Copy etcd's keys and leases into the cluster, and compare both sides. ``file`` is an
        empty file that will hold the values read from etcd. Exits with DIFFERENT if the sides are
        not equal in the end."""
        await _check_cluster(client)
        copy = await self._read(source, file)
        async with writing.renewing(client, copy) as renewed:
            target = await self._make_equal(client, source, copy, renewed)
            changes = await reading.changes_since(source, copy)
            alive = await client.renew(tuple(renewed))
        has_lost_lease = len(alive) < len(renewed)
        if not (self._dry_run or changes or has_lost_lease):
            try:
                await target.note_equal(copy)
            except OvertakenError:
                end(DIFFERENT, f"Another import has written since the comparison. {COMPLETES}")
        self._show_counts(copy)
        if changes:
            end(
                DIFFERENT,
                f"The cluster has revision {copy.revision} of etcd, but {changes}. Stop the "
                "programs that use etcd, and run the same command again. It copies only the "
                "difference",
            )
        if has_lost_lease:
            end(DIFFERENT, f"A lease has run out in the cluster meanwhile. {COMPLETES}")
        self._say_equal(copy, target)

    async def _read(self, source: EtcdSource, file: IO[bytes]) -> EtcdCopy:
        header, count = await reading.newest(source)
        if header.cluster_id == id_of(self._call.read_cluster()[0].cluster_id_bytes):
            raise ConfigError(
                f"{source.url} is an endpoint of this cluster itself. Give the address of the etcd "
                "that you want to leave"
            )
        await reading.check_shows_all(source)
        copy = EtcdCopy(header, file)
        with progress_bar(count, "reading") as told:
            await copy.read(source, told)
        return copy

    async def _make_equal(
        self, client: Client, source: EtcdSource, copy: EtcdCopy, renewed: set[int]
    ) -> EtcdTarget:
        """Compare the cluster with ``copy`` (the data read from etcd) and write the difference,
        until a comparison finds none. Returns the cluster's side of that last comparison. The set
        ``renewed`` gets the leases that the caller must keep alive. A dry run exits at the first
        difference. Raises ConfigError if COMPARISONS_MAX comparisons all find a difference.
        """
        for number in range(COMPARISONS_MAX):
            target = await target_of(client, source, copy)
            steps = await self._compare(target, copy, is_first=number == 0)
            if not self._dry_run:
                renewed.clear()
                renewed.update(kept_leases(copy, target).values())
            if not any(steps) and not target.mark_slot:
                return target
            if number == 0:
                self._count(steps)
            if self._dry_run:
                self._show_counts(copy)
                end(DIFFERENT, "All fits. Without --dry-run, this is what would be written")
            self._has_written = True
            keys = len(steps.deleted) + len(steps.changed) + len(steps.created)
            with suppress(OvertakenError), progress_bar(keys, "writing") as told:
                await writing.write(copy, target, steps, renewed, told)
            del target, steps  # or the next comparison needs twice the memory
        raise ConfigError(
            "The cluster keeps changing during the copy. Stop other imports and the programs that "
            "write these keys in the cluster, and run the same command again"
        )

    async def _compare(
        self, target: EtcdTarget, copy: EtcdCopy, *, is_first: bool
    ) -> EtcdDifference:
        client = target.client
        used = (await client.status(client.driver.leader)).used

        def compare() -> tuple[EtcdDifference, list[MoveObstacle]]:
            steps = difference(copy, target, self._permits)
            found = list(copy.misfits)
            if any(steps) or not copy.is_whole:
                found += over_quotas(copy, target, steps, used)
            if copy.is_whole:
                found += obstacles(copy, target, steps, self._permits)
            return steps, found

        steps, found = await asyncio.to_thread(compare)  # the leases are renewed meanwhile
        if not self._permits.overwrite:
            found += held_leases(await target.may_be_held(steps.revoked, self._call.deadline_s))
        if is_first and not self._permits.lower_revisions:
            found += _lower_revisions(copy, target)
        if found:
            self._refuse(found, target)
        return steps

    def _refuse(self, found: list[MoveObstacle], target: EtcdTarget) -> NoReturn:
        with reader_may_leave():
            if self._call.as_json:
                self._call.show([dict(each._asdict()) for each in found])
            else:
                for each in found:
                    print(each.what, each.why)
        advice = ". ".join(dict.fromkeys(each.advice for each in found))
        if target.has_finished:
            advice = (
                "An earlier import has finished. If the programs have moved here since, do not "
                f"import again: it would undo their work. The rest is only for programs that still "
                f"use etcd. {advice}"
            )
        elif target.number and not target.revision:
            advice = (
                "An earlier import has read an etcd with the same cluster id. This one does not "
                "show the same past, so it counts as another. If the programs have moved here from "
                f"this one, do not import again. {advice}"
            )
        things = plural(len(found), "thing is", "things are")
        end(self.refused, f"{things} in the way. {advice}. {self.so_far()}")

    def _count(self, steps: EtcdDifference) -> None:
        self._counts.update({name: len(each) for name, each in steps._asdict().items()})

    def _show_counts(self, copy: EtcdCopy) -> None:
        held = {"revision": copy.revision, "keys": len(copy.keys), "leases": len(copy.leases)}
        with reader_may_leave():
            self._call.show([{**held, **self._counts}])

    def _say_equal(self, copy: EtcdCopy, target: EtcdTarget) -> None:
        text = f"Both sides are equal, and etcd is still at revision {copy.revision}"
        if self._permits.keep_others and (others := len(target.keys) - len(copy.keys)):
            text += f". Beside that, the cluster has {plural(others, 'other key')}"
        if copy.leases and not self._dry_run:
            text += (
                ". Each lease has its full time from now on. Let its holder renew it here: the "
                f"shortest ends in {min(copy.leases.values())} s"
            )
        say(text)


async def _check_cluster(client: Client) -> None:
    grant = grant_held_by(client.driver)
    if grant.role != "admin":
        raise ConfigError(
            f"{grant.name!r} has the role {grant.role}. The import keeps its record below trex/, "
            "which only an admin may write. Give an admin's --credentials"
        )
    if (level := (await client.driver.find_leader()).level) < ETCD_LEVEL:
        raise ConfigError(
            f"etcd's keys need feature level {ETCD_LEVEL}, and the cluster has {level}. Raise it "
            "with `trex upgrade raise`"
        )


def _lower_revisions(copy: EtcdCopy, target: EtcdTarget) -> list[MoveObstacle]:
    """An obstacle if the first import would give keys lower revisions than etcd has reached. A
    later import only warns, because the keys are in the cluster already."""
    held = (target.keys[each.key].created for each in copy.keys if each.key in target.keys)
    if (lowest := min(held, default=target.slot)) >= copy.revision:
        return []
    why = f"go down, from {copy.revision} in etcd to as low as {lowest} here"
    empty = "another, empty cluster" if target.keys else "this cluster, which is still empty"
    advice = (
        "Lower revisions break Kubernetes, fencing tokens, and clients that keep a revision. "
        f"Import into a cluster that begins higher. Make it from a backup of {empty}: "
        "`trex snapshot save empty.backup`, then `trex init new --voters 3 --seed empty.backup "
        f"--after-slot {copy.revision} --format`. If no program keeps a revision, add "
        "--allow-lower-revisions instead"
    )
    if target.revision:
        say(f"Warning: revisions {why}. {advice}")
        return []
    return [MoveObstacle("revisions", f"would {why}", advice)]
