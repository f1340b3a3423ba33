"""Mutants of the routes for locks, elections and registrations, in ``listeners/writes/``."""

from tests.mutants.tree import one

HOLDERS = "listeners/writes/holders.py"
LOCKS = "listeners/writes/locks.py"
REGISTRATIONS = "listeners/writes/registrations.py"
ORDERS = "listeners/writes/orders.py"
AUTH = "src/trex_paxos/runtime/http/auth.py"
OF_LIMITS = "runtime/test_request_limits.py::test_"
OF_DRAINS = "listeners/writes/test_routes.py::test_only_a_named_state_or_another_lease_ends_a_drain"
OF_LOCKS = "listeners/writes/test_locks.py::test_"
OF_MEMBERS = "listeners/writes/test_registrations.py::test_"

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
    one(
        "http-late-report-revives",
        "a late report does not revive a server that has stopped",
        REGISTRATIONS,
        'report.status != "stopped" and _has_stopped(marks)',
        "False",
        OF_MEMBERS + "after_stopped_only_a_registration_lets_reports_count_again",
    ),
    one(
        "http-repeat-ends-a-drain",
        "a PUT without a state keeps the state of a permanent member",
        ORDERS,
        "update = replace(update, state=None)",
        "pass",
        OF_DRAINS,
    ),
    one(
        "http-repeat-ends-a-drain-on-a-lease",
        "a PUT without a state keeps the state of a member that stays on its lease",
        ORDERS,
        "replace(move, state=None)",
        "move",
        OF_DRAINS,
    ),
    one(
        "http-unplaced-is-refused",
        "a lock request without a place to wait still renews, and gets its turn",
        AUTH,
        "if kind != _WAITERS:",
        "if True:",
        OF_LOCKS + "a_request_without_a_place_queues_renews_and_gets_its_turn",
    ),
    one(
        "http-unplaced-takes-renewals",
        "lock requests without a place to wait cannot crowd out the renewals of holders",
        AUTH,
        "= _UNPLACED, refusal",
        '= "renewals", refusal',
        OF_LIMITS + "the_waiters_of_one_client_take_neither_its_streams_nor_its_renewals",
    ),
    one(
        "http-unplaced-watchers",
        "waiters cannot take all places from watchers",
        AUTH,
        "max(limit - taken, limit // 4)",
        "limit - taken",
        OF_LIMITS + "waiters_leave_places_for_watchers_and_connections_for_everyone",
    ),
)
