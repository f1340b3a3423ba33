"""Distinguishes dead voters from a broken unicast stream and from dormant voters, by querying the
voters directly.

With unicast, one voter forwards the heartbeats of all the others. If that voter is cut off, the
stream looks exactly as if the others had died. So while the stream carries no heartbeat from a
leader, the dashboard asks each voter for its status.

A dormant voter sends no heartbeats at all. So with multicast the dashboard asks too, but only once
an ordinary election would be over.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.dormancy import dormancy_of
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.request_errors import TrexError

LOOK_S: Final = 0.05
UNLED_S: Final = 0.35
"""Asking begins this long after a leader's last heartbeat, before that leader counts as silent."""
MULTICAST_UNLED_S: Final = 3.0
IN_TOUCH_MS: Final = 250
"""This is less than UNLED_S, so the contact of a voter that was itself cut off is too old."""
ASK_S: Final = 0.5
PAUSE_S: Final = 0.25
PAUSE_S_MAX: Final = 30.0


class VoterProbe:
    """Calls ``answered`` with each voter that answers and is in touch with a majority, if the
    stream is relayed. Calls ``dormant`` with the dormant voters, whenever those change."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        answered: Callable[[int], None],
        dormant: Callable[[tuple[int, ...]], None],
    ) -> None:
        self._cluster = cluster
        self._credentials = credentials
        self._answered = answered
        self._tell_dormant = dormant
        self._dormant: set[int] = set()
        self._pause = Doubling(PAUSE_S, PAUSE_S_MAX)

    async def run(self, unled_s: Callable[[], float], is_relayed: Callable[[], bool]) -> None:
        """Ask, until cancelled. ``unled_s`` is the age of a leader's last heartbeat."""
        asked_s = 0.0
        while True:
            await anyio.sleep(max(LOOK_S, UNLED_S - unled_s()))
            if unled_s() < UNLED_S:
                self._pause.reset()
                self._note_dormant(set())  # nobody asks any more, so the answers would grow old
            elif anyio.current_time() - asked_s > self._pause.current and (
                is_relayed() or unled_s() > MULTICAST_UNLED_S
            ):
                self._pause.double()
                await self._ask_all(is_relayed=is_relayed())
                asked_s = anyio.current_time()

    def _note_dormant(self, voters: set[int]) -> None:
        if voters != self._dormant:
            self._dormant = voters
            self._tell_dormant(tuple(sorted(voters)))

    async def _ask_all(self, *, is_relayed: bool) -> None:
        dormant = set[int]()

        async def ask(driver: Driver, voter: int) -> None:
            with suppress(TrexError, ConfigError, OSError):  # the voter then counts as silent
                status = await driver.status(voter)
                if dormancy_of(status):
                    dormant.add(voter)
                elif is_relayed and 0 <= status.quorum_age_ms <= IN_TOUCH_MS:
                    self._pause.reset()
                    self._answered(voter)

        with suppress(TrexError, ConfigError, OSError):  # as with a certificate that may not ask
            driver = Driver(self._cluster, self._credentials, ASK_S)
            async with driver.opened(), anyio.create_task_group() as tasks:
                for voter in self._cluster.voter_ids:
                    tasks.start_soon(ask, driver, voter)
        self._note_dormant(dormant)
