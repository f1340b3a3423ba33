"""Mutants of the calls of a service over HTTP."""

from tests.mutants.tree import one

CALLS = "add_ons/service/listener/http_calls.py"
RIGHTS = "listeners/writes/rights.py"
OF_CALLS = "add_ons/service/http/test_calls.py::test_"

MUTANTS = (
    one(
        "http-call-with-prefixes",
        "a caller with prefixes calls no query",
        CALLS,
        "        check_caller(request.scope)\n        about,",
        "        about,",
        OF_CALLS + "a_caller_has_the_rights_that_a_voter_gives_it",
    ),
    one(
        "http-call-described-to-all",
        "a caller with prefixes is not shown the methods",
        CALLS,
        "            check_caller(request.scope)\n            until_s",
        "            until_s",
        OF_CALLS + "a_caller_has_the_rights_that_a_voter_gives_it",
    ),
    one(
        "http-call-as-the-listener",
        "a command needs the caller's own right to write",
        CALLS,
        "self._once, grant_in(request.scope)",
        "self._once, None",
        OF_CALLS + "a_caller_has_the_rights_that_a_voter_gives_it",
    ),
    one(
        "http-call-above-the-ceiling",
        "the credentials that limit all callers limit their calls",
        RIGHTS,
        '(grant_in(scope), scope["state"].get(CEILING))',
        "(grant_in(scope),)",
        OF_CALLS + "no_caller_has_more_rights_than_the_listener",
    ),
    one(
        "http-call-past-the-write-credentials",
        "write credentials with prefixes allow no query",
        CALLS,
        "self._sender.driver or await self._reader()",
        "await self._reader()",
        OF_CALLS + "no_caller_has_more_rights_than_the_listener",
    ),
    one(
        "http-call-twice",
        "a command with a key is done once",
        CALLS,
        "once.do(keyed, attempt, left_s) if key else attempt()",
        "attempt()",
        OF_CALLS + "a_command_is_done_once_also_after_a_restart_and_without_voters",
    ),
    one(
        "http-call-moved-uses-its-key",
        "a command that did not run can be repeated with its key",
        CALLS,
        "        _result_in(data)  # raises",
        "        # raises",
        OF_CALLS + "a_call_for_a_moving_bucket_keeps_its_key",
    ),
    one(
        "http-call-stale",
        "a query is linearizable",
        CALLS,
        "driver.query(query, linearizable,",
        "driver.query(query, False,",
        OF_CALLS + "without_a_leader_the_document_comes_and_no_query_is_stale",
    ),
)
