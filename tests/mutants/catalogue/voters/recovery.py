# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``voters/recovery/``, and of the formats and commands that they serve."""

from tests.mutants.tree import one

RESTORE = "voters/recovery/restore.py"
SALVAGE = "voters/recovery/salvage.py"
SEED = "trex_core/seed.py"
BACKUP = "src/trex_paxos/admin/backup.py"

MUTANTS = (
    one(
        "restored-nodes-are-sources",
        "a backup cannot know which node has every write",
        RESTORE,
        "without_sources(state, time_ms)",
        "state",
        "voters/recovery/test_restore.py::test_after_a_restore_no_node_is_current_or_a_source",
    ),
    one(
        "chain-does-not-name-the-data",
        "voters that begin with different data have different chains",
        RESTORE,
        "    yield from encode_seed(capture(snapshot_digest(data)).encode(), tail)\n",
        "    yield from encode_seed(capture(chain_start(cluster.cluster_id_bytes)).encode(), tail)\n",
        "voters/recovery/test_salvage.py::test_the_chain_is_made_of_the_cluster_the_slot_and_the_data",
    ),
    one(
        "running-voter-is-salvaged",
        "only a stopped voter is salvaged: one that runs goes on accepting",
        SALVAGE,
        "                fcntl.flock(fd, lock | fcntl.LOCK_NB)\n",
        "                fcntl.flock(fd, fcntl.LOCK_UN)\n",
        "voters/recovery/test_salvage.py::test_a_running_voter_is_refused",
    ),
    one(
        "salvage-drops-unapplied-slots",
        "slots beyond the snapshot are never dropped",
        SALVAGE,
        "        tuple(fixed),\n",
        "        (),\n",
        "admin/test_restore_machines.py::test_salvaged_slots_beyond_a_snapshot_need_the_class_and_are_never_dropped[machine-True]",
    ),
    one(
        "restore-goes-on-without-the-class",
        "commands are applied only by the user's machine",
        RESTORE,
        "(commands := commands_in(values)) or not snapshot.slot:",
        "(commands := commands_in(())) or not snapshot.slot:",
        "admin/test_restore_machines.py::test_salvaged_slots_beyond_a_snapshot_need_the_class_and_are_never_dropped[service-True]",
    ),
    one(
        "salvage-forgets-the-service",
        "a seed names the machine that its voter recorded",
        SALVAGE,
        "read_machine(paths.directory, survey.identity.incarnation)",
        "read_machine(paths.journal)",
        "admin/test_restore_machines.py::test_salvaged_slots_beyond_a_snapshot_need_the_class_and_are_never_dropped[service-False]",
    ),
    one(
        "restore-takes-any-class",
        "a seed is applied only by its own machine",
        RESTORE,
        "    if not is_named(given, name):\n",
        "    if not given:\n",
        "admin/test_restore_machines.py::test_salvaged_slots_beyond_a_snapshot_need_the_class_and_are_never_dropped[machine-False]",
    ),
    one(
        "damaged-metadata-of-a-service-is-restored",
        "the metadata of a service is checked without the class",
        RESTORE,
        "        if self.name != OWN_MACHINE:\n",
        "        if not self.name:\n",
        "cli/test_recovery.py::test_the_metadata_of_a_service_is_checked_without_its_class",
    ),
    one(
        "damaged-state-counts-as-a-users",
        "a damaged state of the built-in machine is refused",
        SEED,
        "    return METADATA if level > 0 and 0 <= slot <= snapshot.slot else OWN_MACHINE\n",
        "    return OWN_MACHINE\n",
        "cli/test_recovery.py::test_seeds_that_cannot_be_used_are_refused_by_name_and_nothing_is_written",
    ),
    one(
        "fixed-values-are-not-merged",
        "fixed values come before accepted ones",
        SEED,
        "    values = list(newest.tail.fixed)\n",
        "    values = []\n",
        "core/test_seed.py::test_fixed_values_come_first_whatever_was_accepted_in_their_slots",
    ),
    one(
        "seeds-of-two-machines-are-merged",
        "seeds of different machines are refused",
        SEED,
        "    _check_machines(seeds)\n",
        "",
        "core/test_seed.py::test_seeds_of_different_machines_are_refused",
    ),
    one(
        "older-programs-drop-fixed-values",
        "an older program refuses a seed with fixed values",
        SEED,
        "2 if tail.fixed else 1",
        "1",
        "core/test_seed.py::test_a_seed_without_the_newer_fields_has_the_bytes_and_the_version_of_older_programs",
    ),
    one(
        "listener-store-is-a-backup-of-a-service",
        "a backup holds the service's state",
        BACKUP,
        "    if is_more_than_metadata(held.machine):\n",
        "    if is_more_than_metadata(name[:0]):\n",
        "cli/test_recovery.py::test_the_store_of_a_listener_is_a_backup_like_that_of_a_voter",
    ),
    one(
        "backup-does-not-name-its-machine",
        "a user's state that looks like metadata is still the user's",
        BACKUP,
        "machine=name, time_ms=began_ms)",
        "time_ms=began_ms)",
        "admin/test_restore_machines.py::test_a_backup_of_a_machine_is_restored_without_being_understood[Lookalike]",
    ),
    one(
        "new-life-keeps-old-revisions",
        "a restored cluster has compacted all revisions of the old one",
        RESTORE,
        " compacted=slot,",
        "",
        "voters/recovery/test_restore.py::test_a_new_life_has_no_revision_of_the_old_one",
    ),
    one(
        "salvage-never-skips",
        "damage in a segment that the snapshot replaces loses no newer slot",
        SALVAGE,
        "voter, snapshot.slot)\n",
        "voter)\n",
        "voters/recovery/test_salvage.py::test_damage_in_a_segment_that_the_snapshot_replaces_is_a_warning[entry]",
        dies_of="JournalError",
    ),
)
