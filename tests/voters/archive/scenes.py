"""An archive on a voter's real files, and a follower that asks it."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from tests.helpers.credentials import papers
from tests.voters.storage.journals import CLUSTER, SEGMENT_BYTES, VOTER, Writer
from trex_paxos.core.access import voter_name
from trex_paxos.core.chain import chain_run, chain_start
from trex_paxos.core.cluster import ClusterConfig, StreamConfig, VoterEntry
from trex_paxos.core.paxos.state import AcceptRecord
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.crypto import Signer, Verifier
from trex_paxos.core.wire.frames import (
    HEADER_BYTES,
    Channel,
    Identity,
    body_bytes,
    decode_catchup,
    encode_body,
    frame,
    unframe,
)
from trex_paxos.core.wire.messages import CatchupEntries, CatchupMessage, CatchupRequest, Genesis
from trex_paxos.voters.archive.answers import Archive
from trex_paxos.voters.archive.server import ArchiveServer
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.storage.journal import Journal, format_journal
from trex_paxos.voters.storage.snapshots import Snapshots

WHO = Identity(CLUSTER)
CONFIG = ClusterConfig(
    name="test",
    cluster_id=CLUSTER.hex(),
    voters=tuple(VoterEntry(n, "127.0.0.1", n, 10 + n, 20 + n, ".") for n in (1, 2, 3)),
    stream=StreamConfig("239.255.9.9", 4000),
)
GENESIS = Genesis((1, 2, 3), (7, 8, 9))
HELD = papers(CONFIG, voter_name(VOTER))
SIGNER = Signer(HELD.keys.signing, CLUSTER, VOTER)
VERIFIER = Verifier(HELD.keys.public, CLUSTER)


class Voter:
    """A voter's directory and its writer; remembers what was fixed."""

    def __init__(self, base: Path) -> None:
        self.paths = VoterPaths(base, base / "journal", base / "snapshots")
        format_journal(self.paths.journal, CLUSTER, VOTER)
        self.snapshots = Snapshots(self.paths.snapshots)
        journal = Journal.open(
            self.paths.journal, CLUSTER, VOTER, segment_bytes=SEGMENT_BYTES, retain_bytes=0
        )
        self.writer = Writer(journal)
        self.values: dict[int, bytes] = {}
        self.chains: dict[int, bytes] = {0: chain_start(CLUSTER)}

    @property
    def tip(self) -> int:
        return self.writer.state.fixed

    def fix(self, slots: int = 1, size: int = 20) -> None:
        records = self.writer.records(slots, size)
        accept = records[0]
        assert isinstance(accept, AcceptRecord)
        self.note(accept.first, accept.values)
        self.writer.commit(*records)

    def note(self, first: int, values: tuple[bytes, ...]) -> None:
        chains = chain_run(self.chains[first - 1], first, values)
        for slot, (held, chain) in enumerate(zip(values, chains, strict=True), first):
            self.values[slot], self.chains[slot] = held, chain

    def fix_segments(self, segments: int, size: int = 400) -> None:
        while self.writer.journal.segments < segments:
            self.fix(random.Random(self.tip).randint(1, 30), size)

    def snapshot(self, slot: int, size: int = 600_000) -> bytes:
        pieces = encode_snapshot(slot, self.chains[slot], GENESIS, NO_SESSIONS, [b"s" * size])
        data = b"".join(pieces)
        self.snapshots.save(slot, [data])
        return data

    async def delete_below(self, slot: int) -> None:
        journal, done = self.writer.journal, asyncio.Event()
        loop = asyncio.get_running_loop()
        before = journal.segments
        journal.delete_below(slot)

        def deleted() -> None:
            loop.call_soon_threadsafe(done.set)

        journal._chores.put(deleted)
        await done.wait()
        assert journal.segments < before

    def close(self) -> None:
        self.writer.journal.close()


class Follower:
    """One connection to an archive."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def ask(self, message: CatchupMessage) -> CatchupMessage:
        self.writer.write(frame(WHO, Channel.CATCHUP, encode_body(message)))
        return await self.receive()

    async def receive(self) -> CatchupMessage:
        async with asyncio.timeout(90):
            header = await self.reader.readexactly(HEADER_BYTES)
            body = await self.reader.readexactly(body_bytes(header, CLUSTER))
        found = unframe(header + body, CLUSTER, Channel.CATCHUP)
        assert found.sender == VOTER
        return decode_catchup(found.body)

    async def entries(self, first: int, bytes_max: int = 1 << 20) -> CatchupEntries:
        answer = await self.ask(CatchupRequest("test", first, bytes_max))
        assert isinstance(answer, CatchupEntries), answer
        assert answer.first == first
        return answer

    async def follow(self, voter: Voter, first: int, bytes_max: int = 1 << 20) -> int:
        """Fetch all from ``first`` to the tip, comparing with what was fixed; chunks needed."""
        chunks = 0
        while True:
            answer = await self.entries(first, bytes_max)
            last = first + len(answer.values) - 1
            assert answer.end.slot == (last if answer.values else answer.tip.slot)
            assert answer.tip.chain == voter.chains[answer.tip.slot]
            assert answer.end.chain == voter.chains[answer.end.slot]
            for tip in (answer.end, answer.tip):
                assert tip.voter == VOTER
                assert VERIFIER.tip(VOTER, tip.ballot, tip.slot, tip.chain, tip.signature)
            if not answer.values:
                assert first == answer.tip.slot + 1
                return chunks
            chunks += 1
            assert answer.chain_before == voter.chains[first - 1]
            for slot, held in enumerate(answer.values, first):
                assert held == voter.values[slot], f"slot {slot}"
            first += len(answer.values)

    async def closed(self) -> bool:
        async with asyncio.timeout(90):
            try:
                return await self.reader.read(1) == b""
            except ConnectionError:
                return True


def linked(
    port: int, name: str = "listener"
) -> Coroutine[Any, Any, tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    return asyncio.open_connection("127.0.0.1", port, ssl=papers(CONFIG, name).client)


class Scene:
    def __init__(self, voter: Voter, server: ArchiveServer, port: int) -> None:
        self.voter, self.server, self.port = voter, server, port

    async def follower(self, name: str = "listener") -> Follower:
        follower = Follower(*await linked(self.port, name))
        self.followers.append(follower)
        return follower

    followers: list[Follower]


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


@asynccontextmanager
async def scene(base: Path, pair: int = -1, **options: int) -> AsyncIterator[Scene]:
    voter = Voter(base)
    server = ArchiveServer(Archive(voter.paths, CLUSTER, SIGNER, **options), CLUSTER, HELD, pair)
    port = free_port()
    await server.listen("127.0.0.1", port)
    stage = Scene(voter, server, port)
    stage.followers = []
    try:
        yield stage
    finally:
        for follower in stage.followers:
            follower.writer.transport.abort()
        await server.aclose()
        voter.close()


def play(story: Coroutine[Any, Any, None]) -> None:
    async def limited() -> None:
        async with asyncio.timeout(60):
            await story

    asyncio.run(limited())
