"""Mutants of the files in ``dashboard/cli/wrapper/``."""

from tests.mutants.tree import one

FRONT = "dashboard/cli/wrapper/front.py"
JOB = "dashboard/cli/wrapper/job.py"
KEEPER = "dashboard/cli/wrapper/keeper.py"
TESTS = "dashboard/cli/test_locks.py"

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
        "        os.setsid()\n",
        "",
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
)
