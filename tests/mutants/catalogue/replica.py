# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the code that applies the log."""

from tests.mutants.tree import one

REPLICA = "trex_core/replica.py"

MUTANTS = (
    one(
        "dedup-is-not-restored",
        "sessions come back with a snapshot",
        REPLICA,
        "        self.sessions = sessions\n",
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
    one(
        "capture-without-voters",
        "a captured snapshot names the voters",
        REPLICA,
        "            self._guard.snapshot(),\n            self.eras,\n",
        "            self._guard.snapshot(),\n            None,\n",
        "core/test_replica.py::test_a_restored_replica_continues_like_the_original",
    ),
    one(
        "voters-are-not-restored",
        "the voters are restored with a snapshot",
        REPLICA,
        "        self.eras = eras\n",
        "",
        "core/test_replica.py::test_a_restored_replica_continues_like_the_original",
    ),
    one(
        "machine-is-not-restored",
        "the machine is restored with a snapshot",
        REPLICA,
        "        self._guard.restore(snapshot.machine)\n",
        "",
        "core/test_replica.py::test_a_restored_replica_continues_like_the_original",
    ),
    one(
        "unformed-snapshot-counts-as-genesis",
        "a replica restored before the first election learns the genesis from the log",
        REPLICA,
        "None if genesis == NOT_FORMED else genesis",
        "genesis",
        "core/test_replica.py::test_a_replica_resumed_before_genesis_learns_it_from_the_log",
    ),
    one(
        "replica-skips-slots",
        "slots are applied without a gap",
        REPLICA,
        "run.first == self.applied + 1",
        "run.first >= self.applied + 1",
        "core/test_replica.py::test_a_gap_or_a_repeated_slot_is_refused",
    ),
    one(
        "coming-era-never-begins",
        "an era begins at its first slot, whatever that slot holds",
        REPLICA,
        " or self.eras.coming is not None",
        "",
        "core/test_replica.py::test_the_voters_change_at_the_first_slot_of_their_era",
    ),
    one(
        "replica-ignores-a-change-of-voters",
        "a fixed change of the voters takes effect",
        REPLICA,
        " or decoded.kind == _ERA",
        "",
        "core/test_replica.py::test_the_voters_change_at_the_first_slot_of_their_era",
    ),
    one(
        "failed-slot-counts-as-applied",
        "a slot that raises TooOld is not applied",
        REPLICA,
        "            self.value = decoded\n",
        "            self.value, self.applied = decoded, slot\n",
        "core/test_replica.py::test_too_old_stops_the_replica_before_that_slot",
    ),
    one(
        "client-stops-every-replica",
        "a client's command of a newer level fails, and stops no replica",
        REPLICA,
        "if self._has_levels and self._is_client_command():",
        "if False:",
        "core/test_replica.py::test_a_clients_command_of_a_newer_level_fails",
        dies_of="TooOld",
    ),
    one(
        "old-replica-passes-a-level-raise",
        "the leader's command of an unknown level stops the replica",
        REPLICA,
        "if self._has_levels and self._is_client_command():",
        "if self._has_levels:",
        "core/test_replica.py::test_too_old_stops_the_replica_before_that_slot",
    ),
)
