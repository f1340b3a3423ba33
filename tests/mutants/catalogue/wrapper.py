"""Mutants of the files in ``src/trex_paxos/cli/wrapper/``."""

from tests.mutants.tree import one

FRONT = "src/trex_paxos/cli/wrapper/front.py"
JOB = "src/trex_paxos/cli/wrapper/job.py"
KEEPER = "src/trex_paxos/cli/wrapper/keeper.py"
TREES = "add_ons/partitions/cli/trees.py"
TESTS = "cli/test_locks.py"
PARTITIONS = "add_ons/partitions/tools/test_partitions.py"

MUTANTS = (
    one(
        "wrapper-loses-orphans",
        "the lock is held while any process of the command exists",
        KEEPER,
        "        processes.adopt_orphans()\n",
        "",
        f"{TESTS}::test_the_lock_is_held_until_the_last_process_has_ended",
    ),
    one(
        "wrapper-dies-with-its-job",
        "a signal to the job does not reach the process that holds the lock",
        JOB,
        "        os.setsid()\n        os.write(",
        "        os.write(",
        f"{TESTS}::test_the_lock_is_held_until_the_last_process_has_ended",
    ),
    one(
        "wrapper-starts-before-it-leaves",
        "the command runs only when no signal to the job can reach the keeper",
        JOB,
        "if os.read(gate, 1):",
        "if True:",
        f"{TESTS}::test_the_command_runs_only_after_a_slow_keeper_has_left_the_group",
    ),
    one(
        "wrapper-signals-twice",
        "a signal to the process group is not passed on",
        FRONT,
        "mark = TO_GROUP if self._witness.has_received(number) or by_key else 0",
        "mark = 0 * TO_GROUP",
        f"{TESTS}::test_each_signal_arrives_once_whether_sent_to_trex_or_its_group",
    ),
    one(
        "wrapper-mixes-up-orphans",
        "the orphans of a command end with its own partition, and with no other",
        JOB,
        "            adopt_orphans()\n",
        "",
        f"{PARTITIONS}::test_a_partition_moves_only_when_its_whole_tree_has_ended",
    ),
    one(
        "wrapper-forgets-unseen-orphans",
        "an orphan of an unknown session counts for each command that has ended",
        TREES,
        "if session not in known]",
        "if False]",
        f"{PARTITIONS}::test_an_orphan_that_nobody_has_seen_ends_before_its_command_starts_again",
    ),
    one(
        "wrapper-outlasts-its-lease",
        "the commands of a lost lease get SIGKILL before the voters end it",
        TREES,
        "if not lease.held:",
        "if False:",
        "add_ons/partitions/tools/test_partition_views.py::test_sigkill_comes_before_a_lost_lease_ends",
    ),
    one(
        "handover-before-sigkill",
        "after a pause, SIGKILL still comes before the lease can expire",
        KEEPER,
        " - overdue_s(held))",
        ")",
        "cli/test_locks.py::test_a_pause_counts_towards_the_time_that_a_command_has_to_stop",
    ),
)
