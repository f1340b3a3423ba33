"""Mutants of ``trex_paxos.node``, which runs the rules for the nodes of a store."""

from tests.mutants.tree import one

BLOCKING = "src/trex_paxos/node/blocking.py"
NODE = "src/trex_paxos/node/node.py"
REGISTRAR = "src/trex_paxos/node/registrar.py"
WORK = "src/trex_paxos/node/work.py"

TEST = "node/test_guarantees.py::test_"
WRITE = TEST + "a_write_is_acknowledged_only_when_all_live_owners_have_it"
MAY = TEST + "may_acknowledge_needs_all_live_owners_and_enough_of_them"
LEAVER = TEST + "a_node_that_leaves_acknowledges_nothing_once_its_plan_has_finished"
OWN = TEST + "a_node_answers_only_for_its_own_keys"
RETURNING = TEST + "a_returning_node_answers_no_read"
DELETED = TEST + "a_read_fails_if_the_deletion_of_its_key_has_begun_meanwhile"
TAKEN = TEST + "a_node_answers_no_read_of_a_key_that_a_finished_plan_has_taken"

MUTANTS = (
    one(
        "node-shell-write-one-owner",
        "a write needs all live owners",
        NODE,
        "if not await self._why_no_acknowledgment(key, written.values()):",
        "if written:",
        WRITE + "[async]",
    ),
    one(
        "node-shell-blocking-write-one-owner",
        "a write needs all live owners",
        BLOCKING,
        "if self.may_acknowledge(key, written.values()):",
        "if written:",
        WRITE + "[blocking]",
    ),
    one(
        "node-shell-may-always",
        "may_acknowledge says no to a write that an owner lacks",
        NODE,
        "return not await self._why_no_acknowledgment(key, written)",
        "return True",
        MAY + "[async]",
    ),
    one(
        "node-shell-blocking-may-always",
        "may_acknowledge says no to a write that an owner lacks",
        BLOCKING,
        "return not self._position.why_no_acknowledgment(view, key, written)",
        "return True",
        MAY + "[blocking]",
    ),
    one(
        "node-shell-leaver-acknowledges",
        "a node that leaves asks the voters before it acknowledges",
        NODE,
        "if view.is_leaving(self.name):",
        "if False:",
        LEAVER + "[async]",
    ),
    one(
        "node-shell-blocking-leaver-acknowledges",
        "a node that leaves asks the voters before it acknowledges",
        BLOCKING,
        "if view.is_leaving(self.name):",
        "if False:",
        LEAVER + "[blocking]",
    ),
    one(
        "node-shell-reads-any-key",
        "only an owner answers a read",
        NODE,
        "position.check_readable(view, key)",
        "pass",
        OWN + "[async]",
    ),
    one(
        "node-shell-reads-returning",
        "only a current node answers a read",
        NODE,
        "position.check_readable(view, key)",
        "if self.status != 'returning':\n            position.check_readable(view, key)",
        RETURNING + "[async]",
    ),
    one(
        "node-shell-reads-deleted",
        "a read fails if a deletion has begun meanwhile",
        NODE,
        "position.check_undeleted(deletions)",
        "pass",
        DELETED + "[async]",
    ),
    one(
        "node-shell-reads-lost",
        "a node that loses a key asks the voters before it answers",
        NODE,
        "if view.is_losing(self.name, key):",
        "if False:",
        TAKEN + "[async]",
    ),
    one(
        "node-shell-blocking-reads-any-key",
        "only an owner answers a read",
        BLOCKING,
        "position.check_readable(view, key)",
        "pass",
        OWN + "[blocking]",
    ),
    one(
        "node-shell-blocking-reads-returning",
        "only a current node answers a read",
        BLOCKING,
        "position.check_readable(view, key)",
        "if self.status != 'returning':\n            position.check_readable(view, key)",
        RETURNING + "[blocking]",
    ),
    one(
        "node-shell-blocking-reads-deleted",
        "a read fails if a deletion has begun meanwhile",
        BLOCKING,
        "position.check_undeleted(deletions)",
        "pass",
        DELETED + "[blocking]",
    ),
    one(
        "node-shell-blocking-reads-lost",
        "a node that loses a key asks the voters before it answers",
        BLOCKING,
        "if view.is_losing(self.name, key):",
        "if False:",
        TAKEN + "[blocking]",
    ),
    one(
        "node-shell-runner-does-not-wait",
        "a plan finishes only after the nodes have seen it",
        WORK,
        "if step.after_slot:",
        "if False:",
        TEST + "a_plan_waits_until_a_node_that_loses_ranges_has_seen_it",
    ),
    one(
        "node-shell-removed-joins-again",
        "a removed node does not join again",
        REGISTRAR,
        "if own is None and self._has_owned:",
        "if False:",
        TEST + "a_node_that_was_removed_during_a_pause_does_not_join_again",
    ),
)
