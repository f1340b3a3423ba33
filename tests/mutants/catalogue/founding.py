# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules that keep rebuilt voters from starting an empty cluster."""

from tests.mutants.tree import one

ALGORITHM = "trex_core/paxos/algorithm.py"
FOUNDING = "voters/server/founding.py"
FLAG = "voters/recovery/new_cluster.py"
TEST = "voters/server/test_founding.py::test_"
WAIT = TEST + "running_voters_wait_until_one_gets_the_flag"
ONLY_MARK = TEST + "the_flag_changes_nothing_but_the_mark_and_only_before_the_first_slot"
HEALTH = "health/test_empty_disks.py::test_"

_EDITS = (
    ("any-disk-founds", "E9: a disk that only joins does not stand in the first election", ALGORITHM, "if only_joins or not", "if not", "simulation/test_rebuilt.py::test_rebuilt_voters_wait_for_a_recovery[0]"),
    ("mark-lasts", "E9: with the first slot, any disk with a seat stands", ALGORITHM, "only_joins = self.state.genesis is None and not", "only_joins = not", "core/paxos/test_exhaustive.py::test_tick_of_a_disk_that_only_joins"),
    ("format-does-not-mark", "`trex-voter format` marks the disk", "voters/__main__.py", "only_joins=not new_cluster", "only_joins=False", WAIT),
    ("start-ignores-the-mark", "a voter starts with the mark of its disk", "voters/server/startup.py", "may_found=not exists(paths.journal / JOINS_FILE)", "may_found=True", WAIT),
    ("mark-wears-off", "a running voter waits until the mark is removed", FOUNDING, "lambda: exists(self._mark)", "lambda: False", WAIT),
    ("needs-a-restart", "a running voter notices that the mark is removed", "voters/server/voter.py", "self._configure(may_found=True)", "pass", WAIT),
    ("mark-is-inherited", "a new journal does not get the mark of an interrupted format", "voters/storage/journal.py", "disk.unlink(directory / names.pop())", "names.pop()", TEST + "a_founder_inherits_no_mark_from_an_interrupted_format[Python]"),
    ("flag-takes-a-used-disk", "--new-cluster rejects a disk with a first slot", FLAG, " or _has_committed(cluster, voter, paths, slot)", "", ONLY_MARK),
    ("flag-ignores-the-seed", "--new-cluster starts no cluster without the seed that it names", FLAG, "if life is not None and (", "if False and (", TEST + "the_flag_starts_no_cluster_without_the_seed_that_it_names"),
    ("recovery-does-not-mark", "an interrupted recovery leaves no disk that starts a cluster", "voters/recovery/in_place.py", "only_joins=True", "only_joins=False", TEST + "an_interrupted_recovery_leaves_a_disk_that_only_joins"),
    ("log-guesses", "a voter says that all disks are empty only if they are", FOUNDING, " and event.tip_slot in (0, state.fixed)", "", TEST + "a_voter_warns_once_and_only_if_all_others_are_empty"),
    ("status-overlooks-data", "--new-cluster is not advised beside a disk with data", "src/trex_paxos/health/evidence/majority.py", "and all(is_empty)", "and any(is_empty)", HEALTH + "a_new_cluster_is_not_advised_if_data_may_be_left[a disk with data]"),
    ("restore-takes-any-history", "`snapshot restore` compares the genesis", "src/trex_paxos/cli/restore.py", "if is_own and seed.snapshot.formed not in (None, now.snapshot.genesis):", "if False:", "cli/test_restore.py::test_a_file_from_before_the_voters_started_again_needs_force"),
)  # fmt: skip

MUTANTS = tuple(one(f"founding-{name}", *rest) for name, *rest in _EDITS)
