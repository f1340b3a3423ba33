"""A server for fakes and relays that leaves no connection open, whenever it stops.

``asyncio.start_server`` leaks a connection that arrives as the server closes. The garbage collector
reports that some time later, which fails whichever test is running then.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

import anyio

from trex_paxos.runtime.net.acceptor import Acceptor


class StreamServer:
    """Runs ``await handle(reader, writer)`` for each connection, and then closes the connection.
    It listens at once: on ``sock``, or else on ``port`` of the loopback address."""

    def __init__(self, handle, port=0, *, sock=None, ssl=None, new_reader=asyncio.StreamReader):
        sock = sock or socket.create_server(("127.0.0.1", port))
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # connections inherit it
            self.port = sock.getsockname()[1]
        self._handle = handle
        self._writers = {}
        """Of the open connections, by the task that serves each."""
        self._is_stopping = False
        self._acceptor = Acceptor(
            sock, lambda: asyncio.StreamReaderProtocol(new_reader(), self._connected), ssl
        )

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.aclose()

    async def aclose(self):
        """As ``kill -9``: cut all connections, end their handlers, and close the port."""
        self._is_stopping = True
        for task, writer in self._writers.items():
            _cut(writer)
            task.cancel()
        with anyio.CancelScope(shield=True):
            await self._acceptor.aclose()
            if self._writers:
                await asyncio.wait(self._writers)
            await asyncio.sleep(0)  # an aborted transport closes its socket in the next pass

    def _connected(self, reader, writer):
        if self._is_stopping:
            _cut(writer)
            return
        task = asyncio.create_task(self._serve(reader, writer))
        self._writers[task] = writer
        task.add_done_callback(self._writers.pop)

    async def _serve(self, reader, writer):
        try:
            with suppress(OSError, asyncio.IncompleteReadError):  # the client has left
                await self._handle(reader, writer)
                if not writer.is_closing():
                    writer.close()
                await writer.wait_closed()
        finally:
            _cut(writer)


def _cut(writer):
    # Python 3.11 raises this if the transport has sent its buffer after `close`, and is gone.
    with suppress(AttributeError):
        writer.transport.abort()
