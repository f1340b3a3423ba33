"""Seeds of the simulation of engines. ``just simulate engines`` runs more."""

from collections import Counter

import pytest

from tests.core.engine.simulation.busy import BusyMixedWorld, BusyWorld
from tests.core.engine.simulation.diverged import DivergedWorld
from tests.core.engine.simulation.mixed import MixedWorld
from tests.core.engine.simulation.world import simulate

pytestmark = pytest.mark.computes

SEEDS = range(100)
"""One range for all mutants, because any change of the engine changes what a single seed does."""
MIXED_SEEDS = range(110, 122)
BUSY_SEEDS = range(6)
BUSY_MIXED_SEEDS = range(11, 15)
DIVERGED_SEEDS = range(16)
DIVERGENCES = (
    "lawful",
    "divergence lasts, with equal bytes",
    "divergence lasts, with unequal bytes",
    "divergence has ended, with equal bytes",
    "divergence has ended, with unequal bytes",
    "start with marks",
    "an outvoted voter rejects",
    "no majority agrees, and all serve",
    "disk replaced",
)
FAULTS = (
    "crash",
    "crash of all",
    "crash in a write",
    "crash in a close",
    "long absence",
    "pause",
    "hanging disk",
    "readable records lost",
    "write partly kept",
    "start from records that are not durable",
    "message cut off",
    "message lost",
    "message waits for a link",
    "message repeated",
    "message damaged",
    "message misdirected",
    "very late message",
    "message for an earlier start",
    "message for an earlier disk",
)
EVENTS = (
    *(f"cluster of {voters}" for voters in range(1, 6)),
    "founding: import",
    "founding: backup",
    "close",
    "changed code reported",
    "local query waits for its slot",
    "voter added",
    "voter removed",
    "voter swapped",
    "voters moved",
    "disk replaced",
    "snapshot of many messages",
    "message near the limit",
    "record near the limit",
)
MIXTURES = (
    "the last release follows today's",
    "today's follows the last release",
    "the last release opens a storage of today's",
    "today's opens a storage of the last release",
    "founding: import",
    "founding: backup",
    "disk replaced",
    "message for an earlier start",
)
OUTCOMES = {
    "command": (
        "done",
        "Failed",
        "NoQuorum",
        "OutcomeUnknown",
        "TooLarge",
        "Unavailable",
        "Compacted",
    ),
    "query": ("done", "Failed", "NoQuorum", "TooLarge", "Unavailable"),
    "local query": ("done", "Unavailable"),
    "save": ("done", "NoQuorum"),
    "change": ("done", "NoQuorum", "OutcomeUnknown"),
    "hand-over": ("done", "NoQuorum", "OutcomeUnknown", "Rejected"),
}


def test_a_short_simulation():
    """The gate's share of the next test. Each run checks the promises itself."""
    seen = sum((simulate(seed).seen for seed in SEEDS[:12]), Counter())
    assert seen["command: done"] and seen["crash"]


def test_engines_keep_their_promises():
    seen = sum((simulate(seed).seen for seed in SEEDS), Counter())
    answers = [f"{kind}: {each}" for kind, outcomes in OUTCOMES.items() for each in outcomes]
    missing = [name for name in (*FAULTS, *EVENTS, *answers) if not seen[name]]
    if missing:  # not an assertion, which would count as the kill of a mutant
        raise LookupError(f"no seed has shown {missing}")


def test_engines_of_the_last_release_and_of_today_work_together():
    seen = sum((simulate(seed, MixedWorld).seen for seed in MIXED_SEEDS), Counter())
    assert [name for name in MIXTURES if not seen[name]] == []


def test_engines_keep_their_promises_while_accepts_are_batched():
    seen = sum((simulate(seed, BusyWorld).seen for seed in BUSY_SEEDS), Counter())
    assert seen["merged Accept"] > 100
    assert seen["leader of a merged Accept"] > len(BUSY_SEEDS), "batching survives elections"
    faults = "crash", "close", "pause", "hanging disk", "message lost", "message cut off"
    if missing := [name for name in (*faults, "hand-over: done", "change: done") if not seen[name]]:
        raise LookupError(f"no seed has shown {missing}")


def test_engines_of_the_last_release_follow_a_leader_that_batches():
    seen = sum((simulate(seed, BusyMixedWorld).seen for seed in BUSY_MIXED_SEEDS), Counter())
    assert seen["merged Accept for the last release"]


@pytest.mark.full
def test_a_planted_divergence_is_reported_exactly_as_long_as_it_lasts():
    seen = sum((simulate(seed, DivergedWorld).seen for seed in DIVERGED_SEEDS), Counter())
    if missing := [name for name in DIVERGENCES if not seen[name]]:
        raise LookupError(f"no seed has shown {missing}")


def test_a_seed_always_gives_the_same_run():
    first, again, other = (simulate(seed).network.checksum for seed in (0, 0, 1))
    assert first == again != other
