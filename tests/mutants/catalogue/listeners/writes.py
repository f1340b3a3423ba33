"""Mutants of the routes for locks, elections and registrations, in ``listeners/writes/``."""

from tests.mutants.tree import one

HOLDERS = "listeners/writes/holders.py"
LOCKS = "listeners/writes/locks.py"
REGISTRATIONS = "listeners/writes/registrations.py"
OF_LOCKS = "writes/test_locks.py::test_"
OF_MEMBERS = "writes/test_registrations.py::test_"

MUTANTS = (
    one(
        "http-holder-repeat-is-not-checked",
        "a repeated request needs the permission to write, although it writes nothing",
        HOLDERS,
        "self.sender.check(write, caller)",
        "pass",
        OF_LOCKS + "a_repeat_needs_the_permissions_of_the_first_request",
    ),
    one(
        "http-holder-has-no-margin",
        "a holder stops before its lease can expire at the voters",
        HOLDERS,
        "ttl_ms - max(self._drift_ms, ttl_ms * DRIFT)",
        "ttl_ms - ttl_ms * DRIFT",
        OF_LOCKS + "a_lease_that_is_too_short_to_renew_is_rejected",
    ),
    one(
        "http-holder-waits-at-a-stalled-listener",
        "a listener that cannot catch up renews no waiter",
        LOCKS,
        "await holders.catch_up(about)",
        "pass",
        OF_LOCKS + "a_stalled_listener_renews_only_a_holder_and_only_by_the_leader",
    ),
    one(
        "http-holder-is-not-renewed",
        "only the leader's renewal proves that a lock is still held",
        LOCKS,
        "(await holders.sender.renew(lease, about.wait_s)).ttl_ms",
        "self._listener.state.leases[lease].ttl_ms",
        OF_LOCKS + "a_stalled_listener_renews_only_a_holder_and_only_by_the_leader",
    ),
    one(
        "http-holder-reports-for-another",
        "only the lease that has registered a member reports its health",
        REGISTRATIONS,
        "marks_of(found) is None or decisions.holder_of(found) != lease",
        "marks_of(found) is None",
        OF_MEMBERS + "only_one_lease_has_an_id",
    ),
    one(
        "http-holder-overwrites-a-newer-report",
        "a report is written only if the member has not changed since it was read",
        REGISTRATIONS,
        "Txn(compare, (write,))",
        "Txn(compare[1:], (write,))",
        OF_MEMBERS + "an_overtaken_report_is_not_written",
    ),
)
