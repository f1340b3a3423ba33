"""Mutants of the engine's close, its check of a replay, and its local queries (P10, P11)."""

from tests.mutants.tree import one

SEEDS = "core/engine/test_simulation.py::test_engines_keep_their_promises"
DEPLOYS = "core/engine/test_deploys.py::"
LOCAL = "core/engine/test_local_reads.py::"
CLOSE = "engine/test_close.py::"

MUTANTS = (
    one(
        "engine-deploy-no-last-snapshot",
        "P10: a close leaves nothing to replay",
        "trex_core/engine/store.py",
        "if not self.log.has_new_commands():",
        "if True:",
        SEEDS,
    ),
    one(
        "engine-deploy-replay-unchecked",
        "P10: other results are reported",
        "trex_core/engine/store.py",
        "earlier.get(slot, checksum) != checksum",
        "False",
        SEEDS,
    ),
    one(
        "engine-deploy-append-without-checksums",
        "P10: each commit is stored with its checksums",
        "trex_core/engine/store.py",
        "list(self.log.with_checksums(records))",
        "records",
        SEEDS,
    ),
    one(
        "engine-deploy-checksums-shifted",
        "P10: a lawful machine is never reported",
        "trex_core/engine/log.py",
        ", self.checksums[:gone]",
        "",
        SEEDS,
    ),
    one(
        "engine-deploy-at-least-ignored",
        "P11: a query sees the slot that it names",
        "trex_core/engine/queries.py",
        "query.at_least > self._replica.applied",
        "False",
        SEEDS,
    ),
    one(
        "engine-deploy-rewrite-forgets",
        "P10: a start keeps the earlier checksums",
        "trex_core/engine/log.py",
        "if self.changed:",
        "if False:",
        DEPLOYS + "test_changed_results_are_reported_at_each_start_until_a_close",
    ),
    one(
        "engine-deploy-strict-starts",
        "P10: a strict start is refused",
        "trex_core/engine/engine.py",
        "if strict_replay and",
        "if False and",
        DEPLOYS + "test_a_strict_start_is_refused_until_the_old_code_was_closed",
    ),
    one(
        "engine-deploy-two-open-writes",
        "P1: the last write waits for the open one",
        "trex_core/engine/store.py",
        "if not self.is_writing:\n            self._gate.hurry()",
        "if True:\n            self._gate.hurry()",
        DEPLOYS + "test_a_close_waits_for_the_open_write_and_ends_all_requests",
    ),
    one(
        "engine-deploy-close-hides-halt",
        "P7: a halt is stored, also at a close",
        "trex_core/engine/engine.py",
        "self._is_closed = not self._halted",
        "self._is_closed = True",
        DEPLOYS + "test_a_close_does_not_hide_a_halt",
    ),
    one(
        "engine-deploy-close-hides-divergence",
        "P10: results from before a close are still compared",
        "trex_core/engine/store.py",
        "replica.hashes.remember(log.checksums)",
        "pass",
        DEPLOYS + "test_a_voter_that_catches_up_with_changed_code_is_found",
    ),
    one(
        "engine-deploy-local-before-first-slot",
        "P11: no local answer before the first slot",
        "trex_core/engine/queries.py",
        "self._replica.genesis is None or ",
        "",
        LOCAL + "test_a_founder_refuses_until_it_has_the_first_slot",
    ),
    one(
        "engine-deploy-local-without-vote",
        "P11: no local answer without a vote",
        "trex_core/engine/queries.py",
        " or not self._is_voting()",
        "",
        LOCAL + "test_a_voter_refuses_while_it_has_no_vote",
    ),
    one(
        "engine-deploy-close-misses-commits",
        "P10: a close applies what was answered",
        "src/trex_paxos/engine/voter.py",
        "await runner.learn_last_commits(tick_s)",
        "pass",
        CLOSE + "test_a_closing_follower_learns_of_what_was_answered",
    ),
    one(
        "engine-deploy-cancel-misses-commits",
        "P10: so does the close of a cancelled block",
        "src/trex_paxos/engine/voter.py",
        "tasks.cancel_scope.shield = True",
        "pass",
        CLOSE + "test_a_closing_follower_learns_of_what_was_answered",
    ),
    one(
        "engine-deploy-close-overwrites-successor",
        "a deleted storage is not written again",
        "src/trex_paxos/engine/file.py",
        "self._check_not_deleted()  # else a close",
        "pass  #",
        CLOSE + "test_a_close_does_not_overwrite_the_successor_of_a_deleted_storage",
    ),
)
