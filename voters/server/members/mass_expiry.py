"""Logs a single warning on the leader when the leases of many members of a ring expire together."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from trex_paxos.core.monitoring.members import Trouble
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.voters.logs import log


class MassExpiryLog:
    """Logs each loss that the tools report too, once for as long as the loss lasts."""

    def __init__(self) -> None:
        self._logged: set[str] = set()
        """The rings whose loss is logged."""

    def note(self, troubles: Iterable[MemberTrouble]) -> None:
        """Log the new losses among the present ``troubles``."""
        losses = [each for each in troubles if each.kind == Trouble.MANY_LOST]
        for loss in losses:
            if loss.ring not in self._logged:
                log(
                    logging.WARNING,
                    "voter.members.expired",
                    ring=loss.ring,
                    lost_so_far=loss.count,
                    members=loss.total,
                    some=", ".join(loss.names),
                    advice="Check that the members' machines are running and can reach the voters",
                )
        self._logged = {loss.ring for loss in losses}
