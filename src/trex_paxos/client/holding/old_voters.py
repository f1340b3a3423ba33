"""Checks that the voters support grace periods, before a member with one is registered."""

from __future__ import annotations

from typing import Final

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.metadata.commands import Reason
from trex_paxos.core.request_errors import Rejected
from trex_paxos.core.wire.messages import Status

STATUS_S: Final = 0.5
"""For how long a first join waits for the version of a voter outside the majority."""


async def check_voters(driver: Driver, member_id: str, deadline_s: float | None) -> None:
    """Raises Rejected if a voter that answers would leave a dead kept member up."""
    statuses = await driver.statuses(deadline_s, STATUS_S)
    for voter, status in statuses.items():
        if isinstance(status, Status) and not status.keeps_members:
            raise Rejected(
                Reason.LEVEL,
                f"member {member_id!r} has not joined, because voter {voter} is too old for "
                "members with a grace time. Upgrade all voters, or do not set a grace time",
            )
