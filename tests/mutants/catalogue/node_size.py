"""Mutants of what lets a large ring be cheap, and must not cost a wake or a rule."""

from tests.mutants.tree import one

MACHINE = "add_ons/node/core/machine.py"
CENSUS = "core/metadata/nodes/test_node_census.py::test_"
WOKEN = CENSUS + "a_node_at_rest_is_woken_by_what_concerns_it"
BUILT = (
    "add_ons/node/test_size.py"
    "::test_a_slot_is_neither_reported_nor_waited_for_until_its_ring_is_built"
)

MUTANTS = (
    one(
        "census-misses-a-holder",
        "a node's stamps are counted again when its holder key changes",
        "trex_core/metadata/nodes/census.py",
        "change.key.endswith(HOLDER_SUFFIX)",
        "False",
        CENSUS + "the_kept_census_is_the_plain_one",
    ),
    one(
        "new-runner-sleeps",
        "a node is woken when it becomes the runner",
        MACHINE,
        " or view.runner == me.name:",
        ":",
        WOKEN,
    ),
    one(
        "reported-node-sleeps",
        "a node with a report is woken by the changes of others",
        MACHINE,
        "if faults.fault_key(me.name) in view.config:",
        "if False:",
        WOKEN,
    ),
    one(
        "unbuilt-slot-is-reported",
        "a node publishes a view before its listener reports that slot",
        "listeners/reports.py",
        "applied=replica.published",
        "applied=kept.applied",
        BUILT,
    ),
    one(
        "barrier-passes-before-the-view",
        "after a barrier, a node's view has all that was committed before",
        "listeners/replica.py",
        "if self.published < slot:",
        "if self.kept.applied < slot:",
        BUILT,
        dies_of="Failed",
    ),
    one(
        "nodes-are-limited-at-level-7",
        "a join that was logged below level 8 keeps its result",
        "trex_core/metadata/nodes/transitions.py",
        "    if state.level >= STAMPS_LEVEL:\n        _check_capacity",
        "    if True:\n        _check_capacity",
        CENSUS + "a_join_beyond_the_limit_is_refused_until_a_node_has_left",
    ),
)
