"""The deaths in a group of workers, and the probation that they cost a newcomer (W11).

A worker writes a key below ``health/lives/`` on joining, and deletes that key on a clean stop. So
such a key without a presence shows a death, whoever finds the key and however late.

Only *generations* are counted: the death of a worker that has joined since the count last rose. A
crash loop raises the count again and again, while a rack that fails raises the count once.

A partition can kill each process that takes it. So the *trail* has a score for each partition that
was at the dead workers (W12).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import (
    GRANTED,
    Compare,
    ConfigCompare,
    ConfigDelete,
    KeyPut,
    LeaseGrant,
    Operation,
    Txn,
)
from trex_paxos.core.metadata.partitions.layout import (
    Deaths,
    Health,
    Keys,
    Trail,
    record_of,
    text_of,
)
from trex_paxos.partitions.core.steps import BATCH

RECENT_MS: Final = 600_000
"""The deaths are forgotten this long after the last one."""
PROBATION_S_MIN: Final = 5.0
"""How long a new worker takes no partitions from others after one worker has died. The time doubles
with each death of a worker that joined after the previous counted death."""
PROBATION_S_MAX: Final = 300.0
YOUNG_S: Final = 10.0
"""Until this age, a worker on probation may be one of the processes of a quick crash loop."""
TRAIL_MAX: Final = 1024
"""The most partitions in a trail."""
HIT: Final = 3
MISS: Final = 2
"""A death adds HIT to the scores of the dead worker's partitions, and takes MISS from the others.
So a score rises if its partition is at every second death, as with two that kill."""
DEADLY_SCORE: Final = 3 * HIT
RETRY_DEATHS: Final = 16


class Notice(NamedTuple):
    """A transaction (``step``) that records the deaths of workers. If ``timer`` is not 0, renew
    that lease afterwards: the record of the deaths is on that lease."""

    step: Txn
    timer: int


def probation_s(deaths: Deaths | None) -> float:
    """How long a worker that joins now must live before taking partitions from others. The time
    doubles with each of the group's recent ``deaths``, up to a limit, and is 0 without any."""
    if deaths is None:
        return 0.0
    return min(PROBATION_S_MIN * (1 << min(deaths.count - 1, 16)), PROBATION_S_MAX)


def deadly(trail: Trail) -> list[str]:
    """The partitions that were at several of the last dead workers, the most suspect first."""
    return [name for name, score in Counter(trail.scores).most_common() if score >= DEADLY_SCORE]


def to_isolate(trail: Trail, free: Collection[str]) -> str | None:
    """The one of the ``free`` partitions that should go to the worker with the least to lose, or
    None. Only one goes there, so that the next death tells the suspects apart.

    That worker may be in a crash loop of its own, and the partition harmless. So now and then the
    partition is placed like any other."""
    if trail.deaths % RETRY_DEATHS == 0:
        return None
    return next((name for name in deadly(trail) if name in free), None)


def _after_death(trail: Trail, partitions: Sequence[str]) -> Trail:
    """The trail after the death of workers with ``partitions``. A death without any shows that the
    deaths have another cause."""
    scores = Counter({name: trail.scores.get(name, 0) + HIT for name in partitions})
    for name, score in trail.scores.items() if partitions else ():
        if name not in scores and score > MISS:
            scores[name] = score - MISS
    return Trail(dict(scores.most_common(TRAIL_MAX)), trail.deaths + 1)


def dead_among(health: Health, workers: Collection[str]) -> list[str]:
    """The workers that have died without a clean stop, and are not yet recorded. ``workers`` are
    the names of the running workers, and should be read after ``health``."""
    return sorted(health.lives.keys() - set(workers))[:BATCH]


def noticing(
    keys: Keys, health: Health, dead: Sequence[str], partitions: Sequence[str], time_ms: int
) -> Notice:
    """The transaction that records the ``dead`` workers, to which ``partitions`` were assigned."""
    entry = health.deaths
    counted_slot = entry.slot if entry else 0
    compares: list[Compare] = [ConfigCompare(keys.deaths, slot=counted_slot)]
    compares += [ConfigCompare(keys.lives + name, slot=health.lives[name].slot) for name in dead]
    compares += [ConfigCompare(keys.workers + name, exists=False) for name in dead]
    operations: list[Operation] = [ConfigDelete(keys.lives + name) for name in dead]
    before = record_of(entry, Deaths)
    timer = (before.timer or counted_slot) if before else 0
    if not timer:
        operations.append(LeaseGrant(RECENT_MS))
    youngest = max(dead, key=lambda name: health.lives[name].slot)
    if not before or health.lives[youngest].slot > counted_slot:
        deaths = Deaths(before.count + 1 if before else 1, youngest, time_ms, timer)
        operations.append(KeyPut(keys.deaths, text_of(deaths), timer or GRANTED))
    trail = _after_death(health.trail, partitions)
    operations.append(KeyPut(keys.trail, text_of(trail), timer or GRANTED))
    return Notice(Txn(tuple(compares), tuple(operations)), timer)
