"""A repair command's question must not prolong an outage."""

from tests.mutants.tree import one

MUTANTS = (
    one(
        "repair-asks-with-the-survivor-stopped",
        "the survivor runs while the question waits",
        "deploy/install/repair/recovery.py",
        "may need this one.\n                self._start_if_it_has_data(chosen)\n",
        "may need this one.\n",
        "deploy/test_recovery_question.py::"
        "test_the_survivor_runs_during_the_question_and_a_dead_machine_fails_nothing",
    ),
)
