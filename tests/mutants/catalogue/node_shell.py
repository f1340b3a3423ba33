"""Mutants of ``trex_paxos.node``, and of the rules that only a real cluster shows it to keep."""

from tests.mutants.tree import one

BLOCKING = "add_ons/node/blocking.py"
GATEWAY = "add_ons/node/gateway.py"
LEASE = "add_ons/node/lease.py"
NODE = "add_ons/node/node.py"
PEERS = "add_ons/node/peers.py"
POSITION = "add_ons/node/position.py"
REQUESTS = "add_ons/node/requests.py"
WORK = "add_ons/node/work.py"
HOLDING = "add_ons/node/core/holding.py"
PROCESS = "add_ons/node/core/process.py"
RUNNER = "add_ons/node/core/runner.py"

TEST = "add_ons/node/test_guarantees.py::test_"
WRITE = TEST + "a_write_is_acknowledged_only_when_all_live_owners_have_it"
OWN = TEST + "a_node_answers_only_for_its_own_keys"
RETURNING = TEST + "a_returning_node_answers_no_read"
DELETED = TEST + "a_read_fails_if_the_deletion_of_its_key_has_begun_meanwhile"
TAKEN = TEST + "a_node_answers_no_read_of_a_key_that_a_finished_plan_has_taken"

STAMPS = "add_ons/node/test_stamps.py::test_"
SILENCE = STAMPS + "a_silence_of_the_voters_is_followed_by_no_copy"
CONFIRMED = STAMPS + "a_read_is_confirmed_by_all_owners_only_if_that_is_asked_for"
FAULTS = "add_ons/node/test_faults.py::test_"
VANISHED = FAULTS + "a_node_whose_label_vanishes_answers_no_key_as_absent"
DELETING = "add_ons/node/test_deleting.py::test_"
MISUSE = "add_ons/node/test_misuse.py::test_"

MUTANTS = (
    # --- writes
    one(
        "node-shell-write-one-owner",
        "a write needs all live owners",
        REQUESTS,
        "                request.end(action, peer, None, error)\n            else:",
        "                request.end(action, peer, error, None)\n            else:",
        WRITE + "[async]",
        dies_of="MisuseError",  # the failure has no stamp, so it cannot pass for an answer
    ),
    one(
        "node-shell-blocking-write-one-owner",
        "a write needs all live owners",
        REQUESTS,
        "            request.end(action, peer, None, error)\n        else:",
        "            request.end(action, peer, error, None)\n        else:",
        WRITE + "[blocking]",
        dies_of="MisuseError",
    ),
    one(
        "node-shell-version-dropped",
        "a write's version is above those that version_of returns",
        REQUESTS,
        "self._machine.answered(action.id, stamp, at_ms, version)",
        "self._machine.answered(action.id, stamp, at_ms)",
        STAMPS + "each_write_gets_a_newer_version[blocking]",
    ),
    one(
        "node-shell-any-version",
        "a result of version_of that is no version is refused",
        REQUESTS,
        "if version and not is_version(version):",
        "if False:",
        MISUSE + "a_wrong_result_of_version_of[blocking]",
    ),
    # --- reads without stamps
    one(
        "node-shell-reads-any-key",
        "only an owner answers a read",
        PROCESS,
        "self.name not in view.layout.ring.replicas_at(token) or ",
        "",
        OWN + "[async]",
    ),
    one(
        "node-shell-reads-returning",
        "only a current node answers a read",
        PROCESS,
        " or not view.is_current(self.name):",
        ":",
        RETURNING + "[blocking]",
    ),
    one(
        "node-shell-reads-unchecked",
        "reading checks that the node may answer",
        NODE,
        "begun = self._position.begin_reading(key)",
        "begun = BegunRead(self._position.me.lease, self._position.me.deletions, False)",
        RETURNING + "[async]",
    ),
    one(
        "node-shell-blocking-reads-unchecked",
        "reading checks that the node may answer",
        BLOCKING,
        "begun = self._position.begin_reading(key)",
        "from trex_paxos.node.core.process import BegunRead\n"
        "        begun = BegunRead(self._position.me.lease, self._position.me.deletions, False)",
        OWN + "[blocking]",
    ),
    one(
        "node-shell-reads-deleted",
        "a read fails if a deletion has begun meanwhile",
        NODE,
        "self._position.end_reading(begun, await self._calls.label())",
        "pass",
        DELETED + "[async]",
    ),
    one(
        "node-shell-blocking-reads-deleted",
        "a read fails if a deletion has begun meanwhile",
        BLOCKING,
        "self._position.end_reading(begun, self._label())",
        "pass",
        DELETED + "[blocking]",
    ),
    one(
        "node-shell-reads-lost",
        "a node that loses a key asks the voters before it answers",
        NODE,
        "if begun.asks_voters:",
        "if False:",
        TAKEN + "[async]",
    ),
    one(
        "node-shell-blocking-reads-lost",
        "a node that loses a key asks the voters before it answers",
        BLOCKING,
        "if begun.asks_voters:",
        "if False:",
        TAKEN + "[blocking]",
    ),
    # --- leases and clocks
    one(
        "node-shell-lease-not-held",
        "a lease counts only while its holder's clock says so",
        POSITION,
        " and lease.held else 0",
        " else 0",
        SILENCE + "[blocking]",
    ),
    one(
        "node-shell-lease-not-revived",
        "a node goes on with a lease that the voters still have",
        LEASE,
        ", on_revival=position.wake)",
        ")",
        SILENCE + "[blocking]",
    ),
    one(
        "node-shell-does-not-confirm",
        "confirm_reads has every read of a node confirmed",
        NODE,
        "confirms_reads=confirm_reads,",
        "",
        CONFIRMED + "[blocking]",
    ),
    one(
        "node-shell-gateway-does-not-confirm",
        "confirm_reads has every read of a gateway confirmed",
        GATEWAY,
        "confirms_reads=confirm_reads)",
        "confirms_reads=False)",
        CONFIRMED + "[blocking]",
    ),
    one(
        "node-shell-never-stuck",
        "a node notices that its listener is stuck",
        WORK,
        "        self._tasks.start_soon(self._watch_stream)\n",
        "",
        FAULTS + "a_node_whose_listener_is_stuck_steps_down_and_comes_back[blocking]",
    ),
    # --- labels
    one(
        "node-shell-label-unread",
        "a node reads its label after each answer",
        NODE,
        "self._position.end(begun, await self._calls.label())",
        "self._position.end(begun, self._position.me.label)",
        VANISHED + "[async-stamped]",
    ),
    one(
        "node-shell-blocking-label-unread",
        "a node reads its label after each answer",
        BLOCKING,
        "self._position.end(begun, self._label())",
        "self._position.end(begun, self._position.me.label)",
        VANISHED + "[blocking-stamped]",
    ),
    one(
        "node-shell-label-not-stored",
        "a node checks that its program has stored the label",
        WORK,
        "if await calls.label() != text:",
        "if False:",
        MISUSE + "labels_that_are_not_kept_end_the_start[blocking]",
    ),
    one(
        "node-shell-lost-data-keeps-label",
        "lose_data outlasts a restart",
        NODE,
        'await self._calls.save_label("")',
        "pass",
        FAULTS + "a_node_that_has_lost_its_data_is_no_source_and_copies_again[blocking-restarted]",
    ),
    one(
        "node-shell-restored-is-source",
        "a disk that was put back from a copy is no source",
        NODE,
        "0, not restored,",
        "0, True,",
        "add_ons/node/test_labels.py::test_an_older_disk_of_the_same_node_is_no_source[blocking-restored]",
    ),
    # --- copying and deleting
    one(
        "node-shell-copy-unanswered",
        "a function must pass on the stamp of its answer",
        PEERS,
        "    if not peer.stamp:",
        "    if not peer._answers:",
        MISUSE + "a_function_that_does_not_pass_on_the_stamp_of_its_answer[blocking]",
        dies_of="NotAcknowledged",
    ),
    one(
        "node-shell-delete-cancelled",
        "a block that is cancelled waits for a deletion",
        WORK,
        "with anyio.CancelScope(shield=True):",
        "with anyio.CancelScope():",
        DELETING + "a_block_that_is_cancelled_waits_for_a_deletion[async]",
    ),
    one(
        "node-shell-delete-holds-up-writes",
        "a node steps down while the end of its block waits for a deletion",
        NODE,
        "await position.until(lambda: not me.is_deleting)",
        "pass",
        DELETING + "the_end_of_the_block_waits_for_a_deletion_and_holds_up_no_write[blocking]",
        dies_of="NotAcknowledged",
    ),
    one(
        "node-shell-returns-beside-delete",
        "a node takes no new lease during a deletion",
        HOLDING,
        "if me.is_removed or me.is_deleting:",
        "if me.is_removed:",
        DELETING + "a_node_that_has_lost_its_lease_returns_only_after_its_deletion[async]",
    ),
    one(
        "node-shell-deletes-beside-copy",
        "a deletion waits for a copy that was given up",
        WORK,
        "me.copies += 1",
        "me.copies = 1",
        DELETING + "a_deletion_waits_for_a_copy_that_was_given_up[async]",
    ),
    # --- plans
    one(
        "node-shell-runner-does-not-wait",
        "a plan finishes only after the nodes have seen it",
        RUNNER,
        "self.informed.question(step.after_slot, step.awaited, me.name) or ",
        "",
        TEST + "a_plan_waits_until_a_node_that_loses_ranges_has_seen_it[blocking]",
    ),
    one(
        "node-shell-removed-joins-again",
        "a removed node does not join again",
        HOLDING,
        "if own is None and self._was_removed(me, view):",
        "if False:",
        TEST + "a_node_that_was_removed_during_a_pause_does_not_join_again[async]",
    ),
    one(
        "node-shell-removal-unannounced",
        "wait_removed returns when the node finds that it was removed",
        LEASE,
        "if self._announced != (holding.has_started, position.me.is_removed):",
        "if False:",
        "add_ons/node/test_lease.py::test_a_removal_wakes_the_watchers_once",
    ),
)
