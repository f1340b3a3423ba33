# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the code that applies the log."""

from tests.mutants.tree import one

REPLICA = "voters/server/replica.py"

MUTANTS = (
    one(
        "dedup-is-not-restored",
        "sessions come back with a snapshot",
        REPLICA,
        "        self.sessions = snapshot.sessions\n",
        "        self.sessions = NO_SESSIONS\n",
        "voters/server/test_replica.py::test_a_replica_put_back_to_a_snapshot_is_at_its_slot_with_all_sessions",
    ),
    one(
        "logging-changes-a-result",
        "logging what a user's machine raises does not change the replicated result",
        REPLICA,
        "            if not isinstance(result, bytes):  # the guard",
        "            result = bytes(result) if isinstance(result, bytearray) else result\n            if not isinstance(result, bytes):  # the guard",
        "voters/server/test_replica.py::test_what_a_users_machine_raises_is_logged_and_replicated_as_ever",
    ),
    one(
        "first-leader-alone-raises",
        "a new cluster is raised by whoever leads, also after a crash",
        REPLICA,
        "                self.level_first = decoded.sequence\n",
        "                self.level_first = 0\n",
        "voters/server/test_feature_levels.py::test_whoever_leads_raises_a_new_cluster_if_the_first_leader_died_before",
    ),
)
