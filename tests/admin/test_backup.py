"""The choice of the voter from which a backup is downloaded."""

from __future__ import annotations

import time

import msgspec
import pytest

from tests.helpers.credentials import folder, papers
from tests.helpers.stream_server import StreamServer
from tests.voters.fake_gateway import CLUSTER_ID, FakeCluster
from trex_paxos.admin import backup
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.seed import decode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    Identity,
    decode_catchup,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import Genesis, SnapshotChunk
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = pytest.mark.anyio
SLOT = 7


async def test_a_voter_that_runs_without_a_vote_can_give_the_backup():
    snapshot = b"".join(
        encode_snapshot(
            SLOT, bytes(32), Genesis((1, 3), (1, 3)), NO_SESSIONS, MetadataMachine().snapshot()
        )
    )

    connections = []

    async def archive(reader, writer):
        """Of voter 2: it sends the snapshot in one piece, from its second connection on."""
        if not connections:  # as if it had not started yet
            connections.append(writer)
            writer.close()
            return
        buffer = FrameBuffer(CLUSTER_ID, Channel.CATCHUP)
        while data := await reader.read(1 << 16):
            for each in buffer.feed(data):
                offset = decode_catchup(each.body).offset
                answer = SnapshotChunk(SLOT, offset, snapshot[offset:])
                writer.write(frame(Identity(CLUSTER_ID), Channel.CATCHUP, encode_body(answer)))
        writer.close()

    async with FakeCluster() as fake:
        server = StreamServer(archive, ssl=papers(fake.config, "voter-2").server)
        fake.vote(1, 3)
        fake.seats[2] = msgspec.structs.replace(fake.seat(2), archive_port=server.port)
        fake.slot = SLOT
        credentials = Credentials(folder(fake.config), CLUSTER_ID)
        async with server, open_driver(fake.config, folder(fake.config)) as driver:
            began_ms = time.time_ns() // 1_000_000
            seed = decode_seed("it", await backup.take(driver, credentials, 2, 30))
            assert seed.snapshot.slot == SLOT
            assert began_ms <= seed.tail.time_ms <= time.time() * 1000
            with pytest.raises(ConfigError, match=r"no voter 9\. The known voters are 1, 2, 3"):
                await backup.take(driver, credentials, 9, 30)
