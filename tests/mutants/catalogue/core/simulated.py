"""Mutants of the algorithm and the learner that share their edits with the simulator.

The simulator (``tests/simulator/mutants.py``) runs them in whole clusters. Here each has a test
that notices it within seconds.

These mutants, some of which are in ``paxos`` and ``top``, are modelled on defects that a study of
trex-paxos/trex and trex-paxos/trex-paxos-jvm on GitHub (both Apache-2.0) has found:

- D1. A leader raises its ballot without phase 1.
- D2. A candidate counts a promise to an earlier attempt.
- D3. A new leader does not vote for the values that it proposes again.
- D4. A leader that yields to a higher Prepare does not send its promise.
- D5. A candidate asks again for a committed slot, is refused, and gives up.
- D6. A leader counts its own vote before that vote is on its disk.
- D7. A commit is journalled before the accepts that it covers.
- D8. An Accept overwrites a committed slot.
- D9. One voter's vote is counted twice.
"""

from typing import Final

from tests.mutants.tree import Mutant
from tests.simulator.mutants import LEARNER_MUTANTS as SIMULATED_LEARNERS
from tests.simulator.mutants import MUTANTS as SIMULATED

PAXOS = "trex_core/paxos/algorithm.py"
LEARNER = "trex_core/stream/learner.py"
_PAPER = "tests/core/paxos/test_paper.py::"
_EXHAUSTIVE = "tests/core/paxos/test_exhaustive.py::"
_LEARNER = "tests/core/stream/test_learner.py::"

NOTICED_BY: Final = {
    # found by the simulator in worlds of many seeds, or in a schedule that takes long
    "D6": _EXHAUSTIVE + "test_propose",
    "forgotten-promise": _PAPER + "test_an_acceptor_records_its_response_before_it_sends_it",
    "forgotten-accept": _PAPER + "test_an_acceptor_records_its_response_before_it_sends_it",
    "promise-does-not-bind": _PAPER + "test_phase_2b_accepted_unless_promised_higher",
    "empty-promise": _PAPER + "test_a_prepare_at_or_below_fixed_is_refused_with_that_slot",
    "hidden-accepts": _PAPER + "test_phase_1b_a_promise_with_the_highest_accepted",
    "ballot-used-twice": _PAPER + "test_a_proposer_remembers_the_highest_number_it_tried",
    "counted-from-one": _EXHAUSTIVE + "test_promise",
    "learned-becomes-accepted": _PAPER
    + "test_what_is_learned_is_journalled_as_fixed_never_as_an_accept",
    "gap-is-not-repaired": _LEARNER
    + "test_a_gap_asks_a_voter_that_does_not_lead_then_another_then_tcp",
    "tip-is-not-heeded": _LEARNER + "test_a_lost_last_datagram_is_noticed_by_the_heartbeat",
    "repeat-is-delivered-again": _LEARNER + "test_a_repeat_or_overlap_is_delivered_once",
    "early-runs-wait-after-a-snapshot": _LEARNER
    + "test_what_came_early_is_delivered_when_a_snapshot_brings_the_slots_before_it",
}
"""The tests of the simulator's mutants that no schedule names."""


def _of_simulator(file: str) -> tuple[Mutant, ...]:
    of = SIMULATED if file == PAXOS else SIMULATED_LEARNERS
    found = []
    for each in of:
        played = "test_schedule_with_small_limits" if each.small else "test_schedule"
        schedule = f"tests/simulation/test_schedules.py::{played}[{each.schedule}]"
        test = NOTICED_BY.get(each.name) or schedule
        found.append(Mutant(each.name, each.defect, file, each.edits, test))
    return tuple(found)


MUTANTS = (*_of_simulator(PAXOS), *_of_simulator(LEARNER))
