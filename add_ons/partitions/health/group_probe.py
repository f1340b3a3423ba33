"""Reading the groups of workers for ``trex doctor``."""

from __future__ import annotations

from pathlib import Path

from trex_paxos.client import connect
from trex_paxos.client.machines import has_own_machine
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.levels import PARTITIONS_LEVEL
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import Status
from trex_paxos.health.gather.replies import is_failure
from trex_paxos.partitions.client.groups import read_groups
from trex_paxos.partitions.core.view import GroupInfo


async def probe_groups(
    cluster: ClusterConfig, credentials: Path, answers: dict[int, Status], deadline_s: float
) -> tuple[tuple[GroupInfo, ...], str]:
    """The groups of workers, and why the voters failed to send them ("" if there was no failure). A
    refusal or a missing leader gives no groups and no reason. Other checks report a missing leader.
    """
    leaders = [each for each in answers.values() if each.role == "leader"]
    if has_own_machine(answers.values()) or all(each.level < PARTITIONS_LEVEL for each in leaders):
        return (), ""
    try:
        async with connect(cluster, credentials, deadline_s=deadline_s) as client:
            return await read_groups(client, is_overview=True), ""
    except TrexError as error:
        return (), str(error) if is_failure(error) else ""
