"""The texts about groups of workers that the doctor and ``trex partitions show`` share."""

from __future__ import annotations

from typing import Final

from trex_paxos.health.fmt import count, one_line
from trex_paxos.partitions.core.view import GroupInfo

DEATHS_OFTEN: Final = 3
"""This many deaths of workers in a row look like a crash loop. The Prometheus alert uses the same
number."""
DEATHS_ADVICE: Final = (
    "A worker that joins now is on probation: it gets its share only when it has lived for a "
    "while. Look for the cause in the dead worker's log. If there is none, the program may "
    "lack a handler for SIGTERM."
)
DEADLY_ADVICE: Final = (
    "That work may end its process: see the dead workers' logs. While the deaths go on, TRex gives "
    "such a partition to the worker that has the fewest."
)
EVERYWHERE_ADVICE: Final = (
    "Mend the cause, which is not in one worker. The function is called again where it is, and a "
    "worker that is restarted tries it too."
)
RETURNED_ADVICE: Final = (
    "If the function should run for ever, give the worker restart=True, or --restart."
)
THREAD_ADVICE: Final = (
    "Calls of asyncio.to_thread or anyio.to_thread have to wait. Use partition.run_in_thread."
)


def takes_partitions(group: GroupInfo) -> bool:
    """True if some worker of ``group`` would take a partition that has no owner."""
    return any(each.state in ("working", "probation") for each in group.workers)


def deaths_words(group: GroupInfo) -> str:
    """A sentence on the workers of ``group`` that have died recently, without a full stop."""
    last = one_line(group.last_dead or "")
    if group.deaths == 1:
        return f"Worker {last} has died lately"
    return f"{count(group.deaths)} workers have died one after another, the last was {last}"


def deadly_words(group: GroupInfo) -> str:
    """A sentence on the partitions that were at several dead workers, without a full stop."""
    names = ", ".join(map(one_line, group.deadly))
    subject = f"Partitions {names} were" if group.deadly[1:] else f"Partition {names} was"
    return f"{subject} at several of the workers that have died lately"
