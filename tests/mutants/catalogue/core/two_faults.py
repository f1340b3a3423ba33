"""Remedies for one fault that would do harm beside a second one."""

from tests.mutants.tree import one

_SLOW = "core/paxos/test_slow_elections.py::test_"

MUTANTS = (
    one(
        "two-faults-candidates-duel",
        "R12: a candidate that is outbid backs off",
        "trex_core/paxos/algorithm.py",
        "if type(role) is Leader and role.ballot < ballot:",
        "if type(role) in (Leader, Candidate) and role.ballot < ballot:",
        _SLOW + "quick_voters_back_off_until_a_slow_one_has_promised",
    ),
    one(
        "two-faults-disk-is-never-tested",
        "R12: a quicker sync shortens the wait",
        "trex_core/paxos/vote_gate.py",
        "self._test_disk(tick)",
        "pass",
        _SLOW + "a_majority_elects_soon_after_a_stall_of_all",
    ),
    one(
        "two-faults-tests-prolong-the-wait",
        "R12: a test only shortens the wait",
        "trex_core/paxos/vote_gate.py",
        "min(self._patient_tick, tick",
        "max(0, tick",
        _SLOW + "tests_of_the_disk_shorten_the_wait_and_never_lengthen_it",
    ),
    one(
        "two-faults-stalled-engine-stands-again",
        "R12: a vote behind another write waits for the disk too",
        "trex_core/paxos/vote_gate.py",
        " or (self._held and self.votes)",
        "",
        _SLOW + "a_vote_that_waits_behind_another_write_counts_as_waiting",
    ),
    one(
        "two-faults-resignation-among-slow-disks",
        "RS2: without a backlog, only quick commits are a reason",
        "trex_core/paxos/resigning.py",
        "has_committed and are_quick",
        "has_committed",
        "simulation/test_two_faults.py::test_pair[slow-leader_stalls]",
    ),
    one(
        "two-faults-slow-successor",
        "RS2: the successor is a quick voter",
        "trex_core/paxos/resigning.py",
        "able = quick  #",
        "pass  #",
        "core/paxos/test_resigning.py::test_a_sick_leader_resigns_to_a_voter_that_can_lead",
    ),
    one(
        "two-faults-patient-callers-are-shed",
        "OL4: a miss says nothing about callers with more patience",
        "trex_core/overload.py",
        " and deadline - submitted <= SAME_PATIENCE * self._patience",
        "",
        "core/test_overload.py::test_an_overload_concerns_no_caller_with_more_patience",
    ),
    one(
        "two-faults-slow-disks-are-a-jam",
        "OL5: a command that has not waited needs no reserve",
        "trex_core/overload.py",
        "if now > self._jammed_until:",
        "if False:",
        "core/test_overload.py::test_slow_disks_cost_no_command_that_would_be_in_time",
    ),
    one(
        "two-faults-download-hides-commits",
        "the cluster's commits end an engine's back-off",
        "trex_core/engine/patience.py",
        "return state.chase.goal",
        "return state.fixed",
        "core/engine/test_patience.py::test_a_failover_that_needs_a_downloading_engine_is_quick",
    ),
)
