"""Which worker gets a partition that the even shares leave out (W12).

The even shares give nothing to a worker on probation, and leave out the partitions that a worker
has given up. Such a partition goes to a proven worker, up to twice that worker's share. The rest
goes to the workers on probation, and only then to workers that are known to fail.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from trex_paxos.core.metadata.partitions.layout import Intake

SHARES_MAX: Final = 2


class _Rank(NamedTuple):
    """Why a worker should not get the next partition, the strongest reason first."""

    is_broken: bool
    is_at_its_limit: bool
    is_full: bool
    is_on_probation: bool
    is_young: bool
    load: float
    worker: str


class Places:
    """Chooses among the running workers, which have reported ``intakes``. Set ``loads`` to the
    number of partitions that each worker has.

    ``most`` says how many partitions a worker gets while others could work, and ``keeps`` how many
    the worker keeps.

    The record of a dead process stays until its lease ends, so a quick crash loop looks like many
    young workers on probation. If a ``newcomer_has_died`` with partitions, the young ones therefore
    do not count for the shares, and those partitions return to the older workers.
    """

    def __init__(
        self,
        count: int,
        weights: Mapping[str, int],
        intakes: Mapping[str, Intake],
        *,
        newcomer_has_died: bool,
    ) -> None:
        self.intakes: Final = intakes
        self.loads: dict[str, int] = {}
        self._weights = weights
        well = {name: weights[name] for name, intake in intakes.items() if intake.is_well}
        older = {name: weight for name, weight in well.items() if not self._is_young(name)}
        self.keeps: Final = _twice_the_shares(count, older, has_one_gone=False)
        counted = older if newcomer_has_died else well
        # If most workers are new, a deployment goes on, and one successor may not have joined yet.
        is_deployment = 2 * sum(intakes[name].is_proven for name in counted) < len(counted)
        self.most: Final = _twice_the_shares(count, counted, has_one_gone=is_deployment)

    def with_room(self, workers: Iterable[str]) -> str | None:
        """The best of ``workers`` for one more partition; None if all are at their own limits."""
        ranks = (rank for rank in map(self._rank, workers) if not rank.is_at_its_limit)
        best = min(ranks, default=None)
        return best.worker if best else None

    def spread(self, names: Iterable[str]) -> dict[str, list[str]]:
        """Give each of ``names`` to the best worker at that point. Returns them by worker."""
        given: dict[str, list[str]] = {worker: [] for worker in self._weights}
        ranks = sorted(map(self._rank, self.intakes))
        for name in names if ranks else ():
            worker = ranks[0].worker
            given[worker].append(name)
            self.loads[worker] += 1
            heapq.heapreplace(ranks, self._rank(worker))
        return given

    def with_least_to_lose(self) -> str:
        """The worker whose death would stop the least work. Of equals, that is the newest, which is
        the most likely to live still."""
        intakes = self.intakes
        return min(intakes, key=lambda worker: (self.loads[worker], -intakes[worker].lease))

    def _is_young(self, worker: str) -> bool:
        return not (self.intakes[worker].is_proven or self.intakes[worker].has_lived)

    def _rank(self, worker: str) -> _Rank:
        intake, load = self.intakes[worker], self.loads[worker]
        return _Rank(
            is_broken=intake.is_broken,
            is_at_its_limit=not intake.is_well and load >= (intake.limit or 0),
            is_full=worker in self.most and load >= self.most[worker],
            is_on_probation=not intake.is_proven,
            is_young=self._is_young(worker),
            load=(load + 1) / self._weights[worker],
            worker=worker,
        )


def _twice_the_shares(
    count: int, weights: Mapping[str, int], *, has_one_gone: bool
) -> dict[str, int]:
    """Twice each worker's share of ``count`` partitions, rounded up. With ``has_one_gone``, the
    share is as it was with one more worker of the same weight."""
    total = sum(weights.values())
    return {
        worker: -(-SHARES_MAX * count * weight // (total + weight * has_one_gone))
        for worker, weight in weights.items()
    }
