"""The seeded simulators by name, and their known failures."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from tests.add_ons.node.simulation import events as nodes
from tests.add_ons.partitions.simulation import scenes as partitions
from tests.core.engine.simulation import loaded
from tests.core.engine.simulation import world as engines
from tests.core.engine.simulation.busy import BusyMixedWorld, BusyWorld
from tests.core.engine.simulation.careless import MISTAKES
from tests.core.engine.simulation.diverged import DivergedWorld
from tests.core.engine.simulation.mixed import MixedWorld
from tests.simulator import options
from tests.simulator.fleets import scenes as fleets
from tests.simulator.members import storm
from tests.simulator.overload import scene, voters
from tests.simulator.rebuilt import RebuiltWorld
from tests.simulator.recoveries.world import RecoveryWorld
from tests.simulator.sickness import SickWorld
from tests.simulator.staleness import world as staleness
from tests.simulator.two_faults import TwoFaultsWorld
from tests.simulator.world import World
from tests.voters import chaos

KNOWN: dict[tuple[str, int], set[str]] = {}
"""The figures that a seed is known to miss, such as ``("overload", 95): {"copies"}``. The seed must
miss exactly these, or the run fails. A breach of safety has no name, so it cannot be listed."""


@dataclass
class Played:
    """A seed that has passed all checks of safety. Any other seed raises an exception."""

    counts: Counter[str] = field(default_factory=Counter)
    """How often each case has occurred. A name that begins with "worst" has a maximum."""
    missed: dict[str, str] = field(default_factory=dict)
    """What was too slow or too costly, by the name of the figure."""
    note: str = ""
    """Its figures, or the digest of its history."""


class Simulator(NamedTuple):
    about: str
    play: Callable[..., Played]
    """Gets the seed, and those of ``options`` that the user has given."""
    short_seeds: int
    night_seeds: int
    """How many seeds each form of ``just soak`` plays."""
    options: tuple[str, ...] = ()


def _paxos(draw, seed, events=2_000, *, trace=False) -> Played:
    drawn = draw(seed, events)
    world = World(seed, drawn, trace=trace).run()
    digest, counts = world.result(), world.counts
    counts.update(options.switched_on(drawn))
    if world.core_only:
        counts["worst_ticks_to_commit_of_a_core"] = world.commit_after_ticks
    counts["worst_elections_to_leader"] = round(world.elections_to_leader)
    counts["worst_elections_to_well"] = round(world.elections_to_well)
    return Played(counts, note=digest)


def _sickness(world_type, seed) -> Played:
    world = world_type(seed)
    world.run()
    return Played(Counter([world.name]), world.missed, world.name)


def _recoveries(seed, **given) -> Played:
    world = RecoveryWorld(seed, **given).run()
    return Played(world.counts, note=world.result())


def _rebuilt(seed, **given) -> Played:
    world = RebuiltWorld(seed, **given).run()
    return Played(world.counts, note=world.result())


def _overload(play, seed, **given) -> Played:
    drawn = scene.draw(seed)
    if given.pop("only_faults", False):
        given["overloads"] = False
    trial = play(drawn, **given)
    return Played(missed=trial.failures, note=f"{trial.figures} in {drawn}")


def _fleets(seed) -> Played:
    world = fleets.play(seed)
    return Played(Counter([world.scene.__name__]), world.missed, world.scene.__name__)


def _staleness(seed) -> Played:
    judge = staleness.play(seed)
    ages_s = {"worst_age_ms": judge.oldest_s, "worst_age_too_low_by_ms": judge.too_low_s}
    return Played(Counter({name: round(1000 * age_s) for name, age_s in ages_s.items()}))


def _members(seed, *, trace=False) -> Played:
    tell = print if trace else None
    return Played(storm.simulate(seed, tell) + storm.simulate_ring(seed, tell))


def _engines(seed) -> Played:
    return Played(engines.simulate(seed, MixedWorld if seed % 3 == 2 else engines.World).seen)


def _busy_engines(seed) -> Played:
    return Played(engines.simulate(seed, BusyMixedWorld if seed % 3 == 2 else BusyWorld).seen)


def _diverged(seed) -> Played:
    return Played(engines.simulate(seed, DivergedWorld).seen)


def _careless(seed, only=None) -> Played:
    outcomes: Counter[str] = Counter()
    for mistake in MISTAKES:
        if only in (None, mistake.__name__):
            try:
                outcome = engines.simulate(seed, mistake).outcome
            except Exception as error:
                error.add_note(f"To play this mistake alone, add --only {mistake.__name__}")
                raise
            outcomes[f"{mistake.__name__}: {outcome}"] += 1
    return Played(outcomes)


def _plans(seed) -> Played:
    return Played(chaos.play(seed))


def _nodes(seed) -> Played:
    return Played(nodes.simulate(seed))


def _partitions(seed, *, trace=False) -> Played:
    return Played(partitions.simulate(seed, print if trace else None))


OF_PAXOS = ("trace", "events")
SIMULATORS = {
    "paxos": Simulator(
        "voters, listeners and clients, while disks, networks, clocks and processes fail",
        partial(_paxos, options.draw),
        short_seeds=200,
        night_seeds=10_000,
        options=OF_PAXOS,
    ),
    "locks": Simulator(
        "as paxos, with mostly locks and elections",
        partial(_paxos, options.draw_locks, events=3_000),
        short_seeds=50,
        night_seeds=10_000,
        options=OF_PAXOS,
    ),
    "spares": Simulator(
        "as paxos, with a leader that holds and merges Accepts",
        partial(_paxos, options.draw_spares),
        short_seeds=50,
        night_seeds=10_000,
        options=OF_PAXOS,
    ),
    "parts": Simulator(
        "as paxos, with many values that are too large for one datagram",
        partial(_paxos, options.draw_parts),
        short_seeds=50,
        night_seeds=1_000,
        options=OF_PAXOS,
    ),
    "stalls": Simulator(
        "as paxos, with slow or stalled disks and links without TCP",
        partial(_paxos, options.draw_sick),
        short_seeds=50,
        night_seeds=10_000,
        options=OF_PAXOS,
    ),
    "recoveries": Simulator(
        "disks are lost, and rival operators recover the cluster in place, amid cuts and crashes",
        _recoveries,
        short_seeds=40,
        night_seeds=3_000,
        options=OF_PAXOS,
    ),
    "rebuilt": Simulator(
        "one disk starts the cluster amid faults, and later all voters are formatted again",
        _rebuilt,
        short_seeds=10,
        night_seeds=500,
        options=OF_PAXOS,
    ),
    "sickness": Simulator(
        "one part of a cluster is sick for long, and writes, reads and a lease must go on",
        partial(_sickness, SickWorld),
        short_seeds=24,
        night_seeds=1_000,
    ),
    "two-faults": Simulator(
        "slow disks, stalls and changes of voters together, under callers with mixed deadlines",
        partial(_sickness, TwoFaultsWorld),
        short_seeds=32,
        night_seeds=1_000,
    ),
    "overload": Simulator(
        "voters on limited links go through an overload, and then through faults",
        partial(_overload, voters.try_voters),
        short_seeds=15,
        night_seeds=1_000,
        options=("only_faults",),
    ),
    "overload-lasting": Simulator(
        "voters must answer in time during an overload that does not end",
        partial(_overload, voters.overload_voters),
        short_seeds=4,
        night_seeds=100,
        options=("clients",),
    ),
    "fleets": Simulator(
        "thousands of holders keep their leases through failovers, breaks and floods",
        _fleets,
        short_seeds=30,
        night_seeds=1_500,
    ),
    "staleness": Simulator(
        "the age of the listeners' rings, while their sources fail",
        _staleness,
        short_seeds=20,
        night_seeds=1_000,
    ),
    "members": Simulator(
        "holders of members, their health checks and the leader's controller",
        _members,
        short_seeds=20,
        night_seeds=10_000,
        options=("trace",),
    ),
    "plans": Simulator(
        "members of a ring join, leave and move by plans, while their senders die",
        _plans,
        short_seeds=20,
        night_seeds=1_000,
    ),
    "engines": Simulator(
        "engines under faults; every third seed mixes in 0.7.0",
        _engines,
        short_seeds=60,
        night_seeds=10_000,
    ),
    "engines-busy": Simulator(
        "as engines, with a leader that is busy enough to batch its Accepts",
        _busy_engines,
        short_seeds=10,
        night_seeds=1_000,
    ),
    "engines-careless": Simulator(
        "engines whose user makes a mistake; a seed plays each mistake once",
        _careless,
        short_seeds=4,
        night_seeds=30,
        options=("only",),
    ),
    "engines-diverged": Simulator(
        "engines with a planted divergence, through restarts and changes of the voters",
        _diverged,
        short_seeds=15,
        night_seeds=2_000,
    ),
    "engines-overload": Simulator(
        "as overload, with engines",
        partial(_overload, loaded.try_engines),
        short_seeds=15,
        night_seeds=1_000,
        options=("only_faults",),
    ),
    "engines-overload-lasting": Simulator(
        "as overload-lasting, with engines",
        partial(_overload, loaded.overload_engines),
        short_seeds=4,
        night_seeds=100,
    ),
    "nodes": Simulator(
        "a data store on the rules for nodes",
        _nodes,
        short_seeds=30,
        night_seeds=10_000,
    ),
    "partitions": Simulator(
        "a group of workers that share partitions",
        _partitions,
        short_seeds=20,
        night_seeds=10_000,
        options=("trace",),
    ),
}
