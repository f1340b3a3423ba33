"""Detection of voters with a revoked certificate, against fake voters that serve clients over
TLS."""

from __future__ import annotations

import msgspec
import pytest

from tests.helpers.credentials import folder, papers
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.client import connect
from trex_paxos.core.access import REVOKED_KEY, revoked_text
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.gather.revoked import REFUSED, revoked_voters
from trex_paxos.health.show import status_report

pytestmark = pytest.mark.anyio


async def test_a_voter_whose_certificate_was_revoked_is_named_and_not_its_network():
    async with FakeCluster() as fake:
        config, admin = fake.config, folder(fake.config)
        serial = papers(config, "voter-3").holder.serial
        async with connect(config, admin) as client:
            await client.put(REVOKED_KEY, revoked_text(frozenset({serial})))
        found = {voter: fake.status(voter, 1) for voter in config.voter_ids}
        for voter in (2, 3):  # both look for a leader
            found[voter] = msgspec.structs.replace(found[voter], role="polling")
        before = fake.connections
        assert await revoked_voters(config, admin, found) == frozenset()
        assert fake.connections == before, "nobody refused anybody"
        found[1] = msgspec.structs.replace(found[1], counters={REFUSED: 3})
        revoked = await revoked_voters(config, admin, found)
        assert revoked == {3}
        evidence = evidence_of(config, found, revoked)
        assert evidence.health.voter(3).causes[0].code == "certificate_revoked"
        assert "was revoked" in " ".join(status_report.status_words(evidence))
        fake.silent = {1, 2, 3}
        assert await revoked_voters(config, admin, found) == frozenset(), "not known"
