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
        owner = self.owner(key)
        stamp = self._listener.cache_stamp(key, owner.id)
        stored = await self._ask(owner, b"mg %b v\r\n" % key.encode())
        if stored is None or stamp is None:
            return None
        # An older value may have been overwritten while another server had the key. The stamp
        # cannot be part of the key, because listeners' stamps differ.
        slot, _, value = stored.partition(b" ")
        return value if int(slot) >= stamp else None

    async def set(self, key: str, value: bytes) -> None:
        """Store a value. Raises OSError if the server of ``key`` does not answer."""
        stored = b"%d %b" % (self._listener.applied, value)
        await self._ask(
            self.owner(key), b"ms %b %d\r\n%b\r\n" % (key.encode(), len(stored), stored)
        )

    async def _ask(self, owner: Pick, request: bytes) -> bytes | None:
        address = owner.address or ""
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
