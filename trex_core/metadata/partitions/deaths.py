"""The deaths in a group of workers, and the probation that they cost a newcomer (rule 11).

A worker writes a key below ``health/lives/`` on joining, and deletes that key on a clean stop. So
such a key without a presence shows a death, whoever finds the key and however late.

Only *generations* are counted: the death of a worker that has joined since the count last rose. A
crash loop raises the count again and again, while a rack that fails raises the count once.
"""

from __future__ import annotations

from collections.abc import Collection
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
    record_of,
    text_of,
)
from trex_paxos.core.metadata.partitions.steps import BATCH

RECENT_MS: Final = 600_000
"""The deaths are forgotten this long after their count has last risen."""
PROBATION_S_MIN: Final = 5.0
"""How long a new worker takes no partitions from others after one worker has died. The time doubles
with each death of a worker that joined after the previous counted death."""
PROBATION_S_MAX: Final = 300.0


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


def noticing(keys: Keys, health: Health, workers: Collection[str], time_ms: int) -> Notice | None:
    """The transaction that records the workers that have died without a clean stop, according to
    ``health``; None if there are none. ``workers`` are the names of the running workers, and should
    be read after ``health``."""
    dead = sorted(health.lives.keys() - set(workers))[:BATCH]
    if not dead:
        return None
    entry = health.deaths
    counted_slot = entry.slot if entry else 0
    compares: list[Compare] = [ConfigCompare(keys.deaths, slot=counted_slot)]
    compares += [ConfigCompare(keys.lives + name, slot=health.lives[name].slot) for name in dead]
    compares += [ConfigCompare(keys.workers + name, exists=False) for name in dead]
    operations: list[Operation] = [ConfigDelete(keys.lives + name) for name in dead]
    youngest = max(dead, key=lambda name: health.lives[name].slot)
    timer = 0
    if health.lives[youngest].slot > counted_slot:
        before = record_of(entry, Deaths)
        timer = (before.timer or counted_slot) if before else 0
        deaths = Deaths(before.count + 1 if before else 1, youngest, time_ms, timer)
        if not timer:
            operations.append(LeaseGrant(RECENT_MS))
        operations.append(KeyPut(keys.deaths, text_of(deaths), timer or GRANTED))
    return Notice(Txn(tuple(compares), tuple(operations)), timer)
