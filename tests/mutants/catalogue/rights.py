# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the limits on reading at voters, and of the certificates that carry them."""

from tests.mutants.tree import one

GRANTS = "trex_core/access/grants.py"
READING = "trex_core/access/reading.py"
ROLES = "trex_core/access/roles.py"
AUTHORITY = "src/trex_paxos/admin/authority.py"
REPLICA = "voters/server/replica.py"
REQUESTS = "voters/server/requests.py"
GRANT = "core/test_grants.py::test_"
RULE = "core/test_reading.py::test_"
NAMED = RULE + "a_name_outside_the_limit_is_refused"
UNNAMED = RULE + "what_names_nothing_passes_only_if_it_is_known_to_be_harmless"
PAGES = RULE + "no_page_depends_on_what_lies_outside"
RINGS = RULE + "a_ring_is_readable_if_all_its_possible_members_are"
STATUS = RULE + "status_and_levels_hold_no_counts_and_no_other_names"
VOTER = "voters/server/test_read_limits.py::test_"
CUT = VOTER + "lists_and_ranges_are_cut_and_names_outside_are_refused"
HIDDEN = VOTER + "the_claims_and_the_listeners_of_others_do_not_show"
ISSUE = "admin/test_authority.py::test_"

_EDITS = (
    ("uri-drops-it", "the URI has the read prefixes", GRANTS, '    pairs += [("read", prefix) for prefix in grant.read_prefixes]\n', "", GRANT + "the_uri_keeps_limits_and_rights"),
    ("unknown-key-ignored", "a URI with an unknown key is refused", GRANTS, "or pair == _FOLLOWS for", "or pair for", GRANT + "a_uri_that_is_not_fully_understood_is_refused"),
    ("follows-too", "a limit on reading excludes the stream", GRANTS, "if grant.follows and grant.read_prefixes:", "if False:", GRANT + "a_grant_that_contradicts_itself_is_refused"),
    ("on-a-listener", "a role with the stream has no limit", GRANTS, 'grant.role not in ("reader", "writer"):', "False:", GRANT + "a_grant_that_contradicts_itself_is_refused"),
    ("writes-everything", "a writer with a limit on reading has one on writing", GRANTS, ' == "writer" and not grant.prefixes:', ' == "":', GRANT + "a_grant_that_contradicts_itself_is_refused"),
    ("any-writer-follows", "a writer has the stream only with --follow", GRANTS, "return self.follows or", 'return self.role == "writer" or', GRANT + "who_has_the_stream"),
    ("cut-keeps-the-end", "a cut range ends with its prefix", GRANTS, "            yield low, high\n", "            yield low, end\n", GRANT + "a_cut_range_has_exactly_the_readable_names_of_the_range"),
    ("service-is-called", "a limited reader calls no service", ROLES, "grant.readable or grant.prefixes", "grant.prefixes", RULE + "a_limited_reader_calls_nothing_of_a_service"),
    ("ring-as-a-probe", "it creates no ring", ROLES, "return _tells_of_members(grant, kind, name, end)", 'return ""', RULE + "who_cannot_read_all_members_cannot_probe_them_with_a_ring"),
    ("get-key", "a key outside is refused", READING, '_check(grant, "key", key)', "pass", NAMED),
    ("get-member", "a member outside is refused", READING, 'name):\n            _check(grant, "member", name)', "name):\n            pass", NAMED),
    ("await", "a watch outside is refused", READING, '_check(grant, "key" if request.table == "config" else "member", name)', "pass", NAMED),
    ("progress", "the progress of other members is refused", READING, '_check(grant, "progress of", name)', "pass", NAMED),
    ("txn-key", "a transaction reads and compares no key outside", READING, '_check(grant, "key", part.key)', "pass", NAMED),
    ("txn-member", "nor a member", READING, '_check(grant, "member", part.id)', "pass", NAMED),
    ("txn-compare", "comparisons are checked", READING, "tuple(_part(grant, readable, each) for each in command.compare)", "command.compare", NAMED),
    ("txn-then", "the first branch is checked", READING, "tuple(_part(grant, readable, each) for each in command.then)", "command.then", NAMED),
    ("txn-else", "the second branch is checked", READING, "tuple(_part(grant, readable, each) for each in command.otherwise)", "command.otherwise", NAMED),
    ("txn-range", "ranges of a transaction are cut", READING, "return replace(part, start=start, end=end)", "return part", RULE + "the_ranges_of_a_transaction_see_nothing_outside"),
    ("txn-first-part-only", "a range over several prefixes is not answered in part", READING, "if len(found) > 1:", "if False:", RULE + "a_range_over_several_prefixes_is_refused_in_a_transaction"),
    ("etcd-nested", "nested comparisons of etcd are checked", READING, "for outer in (txn, *inner)", "for outer in (txn,)", NAMED),
    ("etcd-overlap", "a comparison of etcd lies within one prefix", READING, "None) != (start, end):", "None) is None:", RULE + "a_comparison_of_etcd_must_lie_within_one_prefix"),
    ("revoked-list", "the list of revoked certificates is a key", READING, '_check(grant, "key", REVOKED_KEY)', "pass", UNNAMED),
    ("own-machine", "a custom machine answers no limited grant", READING, "case Query() if has_rows:", "case Query():", UNNAMED),
    ("unknown-request", "an unknown request is refused", READING, 'raise _outside(grant, "the result of this request, which does not specify a key")', "pass", UNNAMED),
    ("unknown-question", "an unknown question is refused", READING, 'raise _outside(grant, "the answer to an unknown query")', "pass", UNNAMED),
    ("default-ring", "the default ring is refused", READING, 'raise _outside(grant, "the default ring, whose members may have any id")', "pass", UNNAMED),
    ("named-ring", "a ring with unreadable members is refused", READING, 'may_read(grant, "" if spec is None else spec.prefix)', "spec is not None", RINGS),
    ("ring-list", "the list of rings is cut", READING, " if may_read(grant, each.prefix))", ")", RINGS),
    ("list-keys", "a list of keys is cut", READING, "state = replace(state, keys=_Readable(state.keys, readable))", "pass", PAGES),
    ("list-members", "a list of members is cut", READING, "state = replace(state, ids=_Readable(state.ids, readable))", "pass", PAGES),
    ("list-claims", "a list of claims is cut", READING, "state = replace(state, claims=replace(state.claims, names=names))", "pass", PAGES),
    ("list-scans", "a list does not visit what lies outside", READING, "                    break\n", "                    continue\n", RULE + "a_page_costs_nothing_for_what_lies_outside"),
    ("list-leases", "a list of leases is cut", READING, " if _holds_any(state, each, readable))", ")", RULE + "a_list_of_leases_has_only_those_that_hold_something_readable"),
    ("get-claim", "a claim outside is absent", READING, "if _is_hidden(grant, state, claim):", "if False:", RULE + "a_claim_outside_the_limit_is_absent"),
    ("await-claim", "to a watch too", READING, 'if found and request.table == "claim" and', "if False and", RULE + "a_claim_outside_the_limit_is_absent"),
    ("status-counts", "a status has no counts of rows", READING, "used=(),", "", STATUS),
    ("status-names", "nor other listeners", READING, "differing_listeners if may_read(grant, each[0]))", "differing_listeners)", STATUS),
    ("status-ports", "nor their ports", READING, "down_ports if may_read(grant, each[0]))", "down_ports)", STATUS),
    ("status-faults", "nor their faults", READING, "listener_faults=faults,", "", RULE + "a_status_has_only_the_troubles_of_readable_rings_and_listeners"),
    ("status-troubles", "nor the troubles of other rings", READING, "member_troubles=troubles,", "", RULE + "a_status_has_only_the_troubles_of_readable_rings_and_listeners"),
    ("status-quotes-the-state", "nor the reason for a failed snapshot", READING, "snapshot_error=why,", "", STATUS),
    ("status-certificates", "nor the names of certificates", READING, "ending_certificates=None,", "", STATUS),
    ("status-issuers", "nor the issuers in use", READING, "issuers_in_use=(),", "", STATUS),
    ("status-warns", "nor the warnings about a service", READING, "service_warnings=(),", "", STATUS),
    ("levels-names", "nor have the levels", READING, " if may_read(grant, each.name))", ")", STATUS),
    ("voter-does-not-ask", "a voter judges each request of a limited client", "voters/net/clients.py", "        if grant.read_prefixes:\n", "        if False:\n", CUT),
    ("voter-does-not-cut", "a voter cuts its answers", REPLICA, "        if not grant.read_prefixes:\n", "        if True:\n", CUT),
    ("voter-does-not-cut-pages", "a voter cuts a list as of one slot too", REPLICA, "else answer_within(grant, state, query)", "else answer(state, query)", CUT),
    ("voter-tells-of-claims", "a voter hides the claims of others", REPLICA, "        if grant.read_prefixes:\n", "        if False:\n", HIDDEN),
    ("voter-tells-of-rings", "a voter refuses the rings of others", REPLICA, "return why_not_answer(grant, self.machine.state, query)", 'return ""', VOTER + "a_member_joins_its_own_ring_and_sees_no_other"),
    ("voter-whole-status", "a voter cuts its status", REQUESTS, "status_within(client.holder.grant, self._status(client, request))", "self._status(client, request)", HIDDEN),
    ("voter-whole-levels", "a voter cuts the levels", REQUESTS, "levels_within(client.holder.grant, self._levels.view())", "self._levels.view()", HIDDEN),
    ("barrier-seems-open", "a barrier outside is refused", "src/trex_paxos/client/recipes.py", "if not may_read(grant, self._name):", "if False:", VOTER + "locks_and_recipes_work_within_the_limit"),
    ("plan-on-a-cut-list", "a plan needs all plans of its ring", "src/trex_paxos/client/plans/view.py", "if not may_read(grant, start):", "if False:", VOTER + "a_member_joins_its_own_ring_and_sees_no_other"),
    ("replaced-ring", "a waiting question is judged again", "voters/server/sliced/ring_reads.py", " or not may_read_ring(grant, machine.state, read.ring)", "", VOTER + "a_ring_that_is_replaced_while_a_question_waits_is_not_shown"),
    ("archive-serves-it", "an archive serves only who has the stream", "voters/archive/server.py", "if not grant.has_stream or session", "if session", "e2e/security/test_limited_commands.py::test_a_writer_that_follows_needs_one_folder_and_a_limited_one_is_told_why_not"),
    ("gets-the-stream-key", "only who has the stream gets its key", AUTHORITY, "        if grant.has_stream:\n", "        if True:\n", ISSUE + "a_writer_that_follows_has_the_stream_key_through_renewal_and_rotation"),
    ("dropped-by-issuing", "issuing again keeps the limit", AUTHORITY, "if held.read_prefixes and not grant.read_prefixes and not read_all:", "if False:", ISSUE + "issuing_again_does_not_drop_a_limit_on_reading"),
)  # fmt: skip

MUTANTS = tuple(one(f"read-limit-{name}", *rest) for name, *rest in _EDITS)
