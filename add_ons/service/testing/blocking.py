"""The groups of a sharded service, for tests without asyncio."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from trex_paxos.service.testing.cluster import check_shards, share_buckets
from trex_paxos.testing.blocking import BlockingCluster, open_cluster_blocking
from trex_paxos.testing.cluster import DEADLINE_S, Options


@contextmanager
def open_shards_blocking(
    service: type,
    groups: int = 2,
    voters: int = 1,
    *,
    level: int | None = None,
    deadline_s: float = DEADLINE_S,
    check_state: bool = True,
) -> Iterator[list[BlockingCluster]]:
    """As :func:`open_shards`, with each group in a separate thread."""
    check_shards(service, groups)
    options: Options = {"service": service, "level": level, "deadline_s": deadline_s}
    with ExitStack() as stack:
        opened = [
            stack.enter_context(
                open_cluster_blocking(voters, buckets=False, check_state=check_state, **options)
            )
            for _ in range(groups)
        ]
        threads = [each._thread for each in opened]  # noqa: SLF001
        threads[0].run(lambda: share_buckets([each.value for each in threads]))
        yield opened
