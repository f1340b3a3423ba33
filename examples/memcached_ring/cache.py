"""A client of many memcached servers, which picks the server of each key."""

import anyio
from anyio.streams.buffered import BufferedByteReceiveStream

from trex_paxos.listeners import Listener, Pick

TIMEOUT_S = 1
CLOSED = (anyio.BrokenResourceError, anyio.EndOfStream, anyio.IncompleteRead)


class Cache:
    """The listener has the ring in memory, so it costs no request to find a key's server."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._idle: dict[str, BufferedByteReceiveStream] = {}

    def owner(self, key: str) -> Pick:
        """The server that has ``key``. Raises LookupError if there are no servers."""
        picked = self._listener.pick(key)
        if picked is None:
            raise LookupError("no memcached server is up. `trex members` says why")
        return picked

    async def get(self, key: str) -> bytes | None:
        """The value of ``key``, or None. Raises OSError if its server does not answer."""
        return await self._ask(key, b"mg %b v\r\n" % self._stored_as(key))

    async def set(self, key: str, value: bytes) -> None:
        """Store a value. Raises OSError if the server of ``key`` does not answer."""
        await self._ask(key, b"ms %b %d\r\n%b\r\n" % (self._stored_as(key), len(value), value))

    def _stored_as(self, key: str) -> bytes:
        """A server that stands in must not give what it has kept from the owner's last absence."""
        if not self.owner(key).stands_in:
            return key.encode()
        absent = self._listener.state.members[self._listener.ring.replicas(key)[0]]
        return f"{key}@{absent.updated_slot}".encode()

    async def _ask(self, key: str, request: bytes) -> bytes | None:
        address = self.owner(key).address or ""
        server = self._idle.pop(address, None)
        try:
            with anyio.fail_after(TIMEOUT_S):
                server = server or await _connect(address)
                await server.receive_stream.send(request)  # the socket, without the buffer
                kind, *rest = (await server.receive_until(b"\r\n", 1000)).split()
                value = await server.receive_exactly(int(rest[0]) + 2) if kind == b"VA" else None
        except BaseException as error:
            if server is not None:
                await anyio.aclose_forcefully(server)
            if isinstance(error, CLOSED):
                raise ConnectionError(f"{address} has closed the connection") from error
            raise
        self._idle[address] = server
        return value and value[:-2]


async def _connect(address: str) -> BufferedByteReceiveStream:
    host, port = address.split(":")
    return BufferedByteReceiveStream(await anyio.connect_tcp(host, int(port)))
