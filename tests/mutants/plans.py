# ruff: noqa: E501 - the names of tests are long
"""Mutants of the ring's plans: which rule each breaks, and the test that must notice."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import RING, ROSTER, one

PLANS_OF_CORE, PLANS_OF_CLIENT = "trex_core/metadata/plans.py", "voters/client/plans.py"
PLANNING, APPLIED = "voters/client/plan_steps.py", "voters/server/listener_waits.py"

_STEPS = "voters/client/test_plans.py::test_each_step_says_what_has_to_come_first"
_LAST_MOMENT = (
    "voters/client/test_plans.py::test_what_changes_the_ring_at_the_last_moment_is_noticed"
)
_APART = "core/metadata/test_plans.py::test_changes_that_do_not_meet_move_the_same_ranges_whichever_is_done_first"
_CHAOS = "voters/client/test_plans.py::test_each_range_is_held_by_all_its_owners_whatever_happens"

PLANS: Final = (
    one(
        "plans-meet-only-where-data-moves",
        "a plan depends on all tokens that its walks look at, not only on the ranges that move",
        RING,
        "        index += self._walk(at, index)[1] - 1\n",
        "",
        _APART,
    ),
    one(
        "writes-miss-the-next-owner",
        "a write also goes to whom its range is about to move",
        PLANS_OF_CORE,
        "        if at >= 0 and token <= plan.moves[at].end:\n",
        "        if at >= 0 and token < plan.moves[at].start:\n",
        "core/metadata/test_plans.py::test_who_gains_a_range_fetches_it_and_gets_what_is_written_meanwhile",
    ),
    one(
        "started-before-all-write-to-both",
        "who gains ranges fetches them only after all writers know of the plan",
        PLANS_OF_CLIENT,
        "                    await applied(plan)\n",
        "",
        _CHAOS,
    ),
    one(
        "another-plan-is-started",
        "what is started is the very plan that all have applied",
        PLANNING,
        "    if isinstance(given, Plan) and given.slot != plan.slot:\n",
        "    if given is None:\n",
        _STEPS,
    ),
    one(
        "finished-without-the-data",
        "the ring changes only after all have fetched their ranges",
        PLANNING,
        "    if missing := view.waits_for(plan):\n",
        "    if missing := ():\n",
        _STEPS,
    ),
    one(
        "finished-although-the-ring-has-changed",
        "a plan moves the ranges that were fetched, and no others",
        PLANNING,
        "    if view.effect(plan).moves != plan.moves:\n",
        "    if not view.effect(plan):\n",
        _STEPS,
    ),
    one(
        "a-holder-left-at-the-last-moment",
        "a member that leaves while a plan is finished is noticed",
        PLANNING,
        "        *(when.member(each, exists=True) for each in _near(view, plan)),\n",
        "",
        f"{_LAST_MOMENT}[leave]",
    ),
    one(
        "a-holder-changed-at-the-last-moment",
        "a member that changes while a plan is finished is noticed",
        PLANNING,
        "        when.members(slot_max=view.members_slot),\n",
        "",
        f"{_LAST_MOMENT}[update]",
    ),
    one(
        "a-setting-changed-at-the-last-moment",
        "a setting of the ring that changes while a plan is finished is noticed",
        PLANNING,
        "        *(when.config(key, slot=view.settings.get(key, 0)) for key in settings),\n",
        "",
        f"{_LAST_MOMENT}[factor]",
    ),
    one(
        "the-last-replicas-leave",
        "no member leaves by a plan if too few are left for its ranges",
        PLANNING,
        "    if have <= wanted:\n",
        "    if not have:\n",
        _STEPS,
    ),
    one(
        "a-step-is-reported-late",
        "a listener reports soon if somebody waits for it",
        ROSTER,
        "            self.next_ms = min(self.next_ms, self._promised_ms)\n",
        "",
        "core/stream/test_roster.py::test_who_waits_hears_it_soon_and_all_together_keep_their_rate",
    ),
    one(
        "who-is-behind-counts-as-there",
        "a member has applied a slot only if its report says so",
        APPLIED,
        "        while behind and applied.get(behind[-1], -1) >= slot:\n",
        "        while behind and behind[-1] in applied:\n",
        "voters/client/test_plans.py::test_a_voter_answers_once_all_have_reported_or_time_is_over",
    ),
)
