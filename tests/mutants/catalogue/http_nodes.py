"""Mutants of the routes for the nodes of a store."""

# ruff: noqa: E501 - one mutant in each line
from tests.mutants.tree import one

KEYS = "add_ons/node/http/views.py"
STEPS = "add_ons/node/http/ring_steps.py"
ANSWERS = "add_ons/node/http/answers.py"
CALLER = "add_ons/node/http/caller.py"
HOLD = "add_ons/node/http/hold.py"
ROUTES = "add_ons/node/http/routes.py"
TICKETS = "add_ons/node/http/node_tickets.py"
WORK = "add_ons/node/http/work.py"
STALE = "a_report_of_an_earlier_life_or_of_another_node_does_not_count"
VOTERS = "no_work_is_given_without_the_voters"
SIGHT = "a_caller_must_be_able_to_read_the_whole_ring"
OLDER_VIEW = "a_copy_stops_a_writer_with_an_older_view"
NO_STAMP = "a_request_without_a_stamp_asks_the_voters"
GONE = "a_node_whose_data_is_gone_answers_nothing_and_copies_again"
FAILS = "an_owner_that_fails_is_taken_out_and_returns"

_WORK = (
    ("key-sight", "the nodes of a key need the right to read the ring", KEYS, "access.need(*ring_needs(listener, ring))", "pass", SIGHT),
    ("no-stamps", "a node without stamps gets no work, and keeps its data", WORK, "if not view.carries_stamps(view.members[self._node.name]):", "if False:", "a_node_without_stamps_is_told_how_to_move_and_loses_nothing"),
    ("any-caller", "work needs the right to write the node", ROUTES, 'self._sender.check(Txn((), (NodeUpdate(about.id, "current"),)), caller)', "pass", "a_caller_that_may_not_write_a_node_neither_holds_nor_reports"),
    ("any-ticket", "a ticket is of one node and lease", TICKETS, "(ticket.name, ticket.lease) != (name, report.lease)", "False", STALE),
    ("old-work", "work is decided from a linearizable view", WORK, "await node.ask_voters()", "pass", VOTERS),
    ("work-sight", "work needs the right to read the ring", CALLER, 'self._access.need(prefix, f"the whole ring of {self.name!r}")', "pass", SIGHT),
    ("any-lease", "only the node's lease reports", CALLER, " and row.lease == lease", "", STALE),
    ("for-a-listener", "nobody reports for a node with a listener", CALLER, "not row.node.listens and ", "", "nobody_reports_over_http_for_a_node_with_a_listener"),
    ("own-rights", "a step has the caller's rights", CALLER, "order, self._grant,", "order, None,", "a_plan_is_run_with_the_rights_of_the_caller"),
    ("unseen-epoch", "a copy begins after all have seen its epoch", WORK, "        return behind\n", "        return ()\n", "no_copy_begins_before_the_nodes_with_a_listener_know_of_it"),
)  # fmt: skip

_WITH_STAMPS = (
    ("unheard-request", "the process is told the stamp of a request", ANSWERS, "BeginAnswer(me.heard,", "BeginAnswer(0,", OLDER_VIEW),
    ("unheard-answer", "an answer has what the process has heard", ANSWERS, "me.heard = report.heard", "pass", OLDER_VIEW),
    ("unheard-voters", "without a stamp, the process is told that of the voters", ANSWERS, "BeginAnswer(view.stamp,", "BeginAnswer(0,", OLDER_VIEW),
    ("unheard-deletion", "the process is told the view by which it deletes", WORK, "heard=view.stamp,", "heard=0,", "a_node_that_deletes_has_heard_of_the_view_that_lets_it"),
    ("sure", "a node over HTTP is never sure of its lease", ANSWERS, "report.stamp, NO_SURE_LEASE)", "report.stamp, me.lease)", "a_read_is_never_sure_and_a_request_is_for_one_process"),
    ("old-begin", "a request without a stamp asks the voters", ANSWERS, "    await node.ask_voters()\n    view, ticket", "    view, ticket", NO_STAMP),
    ("named-lease", "a request without a stamp names the lease", ANSWERS, "if report.named_lease != me.lease:", "if False:", NO_STAMP),
    ("read-epoch", "a read without a stamp ends in its epoch", ANSWERS, "state_of_node(view.members[me.name]).epoch", "0", NO_STAMP),
    ("no-complaint", "a complaint is passed on", ANSWERS, "if is_of_ring and is_new:", "if False:", FAILS),
    ("lease-lives", "the lease of a node that is taken out ends", WORK, "await node.send(LeaseRevoke(lease))", "pass", FAILS),
    ("any-label", "an answer needs the label of the node's disk", CALLER, "label if self.is_its_label(view, label) else", "label if label else", GONE),
    ("earlier-label", "the label of an earlier disk is not the node's", CALLER, "return disk == view.disk_of(self.name)", "return bool(disk)", "a_hold_judges_the_label"),
    ("unlabelled-work", "a node without its label goes down", WORK, "me.show_label(report.label, report.lease)", "pass", GONE),
    ("second-label", "a repeated hold gives no label for lost data", HOLD, "if is_first_epoch and (", "if True or (", GONE),
    ("old-label", "a deletion needs a fresh label", WORK, "            self._is_label_fresh = False\n", "", "nothing_is_deleted_by_a_label_from_before_a_wait"),
    ("restored", "restored data does not count", HOLD, "0, not new.restored,", "0, True,", "a_hold_judges_the_label"),
    ("level", "a label needs its feature level", HOLD, "if (level", "if False and (level", "a_hold_judges_the_label"),
    ("no-version", "a write is told the stored versions", STEPS, "result.stamp, _now_ms(), version)", "result.stamp, _now_ms())", "a_write_is_newer_than_one_that_has_failed"),
    ("silent-voters", "voters that do not answer confirm nothing", STEPS, "machine.failed(barrier.id, str(error),", 'machine.answered(barrier.id, "",', "one_ring_has_programs_with_and_without_stamps"),
    ("other-key", "a ticket is of one key", STEPS, "(ticket.ring, machine.key,", "(ticket.ring, key,", "bad_tickets_are_refused"),
)  # fmt: skip

MUTANTS = tuple(
    one(f"http-node-{name}", rule, file, old, new, f"add_ons/node/http/{tests}.py::test_{test}")
    for tests, edits in (("test_nodes", _WORK), ("test_stamped_nodes", _WITH_STAMPS))
    for name, rule, file, old, new, test in edits
)
