# ruff: noqa: E501 - the edits are lines of the sources
"""Mutants of backup and recovery: which promise each breaks, and the test that must notice."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import one

SEED, LIFE, SALVAGE = (
    "trex_core/seed.py",
    "voters/recovery/restore.py",
    "voters/recovery/salvage.py",
)
MERGE = "core/test_seed.py::test_the_merge_is_what_was_promised"

RECOVERY: Final = (
    one(
        "longest-seed-wins",
        "the merge begins with the seed that knows most to be fixed, not with the longest",
        SEED,
        "    newest = max(seeds, key=lambda seed: seed.snapshot.slot)\n",
        "    newest = max(seeds, key=lambda seed: seed.tail.last_slot)\n",
        MERGE,
    ),
    one(
        "lowest-ballot-wins",
        "of what was accepted in a slot the merge takes the value of the highest ballot",
        SEED,
        "                if slot not in found or run.ballot > ballot:\n",
        "                if slot not in found or run.ballot < ballot:\n",
        MERGE,
    ),
    one(
        "first-seed-wins",
        "what one seed had accepted gives way to a higher ballot in another",
        SEED,
        "                if slot not in found or run.ballot > ballot:\n",
        "                if slot not in found:\n",
        MERGE,
    ),
    one(
        "accepted-rest-is-dropped",
        "what was accepted beyond the fixed slots may have been acknowledged: it is kept",
        SEED,
        "        values.append(accepted[slot][1])\n",
        "        break\n",
        MERGE,
    ),
    one(
        "half-is-a-majority",
        "only a majority of the voters has all that was acknowledged",
        SEED,
        "        and all(2 * len(ids) > len(era.seats) for ids",
        "        and all(2 * len(ids) + 1 >= len(era.seats) for ids",
        MERGE,
    ),
    one(
        "foreign-disk-counts",
        "a voter counts only with the journal that the cluster knows",
        SEED,
        "if (seat.id, seat.incarnation) in disks}",
        "if seat.id in dict(disks)}",
        "core/test_seed.py::test_a_backup_alone_is_one_and_a_foreign_disk_does_not_count_as_a_voter",
    ),
    one(
        "border-is-overlooked",
        "where the voters were changed, a majority of those before and of those after is needed",
        SEED,
        "    return (before.now, after.now) if before.now.number != after.now.number else (after.now,)\n",
        "    return (before.now,)\n",
        "core/test_seed.py::test_at_the_border_of_an_era_a_majority_of_both_is_needed",
    ),
    one(
        "slots-are-told-again",
        "a new life begins above every slot that any voter knew of",
        SEED,
        "        last_slot=max(max(seed.snapshot.slot, seed.tail.last_slot) for seed in seeds),\n",
        "        last_slot=newest.snapshot.slot,\n",
        "core/test_seed.py::test_a_new_life_begins_above_every_slot_that_was_known",
    ),
    one(
        "chain-does-not-name-the-data",
        "voters that begin with different data have different chains",
        LIFE,
        "    yield from encode_seed(capture(snapshot_digest(data)).encode(), tail)\n",
        "    yield from encode_seed(capture(chain_start(cluster.cluster_id_bytes)).encode(), tail)\n",
        "voters/recovery/test_salvage.py::test_the_chain_is_made_of_the_cluster_the_slot_and_the_data",
    ),
    one(
        "running-voter-is-salvaged",
        "only a stopped voter is salvaged: one that runs goes on accepting",
        SALVAGE,
        "                fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)\n",
        "                fcntl.flock(fd, fcntl.LOCK_UN)\n",
        "voters/recovery/test_salvage.py::test_a_running_voter_is_refused",
    ),
)
