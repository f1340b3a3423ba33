"""Asks every voter which listeners it knows, either once or repeatedly until all listeners have
applied a given slot.
"""

from __future__ import annotations

from typing import Final

import anyio

from trex_paxos.client.driver.driver import Driver, listener_pages
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import TrexError, Unavailable
from trex_paxos.core.stream.census import Census, Doubt, VoterList
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.core.stream.roster import mean_interval_ms
from trex_paxos.core.wire.messages import FaultyListeners, Status

SLOW_VOTER_S: Final = 1.0
"""How long a slow voter's status is waited for, once a majority has answered."""
LOOKS_PER_REPORT: Final = 4
"""How often a wait asks between two reports of a listener. So long lists are fetched rarely."""
PAUSE_S_MAX: Final = 10.0


def now_ms() -> int:
    """The time on the clock of a survey."""
    return int(anyio.current_time() * 1000)


class Survey:
    """What the voters of ``driver`` have said about the listeners."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.census = Census(now_ms())
        self.statuses: dict[int, Status | Unavailable] = {}
        """The voters' answers at the last look."""
        self.newest_slot = 0
        self.level = 0
        self.vanished: list[FaultyListeners] = []
        """What each voter has said of the listeners that it has recently forgotten."""
        self.silent_agents: set[str] = set()
        self.failures: dict[int, str] = {}
        """By voter, why the last look got no list."""

    async def look(self) -> None:
        """Ask each voter once. The leader alone would not do: it may have just been restarted."""
        found = self.statuses = await self._driver.statuses(enough_s=SLOW_VOTER_S)
        self.failures, self.vanished, self.silent_agents = {}, [], set()
        lists: list[VoterList] = []
        async with anyio.create_task_group() as group:
            for voter, status in found.items():
                if isinstance(status, Status):
                    group.start_soon(self._ask, status, lists)
                else:
                    self.failures[voter] = str(status)
        self.census.take(lists, voters=len(found))

    async def _ask(self, status: Status, lists: list[VoterList]) -> None:
        voter = status.voter
        self.newest_slot = max(self.newest_slot, status.fixed)
        self.level = max(self.level, status.level)
        self.vanished += [each for each in status.listener_faults if each.fault == Fault.VANISHED]
        for each in status.listener_faults:
            if each.fault == Fault.SILENT_AGENT:
                self.silent_agents.update(each.names)
        asked_ms = now_ms()
        try:
            pages = await listener_pages(self._driver, voter)
        except (TrexError, ConfigError) as error:  # ConfigError: the voter was removed
            self.failures[voter] = str(error)
        else:
            lists.append(VoterList(asked_ms, pages, _is_first_run(status)))

    async def wait(self, slot: int, wait_s: float) -> None:
        """Look until all listeners have ``slot``, more waiting cannot help, or time is up."""
        ends = anyio.current_time() + wait_s
        while True:
            await self.look()
            if self._is_decided(slot) or anyio.current_time() >= ends:
                return
            interval_s = mean_interval_ms(len(self.census.listeners())) / 1000
            pause_s = min(interval_s / LOOKS_PER_REPORT, PAUSE_S_MAX)
            await anyio.sleep_until(min(ends, anyio.current_time() + pause_s))

    def _is_decided(self, slot: int) -> bool:
        lasting = {Doubt.HIDDEN, Doubt.FULL}
        if not self.failures:  # otherwise a voter with a longer memory may still answer
            lasting.add(Doubt.SHORT_MEMORY)
        return lasting.issuperset(self.census.doubts) and self.census.known_have(slot)


def _is_first_run(status: Status) -> bool:
    has_first_voters = status.eras is not None and status.eras.now.number == 0
    return has_first_voters and status.boot == 1
