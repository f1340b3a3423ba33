"""A process of lean followers of one archive: ``lean VOTER COUNT``. ``orders`` lists the orders.

A lean follower costs its archive as much as a listener that reaches no relay, but it discards the
stream without decrypting it. All in an overflow get the same bytes, so the last one, the *scout*,
reads them for all. If it lacks slots, each follower of the overflow fetches them in its turn.

Lean followers take their places at the archive first, so the real listeners beside them show the
delay in the overflow. If you change the listener's turns, change them here too.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import socket
import ssl
import sys
import time
from collections import Counter
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path

import uvloop

from benchmarks.crowd.cluster import FOLDER
from benchmarks.fanout.orders import Row, offer_a_quick_curve, take_orders
from trex_paxos import read_cluster
from trex_paxos.core.stream.turns import turns_ms
from trex_paxos.core.wire import frames, messages
from trex_paxos.core.wire.crypto import StreamOpener
from trex_paxos.core.wire.frames import Channel, FrameBuffer, FrameError, Identity
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.fanout import FOLLOW_RENEW_S, SILENCE_S, open_feed
from trex_paxos.voters.archive.stream_relay import FOLLOWERS_MAX

DISCARD_S = 0.3
AGAIN_S = 1.0
ANSWER_S = 5.0
REORDERED_S = 0.05
"""A slot may come this long after a tip that announces it."""
READ_BYTES = 1 << 20
ANSWER_BYTES_MAX = 1 << 23
STREAMS, POLLS = "unicast", "catch-up only"


class Archive:
    """The archive of ``voter``, which ``count`` lean followers ask, and what it has streamed."""

    def __init__(self, voter: int, count: int) -> None:
        cluster, _ = read_cluster(FOLDER / "cluster.toml")
        place = cluster.voters[voter - 1]
        self.address = place.host, place.archive_port
        self.identity = Identity(cluster.cluster_id_bytes)
        self.count = count
        self.numbers = itertools.cycle(range(count))
        self.joining = asyncio.Lock()
        """Followers join one by one, so the first ones get the places before the overflow."""
        self.tip = 0
        self._carried: set[int] = set()
        self._checked = 0
        self._gap = asyncio.Event()

    def framed(self, message: messages.CatchupMessage) -> bytes:
        """The bytes of a message to the archive."""
        return frames.frame(self.identity, Channel.CATCHUP, frames.encode_body(message))

    def answers(self) -> FrameBuffer:
        """A buffer for the answers on one connection."""
        return FrameBuffer(self.identity.cluster_id, Channel.CATCHUP, ANSWER_BYTES_MAX)

    async def wait_turn(self) -> None:
        """Wait as long as a listener does before it connects, if it knows of the crowd."""
        await asyncio.sleep(random.uniform(0, turns_ms(self.count, 1) / 1000))

    async def wait_gap(self) -> None:
        """Wait until the stream has left out a slot."""
        await self._gap.wait()

    def reach(self, slot: int) -> int:
        """How far the stream has taken a follower that had all up to ``slot``."""
        while slot + 1 in self._carried:
            slot += 1
        return slot

    def see(self, message: object) -> None:
        """Take a message that the scout has received."""
        match message:
            case messages.StreamRun(first=first, values=values):
                self._carried.update(range(first, first + len(values)))
            case messages.StreamPart(slot=slot, index=index, count=count) if index == count - 1:
                self._carried.add(slot)
            case messages.StreamTip(tip_slot=slot) if slot > self.tip:
                if not self.tip:
                    self._carried.update(range(slot + 1))  # the followers begin up to date
                self.tip = slot
                asyncio.get_running_loop().call_later(REORDERED_S, self._check, slot)

    def _check(self, tip: int) -> None:
        if self.reach(self._checked) < tip:
            self._gap.set()
            self._gap.clear()  # those that wait are woken all the same
        self._checked = tip

    def forget(self) -> None:
        """Begin afresh, for new followers."""
        self.tip = 0


class Lean:
    """One follower. Only a catch-up gives it an arrival."""

    def __init__(self, archive: Archive, name: str, folder: Path) -> None:
        self._archive = archive
        self._number = next(archive.numbers)
        self._follow = messages.Follow(name, random.getrandbits(60), is_last_resort=True)
        self._context = ssl.create_default_context(cafile=folder / "ca.pem")
        self._context.load_cert_chain(folder / "node.pem")
        self._context.check_hostname = False  # a voter's certificate names its role, and no host
        self._way = ""
        self._applied = 0
        self._arrivals: list[tuple[int, float]] = []
        self._counts = Counter[str]()

    async def run(self) -> None:
        """Follow until cancelled."""
        is_scout = self._number == self._archive.count - 1
        if self._number == 0:
            self._archive.forget()
        async with asyncio.TaskGroup() as tasks:
            if self._number >= FOLLOWERS_MAX:
                tasks.create_task(self._catch_up())
            while True:
                with suppress(OSError):
                    await (self._scout() if is_scout else self._discard())
                self._way = POLLS
                await asyncio.sleep(AGAIN_S)
                await self._archive.wait_turn()

    def _subscribe(self) -> ssl.SSLSocket:
        plain = socket.create_connection(self._archive.address, ANSWER_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock = self._context.wrap_socket(plain)
        sock.sendall(self._archive.framed(self._follow))
        first = next(iter(self._archive.answers().feed(sock.recv(READ_BYTES))), None)
        if not first or not isinstance(frames.decode_catchup(first.body), messages.FollowAccepted):
            sock.close()
            raise ConnectionRefusedError
        sock.setblocking(False)
        return sock

    async def _discard(self) -> None:
        async with self._archive.joining:
            sock = await asyncio.to_thread(self._subscribe)
        self._way, heard_s = STREAMS, time.monotonic()
        renewal = self._archive.framed(messages.Carried((), is_quiet=True))
        with sock:
            while True:
                sock.send(renewal)
                for _ in range(round(FOLLOW_RENEW_S / DISCARD_S)):
                    await asyncio.sleep(DISCARD_S)
                    try:
                        if not os.read(sock.fileno(), READ_BYTES):
                            return
                        heard_s = time.monotonic()
                    except BlockingIOError:
                        if time.monotonic() > heard_s + SILENCE_S:
                            return

    async def _scout(self) -> None:
        archive, cluster_id = self._archive, self._archive.identity.cluster_id
        own = Credentials(FOLDER / "credentials/listener", cluster_id)  # it has the stream key
        async with archive.joining:
            feed = await open_feed(
                *archive.address, own, lambda _: "", archive.identity, self._follow
            )
        async with aclosing(feed):
            feed.set_quiet(True)
            opener = StreamOpener(cluster_id, own.keys.stream)
            while True:
                for datagram in await feed.receive():
                    with suppress(FrameError):
                        archive.see(frames.decode_stream(opener.open(datagram).body))
                self._way = STREAMS if archive.tip else ""
                if own.refresh():
                    opener = StreamOpener(cluster_id, own.keys.stream)

    def _is_behind(self) -> bool:
        self._applied = self._archive.reach(self._applied)
        return self._applied < self._archive.tip

    async def _catch_up(self) -> None:
        while True:
            await self._archive.wait_gap()
            while self._is_behind():
                await self._archive.wait_turn()
                self._counts["catch_ups"] += 1
                try:
                    await self._fetch()
                except OSError:
                    self._counts["failed_catch_ups"] += 1
                    await asyncio.sleep(AGAIN_S)

    async def _fetch(self) -> None:
        """Ask on one connection until the follower has the archive's newest slot."""
        archive = self._archive
        opening = asyncio.open_connection(*archive.address, ssl=self._context, limit=READ_BYTES)
        reader, writer = await asyncio.wait_for(opening, ANSWER_S)
        try:
            while self._is_behind():
                request = messages.CatchupRequest(self._follow.follower, self._applied + 1)
                writer.write(archive.framed(request))
                answer = await asyncio.wait_for(self._answer(reader), ANSWER_S)
                if not isinstance(answer, messages.CatchupEntries):
                    raise ConnectionRefusedError
                self._applied += len(answer.values)
                self._arrivals.append((self._applied, time.monotonic()))
                if self._applied >= answer.tip.slot:
                    return
        finally:
            writer.transport.abort()

    async def _answer(self, reader: asyncio.StreamReader) -> object:
        answers = self._archive.answers()
        while data := await reader.read(READ_BYTES):
            for whole in answers.feed(data):
                return frames.decode_catchup(whole.body)
        raise ConnectionResetError

    def row(self) -> Row:
        """Its state, with all arrivals."""
        if self._number >= FOLLOWERS_MAX and self._way == STREAMS and self._archive.tip:
            applied = self._applied = self._archive.reach(self._applied)
        else:
            applied = sys.maxsize  # nothing shows what it has, so no scene waits for it
        return Row(self._follow.follower, self._way, applied, self._arrivals, self._counts)


async def main(voter: int, count: int) -> None:
    """Take orders until the process is killed."""
    await take_orders(partial(Lean, Archive(voter, count)))


if __name__ == "__main__":
    offer_a_quick_curve()
    uvloop.run(main(*map(int, sys.argv[1:])))
