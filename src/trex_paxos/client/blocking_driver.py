"""A blocking client for your own state machine, for programs that use threads."""

from __future__ import annotations

import os
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from trex_paxos.client.driver.driver import DEADLINE_S, IN_FLIGHT_MAX, Driver, open_driver
from trex_paxos.client.threaded import Threaded, blocking
from trex_paxos.core.request_errors import Unavailable, permanent
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.identity.cluster_file import ADMIN, ClusterSource, find_cluster


class BlockingDriver(Threaded[Driver]):
    """The methods of :class:`Driver` for threaded programs. Created by
    :func:`open_driver_blocking`."""

    @property
    def slot(self) -> int:
        """As :attr:`Driver.slot`."""
        return self.client.slot

    @property
    def leader(self) -> int:
        """As :attr:`Driver.leader`."""
        return self.client.leader

    submit = blocking(Driver.submit)
    begin = blocking(Driver.begin)
    finish = blocking(Driver.finish)
    resolve = blocking(Driver.resolve)
    query = blocking(Driver.query)
    settled_slot = blocking(Driver.settled_slot)
    open_session = blocking(Driver.open_session)
    next_sequence = blocking(Driver.next_sequence)
    close_session = blocking(Driver.close_session)
    status = blocking(Driver.status)
    statuses = blocking(Driver.statuses)
    find_leader = blocking(Driver.find_leader)
    hand_over = blocking(Driver.hand_over)
    snapshot_now = blocking(Driver.snapshot_now)
    raise_level = blocking(Driver.raise_level)
    levels = blocking(Driver.levels)
    status_at = blocking(Driver.status_at)
    changed = blocking(Driver.changed)
    renew = blocking(Driver.renew)


def open_driver_blocking(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
    session: int = 0,
    next_sequence: int = 1,
) -> BlockingDriver:
    """As :func:`open_driver`, for programs with threads: the driver's event loop runs in a separate
    thread.

    Use the driver in a ``with`` statement, or call ``close()``. A forked child gets a new session.
    A driver that is pinned to ``session`` raises ``Unavailable`` there instead: both processes
    would use the same sequence numbers, and one process would get the results of the other's
    commands.
    """
    cluster, folder = find_cluster(cluster, credentials, ADMIN)
    folder, process = folder.absolute(), os.getpid()

    def opener() -> AbstractAsyncContextManager[Driver]:
        if session and (why := why_not_here("pinned driver", process)):
            raise permanent(Unavailable(why))
        return open_driver(
            cluster,
            folder,
            deadline_s=deadline_s,
            in_flight_max=in_flight_max,
            session=session,
            next_sequence=next_sequence,
        )

    return BlockingDriver(opener)
