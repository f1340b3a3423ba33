"""What a service adds to the test cluster: the service's level, the state check, and shards."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack

from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.dev.state_check import StateCheck
from trex_paxos.service.shards.groups import find_groups, open_groups
from trex_paxos.service.shards.mover import Mover
from trex_paxos.testing.cluster import DEADLINE_S, InProcessCluster, open_cluster


def checked_level(service: type, level: int | None) -> int:
    """``level``, or the highest service level of ``service`` if ``level`` is None.

    Raises ``ValueError`` for a level that the class does not have.
    """
    known = service_of(service).level_known
    if level is not None and not (type(level) is int and 1 <= level <= known):
        raise ValueError(f"level must be from 1 to {known} for {service.__name__}, not {level!r}")
    return level or known


def state_check(service: type, report: Callable[[str], None]) -> StateCheck:
    """The check that the service's state survives a snapshot, for the voters of one test cluster.

    ``report`` gets the first fault.
    """
    return StateCheck(service, report)


async def take_buckets(cluster: InProcessCluster) -> None:
    """Give ``cluster`` all buckets, if the service is sharded."""
    if service_of(cluster.service_class).keys:
        await share_buckets([cluster])


async def share_buckets(clusters: Sequence[InProcessCluster]) -> None:
    """Give each of ``clusters`` an equal share of the buckets, as `trex shards init` does."""
    deadline_s = clusters[0].deadline_s
    files = find_groups([c.config_path for c in clusters], [c.credentials() for c in clusters])
    async with open_groups(files, SERVICE_PREFIX, deadline_s) as groups:
        await Mover(groups, deadline_s).init()


@in_own_task
async def open_shards(
    service: type,
    groups: int = 2,
    voters: int = 1,
    *,
    level: int | None = None,
    deadline_s: float = DEADLINE_S,
    check_state: bool = True,
) -> AsyncIterator[list[InProcessCluster]]:
    """Run ``groups`` clusters that share the buckets of the sharded class ``service``.

    The other arguments are those of :func:`open_cluster`. Give each cluster's ``config_path`` to
    ``connect_service``.
    """
    check_shards(service, groups)
    opener = functools.partial(
        open_cluster, service=service, level=level, deadline_s=deadline_s, check_state=check_state
    )
    async with AsyncExitStack() as stack:
        opened = [
            await stack.enter_async_context(opener(voters, buckets=False)) for _ in range(groups)
        ]
        await share_buckets(opened)
        yield opened


def check_shards(service: type, groups: int) -> None:
    """Raise ``ValueError`` unless ``service`` is sharded, and ``groups`` is a number from 1."""
    if type(groups) is not int or groups < 1:
        raise ValueError(f"groups must be a number from 1, not {groups!r}")
    if not service_of(service).keys:
        raise ValueError(f"{service.__name__} has no keys, so it is not sharded. Use open_cluster")
