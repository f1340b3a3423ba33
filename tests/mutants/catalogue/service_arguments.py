"""Mutants of the code that reads a call's arguments, and shows its result."""

from tests.mutants.tree import one

_SERVICE = "src/trex_paxos/service/"

MUTANTS = (
    one(
        "budget-for-a-logged-call",
        "a call in the log is never refused",
        _SERVICE + "parsing/long_requests.py",
        "is_logged=True",
        "is_logged=False",
        "service/test_steps.py::test_a_call_over_the_budget_is_not_proposed_but_is_applied_from_the_log",
    ),
    one(
        "short-command-overtakes",
        "the commands of a client keep their order",
        "voters/server/sliced/long_calls.py",
        "client not in self._commands and not is_long",
        "not is_long",
        "voters/server/test_long_calls.py::test_the_loop_answers_while_a_call_is_read",
    ),
)
