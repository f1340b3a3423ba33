"""Mutants of the rules for whose reports count when a client waits for members."""

from tests.mutants.tree import one

AWAITED = "trex_core/metadata/awaited.py"
ROSTER = "trex_core/stream/roster.py"
COUNTS = "core/stream/test_applied.py::test_whose_reports_count"
WAITED_FOR = "core/stream/test_applied.py::test_who_is_waited_for"

MUTANTS = (
    one(
        "namesake-with-the-highest-slot-counts",
        "of the listeners that count for a member, the slowest decides",
        ROSTER,
        "= min(so_far, report.applied)\n",
        "= max(so_far, report.applied)\n",
        COUNTS,
    ),
    one(
        "namesake-answers-for-the-holder",
        "if the holder of a member's lease reports, no other listener counts",
        ROSTER,
        "            return by_lease[holder.lease]\n",
        "            return max(by_lease.values())\n",
        COUNTS,
    ),
    one(
        "namesake-stands-in-for-a-node",
        "only the holder of its lease reports for a node of a store",
        ROSTER,
        "        if holder.is_required:\n            return -1\n",
        "",
        COUNTS,
    ),
    one(
        "namesake-on-an-older-lease-counts",
        "a predecessor does not report for the member",
        ROSTER,
        "        if 0 not in by_lease and self.newest_lease < holder.lease:\n",
        "        if False:\n",
        COUNTS,
    ),
    one(
        "namesake-of-a-node-is-asked-for",
        "a wait for a node of a store requires the holder of its lease",
        AWAITED,
        "is_required=member.node is not None",
        "is_required=False",
        WAITED_FOR,
    ),
    one(
        "returning-node-is-not-awaited",
        "a node that is down and on a lease is waited for",
        AWAITED,
        "    return member.lease != 0 and member.node.listens\n",
        '    return member.state != "down" and member.lease != 0 and member.node.listens\n',
        WAITED_FOR,
    ),
    one(
        "namesake-waits-share-an-answer",
        "requests share an answer only if they name the same holders",
        "voters/server/listener_waits.py",
        "(request.slot, request.names, request.holders)",
        "(request.slot, request.names, ())",
        "client/test_wait_applied.py::test_requests_that_differ_in_their_holders_are_answered_apart",
    ),
    one(
        "namesake-reports-the-lease-of-another",
        "a listener reports a lease only if its own process keeps it",
        "listeners/reports.py",
        "        if is_kept(self._replica.cluster_id, member.lease):\n",
        "        if member.lease:\n",
        "listeners/test_report_lease.py::test_a_report_names_the_last_lease_that_its_own_process_kept",
    ),
    one(
        "namesake-in-a-fork-keeps-the-lease",
        "a forked child keeps none of its parent's leases",
        "src/trex_paxos/client/kept_leases.py",
        "    leases = _by_process.get(os.getpid())\n",
        "    leases = next(iter(_by_process.values()), None)\n",
        "client/test_kept_leases.py::test_a_forked_child_keeps_only_its_own",
    ),
)
