"""Mutants of ``check_machine``."""

from tests.mutants.tree import one

MUTANTS = (
    one(
        "check-machine-skips-attributes",
        "state that a snapshot loses is found without a query",
        "src/trex_paxos/testing/machine.py",
        "    trial.check_attributes()\n",
        "",
        "engine/test_check_attributes.py::test_lost_state_is_named_without_any_query",
    ),
)
