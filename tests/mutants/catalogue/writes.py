"""Mutants of the files in ``listeners/writes/``, and of the guard's rule for web pages."""

from tests.mutants.tree import one

AUTH = "src/trex_paxos/runtime/http/auth.py"
ONCE = "listeners/writes/once.py"
ORDERS = "listeners/writes/orders.py"
RECEIPTS = "listeners/writes/receipts.py"
RIGHTS = "listeners/writes/rights.py"
ROUTES = "listeners/writes/routes.py"
SENDER = "listeners/writes/sender.py"
OF_ONCE = "listeners/writes/test_once.py::test_"
OF_RIGHTS = "listeners/writes/test_rights.py::test_"
OF_ROUTES = "listeners/writes/test_routes.py::test_"

MUTANTS = (
    one(
        "http-write-future-tag",
        "If-Match with a slot in the future matches nothing",
        ROUTES,
        "if slot <= reached]",
        "]",
        "listeners/writes/test_routes.py::test_a_slot_in_the_future_matches_nothing[config/ahead-v]",
    ),
    one(
        "write-of-a-page",
        "no web page writes",
        "src/trex_paxos/runtime/http/guard.py",
        "(origin is not None or shown.is_page)",
        "shown.is_page",
        OF_RIGHTS + "no_web_page_writes",
    ),
    one(
        "write-any-post-reads",
        "a page may send POST only for SQL",
        AUTH,
        " if path == SQL_PATH else ",
        " if path else ",
        OF_RIGHTS + "no_web_page_writes",
    ),
    one(
        "write-renewed-by-a-reader",
        "a reader renews no lease",
        ROUTES,
        "        check_role(grant_in(request.scope))\n        about = ",
        "        about = ",
        OF_RIGHTS + "a_role_that_only_reads_changes_nothing",
    ),
    one(
        "write-by-a-voter",
        "a voter with a seat is not told that it has none",
        RIGHTS,
        'caller.role == "voter":',
        "False:",
        OF_RIGHTS + "a_voter_is_told_that_it_only_reads_here",
    ),
    one(
        "write-outside-the-prefixes",
        "the caller's grant must allow a write",
        RIGHTS,
        "    if why := why_denied(caller, request, what_changes):\n",
        '    if why := "":\n',
        OF_RIGHTS + "a_writer_stays_within_its_prefixes",
    ),
    one(
        "write-reads-uncut",
        "the ranges of a transaction are cut to the caller's limit",
        RIGHTS,
        "    return within.command\n",
        "    return command\n",
        OF_RIGHTS + "a_transaction_reads_only_within_the_limit",
    ),
    one(
        "write-revokes-any-lease",
        "prefixes revoke only a lease that holds nothing else",
        SENDER,
        ".etcd_id, prefixes)\n",
        ".etcd_id)\n            caller = None\n",
        OF_RIGHTS + "prefixes_revoke_a_lease_that_holds_nothing_else",
    ),
    one(
        "write-renews-a-lost-lease",
        "only the leader says that a lease lives",
        SENDER,
        "        if not alive:\n",
        "        if alive is None:\n",
        OF_ROUTES + "only_the_leader_says_that_a_lease_lives",
    ),
    one(
        "write-not-read",
        "a read includes the writes that were answered",
        SENDER,
        "max(level.at_least, self.written)",
        "level.at_least",
        OF_ROUTES + "a_read_waits_for_the_writes_that_were_answered",
    ),
    one(
        "write-if-match-creates",
        "If-Match needs the key to exist",
        ORDERS,
        "exists=True, slot_max=",
        "slot_max=",
        OF_ROUTES + "if_match_holds_unless_it_was_written_after_that_slot",
    ),
    one(
        "write-key-of-everybody",
        "no caller gets the answer of another",
        ONCE,
        "_digest(who, key)",
        "_digest(key)",
        OF_ONCE + "each_caller_has_its_own_keys",
    ),
    one(
        "write-key-for-anything",
        "a key is for one request",
        ONCE,
        "        if content != request.content:\n",
        "        if not content:\n",
        OF_ONCE + "a_key_is_for_one_request",
    ),
    one(
        "write-again-after-a-crash",
        "a request whose outcome was lost is not sent again",
        ONCE,
        "        if running is None and found is None:\n",
        "        if running is None:\n",
        OF_ONCE + "keys_outlast_the_service",
    ),
    one(
        "write-never-resolved",
        "a repeated request learns an outcome that was unknown",
        ONCE,
        "                self._start(request, error.later)\n",
        "                pass\n",
        OF_ONCE + "a_repeat_learns_an_outcome_that_was_unknown",
    ),
    one(
        "write-young-key-dropped",
        "a key is kept for ten minutes at least",
        RECEIPTS,
        " else self._room.kept_s_min):\n",
        " else 0):\n",
        OF_ONCE + "space_is_shared_and_no_young_key_is_dropped",
    ),
)
