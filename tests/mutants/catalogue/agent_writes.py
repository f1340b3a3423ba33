"""Mutants of the agent's socket for writes, and of the checks that its routes share."""

from tests.mutants.tree import one

WRITES = "src/trex_paxos/agent/writes.py"
REGISTRATIONS = "listeners/writes/registrations.py"
OF_AGENT = "agent/test_writes.py::test_"
OF_OTHERS = OF_AGENT + "no_caller_changes_another_machines_member"
OF_NAMES = "listeners/writes/test_names_and_lists.py::test_"

MUTANTS = (
    one(
        "agent-socket-writes-members",
        "the agent's socket changes members only through registrations",
        WRITES,
        'kind == "member" or (kind == "lease" and name)',
        'kind == "lease" and name',
        OF_OTHERS + "[with-prefix-0]",
    ),
    one(
        "agent-socket-revokes-in-txn",
        "a transaction at the agent's socket revokes no lease",
        WRITES,
        'kind == "member" or (kind == "lease" and name)',
        'kind == "member"',
        OF_OTHERS + "[unlimited-0]",
    ),
    one(
        "agent-socket-revokes-others",
        "the agent's socket does not revoke the lease of another machine's member",
        WRITES,
        "member.lease == lease or ",
        "",
        OF_OTHERS + "[with-prefix-0]",
    ),
    one(
        "agent-socket-revokes-kept",
        "nor the lease of another machine's member with a grace period",
        WRITES,
        " or member.attributes.get(LEASE) == number",
        "",
        OF_OTHERS + "[with-prefix-600000]",
    ),
    one(
        "agent-socket-reports-for-others",
        "the agent's socket takes no report for another machine's member",
        REGISTRATIONS,
        "if agent and not is_of_agent(found, agent):",
        "if False:",
        OF_OTHERS + "[with-prefix-0]",
    ),
    one(
        "agent-socket-open-without-setgid",
        "only a setgid directory opens the agent's socket to its group",
        "src/trex_paxos/agent/life.py",
        "folder.st_mode & stat.S_ISGID and ",
        "",
        OF_AGENT + "the_guides_step_opens_the_socket_only_to_the_group_of_a_setgid_directory",
    ),
    one(
        "agent-socket-without-budget",
        "large writes at the agent's socket wait for each other",
        WRITES,
        "while self._free < size:",
        "while False:",
        OF_AGENT + "a_budget_serves_in_order_and_forgets_who_gave_up",
    ),
    one(
        "agent-socket-reload-waits",
        "waiters do not delay a reload, during which holders cannot renew",
        "src/trex_paxos/runtime/http/auth.py",
        "connection.is_waiting = kind in _RIVALS",
        "connection.is_waiting = False",
        OF_AGENT + "a_reload_does_not_wait_for_a_waiter_that_has_just_asked",
    ),
    one(
        "agent-socket-path-renamed",
        "a path that differs from X-TRex-Name does nothing",
        "listeners/http/app.py",
        "            check_repeated_name(request)\n",
        "",
        OF_NAMES + "a_path_that_differs_from_the_repeated_name_does_nothing",
    ),
    one(
        "agent-socket-lists-all-locks",
        "a list of locks has only what the caller may read",
        "listeners/http/resources.py",
        " if access.has(place[1])",
        "",
        OF_NAMES + "lists_have_the_holders_and_waiters_that_the_caller_may_read",
    ),
    one(
        "agent-socket-strict-serves",
        "a strict member that reports a failure gets no requests",
        REGISTRATIONS,
        "Cause.BROKEN if marks.strict else None",
        "None",
        "listeners/writes/test_registrations.py::test_a_strict_member_is_found_only_while_it_passes",
    ),
    one(
        "agent-unlist-ends-at-a-report",
        "no report lists a member of an unlisted machine",
        REGISTRATIONS,
        "if sender.is_unlisted() or keeps_mark:",
        "if keeps_mark:",
        OF_AGENT + "an_unlisted_machines_member_serves_again_from_its_next_pass[plain]",
    ),
    one(
        "agent-unlist-ends-at-a-listener",
        "nor does a report at a listener",
        REGISTRATIONS,
        " or keeps_mark:",
        ":",
        OF_AGENT + "a_report_at_a_listener_does_not_relist",
    ),
    one(
        "agent-unlist-ends-a-drain",
        "an unlisted member need not register again",
        REGISTRATIONS,
        " and not marks.unlisted",
        "",
        OF_AGENT + "an_unlisting_keeps_a_drain_and_needs_no_users_attribute[strict]",
    ),
    one(
        "agent-unlist-trusts-old-marks",
        "an unlisting defeats a passing report that is on its way",
        WRITES,
        "if not marks.unlisted:",
        "if old.unlisted or not marks.unlisted:",
        OF_AGENT + "a_report_that_is_on_its_way_cannot_undo_an_unlisting",
    ),
    one(
        "agent-unlist-stops-others",
        "an unlisting stops no member of another machine",
        "src/trex_paxos/agent/registered.py",
        "each.attributes.get(AGENT) == agent and ",
        "",
        OF_AGENT + "an_unlisted_machines_member_serves_again_from_its_next_pass[plain]",
    ),
    one(
        "agent-socket-small-writes-queue",
        "a small write never waits for an upload",
        WRITES,
        "        if is_small:\n",
        "        if False:\n",
        OF_AGENT + "only_large_writes_wait_for_a_stalled_upload[length]",
    ),
)
