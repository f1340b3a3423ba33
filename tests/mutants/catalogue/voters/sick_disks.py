# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rights at a voter whose disk is sick."""

from tests.mutants.tree import one

MISSED = "voters/server/missed_rights.py"
DOUBT = "voters/server/test_missed_rights.py::test_the_doubt_lasts_until_all_that_was_missed_is_in_force"

_EDITS = (
    ("backlog-ignored", "a follower with a backlog serves no local read", MISSED, "self._gate.has_backlog or ", "", DOUBT),
    ("serves-while-behind", "it first catches up", MISSED, " and confirmed.at_ms >= (blocked_ms or 0)", "", DOUBT),
    ("serves-before-enforcing", "it first enforces what it has missed", MISSED, " and confirmed.slot <= enforced", "", DOUBT),
)  # fmt: skip

MUTANTS = tuple(one(f"sick-disk-{name}", *rest) for name, *rest in _EDITS)
