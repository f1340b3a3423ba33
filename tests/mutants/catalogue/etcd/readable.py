"""Mutants of the limits on reading at the etcd endpoint."""

from tests.mutants.tree import one

KEY = "test_a_named_key_is_refused_whether_it_exists_or_not"
RANGE = "test_a_range_is_answered_as_if_the_other_keys_did_not_exist"
READS = "test_the_reads_of_a_transaction_are_cut"
TXN = "test_a_transaction_that_names_another_key_anywhere_is_refused_and_not_proposed"
LEASE = "test_a_lease_shows_only_its_readable_keys"
QUEUE = "test_locks_and_elections_need_their_whole_queue"


def _of(name, rule, file, old, new, test):
    path, node = f"add_ons/etcd/{file}.py", f"add_ons/etcd/test_readable.py::{test}"
    return one(f"etcd-limit-{name}", rule, path, old, new, node)


MUTANTS = (
    _of(
        "key",
        "a named key is checked",
        "api/kv",
        "check_range(caller.readable, request)",
        "pass",
        KEY,
    ),
    _of(
        "hidden-range",
        "a range with no readable part is refused",
        "store/readable",
        'is_empty = end not in (b"", TO_LAST) and key >= end',
        "is_empty = bool(end)",
        "test_a_range_or_watch_with_no_readable_part_is_refused",
    ),
    _of(
        "range-start",
        "a range begins at its prefix",
        "store/readable",
        "max(key, prefix),",
        "key,",
        RANGE,
    ),
    _of(
        "range-end",
        "a range ends with its prefix",
        "store/readable",
        "else min(end, high)",
        "else end",
        RANGE,
    ),
    _of(
        "count",
        "only readable keys are counted",
        "store/ranges",
        "sum([count_in(state, *span) for span in spans])",
        "count_in(state, request.key, request.range_end)",
        RANGE,
    ),
    _of(
        "read",
        "a read is cut",
        "api/kv",
        "request, command, caller.readable)",
        "request, command, None)",
        f"{READS}[False]",
    ),
    _of(
        "read-in-write",
        "a read beside a write is cut",
        "api/kv",
        "done, caller.readable",
        "done, None",
        f"{READS}[True]",
    ),
    _of(
        "txn-key",
        "a key that a transaction reads is checked",
        "store/readable",
        "check_range(readable, read)",
        "pass",
        TXN,
    ),
    _of(
        "compare",
        "a comparison is wholly readable",
        "store/readable",
        "if parts_of(readable, key, end) != [(key, end)]:",
        "if not parts_of(readable, key, end):",
        TXN,
    ),
    _of(
        "nested",
        "nested comparisons are checked",
        "store/readable",
        "(txn, *nested)",
        "(txn,)",
        TXN,
    ),
    _of(
        "events",
        "a watch is cut",
        "watch/batches",
        "if view.readable is not None:",
        "if False:",
        "test_a_watch_is_cut_live_and_on_replay",
    ),
    _of(
        "watch-key",
        "a watch of another key is refused",
        "watch/streams",
        "if is_hidden(self._readable, key, end):",
        "if False:",
        "test_a_watch_of_another_key_is_refused_and_its_stream_goes_on",
    ),
    _of(
        "lease-keys",
        "a lease shows only readable keys",
        "api/leases",
        "lease, caller.readable)",
        "lease, None)",
        LEASE,
    ),
    _of(
        "leases",
        "the list of leases is cut",
        "api/leases",
        "if readable is not None:",
        "if False:",
        LEASE,
    ),
    _of(
        "leader",
        "Leader is checked",
        "api/locks",
        "_check_queue(request.name, caller)\n        state",
        "state",
        QUEUE,
    ),
    _of(
        "observe",
        "Observe is checked",
        "api/locks",
        "_check_queue(request.name, caller)\n        await self._keyspace.linearizable()",
        "return",
        QUEUE,
    ),
    _of(
        "lock",
        "a lock needs its whole queue",
        "api/locks",
        "_check_queue(request.name, caller)\n        lease, joined",
        "lease, joined",
        QUEUE,
    ),
    _of(
        "size",
        "the size of the state is not shown",
        "api/cluster",
        " if caller.readable is None else NO_SIZE",
        "",
        "test_the_size_of_the_state_is_not_shown",
    ),
    _of(
        "new-method",
        "a new method is closed",
        "api/gate",
        "if not self._is_open:",
        "if False:",
        "test_each_method_keeps_to_the_limit_or_is_not_served_and_a_new_one_is_closed",
    ),
    _of(
        "own",
        "the endpoint's own limit holds",
        "store/keyspace",
        "return readable_by(grant, held)",
        "return readable_by(grant)",
        "test_the_limit_of_the_endpoints_credentials_holds_for_all_callers",
    ),
    _of(
        "both",
        "both limits hold",
        "../../listeners/writes/rights",
        "if all(prefix",
        "if any(prefix",
        "test_two_limits_leave_what_both_allow",
    ),
    _of(
        "new-credentials",
        "a stream ends when its limit changes",
        "api/gate",
        "scope.cancel()",
        "pass",
        "test_a_stream_ends_when_new_credentials_change_its_limit",
    ),
    one(
        "etcd-stream-refused-early",
        "a stream is refused only after its first request",
        "add_ons/etcd/wire/calls.py",
        "not (method.streaming and visitor.is_grpc)",
        "True",
        "add_ons/etcd/wire/test_grpc.py::test_a_stream_is_refused_only_after_its_first_request",
    ),
)
