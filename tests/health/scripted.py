"""A cluster whose answers to ``trex status`` a test chooses."""

from __future__ import annotations

import io
from typing import Any

import msgspec
from rich.console import Console

from tests.health.evidence import asked
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.cli import tables
from trex_paxos.client.driver.connection import unreachable
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import PeerView, Status
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import Health
from trex_paxos.health.show import status_report

DAY_S = 86_400
NOW_S = 1_800_000_000
CUT_MS = 60_000


class Cluster:
    """Voters that are well, but for ``changes`` of the status of a voter (None: it does not answer)
    and ``cuts``, pairs of which the first does not hear the second."""

    def __init__(
        self,
        voters: int = 5,
        changes: dict[int, dict[str, Any] | None] | None = None,
        cuts: tuple[tuple[int, int], ...] = (),
        leader: int = 3,
    ) -> None:
        ports = tuple(range(20_001, 20_001 + 4 * voters + 4))
        self.config = parse_cluster(cluster_file("here", ["127.0.0.1"] * voters, ports))
        ids = self.config.voter_ids
        fake, self.found = FakeCluster(voters), dict[int, Status | Unavailable]()
        fake.leader = leader
        dead = {voter for voter, each in (changes or {}).items() if each is None}
        for voter in ids:
            if voter in dead:
                self.found[voter] = unreachable(self.config.voter(voter), "Connection refused")
                self.found[voter].__cause__ = ConnectionRefusedError()
                continue
            heard = {each: CUT_MS if each in dead or (voter, each) in cuts else 40 for each in ids}
            status = msgspec.structs.replace(
                fake.status(voter, 1), fixed=50_000, applied=50_000, free_bytes=1 << 36,
                uptime_s=900, quorum_age_ms=40, time_ms=NOW_S * 1_000,
                certificate_until_s=NOW_S + 300 * DAY_S,
                peers=tuple(PeerView(each, heard[each], 0, 0, 1) for each in ids if each != voter),
            )  # fmt: skip
            self.found[voter] = msgspec.structs.replace(
                status, **((changes or {}).get(voter) or {})
            )

    @property
    def evidence(self) -> Evidence:
        return asked(self.found, self.config, NOW_S * 1_000)

    @property
    def judged(self) -> Health:
        return self.evidence.health

    def printed(self, columns: int = 130) -> str:
        console = Console(width=columns, record=True, file=io.StringIO())
        console.print(tables.status_table(self.evidence, columns))
        return console.export_text()

    @property
    def said(self) -> str:
        """All it says below the table."""
        return " ".join(status_report.status_words(self.evidence))
