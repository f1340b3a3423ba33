"""Mutants of etcd's leases and locks."""

from tests.mutants.tree import one

LEASES = "add_ons/etcd/api/leases.py"
LOCKS = "add_ons/etcd/api/locks.py"
LEADERSHIP = "voters/server/leadership.py"

MUTANTS = (
    one(
        "etcd-lease-alive-by-memory",
        "a lease is alive only if the leader has renewed it",
        LEASES,
        " in known.items() if its.id in alive}",
        " in known.items()}",
        "add_ons/etcd/test_leases.py::test_an_endpoint_that_is_behind_calls_no_live_lease_gone",
    ),
    one(
        "etcd-lease-gone-by-memory",
        "a lease is gone only if a linearizable state lacks it",
        LEASES,
        "_leases(await self._keyspace.linearizable(), ids - ttls_s.keys())",
        "{}",
        "add_ons/etcd/test_leases.py::test_an_endpoint_that_is_behind_calls_no_live_lease_gone",
    ),
    one(
        "etcd-lease-gone-once-proposed",
        "a proposed expiry may yet be void",
        LEASES,
        "await asyncio.sleep(EXPIRING_S)",
        "return ttls_s",
        "add_ons/etcd/test_leases.py::test_a_lease_whose_expiry_is_only_proposed_is_not_gone",
    ),
    one(
        "etcd-lease-renewed-by-a-reader",
        "a keep-alive needs the right to write",
        LEASES,
        'not in ("writer", "admin")',
        'not in ("writer", "admin", "reader")',
        "add_ons/etcd/test_leases.py::test_rights",
    ),
    one(
        "etcd-lease-clock-misses-a-grant",
        "the lease clock learns of each grant",
        LEADERSHIP,
        "self.leases.reconcile(times_ms, self._now_ms(), changed)",
        "pass",
        "voters/server/test_leadership.py::test_a_grant_and_an_end_cost_the_leader_no_more_among_many_leases",
    ),
    one(
        "etcd-lease-clock-looks-at-all",
        "a grant costs the leader the same among many leases",
        LEADERSHIP,
        "self._now_ms(), changed)",
        "self._now_ms())",
        "voters/server/test_leadership.py::test_a_grant_and_an_end_cost_the_leader_no_more_among_many_leases",
    ),
    one(
        "etcd-lease-clock-misses-a-snapshot",
        "the lease clock learns of the grants in a snapshot",
        LEADERSHIP,
        "elif self._slots_seen != self._replica.applied:",
        "elif False:",
        "voters/server/test_leadership.py::test_a_lease_from_slots_that_a_snapshot_skipped_expires_too",
    ),
    one(
        "etcd-lock-from-a-stale-state",
        "a waiter gets the lock only by a linearizable state",
        LOCKS,
        "            elif is_fresh:\n",
        "            elif True:\n",
        "add_ons/etcd/test_locks.py::test_an_endpoint_that_is_behind_gives_no_lock_to_an_ended_lease",
    ),
    one(
        "etcd-lock-by-the-last-write",
        "the key that was created first holds",
        LOCKS,
        "[(entry.created, key) for",
        "[(entry.slot, key) for",
        "add_ons/etcd/test_locks.py::test_the_oldest_key_holds_whoever_wrote_it",
    ),
    one(
        "etcd-lock-left-late",
        "a cancelled call does not delete the key of a later one",
        LOCKS,
        '"slot", "=", place.slot)',
        '"created", "=", created)',
        "add_ons/etcd/test_locks.py::test_a_late_leaving_does_not_take_the_lock_from_a_second_try",
    ),
    one(
        "etcd-lock-left-for-the-holder",
        "a cancelled call does not delete the key by which an earlier one holds",
        LOCKS,
        "    if created < place.slot:\n",
        "    if False:\n",
        "add_ons/etcd/test_locks.py::test_a_cancelled_second_call_leaves_the_queue_but_not_the_lock",
    ),
    one(
        "etcd-lock-taken-again-unseen",
        "a call whose key may have held the lock does not join again",
        LOCKS,
        "raise RpcError(Code.UNAVAILABLE, KEY_DELETED)",
        "return None",
        "add_ons/etcd/test_locks.py::test_a_forgotten_call_does_not_take_a_released_lock_again",
    ),
)
