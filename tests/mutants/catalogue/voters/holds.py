"""Mutants of an operator's holds on the nodes of a store."""

from tests.mutants.tree import one

HOLDS = "add_ons/node/client/holds.py"
TESTS = "add_ons/node/test_holds.py::test_"
WAITS = TESTS + "a_hold_waits_for_a_node_that_may_read_by_its_lease"

MUTANTS = (
    one(
        "hold-cuts-lease",
        "a node that may read by its lease steps down itself",
        HOLDS,
        "if member.lease and not faults.may_rely_on_lease(view, member):",
        "if member.lease:",
        WAITS,
    ),
    one(
        "hold-of-needed-node",
        "a node that writes need is not held out",
        HOLDS,
        'status_of(member) == "current" and',
        "False and",
        WAITS,
    ),
    one(
        "hold-below-level",
        "holds need feature level 8",
        HOLDS,
        "if level < STAMPS_LEVEL:",
        "if level < STAMPS_LEVEL - 1:",
        TESTS + "holds_need_level_8",
    ),
)
