"""The server loop of a catch-up port, for archives and relaying listeners.

:func:`serve_connection` identifies the client, reads the requests, counts why the connection ended,
and closes the connection. A :class:`CatchupService` supplies the limits and the answers.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from trex_paxos.core.access import Holder
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import FrameError
from trex_paxos.core.wire.messages import CatchupMessage
from trex_paxos.runtime.net.catchup_requests import read_request
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.runtime.net.progress import timeout_unless_sending
from trex_paxos.runtime.net.tls_streams import close_once


@dataclass(eq=False, slots=True)
class CatchupPeer:
    """One client's connection to a catch-up port."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    holder: Holder
    has_asked: bool = False
    """True if a complete request has arrived."""


class CatchupService(Protocol):
    """The parts in which catch-up servers differ."""

    async def admit(self, session: CatchupPeer) -> bool:
        """Register a new session and return True, or send a refusal and return False."""
        ...

    def request_timeout_s(self, session: CatchupPeer) -> float:
        """Seconds within which the session's next request must arrive."""
        ...

    async def answer(self, session: CatchupPeer, request: CatchupMessage) -> bool:
        """Answer a request. Returns False to end the session. May raise :class:`FrameError`."""
        ...

    def release(self, session: CatchupPeer) -> None:
        """Forget a session that has ended, admitted or not."""
        ...

    def count(self, name: str) -> None:
        """Count why a connection ended: "denied", "garbage.<reason>", "too_slow" or "broken"."""
        ...

    def io_failed(self, error: OSError) -> None:
        """Handle any other I/O error that ended a session."""
        ...


async def serve_connection(
    service: CatchupService,
    cluster_id: bytes,
    gate: Gate,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    *,
    graceful: bool,
) -> None:
    """Serve one accepted TLS connection to the end, then close the connection: with a TLS shutdown
    if ``graceful`` and all answers were sent, otherwise by an abort. ``gate`` has made the
    connection's context."""
    abort = writer.transport.abort
    try:
        holder = gate.identify(writer.get_extra_info("ssl_object"))
        gate.watch(holder, abort)
        # With these limits drain() waits until an answer is sent, so answers never pile up.
        # (High is 1 because asyncio's TLS pauses at that size, not above it.)
        writer.transport.set_write_buffer_limits(high=1, low=0)
        await _answer_requests(service, cluster_id, CatchupPeer(reader, writer, holder))
    except ConfigError:
        service.count("denied")
    except FrameError as error:
        service.count(f"garbage.{error.reason}")
    except TimeoutError:
        service.count("too_slow")
    except ConnectionError, asyncio.IncompleteReadError, ssl.SSLError:
        service.count("broken")
    except OSError as error:
        service.io_failed(error)
    finally:
        gate.forget(abort)
        if graceful and not writer.transport.get_write_buffer_size():
            close_once(writer.transport)
        else:
            writer.transport.abort()
        with suppress(OSError):
            await writer.wait_closed()


async def _answer_requests(
    service: CatchupService, cluster_id: bytes, session: CatchupPeer
) -> None:
    try:
        is_open = await service.admit(session)
        while is_open:
            # On a slow link, the last answer is still on its way.
            timeout_s = service.request_timeout_s(session)
            async with timeout_unless_sending(session.writer.transport, timeout_s):
                request = await read_request(session.reader, cluster_id)
            if request is None:
                return
            session.has_asked = True
            is_open = await service.answer(session, request)
    finally:
        service.release(session)
