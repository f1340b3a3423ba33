"""Where the partitions go that a worker has given up (W8).

Such a *suspect* has a :class:`Failure` record until the partition works somewhere. Suspects are
placed apart from the even shares, so their moves cause no moves of other partitions.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from trex_paxos.core.metadata.partitions.layout import Failure, Intake
from trex_paxos.partitions.core.assignment import Assignment
from trex_paxos.partitions.core.placing import Places

ATTEMPTS_MAX: Final = 8
"""A partition that has failed at this many workers counts as failing everywhere."""


def with_attempt(before: Failure | None, intake: Intake) -> Failure:
    """The failure record of a partition after the worker with ``intake`` has given the partition
    up. ``before`` is the record so far, if any."""
    earlier = before.attempts if before else ()
    return Failure((*earlier, intake.attempt)[-ATTEMPTS_MAX:])


def has_given_up(intake: Intake | None, failure: Failure | None) -> bool:
    """True if the worker with ``intake`` has given up the partition with ``failure``."""
    return intake is not None and failure is not None and intake.attempt in failure.attempts


class Tries:
    """Which of the running workers, with these ``intakes``, may still try a partition that some
    worker has given up."""

    def __init__(self, intakes: Mapping[str, Intake]) -> None:
        self._attempts = {intake.attempt for intake in intakes.values()}
        self._able = {name: each for name, each in intakes.items() if not each.is_broken}

    def left_for(self, failure: Failure) -> Iterator[str]:
        """The workers that have yet to try the partition; none if the partition fails
        everywhere."""
        if len(self._attempts.intersection(failure.attempts)) < ATTEMPTS_MAX:
            for name, intake in self._able.items():
                if not has_given_up(intake, failure):
                    yield name


def placed(failures: Mapping[str, Failure], held: Assignment, places: Places) -> Assignment:
    """Assign the partitions in ``failures``, which some worker has given up, to workers. ``held``
    has all partitions of each worker so far. Such a partition moves only if the present worker has
    given up, and a worker with room has yet to try the partition. Returns only these partitions, by
    worker."""
    suspects: dict[str, list[str]] = {worker: [] for worker in held}
    given_up: list[tuple[str, str]] = []
    for worker, names in held.items():
        for name in filter(failures.__contains__, names):
            if has_given_up(places.intakes.get(worker), failures[name]):
                places.loads[worker] -= 1
                given_up.append((name, worker))
            else:
                suspects[worker].append(name)
    tries = Tries(places.intakes)
    for name, worker in given_up:
        chosen = places.with_room(tries.left_for(failures[name])) or worker
        suspects[chosen].append(name)
        places.loads[chosen] += chosen != worker
    return {worker: tuple(sorted(names)) for worker, names in suspects.items()}
