"""Mutants of the tools for shards: ``trex shards``, and read replicas."""

from tests.mutants.tree import one

COMMANDS = "add_ons/service/cli/shards.py"
FAULTS = (
    "add_ons/service/tools/test_shards.py::test_faults_are_noticed_and_repaired_only_with_consent"
)
GROUPS = "add_ons/service/tools/test_groups.py::test_"

MUTANTS = (
    one(
        "shard-tools-backups-across-a-move",
        "backups between which a bucket has moved are not kept",
        "add_ons/service/cli/backups.py",
        "all(a.table == b.table for",
        "all(True for",
        GROUPS + "backups_are_taken_again_if_a_bucket_moves",
    ),
    one(
        "shard-tools-raise-unchecked",
        "no group is raised while one is not ready",
        "add_ons/service/cli/upgrade.py",
        "    if checks.failed:\n",
        "    if False:\n",
        GROUPS + "no_group_is_raised_until_all_are_ready",
    ),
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
        "add_ons/service/listener/read_replica.py",
        "found := machine.instance_of(bucket), Moved",
        "found := machine.instance.instances.get(bucket) or machine.instance_of(bucket), Moved",
        "add_ons/service/testing/test_sharded.py::test_a_replica_answers_only_while_its_group_serves_the_bucket",
    ),
)
