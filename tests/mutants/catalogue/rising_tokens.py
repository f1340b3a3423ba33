"""Mutants of the rules that keep fencing tokens rising after a restore or an import."""

from tests.mutants.tree import one

MUTANTS = (
    one(
        "restore-ignores-the-clock",
        "a second restore of one backup repeats no fencing token",
        "src/trex_paxos/cli/commands/cluster.py",
        ".at(slot_of_clock(time.time()))",
        "",
        "cli/test_recovery.py::test_a_restore_starts_above_those_of_earlier_hours",
    ),
    one(
        "restore-import-lowers-revisions",
        "an import from etcd does not lower revisions unasked",
        "add_ons/etcd/cli/move.py",
        "if is_first and not self._permits.lower_revisions:",
        "if False:",
        "add_ons/etcd/moving/test_moving.py::test_only_the_first_import_needs_the_permission_for_lower_revisions",
    ),
)
