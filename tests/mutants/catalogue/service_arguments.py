"""Mutants of the code that reads a call's arguments, and shows its result."""

from tests.mutants.tree import one

_SERVICE = "add_ons/service/"

MUTANTS = (
    one(
        "budget-for-a-logged-call",
        "a call in the log is never refused",
        _SERVICE + "calls/long_requests.py",
        "call, is_logged=True)",
        "call, is_logged=False)",
        "add_ons/service/test_steps.py::test_a_call_over_the_budget_is_not_proposed_but_is_applied_from_the_log",
        dies_of="ClassTooOld",
    ),
    one(
        "short-command-overtakes",
        "the commands of a client are proposed in their order",
        "add_ons/service/voter/long_calls.py",
        "client not in self._commands and not is_long",
        "not is_long",
        "add_ons/service/voter/test_long_calls.py::test_the_loop_answers_while_a_call_is_read",
    ),
    one(
        "constraints-in-the-log",
        "a call in the log is never refused",
        _SERVICE + "definition/methods.py",
        "if codec.constraints and not is_logged and not is_below_6:",
        "if not is_below_6:",
        "add_ons/service/test_constraints.py::test_a_constraint_is_checked_by_each_way_in_but_not_in_the_log",
        dies_of="ClassTooOld",
    ),
    one(
        "result-of-a-command-unmasked",
        "a caller without the class sees no secret",
        _SERVICE + "machine.py",
        "if request.is_masked:",
        "if False:",
        "add_ons/service/test_hiding.py::test_it_sees_what_pydantic_shows_and_a_proxy_gets_all",
    ),
    one(
        "masked-command-below-level-7",
        "older voters keep the same results",
        _SERVICE + "calls/long_requests.py",
        "if call.is_masked and not _may_mask(method, level):",
        "if False:",
        "add_ons/service/test_hiding.py::test_below_level_7_no_command_is_masked_since_an_older_voter_would_keep_another_result",
    ),
)
