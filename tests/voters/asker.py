"""Asking a voter in the test's event loop directly, without a driver."""

from __future__ import annotations

import asyncio

import msgspec
from msgspec.structs import replace

from tests.helpers.credentials import papers
from tests.voters.here import SOON_S
from trex_paxos.core.metadata.commands import (
    ConfigGet,
    ConfigPut,
    decode_reply,
    encode_command,
    encode_question,
)
from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.wire.frames import Channel, FrameBuffer, Identity, encode_body, frame
from trex_paxos.core.wire.frames import decode_reply as decode_frame_reply
from trex_paxos.core.wire.messages import (
    Answer,
    Eras,
    Kind,
    Outcome,
    Query,
    RefusalReason,
    Submit,
    VoterRequest,
)


def opening(number):
    return Submit(number, Kind.OPEN, 0, 0, 0, b"")


class Asker:
    """A client's connection at its barest. Without ``reads`` it leaves all replies unread."""

    def __init__(self, cluster, voter, *, reads=True):
        self.reads = reads
        self.cluster = cluster
        self.entry = cluster.voter(voter)
        self.waiting = {}
        self.number = 0

    async def __aenter__(self):
        self.reader, self.writer = await asyncio.open_connection(
            self.entry.host, self.entry.client_port, ssl=papers(self.cluster).client
        )
        self.task = asyncio.create_task(self._read())
        return self

    async def __aexit__(self, *exc):
        self.task.cancel()
        self.writer.transport.abort()  # with unread data, TLS's `close` may outlast the test's loop
        self.writer.close()

    async def _read(self):
        buffer = FrameBuffer(self.cluster.cluster_id_bytes, Channel.CLIENT)
        while self.reads and (data := await self.reader.read(1 << 18)):
            for held in buffer.feed(data):
                reply = decode_frame_reply(held.body)
                self.waiting.pop(reply.id).set_result(reply)

    def begin(self, make):
        self.number += 1
        answered = asyncio.get_running_loop().create_future()
        self.waiting[self.number] = answered
        identity = Identity(self.cluster.cluster_id_bytes)
        self.writer.write(frame(identity, Channel.CLIENT, encode_body(make(self.number))))
        return answered

    async def ask(self, make):
        async with asyncio.timeout(SOON_S):
            return await self.begin(make)

    async def open_session(self):
        reply = await self.ask(opening)
        assert isinstance(reply, Outcome), reply
        return reply.slot

    async def put(self, session, sequence, key="k", value="v"):
        return await self.ask(put(session, sequence, key, value))

    async def get(self, key):
        reply = await self.ask(lambda i: Query(i, encode_question(ConfigGet(key)), True))
        assert isinstance(reply, Answer), reply
        return decode_reply(reply.body)


def put(session, sequence, key="k", value="v"):
    command = encode_command(ConfigPut(key, value))
    return lambda i: Submit(i, Kind.COMMAND, session, sequence, 1, command)


def held_by(voter):
    return b"".join(voter.replica.machine.snapshot())


def leading(here):
    """Who leads, if it is one."""
    found = [each for each in here.running.values() if isinstance(each.state.role, Leader)]
    return found[0] if len(found) == 1 else None


async def asked(here, add=(), remove=(), after=None):
    """The answer of whoever leads to a request for a change."""
    async with asyncio.timeout(SOON_S):
        while True:
            await here.until(lambda: leading(here) is not None)
            leader = leading(here)
            if leader is None:
                continue
            seats = tuple(here.running[voter].status().seat for voter in add)
            learned = tuple(here.running[voter].state.fixed for voter in add)
            known = leader.state.eras.now.slot if after is None else after
            wanted = VoterRequest(0, known, seats, remove, learned)
            async with Asker(here.cluster, leader.config.voter) as admin:
                reply = await admin.ask(lambda i, wanted=wanted: replace(wanted, id=i))
            if isinstance(reply, Answer):
                return reply
            # A leader writes the addresses into the log by itself, and may have done it just now.
            moved = after is None and "changed meanwhile" in reply.detail
            if reply.reason != RefusalReason.NOT_LEADER and not moved:
                return reply


async def changed(here, add=(), remove=()):
    """The eras once a change is done."""
    reply = await asked(here, add, remove)
    assert isinstance(reply, Answer), reply
    return msgspec.msgpack.decode(reply.body, type=Eras)
