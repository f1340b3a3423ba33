"""TCP as a fleet meets it: kernels that acknowledge and repeat, and a queue for handshakes.

A kernel works on while its process is frozen or busy. Bytes that a cut has lost are sent again
after 0.2 s, and then after twice the time before, as on Linux.

Two things may stand between a client and its voter, and new connections work with both. A firewall
that has forgotten a connection drops its packets. A proxy that has lost its own connection to the
voter still acknowledges the client's bytes.
"""

from __future__ import annotations

import asyncio
from collections import deque

from tests.simulator.judge import Violation
from tests.simulator.process import holder_of
from trex_paxos.core.wire.frames import Channel, FrameBuffer, decode_request, encode_body, frame
from trex_paxos.core.wire.messages import Answer, AwaitEnd

SECOND_US = 1_000_000
RETRANSMIT_US = SECOND_US // 5
DELAY_US = 500


def is_cut(world, process, voter):
    return (process.address, voter.address) in world.network.cut


class Direction:
    """The segments of one end. None stands for the end of the connection."""

    def __init__(self, connection, deliver):
        self.connection, self.deliver = connection, deliver
        self.waiting = deque()
        self.acknowledged_bytes = 1  # Linux counts the first packet

    def send(self, data):
        self.waiting.append(data)
        if len(self.waiting) == 1:
            self.connection.world.push(DELAY_US, None, self.on_arrival, RETRANSMIT_US, None)

    def on_arrival(self, pause_us, _):
        connection = self.connection
        if connection.is_forgotten:
            return
        if is_cut(connection.world, connection.process, connection.voter):
            connection.world.push(pause_us, None, self.on_arrival, 2 * pause_us, None)
            return
        arrived, self.waiting = self.waiting, deque()
        for data in arrived:
            self.acknowledged_bytes += len(data or b"")
            self.deliver(data)


class Connection(asyncio.Transport):
    """The transport and the socket of a client, and the ``Caller`` at its voter."""

    def __init__(self, process, voter):
        super().__init__()
        self.world, self.process, self.voter, self.loop = (
            process.world,
            process,
            voter,
            process.loop,
        )
        self.holder = holder_of(f"client-{process.address}", "admin")
        self.other_end = holder_of(f"voter-{voter.address}", "voter")
        self.there = Direction(self, self._at_voter)
        self.back = Direction(self, self._at_client)
        self.open = True
        """To the voter."""
        self.is_forgotten = False
        """True if a firewall drops all its packets."""
        self.is_swallowed = False
        """True if a proxy acknowledges the client's bytes, and passes nothing on either way."""
        self.protocol = None
        self.greeted = self.loop.create_future()
        self.ids = set()
        self.rounds = {}
        """For each renewal, the newest heartbeat round that had begun when it came."""

    # --- as the client sees it --------------------------------------------------------------

    async def dial(self, protocol):
        pause_s = 1
        while is_cut(self.world, self.process, self.voter):
            await asyncio.sleep(pause_s)
            pause_s *= 2
        await asyncio.sleep(DELAY_US / 1e6)
        if not (self.voter.up and self.process.up):
            raise ConnectionRefusedError
        self.process.connections.append(self)
        self.voter.enqueue(self)
        try:
            await self.greeted
        except asyncio.CancelledError:
            self.abort()
            raise
        if self not in self.process.connections:
            raise ConnectionResetError
        self.protocol = protocol
        protocol.connection_made(self)

    def get_extra_info(self, name, default=None):
        return self if name in ("ssl_object", "socket") else default

    def send_queue(self):
        return sum(len(each or b"") for each in self.there.waiting), self.there.acknowledged_bytes

    def is_closing(self):
        return self not in self.process.connections

    def write(self, data):
        self.there.send(data)

    def abort(self):
        if self in self.process.connections:
            self.process.connections.remove(self)
            self.hang_up()
            if self.protocol is not None:
                self.loop.call_soon(self.protocol.connection_lost, None)

    def hang_up(self):
        self.there.send(None)

    def _at_client(self, data):
        if self not in self.process.connections or self.is_swallowed:
            return
        if data is None:
            self.abort()
        if not self.greeted.done():
            self.greeted.set_result(None)
        elif data:
            self.loop.call_soon(self.protocol.data_received, data)
        self.process.turn()

    # --- as the voter sees it ---------------------------------------------------------------

    def _at_voter(self, data):
        if data is None:
            self.open = False
            self.voter.forget_caller(self)
        elif self.open and not self.is_swallowed:
            for part in FrameBuffer(self.world.cluster_id, Channel.CLIENT).feed(data):
                request = decode_request(part.body)
                if request.id in self.ids and type(request) is not AwaitEnd:
                    raise Violation(f"{self.process} has used an id twice on one connection")
                self.ids.add(request.id)
                self.voter.receive(self, request)

    def reply(self, message):
        began = self.rounds.pop(message.id, None)
        if began is not None and type(message) is Answer:
            role = self.voter.state.role
            if (role.ballot, role.beat_acked) <= began:
                raise Violation(f"{self.voter} answers a renewal before a later round")
        if self.open:
            self.back.send(frame(self.voter.identity, Channel.CLIENT, encode_body(message)))

    def reset(self):
        self.open = False
        self.back.send(None)
