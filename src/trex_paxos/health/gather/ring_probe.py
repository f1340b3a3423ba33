"""Reading rings for ``trex ring``, ``status`` and ``doctor``, as far as the certificate allows."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.client import Client, connect
from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.client.machines import has_own_machine
from trex_paxos.client.plans.view import look_at_ring, read_ring, specs_of
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.commands import RingInfo
from trex_paxos.core.metadata.nodes.health import reported_in
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, failure_key
from trex_paxos.core.metadata.rings.ring import RingSettings
from trex_paxos.core.metadata.rings.specs import RingSpecs, key_of, ring_name_of
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized
from trex_paxos.core.wire.messages import Status
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.ring_report import RingReport
from trex_paxos.health.evidence.ring_verdict import RingJudge, RingVerdict, RingVerdicts
from trex_paxos.health.gather.replies import is_failure

FRESH_S: Final = 2.0
"""``trex status --watch`` reads the rings at most at this interval."""
NO_RIGHTS: Final = "this certificate may read no ring"


async def read_report(client: Client, name: str) -> RingReport:
    """Read the ring ``name``. The plans (changes of the ring in progress) are left out if they are
    damaged or may not be read.

    Raises Rejected if there is no such ring, and Unauthorized if the ring's members may not be
    read.
    """
    try:
        whole = await look_at_ring(client, name)
    except (Rejected, Unauthorized) as error:
        unread, is_damaged = str(error), not isinstance(error, Unauthorized)
    else:
        return RingReport(whole.nodes, whole)
    ring, members = await read_ring(client, name)
    infos = await client.rings.list()
    by_id = {member.id: member for member in members}
    layout, ids = RingLayout(ring), Ordered.of(by_id)
    view = NodeRing(name, specs_of(infos), infos.slot, layout, by_id, ids, {}, ())
    return RingReport(view, None, unread, is_damaged)


async def active_rings(client: Client) -> list[str]:
    """The names of the rings that have nodes of a data store, planned changes or failing members.

    Reading the other rings would take long, and show nothing. A certificate with limited read
    access cannot tell them apart, so the result then has every readable ring.
    """
    infos = await client.rings.list()
    if grant_held_by(client.driver).read_prefixes:
        return [info.name for info in infos]
    ids = [entry.key.removeprefix(PLAN_PREFIX) for entry in await client.list(PLAN_PREFIX)]
    notes = {entry.key for entry in await client.list(FETCHED_PREFIX)}
    ids += (
        each.id for each in await client.members() if each.node or failure_key(each.id) in notes
    )
    ids += reported_in(notes)
    specs = specs_of(infos)
    return sorted({ring_name_of(specs, each) for each in ids})


class VerdictReader:
    """Reads the health of the data stores' rings for ``trex status``, with the credentials in
    ``folder``."""

    def __init__(self, folder: Path, deadline_s: float) -> None:
        self._folder = folder
        self._deadline_s = deadline_s
        self._judge = RingJudge()
        self._last = RingVerdicts()
        self._fresh_until_s = 0.0

    async def read(self, cluster: ClusterConfig, evidence: Evidence) -> RingVerdicts:
        """The verdicts on the cluster's rings. They are read at most once in FRESH_S, and count as
        unknown if the cluster does not serve."""
        statuses = evidence.statuses.values()
        is_too_old = bool(statuses) and all(each.level < NODES_LEVEL for each in statuses)
        if is_too_old or has_own_machine(statuses):
            return RingVerdicts()
        if not evidence.health.serves:
            return RingVerdicts(None)
        if time.monotonic() >= self._fresh_until_s:
            self._last = await self._read(cluster)
            self._fresh_until_s = time.monotonic() + FRESH_S
        return self._last

    async def _read(self, cluster: ClusterConfig) -> RingVerdicts:
        rings: list[RingVerdict] = []
        try:
            async with connect(cluster, self._folder, deadline_s=self._deadline_s) as client:
                infos = await client.rings.list()
                if not infos and grant_held_by(client.driver).read_prefixes:
                    return RingVerdicts(None, NO_RIGHTS)
                specs = specs_of(infos)
                for info in infos:
                    if info.members and (verdict := await self._verdict(client, specs, info)):
                        rings.append(verdict)  # noqa: PERF401 - keep a part
        except TrexError as error:
            return RingVerdicts(tuple(rings) or None, str(error), is_failure(error))
        return RingVerdicts(tuple(rings))

    async def _verdict(
        self, client: Client, specs: RingSpecs, info: RingInfo
    ) -> RingVerdict | None:
        members = (await client.members(ring=info.name)).rows
        if not any(member.node for member in members):
            return None
        config = {}
        with suppress(Unauthorized):  # the members alone show whether keys have owners
            if entry := await client.get(key_of(info.name, "min_current")):
                config[entry.key] = entry
            config |= {each.key: each for each in await client.list(FETCHED_PREFIX + info.prefix)}
        settings = RingSettings(info.replication_factor, info.spread, info.tokens_per_weight)
        return self._judge.verdict(info.name, specs, settings, members, config)


async def probe_rings(
    cluster: ClusterConfig, credentials: Path, answers: dict[int, Status], deadline_s: float
) -> tuple[tuple[RingReport, ...], RingVerdicts]:
    """Read the rings that may have a problem.

    Returns the reports, and why rings may be missing. Laying out a large ring may take longer than
    a request, so only single requests have a time limit.
    """
    if has_own_machine(answers.values()):
        return (), RingVerdicts()
    if not any(each.role == "leader" for each in answers.values()):
        return (), RingVerdicts(None, "no leader answers")
    reports: list[RingReport] = []
    try:
        async with connect(cluster, credentials, deadline_s=deadline_s) as client:
            names = await active_rings(client)
            for name in names:
                reports.append(await read_report(client, name))  # noqa: PERF401 - keep a part
            is_blind = not names and grant_held_by(client.driver).read_prefixes
    except TrexError as error:
        return tuple(reports), RingVerdicts(None, str(error), is_failure(error))
    return tuple(reports), RingVerdicts(None, NO_RIGHTS if is_blind else "")
