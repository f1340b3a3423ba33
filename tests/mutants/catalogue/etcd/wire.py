"""Mutants of the files in ``add_ons/etcd/wire/``."""

from tests.mutants.tree import one

CALLS = "add_ons/etcd/wire/calls.py"
GRPC = "add_ons/etcd/wire/grpc.py"
MAPPING = "add_ons/etcd/wire/mapping.py"
TESTS = "add_ons/etcd/wire/test_grpc.py::"
SHORT = "add_ons/etcd/test_short_cuts.py::test_"

MUTANTS = (
    one(
        "etcd-wire-dropped-response-is-ok",
        "a call whose response was dropped does not end with OK",
        CALLS,
        "            self.status = None  # the client",
        "            # the client",
        TESTS + "test_a_response_that_was_dropped_is_not_ok",
    ),
    one(
        "etcd-wire-no-leader-for-a-sent-write",
        '"no leader" is said only of what was surely not done',
        CALLS,
        "self._needs_leader and is_harmless and",
        "self._needs_leader and",
        TESTS + "test_who_asks_for_a_leader_is_told_when_there_is_none",
    ),
    one(
        "etcd-wire-refused-write-is-done",
        'a write that may be done gets no error that says "not done"',
        CALLS,
        "if self._may_be_done and ",
        "if False and ",
        "listeners/writes/test_errors.py::test_the_errors_of_etcds_port",
    ),
    one(
        "etcd-wire-any-refusal-is-forgotten",
        "a caller that is refused starts no call",
        CALLS,
        "grant = board.admit(self.visitor)",
        "grant = None",
        TESTS + "test_who_is_no_longer_admitted_loses_open_calls_and_what_they_queued",
    ),
    one(
        "etcd-short-cut-without-guard",
        "a call that is answered at once is admitted first",
        CALLS,
        "RpcCaller(self.admit(visitor), url",
        "RpcCaller(None, url",
        SHORT + "it_keeps_to_the_guard_the_limit_on_reading_and_the_headers",
    ),
    one(
        "etcd-short-cut-reads-all",
        "a call that is answered at once keeps to the limit on reading",
        "add_ons/etcd/api/kv.py",
        "        check_key(caller.readable, key)\n",
        "",
        SHORT + "it_keeps_to_the_guard_the_limit_on_reading_and_the_headers",
    ),
    one(
        "etcd-short-cut-of-a-linearizable-get",
        "only a serializable get is answered at once",
        "add_ons/etcd/api/kv.py",
        "if not (request.serializable and (key",
        "if not (True and (key",
        SHORT + "only_a_plain_serializable_get_of_a_small_value_has_a_short_cut",
    ),
    one(
        "etcd-short-cut-behind-a-write",
        "a get that is answered at once has the endpoint's own writes",
        "add_ons/etcd/store/keyspace.py",
        " and self.listener.applied >= self._written else",
        " else",
        SHORT + "it_waits_for_a_write_that_this_endpoint_has_answered",
    ),
    one(
        "etcd-wire-modest-client-pays",
        "the connection that holds most loses its calls, not the largest call",
        CALLS,
        "-shares[c.transport], -self._held[c])",
        "-self._held[c])",
        TESTS + "test_above_the_bytes_of_responses_the_greediest_connection_loses_calls",
    ),
    one(
        "etcd-wire-resets-are-free",
        "frames that lead to no response are read slowly",
        GRPC,
        "        self.frames.spend(cost)\n",
        "",
        TESTS + "test_a_client_that_resets_streams_in_a_loop_is_read_slowly",
    ),
    one(
        "etcd-wire-full-endpoint-refuses-all",
        "streams of some clients leave room for others",
        GRPC,
        "is_exempt=has_few",
        "is_exempt=False",
        TESTS + "test_streams_without_end_are_refused_and_leave_room_for_others",
    ),
    one(
        "etcd-wire-bad-base64-is-another-key",
        "what is not base64 is refused, not dropped",
        MAPPING,
        "validate=True",
        "validate=False",
        "add_ons/etcd/wire/test_gateway.py::test_bad_json_gets_a_clear_400",
    ),
    one(
        "etcd-wire-old-headers-are-used",
        "remembered headers are forgotten when the decoder's table changes",
        "add_ons/etcd/wire/http2/headers.py",
        "if not is_indexed or len(self._known)",
        "if len(self._known)",
        TESTS + "test_the_same_bytes_are_other_headers_once_the_table_has_changed",
    ),
    one(
        "etcd-wire-json-in-one-turn",
        "other clients are served while a large response becomes JSON",
        "add_ons/etcd/wire/gateway.py",
        "        if len(response) <= SLICE_BYTES or self.method.path in PAGES:",
        "        if True:",
        "add_ons/etcd/wire/test_gateway.py::test_a_large_response_becomes_json_in_many_turns",
    ),
)
