"""Mutants of an etcd endpoint's reads, writes and history."""

from tests.mutants.tree import one

KV = "add_ons/etcd/api/kv.py"
KEYSPACE = "add_ons/etcd/store/keyspace.py"
HISTORY = "add_ons/etcd/store/history.py"

MUTANTS = (
    one(
        "etcd-read-without-barrier",
        "a linearizable read passes the barrier",
        KEYSPACE,
        "await self.listener.barrier(self.request_s)",
        "await self.listener.wait_ready(self.request_s)",
        "add_ons/etcd/test_kv.py::test_an_endpoint_sees_its_own_writes_and_others_only_after_a_barrier",
    ),
    one(
        "etcd-large-deletion-is-a-gap",
        "a revision whose events are not known counts as compacted",
        HISTORY,
        "self.first = start + 1",
        "self.first = start",
        "add_ons/etcd/test_history.py::"
        "test_a_snapshot_after_a_large_deletion_lacks_that_revision_and_says_so",
    ),
    one(
        "etcd-own-write-unseen",
        "a serializable read sees the endpoint's writes",
        KEYSPACE,
        "self.applied(self._written, ",
        "self.applied(0, ",
        "add_ons/etcd/test_kv.py::test_an_endpoint_sees_its_own_writes_and_others_only_after_a_barrier",
    ),
    one(
        "etcd-future-without-barrier",
        "a revision is in the future only after a barrier",
        KV,
        "state is None or any(each.revision > state.revision for each in reads)",
        "state is None",
        "add_ons/etcd/test_kv.py::test_an_endpoint_sees_its_own_writes_and_others_only_after_a_barrier",
    ),
    one(
        "etcd-unknown-is-no-leader",
        "an unknown outcome is never reported as no leader",
        KEYSPACE,
        "is_leaderless = had_no_effect(error) and",
        "is_leaderless = True and",
        "add_ons/etcd/test_kv.py::test_only_what_surely_was_not_done_is_no_leader",
    ),
    one(
        "etcd-caller-unchecked",
        "a write needs the caller's rights too",
        KEYSPACE,
        "grant_held_by(driver), caller.grant)",
        "grant_held_by(driver))",
        "add_ons/etcd/test_kv.py::test_a_caller_has_what_both_certificates_allow",
    ),
    one(
        "etcd-write-with-lost-read",
        "a write that cannot be answered is not applied",
        KV,
        "requests.TxnPlan(request, refused)",
        "plan",
        "add_ons/etcd/test_kv.py::test_a_write_with_a_read_beyond_the_history_is_not_applied",
    ),
    one(
        "etcd-history-ignores-lag",
        "a history begins again after skipped slots",
        HISTORY,
        "            self._begin_after(skipped, revisions)\n",
        "            pass\n",
        "add_ons/etcd/test_history.py::test_whatever_is_skipped_the_history_agrees_with_every_state",
    ),
    one(
        "etcd-history-before-raise",
        "changes below level 4 are compacted",
        HISTORY,
        "start if self._had_keys or deleted",
        "start if deleted",
        "add_ons/etcd/test_history.py::test_whatever_is_skipped_the_history_agrees_with_every_state",
    ),
    one(
        "etcd-snapshot-without-deletions",
        "the last revision of a snapshot has its deletions",
        HISTORY,
        "(dict.fromkeys(deleted) | found)",
        "found",
        "add_ons/etcd/test_history.py::test_whatever_is_skipped_the_history_agrees_with_every_state",
    ),
    one(
        "etcd-history-unpinned",
        "a write's slot is kept until it is answered",
        HISTORY,
        "(may_pin and oldest.revision > pinned) or ",
        "",
        "add_ons/etcd/test_kv.py::test_an_answer_is_of_its_slot_however_many_later_ones_were_applied",
    ),
)
