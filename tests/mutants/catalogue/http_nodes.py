"""Mutants of the routes for the nodes of a store."""

# ruff: noqa: E501 - one mutant in each line
from tests.mutants.tree import one

KEYS = "listeners/http/key_nodes.py"
ROUTES = "listeners/writes/node_routes.py"
TICKETS = "listeners/writes/node_tickets.py"
WORK = "listeners/writes/node_work.py"
STALE = "a_report_of_an_earlier_life_or_of_another_node_does_not_count"
OUTLIVED = "a_source_with_a_listener_must_show_that_it_outlived_the_copy"
VOTERS = "nothing_is_answered_without_the_voters"
SIGHT = "a_caller_must_be_able_to_read_the_whole_ring"

_EDITS = (
    ("old-readers", "who is current is linearizable", KEYS, "await watch.reach(about, anyio.current_time() + about.wait_s)", "pass", VOTERS),
    ("too-few", "a write needs enough current owners", KEYS, "enough=not too_few", "enough=True", "after_a_power_failure_only_those_that_were_current_last_are_sources"),
    ("no-epoch", "a writer is named with its epoch", KEYS, "state_of_node(member).epoch)", "0)", "a_write_is_not_acknowledged_if_an_owner_has_begun_a_return_since"),
    ("key-sight", "the nodes of a key need the right to read the ring", KEYS, "ReadAccess(request.scope).need(*ring_needs(listener, ring))", "pass", SIGHT),
    ("any-caller", "work needs the right to write the node", ROUTES, 'self._sender.check(Txn((), (NodeUpdate(about.id, "current"),)), caller)', "pass", "a_caller_that_may_not_write_a_node_neither_holds_nor_reports"),
    ("data-founds", "a node with data founds no ring", ROUTES, "if new.has_data and", "if False and", "a_hold_may_be_repeated_but_takes_no_other_lease_or_member"),
    ("any-ticket", "a ticket is of one node and lease", TICKETS, "(ticket.name, ticket.lease) != (name, report.lease)", "False", STALE),
    ("all-copied", "only reported copies count", TICKETS, " if each.source in copied)", ")", "a_copy_that_is_not_reported_is_asked_of_another_source"),
    ("old-work", "work is decided from a linearizable view", WORK, 'await self._reach(Level(read="linearizable"))', "pass", VOTERS),
    ("work-sight", "work needs the right to read the ring", WORK, 'access.need(prefix, f"the whole ring of {name!r}")', "pass", SIGHT),
    ("any-lease", "only the node's lease reports", WORK, " or row.lease != lease:", ":", STALE),
    ("for-a-listener", "nobody reports for a node with a listener", WORK, " or row.node.listens or ", " or ", "nobody_reports_over_http_for_a_node_with_a_listener"),
    ("own-rights", "a step has the caller's rights", WORK, "Order(command), self._caller,", "Order(command), None,", "a_plan_is_run_with_the_rights_of_the_caller"),
    ("unseen-epoch", "a copy begins after all have seen its epoch", WORK, "if not progress.is_seen:", "if False:", "no_copy_begins_before_the_nodes_with_a_listener_know_of_it"),
    ("same-epoch", "a copy for a plan has an epoch of its own", WORK, "if task.plan is None:", "if not task.needs_epoch:", "a_copy_for_a_plan_counts_only_in_an_epoch_that_its_own_request_began"),
    ("restarted-source", "a copy from a restarted source does not count", WORK, " and row.lease == each.lease]", "]", "a_copy_does_not_count_if_its_source_has_been_restarted"),
    ("no-probe", "a source with a listener applies a probe", WORK, "if any(row.node and row.node.listens for row in sources):", "if False:", OUTLIVED),
    ("successor-probe", "the probe of a successor proves nothing", WORK, "_of_live(self._view(), ", "_of_live(view, ", OUTLIVED),
    ("early-delete", "nothing is deleted during a return", WORK, "self._name, view.slot)", "self._name, 0)", "nothing_is_deleted_while_a_return_may_be_copying_it"),
)  # fmt: skip

MUTANTS = tuple(
    one(f"http-node-{name}", rule, file, old, new, f"writes/test_nodes.py::test_{test}")
    for name, rule, file, old, new, test in _EDITS
)
