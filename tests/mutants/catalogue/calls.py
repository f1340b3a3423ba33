"""Mutants of the way of a service's call: proxies, permissions, levels and ``trex call``."""

from tests.mutants.tree import one

ACCESS = "trex_core/access/roles.py"
CALL = "add_ons/service/cli/call.py"
LEADERSHIP = "voters/server/leadership.py"
LEVELS = "voters/server/admin/feature_levels.py"
PROXIES = "add_ons/service/proxies.py"

TEST_PROXIES = "add_ons/service/voter/test_proxies.py::"
TEST_LEVELS = "add_ons/service/voter/test_service_levels.py::"
WAITS = TEST_LEVELS + "test_it_waits_for_all_voters_and_read_replicas"

MUTANTS = (
    one(
        "call-by-a-reader",
        "a command of a service needs the role writer",
        ACCESS,
        "            return _no_writer(grant, voters) or _no_caller(grant, request.command)\n",
        "            return _limited(grant)\n",
        "core/test_access.py::test_each_role_may_what_it_may",
    ),
    one(
        "call-of-a-command-with-prefixes",
        "a certificate with prefixes calls no command",
        ACCESS,
        "            return _no_writer(grant, voters) or _no_caller(grant, request.command)\n",
        "            return _no_writer(grant, voters)\n",
        "core/test_access.py::test_a_limited_writer_calls_nothing_of_a_service",
    ),
    one(
        "call-of-a-query-with-prefixes",
        "a certificate with prefixes calls no query",
        ACCESS,
        "        case Query() if _is_call(request.query, names):\n",
        "        case Query() if False:\n",
        "core/test_access.py::test_a_limited_writer_calls_nothing_of_a_service",
    ),
    one(
        "call-is-read-locally",
        "a query through a proxy is linearizable",
        PROXIES,
        "else caller.query\n",
        "else functools.partial(caller.query, linearizable=False)\n",
        TEST_PROXIES + "test_a_query_is_confirmed_by_a_quorum",
    ),
    one(
        "call-is-read-locally-by-threads",
        "a query through a blocking proxy is linearizable",
        PROXIES,
        "getattr(caller(), send), *arguments))\n",
        "getattr(caller(), send), *arguments, "
        '**({"linearizable": False} if send == "query" else {})))\n',
        TEST_PROXIES + "test_a_query_is_confirmed_by_a_quorum",
    ),
    one(
        "call-to-any-machine",
        "a proxy sends nothing to a cluster with another machine",
        "add_ons/service/shards/groups.py",
        "in_flight_max, machine=machine)",
        "in_flight_max)",
        TEST_PROXIES + "test_a_cluster_with_another_machine_is_sent_nothing",
    ),
    one(
        "call-with-a-bad-result-seems-refused",
        "a result that does not decode is not the exception of a method",
        PROXIES,
        "        raise _lost(reply, method.title, why) from error\n",
        "        raise\n",
        TEST_PROXIES + "test_a_result_that_the_callers_class_cannot_read_is_lost",
        dies_of="ValidationError",
    ),
    one(
        "call-seems-undone",
        "Failed does not claim that a service's command was undone",
        PROXIES,
        "message, undone=False)",
        "message)",
        TEST_PROXIES + "test_any_other_exception_is_failed_with_class_and_message",
    ),
    one(
        "call-without-a-service-is-answered",
        "a voter without a service refuses its queries",
        LEADERSHIP,
        "    if is_service(request.query) and name_of(replica.machine) == METADATA:\n",
        "    if False:\n",
        TEST_PROXIES + "test_a_voter_without_a_service_says_so",
        dies_of="Failed",
    ),
    one(
        "call-controls-the-terminal",
        "a result stays text in a terminal",
        CALL,
        "visible(json.loads(text)) if is_terminal else json.loads(text)",
        "json.loads(text)",
        "add_ons/service/tools/test_call.py::test_text_cannot_control_a_terminal",
    ),
    one(
        "service-level-leaves-a-voter-behind",
        "a service is raised only once every voter's class knows the level",
        LEVELS,
        "for voter, known in voters if known < level]",
        "for voter, known in voters if known < 0]",
        WAITS,
    ),
    one(
        "service-level-leaves-a-replica-behind",
        "a service is raised only once every read replica's class knows the level",
        LEVELS,
        "known: 0 < known < level)",
        "known: 0 < known < 0)",
        WAITS,
        dies_of="Failed",
    ),
    one(
        "service-level-waits-for-a-plain-listener",
        "a listener without the class does not hold up the service's level",
        LEVELS,
        "known: 0 < known < level)",
        "known: known < level)",
        WAITS,
    ),
    one(
        "service-level-of-the-leader-only",
        "a leader with the oldest class names itself, and reports no success",
        LEVELS,
        "max(self._service_known().values()) if asks else 0",
        "self._replica.service_level_known if asks else 0",
        WAITS,
        dies_of="Failed",
    ),
    one(
        "service-level-unasked",
        "a request for one feature level leaves the service as it is",
        LEVELS,
        "asks = request.service and self._replica.service_level",
        "asks = self._replica.service_level",
        WAITS,
    ),
    one(
        "service-level-past-a-silent-voter",
        "a voter that does not answer holds up the service's level",
        LEVELS,
        '            return ""\n        if why := self._who_is_silent():\n',
        '            return ""\n        if why := "":\n',
        TEST_LEVELS + "test_a_voter_that_does_not_answer_may_have_an_older_class",
        dies_of="Failed",
    ),
)
