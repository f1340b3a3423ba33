"""Mutants of the tools for shards: ``trex shards``, and read replicas."""

from tests.mutants.tree import one

COMMANDS = "dashboard/cli/commands/shards.py"
FAULTS = "dashboard/cli/test_shards.py::test_faults_are_noticed_and_repaired_only_with_consent"

MUTANTS = (
    one(
        "shard-tools-repair-unasked",
        "a repair needs consent",
        COMMANDS,
        "    if plan and not yes:\n",
        "    if False:\n",
        FAULTS,
    ),
    one(
        "shard-tools-faults-pass",
        "a bucket with two owners or none fails `trex shards`",
        COMMANDS,
        "    if found.faults or found.errors:\n",
        "    if found.errors:\n",
        FAULTS,
    ),
    one(
        "shard-tools-replica-reads-frozen",
        "a read replica does not answer for a frozen bucket",
        "listeners/read_replica.py",
        "found := machine.instance_of(bucket), Moved",
        "found := machine.instance.instances.get(bucket) or machine.instance_of(bucket), Moved",
        "testing/test_sharded.py::test_a_replica_answers_only_while_its_group_serves_the_bucket",
    ),
)
