# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the guards around the dashboard's actions on a row."""

from tests.mutants.tree import one

TESTS = "dashboard/test_actions.py::test_"

_EDITS = (
    ("drains-the-last-member", "the dashboard makes no harmful drain", "dashboard/actions.py", "await drain.unless_harmful()", "await client.drain(member)", TESTS + "a_member_is_drained_and_undrained_but_never_the_last_one_that_is_up"),
    ("acts-without-admin", "an action needs --admin", "dashboard/app.py", "if not self._admin:", "if False:", TESTS + "a_row_is_not_changed_without_admin"),
)  # fmt: skip

MUTANTS = tuple(one(f"dash-{name}", *rest) for name, *rest in _EDITS)
