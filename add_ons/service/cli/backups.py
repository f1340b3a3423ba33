"""``trex snapshot save`` for the groups of a sharded service: backups that fit together."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from trex_paxos.cli.common import BROKEN, NO_QUORUM, REFUSED, Call, end, say
from trex_paxos.service.cli.groups import GroupResults, read_groups
from trex_paxos.service.cli.shard_views import survey

SETS_MAX: Final = 3
"""How often the backup of all groups is attempted, if buckets keep moving between them."""


def save_groups(call: Call, folder: Path, save: Callable[[Call, Path], None]) -> None:
    """Back up each group of a sharded service into ``folder``. ``save`` writes one group's file.

    A bucket's entry in a group's table only ever advances. So if the tables are the same before and
    after, no bucket is missing from the backups or is served in two backups. If the tables differ,
    the backups are deleted and taken again, up to SETS_MAX times in all. Exits with an error if
    ``folder`` is not empty, or the backups may be incomplete.
    """
    found, files = read_groups(call), dict[str, Path]()
    for at, path in enumerate(call.groups, 1):
        label = path.absolute().parent.name if path.stem == "cluster" else path.stem
        files[str(path)] = folder / f"{at}-{label}.backup"
    try:
        folder.mkdir(0o700, parents=True, exist_ok=True)
        if any(folder.iterdir()):
            end(REFUSED, f"{folder} is not empty, and sets must not be mixed. Name a new folder")
    except OSError as error:
        end(BROKEN, f"The folder {folder} cannot be made: {error.strerror}")
    after = asyncio.run(survey(found, call.deadline_s, sizes=False))
    for _ in range(SETS_MAX):
        before, results, is_steady = after, GroupResults(call), False
        try:
            results.run(lambda one: save(one, files[str(one.config)]))
            after = asyncio.run(survey(found, call.deadline_s, sizes=False))
            pairs = zip(before.groups, after.groups, strict=True)
            is_steady = all(a.table == b.table for a, b in pairs if a.name not in results.failed)
        finally:
            for file in () if is_steady else files.values():
                file.unlink(missing_ok=True)
        if is_steady:
            break
        say("trex: These backups were deleted, because a bucket may have moved meanwhile")
    else:
        end(NO_QUORUM, "Nothing was saved. Repeat it after `trex shards balance` or `drain`")
    results.finish(f". {folder} lacks their backups")
    if problems := after.problems():
        end(REFUSED, f"The backups in {folder} may lack buckets: {problems[0]}")
