"""The TCP server of an archive: access control and connection limits."""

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
"""Maximum number of catch-up connections. A further one evicts a connection that sends no requests,
or one of the certificate with the most connections. Failing that, it is referred to another
archive."""
CURSORS_MAX: Final = 16
"""Maximum number of connections that keep their journal cursor; the others must seek again."""
STRANGER_S: Final = 10.0
"""Seconds within which a new connection must send its first request."""
IDLE_S: Final = 60.0
"""Seconds within which the next request must arrive."""
REST_S: Final = 0.5
"""Idle seconds after which a connection may be evicted for a new one."""
WRITE_S: Final = 30.0
"""Seconds within which a follower must read an answer."""
CLOSE_S: Final = 1.0
"""Seconds that connections get to finish when the archive stops."""
FOLLOWERS: Final = ("voter", "listener", "admin")
"""The roles that may use catch-up."""


# --- the server -----------------------------------------------------------------------------


class ArchiveServer:
    """Accepts catch-up connections, enforces their limits, and counts failures. ``pair`` is the
    file descriptor of the archive's end of the channel to the voter, or -1."""

    def __init__(
        self, archive: Archive, cluster_id: bytes, credentials: Credentials, pair: int = -1
    ) -> None:
        self.archive = archive
        self.counters: Counter[str] = Counter()
        self.relay: Final = StreamRelay(
            voter_of(credentials.grant), cluster_id, credentials, pair, self.count
        )
        self._credentials = credentials
        self._cluster_id = cluster_id
        self._open: dict[asyncio.StreamWriter, bool] = {}
        """Catch-up connections, oldest first, and whether each has sent a request."""
        self._cursors: dict[asyncio.StreamWriter, Cursor] = {}
        """Cursors of the connections with the most recent requests."""
        self._resting: dict[asyncio.StreamWriter, float] = {}
        """Idle connections and the time of their last answer, longest idle first."""
        self._tasks: set[asyncio.Task[None] | None] = set()
        self._holders: dict[asyncio.StreamWriter, Holder] = {}
        self._revoked: frozenset[str] = frozenset()
        self._acceptor: TlsAcceptor | None = None
        self._bandwidth = Bandwidth()
        self._closing = asyncio.Event()
        self._logged_at = 0.0

    async def listen(self, host: str, port: int) -> None:
        """Start accepting. Waits briefly for a port in use, because the just started archive of a
        killed voter may still bind it before it exits. Raises :class:`StartError` if it stays in
        use."""
        sock = await port_in_time(host, port, "archive_port")
        self._acceptor = TlsAcceptor(
            "tcp", sock, self._credentials.server, self._protocol, self.count
        )

    def _protocol(self) -> asyncio.StreamReaderProtocol:
        reader = request_reader()
        return asyncio.StreamReaderProtocol(reader, self._serve)

    async def aclose(self) -> None:
        """Close all connections and stop listening."""
        if self._acceptor is not None:
            await self._acceptor.aclose()
        for writer in list(self._holders):  # followers too
            writer.transport.abort()
        self._closing.set()
        tasks = [task for task in self._tasks if task is not None]
        if tasks:
            await asyncio.wait(tasks, timeout=CLOSE_S)
        self.archive.downloads.close()

    async def revoked(self) -> frozenset[str]:
        """The serials of revoked certificates, as last sent by the voter."""
        return self._revoked

    def take(self, settings: ArchiveSettings) -> None:
        """Apply the voter's settings: close connections of revoked certificates, and update the
        addresses of other archives."""
        serials = frozenset(settings.revoked)
        self._revoked = serials
        self.relay.use(settings.archives)
        self.relay.revoke(serials)
        for writer, holder in list(self._holders.items()):
            if holder.serial in serials:
                self.count("revoked")
                writer.transport.abort()

    def count(self, name: str) -> None:
        """Count a dropped connection or datagram, and log the counters at most once in LOG_S
        seconds."""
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
                await self._send(writer, AskOther(0, why, self.relay.relays()))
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
            victim, reason = self._choose_victim(serial)
            if victim is None:
                return False
            self.count(reason)
            del self._open[victim]
            self._resting.pop(victim, None)
            victim.transport.abort()
        self._open[writer] = False
        return True

    def _choose_victim(self, serial: str) -> tuple[asyncio.StreamWriter | None, str]:
        """Choose the connection to evict for a new one of certificate ``serial``, and the counter
        name. In this order: the oldest without a request, the one idle for longest, the oldest of
        the certificate with the most connections if that is more than ``serial`` will have.
        Listeners share a certificate, so a voter that is behind can connect however many listeners
        there are."""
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
                await self.relay.fanout.serve(reader, writer, message)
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
