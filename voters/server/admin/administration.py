"""Coordinates the changes that an operator can request: to the voters, feature level or leader."""

from __future__ import annotations

import asyncio

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.paxos.state import Config, Event, State
from trex_paxos.core.stream.roster import Roster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser
from trex_paxos.voters.server.admin.handover import HandOvers
from trex_paxos.voters.server.admin.handover_requests import HandOverRequests
from trex_paxos.voters.server.admin.reconfiguration import Reconfiguration
from trex_paxos.voters.server.admin.successors import Successors
from trex_paxos.voters.server.callers import Refuse
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.status import StatusReporter


class Administration:
    """The handlers of the three kinds of change. Each change needs other voters, so each handler
    asks which voters were heard from recently.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: Config,
        credentials: Credentials,
        replica: Replica,
        seats: AddressBook,
        roster: Roster,
        report: StatusReporter,
        refuse: Refuse,
        successors: Successors,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._report = report
        self._timeout_ms = config.election_ticks_min * cluster.timing.tick_ms
        stalls = report.stalls
        self.reconfiguration = Reconfiguration(
            config,
            cluster,
            seats,
            lambda: credentials.keys.public,
            self.is_heard,
            refuse,
            stalls,
            successors,
        )
        self.levels = LevelRaiser(
            config, replica, seats, roster, self.is_heard, self._now_ms, refuse
        )
        self.handovers = HandOvers(config, cluster.timing.tick_ms, self._heard_ms, self.is_heard)
        self.handover_requests = HandOverRequests(
            config, self.handovers, stalls, refuse, successors
        )

    def go_on(self, state: State) -> Event | None:
        """The next event for the requested changes of the voters or of the leader, if any."""
        event = self.reconfiguration.go_on(state) if self.reconfiguration.waiting else None
        return event or self.handover_requests.go_on(state)

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    def _heard_ms(self, voter: int) -> int:
        return self._report.heard_ms(voter, self._loop.time())

    def is_heard(self, voter: int) -> bool:
        """True if ``voter`` has been heard from within the shortest election timeout."""
        return 0 <= self._heard_ms(voter) <= self._timeout_ms
