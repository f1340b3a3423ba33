"""A recovery from a listener's store, and the time that a recovery shows."""

from tests.mutants.tree import one

_RECOVERY = "trex_core/recovery.py"
_SAVING = "listeners/store/saving.py"
_BACKUPS = "deploy/install/repair/backups.py"
_FOLLOWERS = "deploy/install/repair/on_server/followers.py"
_CORE = "core/test_recovery.py::test_"
_COPY = "admin/test_backup_of_listener.py::test_"
_SEEDS = "deploy/test_listeners_as_seeds.py::test_"

MUTANTS = (
    one(
        "rescue-covered-backup-wins",
        "a backup that the disks contain leaves the trust rules on",
        _RECOVERY,
        "merge(_without_covered(others))",
        "merge(others)",
        _CORE + "a_backup_that_the_disks_contain_does_not_turn_the_trust_rules_off",
    ),
    one(
        "rescue-covered-by-slot-alone",
        "a committed value wins over another one that a disk has only accepted",
        _RECOVERY,
        "(seed.slot, seed.snapshot.chain) not in covered",
        "seed.slot not in dict(covered)",
        _CORE + "a_backup_wins_over_other_values_that_a_disk_has_only_accepted",
    ),
    one(
        "rescue-time-of-other-data",
        "the time that a recovery shows is that of the data that it keeps",
        _RECOVERY,
        "_end_of(merge([seed])) == self.had",
        "True",
        _CORE + "the_time_is_that_of_the_chosen_data",
    ),
    one(
        "rescue-original-store-is-opened",
        "only a copy of a listener's store is opened",
        _SAVING,
        "_state_in(folder / store.name, store,",
        "_state_in(store, store,",
        _COPY + "only_a_copy_is_opened_and_the_backup_has_the_time_of_its_last_write",
    ),
    one(
        "rescue-need-the-history",
        "a listener can be saved while it backfills",
        _SAVING,
        "needs_history=False",
        "needs_history=True",
        _COPY + "a_running_listener_is_saved_even_while_it_backfills",
        dies_of="ExceptionGroup",
    ),
    one(
        "rescue-copy-fills-the-disk",
        "the copy of a store leaves a voter's reserve free",
        _SAVING,
        "usage.free < needed_bytes + reserve_bytes",
        "usage.free < needed_bytes",
        _COPY + "the_copy_fills_no_disk",
    ),
    one(
        "rescue-killed-copies-stay",
        "the copies of killed commands do not add up",
        _SAVING,
        "shutil.rmtree(left)",
        "pass",
        _COPY + "the_copy_of_a_killed_command_is_deleted_but_not_that_of_a_running_one",
    ),
    one(
        "rescue-from-a-stolen-machine",
        "a machine that is not on the list supplies no data",
        _BACKUPS,
        'app if any(each.host == app for each in machines.read()) else ""',
        "app",
        _SEEDS + "a_machine_that_was_taken_off_the_list_is_not_asked",
    ),
    one(
        "rescue-with-other-results",
        "a listener that reports other results is left out",
        _BACKUPS,
        "if has_other_results:",
        "if False:",
        _SEEDS + "a_listener_with_other_results_is_left_out",
    ),
    one(
        "rescue-without-the-only-copy",
        "a listener whose voters were rebuilt is not left out",
        _FOLLOWERS,
        ' and status.get("other_history") is False',
        "",
        _SEEDS + "a_listener_whose_voters_were_rebuilt_is_taken",
    ),
    one(
        "rescue-that-block-the-recovery",
        "a listener that cannot be merged does not block a recovery",
        _BACKUPS,
        "_fitting(saved, others) if saved else []",
        "saved",
        _SEEDS + "a_listener_that_cannot_be_merged_is_left_out",
    ),
)
