"""The TCP server of an archive: who may connect, and how many at once."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import Counter
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.access import Holder, voter_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import Channel, FrameError, encode_body, frame
from trex_paxos.core.wire.messages import (
    AskOther,
    CatchupMessage,
    CatchupRequest,
    Follow,
)
from trex_paxos.runtime.credentials import Credentials, other_end
from trex_paxos.runtime.net.catchup_requests import read_request, request_reader
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.voters.archive.answers import LOG_S, Archive
from trex_paxos.voters.archive.rate_limit import CHUNK_BYTES_MAX, Bandwidth, Pace
from trex_paxos.voters.archive.stream_relay import StreamRelay
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.archive_channel import ArchiveSettings
from trex_paxos.voters.net.frame_server import TlsAcceptor, port_in_time
from trex_paxos.voters.storage.reader import Cursor

CONNECTIONS_MAX: Final = 128
"""Most connections for catch-up at a time. One more takes the place of one that asks nothing, or of
one of the certificate with the most connections; or else it is sent to another archive."""
CURSORS_MAX: Final = 16
"""Most connections whose place in the journal is kept open; the others seek theirs again."""
STRANGER_S: Final = 10.0
"""Seconds within which a new connection must have sent its first request."""
IDLE_S: Final = 60.0
"""Seconds within which the next request must have come."""
REST_S: Final = 0.5
"""A connection that has asked nothing for so many seconds makes room for one more."""
WRITE_S: Final = 30.0
"""Seconds within which a follower must have taken an answer."""
CLOSE_S: Final = 1.0
"""Seconds that connections are given to end when the archive does."""
FOLLOWERS: Final = ("voter", "listener", "admin")
"""Whose certificates may ask for what was fixed."""


# --- the server -----------------------------------------------------------------------------


class ArchiveServer:
    """The TCP side: connections, their limits, and what is counted. ``pair`` is the archive's end
    of its pair with the voter (-1: there is none)."""

    def __init__(
        self, archive: Archive, cluster_id: bytes, credentials: Credentials, pair: int = -1
    ) -> None:
        self.archive = archive
        self.counters: Counter[str] = Counter()
        self.carrier: Final = StreamRelay(
            voter_of(credentials.grant), cluster_id, credentials, pair, self.count
        )
        self._credentials = credentials
        self._cluster_id = cluster_id
        self._open: dict[asyncio.StreamWriter, bool] = {}
        """Connections, oldest first, and whether each has asked something."""
        self._cursors: dict[asyncio.StreamWriter, Cursor] = {}
        """Of the connections that asked last."""
        self._resting: dict[asyncio.StreamWriter, float] = {}
        """Connections that have their answer, the longest first, and since when."""
        self._tasks: set[asyncio.Task[None] | None] = set()
        self._holders: dict[asyncio.StreamWriter, Holder] = {}
        self._revoked: frozenset[str] = frozenset()
        self._greeter: TlsAcceptor | None = None
        self._bandwidth = Bandwidth()
        self._closing = asyncio.Event()
        self._logged_at = 0.0

    async def listen(self, host: str, port: int) -> None:
        """Begin to accept. Raises :class:`StartError` when the port stays taken: the archive of a
        voter that was killed, which had only begun, may bind it once more before it ends."""
        sock = await port_in_time(host, port, "archive_port")
        self._greeter = TlsAcceptor(
            "tcp", sock, self._credentials.server, self._protocol, self.count
        )

    def _protocol(self) -> asyncio.StreamReaderProtocol:
        reader = request_reader()
        return asyncio.StreamReaderProtocol(reader, self._serve)

    async def aclose(self) -> None:
        """Close all connections and stop listening."""
        if self._greeter is not None:
            await self._greeter.aclose()
        for writer in list(self._holders):  # followers too
            writer.transport.abort()
        self._closing.set()
        tasks = [task for task in self._tasks if task is not None]
        if tasks:
            await asyncio.wait(tasks, timeout=CLOSE_S)
        self.archive.downloads.close()

    async def revoked(self) -> frozenset[str]:
        """The serials of certificates that are no longer good, as the voter last told."""
        return self._revoked

    def take(self, told: ArchiveSettings) -> None:
        """The voter tells who is revoked, whose connections are closed, and where others are."""
        serials = frozenset(told.revoked)
        self._revoked = serials
        self.carrier.use(told.archives)
        self.carrier.revoke(serials)
        for writer, holder in list(self._holders.items()):
            if holder.serial in serials:
                self.count("revoked")
                writer.transport.abort()

    def count(self, name: str) -> None:
        """Count a drop, and log the counts now and then."""
        self.counters[name] += 1
        now = asyncio.get_running_loop().time()
        if now - self._logged_at >= LOG_S:
            self._logged_at = now
            log(logging.WARNING, "archive.connection.dropped", **self.counters)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        self._tasks.add(task)
        try:
            keep_alive(writer.transport)
            holder = other_end(writer.get_extra_info("ssl_object"), self._cluster_id)
            role = holder.grant.role
            if role not in FOLLOWERS or holder.serial in self._revoked:
                self.count("denied")
                await self._send(writer, AskOther(0, f"role {role} may not use catch-up"))
                return
            self._holders[writer] = holder
            # No answer waits in memory behind another: drain() returns when all was taken.
            # (High is 1: TLS of asyncio pauses at that size already, not above it.)
            writer.transport.set_write_buffer_limits(high=1, low=0)
            if not self._admit(writer, holder.serial):
                self.count("too_many")
                why = "too many followers use this archive"
                await self._send(writer, AskOther(0, why, self.carrier.relays()))
                return
            await self._converse(reader, writer, role)
        except ConfigError:
            self.count("denied")
        except FrameError as error:
            self.count(f"garbage.{error.reason}")
        except TimeoutError:
            self.count("too_slow")
        except (ConnectionError, asyncio.IncompleteReadError, ssl.SSLError):
            self.count("broken")
        except OSError as error:
            self.count("disk")
            self.archive.log_error("archive.disk.failed", str(error))
        finally:
            self._open.pop(writer, None)
            self._holders.pop(writer, None)
            self._cursors.pop(writer, None)
            self._resting.pop(writer, None)
            if writer.transport.get_write_buffer_size():
                writer.transport.abort()
            else:
                writer.close()
            with suppress(OSError):
                await writer.wait_closed()
            self._tasks.discard(task)

    def _admit(self, writer: asyncio.StreamWriter, serial: str) -> bool:
        if len(self._open) >= CONNECTIONS_MAX:
            victim, reason = self._least_missed(serial)
            if victim is None:
                return False
            self.count(reason)
            del self._open[victim]
            self._resting.pop(victim, None)
            victim.transport.abort()
        self._open[writer] = False
        return True

    def _least_missed(self, serial: str) -> tuple[asyncio.StreamWriter | None, str]:
        """Which connection is closed for a new one of certificate ``serial``, and why: the oldest
        without a request, the one that has rested for longest, or the oldest of the certificate
        that has the most, if that is more than ``serial`` will have. Listeners share a certificate;
        so a voter that is behind can connect, however many listeners there are."""
        for held, asked in self._open.items():
            if not asked:
                return held, "stranger"
        rests, since_s = next(iter(self._resting.items()), (None, 0.0))
        if rests is not None and asyncio.get_running_loop().time() - since_s >= REST_S:
            return rests, "resting"
        serials = {held: self._holders[held].serial for held in self._open}
        counts = Counter(serials.values())
        most = max(counts, key=counts.__getitem__)
        if counts[most] <= counts[serial] + 1:
            return None, ""
        return next(held for held in self._open if serials[held] == most), "most_of_one_holder"

    async def _converse(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, role: str
    ) -> None:
        deadline_s = STRANGER_S
        pace = None if role == "voter" else Pace(self._bandwidth)
        while True:
            async with asyncio.timeout(deadline_s):
                message = await read_request(reader, self._cluster_id)
            self._resting.pop(writer, None)
            if message is None:
                return
            if writer in self._open:
                self._open[writer] = True
            if isinstance(message, Follow) and (role == "voter" or not message.own):
                self._open.pop(writer, None)  # followers have places of their own
                await self.carrier.fanout.serve(reader, writer, message)
                return
            deadline_s = IDLE_S
            if pace and isinstance(message, CatchupRequest):
                message = replace(message, bytes_max=min(message.bytes_max, CHUNK_BYTES_MAX))
            answer, cursor = await self.archive.answer(message, self._cursors.pop(writer, None))
            if cursor is not None:
                self._cursors[writer] = cursor
                if len(self._cursors) > CURSORS_MAX:
                    del self._cursors[next(iter(self._cursors))]
            await self._send(writer, answer, pace)
            self._resting[writer] = asyncio.get_running_loop().time()
            del answer, message

    async def _send(
        self, writer: asyncio.StreamWriter, answer: CatchupMessage, pace: Pace | None = None
    ) -> None:
        data = frame(self.archive.identity, Channel.CATCHUP, encode_body(answer))
        if pace and (wait_s := pace.wait_s(answer, len(data), asyncio.get_running_loop().time())):
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._closing.wait()
            if writer.is_closing():
                raise ConnectionResetError
        writer.write(data)
        del data
        async with asyncio.timeout(WRITE_S):
            await writer.drain()
