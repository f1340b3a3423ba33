# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``voters/client/``."""

from tests.mutants.tree import one

CHANGE_VOTERS = "voters/client/change_voters.py"
LEASES = "voters/client/leases.py"
LOCKS = "voters/client/locks.py"
PLAN_STEPS = "voters/client/plan_steps.py"
PLANS = "voters/client/plans.py"

MUTANTS = (
    one(
        "replaced-twice-is-removed",
        "a change that is asked for again does nothing",
        CHANGE_VOTERS,
        "    if len(vote) == len(new) and not {*gone} - {*vote} & {*era.voters}:\n",
        "    if len(vote) == len(new) and not {*gone} & {*era.voters}:\n",
        "voters/client/test_change_voters.py::test_a_lost_disk_is_replaced_under_its_id",
        dies_of="Rejected",
    ),
    one(
        "another-history-is-near-enough",
        "a new voter votes only once it surely holds the log of this cluster",
        CHANGE_VOTERS,
        "    same = now.fixed > first.fixed or now.fixed == leader.fixed\n",
        "    same = True\n",
        "voters/client/test_change_voters.py::test_a_new_voter_that_copies_nothing_is_not_waited_for_for_ever",
        dies_of="Failed",
    ),
    one(
        "a-fork-holds-its-parents-lease",
        "a lease belongs to the process that was granted it, not to its forks",
        LEASES,
        "        if self.lost.is_set() or os.getpid() != self._process:\n",
        "        if self.lost.is_set():\n",
        "test_embedding.py::test_a_forked_process_does_not_hold_the_lease_of_its_parent",
    ),
    one(
        "renewed-since-the-answer",
        "a holder counts its time from when it asked for the renewal",
        LEASES,
        "            self._extend(lease, now_s)\n",
        "            self._extend(lease, clock_s())\n",
        "voters/driver/test_connection_state.py::test_a_renewal_counts_from_when_it_was_asked_for",
    ),
    one(
        "released-only-with-its-lease",
        "a waiter that gives up leaves the queue at once",
        LOCKS,
        "                await _release(client, name, lease, claim, patience_s)\n",
        "                pass\n",
        "voters/client/test_locks.py::test_who_gives_up_leaves_the_queue_at_once",
        dies_of="TimeoutError",
    ),
    one(
        "loss-is-told-afterwards",
        "the loss of a lock reaches its holder while it works",
        LOCKS,
        "                        group.start_soon(_watch, client, keeper, name, claim, token, kept)\n",
        "",
        "voters/client/test_locks.py::test_a_lost_lease_cancels_the_block_and_frees_the_lock",
        dies_of="TimeoutError",
    ),
    one(
        "stale-token-passes",
        "a resource refuses a holder after a newer one",
        LOCKS,
        "            if token < self.highest:\n",
        "            if token < 0:\n",
        "voters/client/test_locks.py::test_a_guard_remembers_the_newest_holder",
    ),
    one(
        "another-plan-is-started",
        "what is started is the very plan that all have applied",
        PLAN_STEPS,
        "    if isinstance(given, Plan) and given.slot != plan.slot:\n",
        "    if given is None:\n",
        "voters/client/test_plans.py::test_each_step_says_what_has_to_come_first",
    ),
    one(
        "finished-without-the-data",
        "the ring changes only after all have fetched their ranges",
        PLAN_STEPS,
        "    if missing := view.waits_for(plan):\n",
        "    if missing := ():\n",
        "voters/client/test_plans.py::test_each_step_says_what_has_to_come_first",
    ),
    one(
        "finished-although-the-ring-has-changed",
        "a plan moves the ranges that were fetched, and no others",
        PLAN_STEPS,
        "    if view.effect(plan).moves != plan.moves:\n",
        "    if not view.effect(plan):\n",
        "voters/client/test_plans.py::test_each_step_says_what_has_to_come_first",
    ),
    one(
        "a-holder-left-at-the-last-moment",
        "a member that leaves while a plan is finished is noticed",
        PLAN_STEPS,
        "        *(when.member(each, exists=True) for each in _near(view, plan)),\n",
        "",
        "voters/client/test_plans.py::test_what_changes_the_ring_at_the_last_moment_is_noticed[leave]",
    ),
    one(
        "a-holder-changed-at-the-last-moment",
        "a member that changes while a plan is finished is noticed",
        PLAN_STEPS,
        "        when.members(slot_max=view.members_slot),\n",
        "",
        "voters/client/test_plans.py::test_what_changes_the_ring_at_the_last_moment_is_noticed[update]",
    ),
    one(
        "a-setting-changed-at-the-last-moment",
        "a setting of the ring that changes while a plan is finished is noticed",
        PLAN_STEPS,
        "        *(when.config(key, slot=view.settings.get(key, 0)) for key in settings),\n",
        "",
        "voters/client/test_plans.py::test_what_changes_the_ring_at_the_last_moment_is_noticed[factor]",
    ),
    one(
        "the-last-replicas-leave",
        "no member leaves by a plan if too few are left for its ranges",
        PLAN_STEPS,
        "    if have <= wanted:\n",
        "    if not have:\n",
        "voters/client/test_plans.py::test_each_step_says_what_has_to_come_first",
    ),
    one(
        "started-before-all-write-to-both",
        "who gains ranges fetches them only after all writers know of the plan",
        PLANS,
        "                    await applied(plan)\n",
        "",
        "voters/client/test_plans.py::test_each_range_is_held_by_all_its_owners_whatever_happens",
    ),
)
