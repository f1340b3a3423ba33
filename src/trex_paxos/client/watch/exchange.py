"""An HTTP/1 client for one connection to a listener's port. Every wait for the server has a
timeout.
"""

from __future__ import annotations

import asyncio
from typing import Final

import h11
import msgspec

from trex_paxos.client.watch.addresses import PortAddress, Streams
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import Unauthorized

READ_BYTES: Final = 256 << 10
TEXT_BYTES_MAX: Final = 2 << 30
"""The longest line or answer, in bytes: the largest state, with an escape for each character."""
SHORT_BYTES_MAX: Final = 64 << 10
"""The longest error or greeting, in bytes."""
NO_LISTENER: Final = "it does not respond like a listener's HTTP or etcd port. Check the address"
_COMPACTED: Final = "mvcc: required revision has been compacted"


class NotNowError(Exception):
    """The port cannot serve now, but may later."""


class LongAnswerError(ConfigError):
    """An answer is longer than the reader allows."""


class PortFailure(msgspec.Struct):
    """The body of an error. The HTTP port has a word in ``error``, the etcd port a text."""

    error: str = ""
    message: str = ""


def failure_in(body: bytes) -> PortFailure:
    """The error in ``body``; an empty error if the body is not a listener's error."""
    try:
        return msgspec.json.decode(body, type=PortFailure)
    except ValueError, RecursionError:
        return PortFailure()


def error_of(status: int, failure: PortFailure, address: PortAddress) -> Exception:
    """The exception for an HTTP status: :class:`NotNowError` if a later try may work, Unauthorized
    if the certificate is refused, or :class:`ConfigError` if this address is of no use."""
    why = failure.message[:500]
    if status in (408, 429) or status >= 500 or why.endswith(_COMPACTED):
        return NotNowError(why or f"HTTP status {status}")
    if failure.error == "forbidden" and address.is_tls:  # else no certificate was presented
        advice = "`trex cert issue` makes a new certificate"
        return Unauthorized(f"{address.text} refuses your certificate: {why}. {advice}")
    if why.endswith("permission denied"):
        return Unauthorized(
            f"{address.text} refuses your certificate: it was revoked, has expired, or may not "
            "read this prefix. `trex cert issue` makes a new certificate"
        )
    if failure.error == "unauthorized":
        return ConfigError(
            "it requires a token, but a watch can authenticate only with a TLS certificate. Use a "
            "port that serves TLS, or one without --http-token"
        )
    return ConfigError(why or f"{NO_LISTENER} (HTTP status {status})")


class PortExchange:
    """Requests to ``address`` on ``streams``, one after another. The methods raise ``OSError``,
    ``TimeoutError`` after ``silence_s`` seconds without a byte, and what :func:`error_of` gives."""

    def __init__(self, address: PortAddress, streams: Streams, silence_s: float) -> None:
        self.address: Final = address
        self.silence_s = silence_s
        self.headers: dict[str, str] = {}
        """Further headers of each request."""
        self.answer_headers: dict[bytes, bytes] = {}
        """The headers of the last answer, with names in lower case."""
        self._reader, self._writer = streams
        self._http = h11.Connection(h11.CLIENT)
        self._unread = bytearray()

    def close(self) -> None:
        """Close the connection at once."""
        self._writer.transport.abort()

    def interrupt(self, error: Exception) -> None:
        """Make the current or next read raise ``error``."""
        self._reader.set_exception(error)

    async def ask(self, path: str, body: object = None) -> int:
        """GET ``path``, or POST ``body`` as JSON. Returns the HTTP status, and leaves the answer's
        body unread. Raises ``TimeoutError`` if no status comes within ``silence_s``."""
        if self._http.their_state is h11.MUST_CLOSE:
            raise ConfigError(
                "it closes the connection after each response. Configure the proxy to keep "
                "connections open"
            )
        if self._http.our_state is h11.DONE:
            self._http.start_next_cycle()
        data = b"" if body is None else msgspec.json.encode(body)
        headers = [("host", self.address.authority), ("content-length", str(len(data)))]
        headers += self.headers.items()
        target = (self.address.path if self.address.port else "") + path
        request = h11.Request(method="POST" if data else "GET", target=target, headers=headers)
        parts = (request, h11.Data(data), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(part) or b"" for part in parts))
        async with asyncio.timeout(self.silence_s):
            while not isinstance(event := await self._event(), h11.Response):
                pass
        self.answer_headers = dict(event.headers)
        return event.status_code

    async def begin(self, path: str, body: object = None) -> None:
        """GET ``path``, or POST ``body`` as JSON, and leave the answer's body unread. For any
        status but 200, raises NotNowError, Unauthorized or :class:`ConfigError`."""
        if (status := await self.ask(path, body)) != 200:
            raise error_of(status, failure_in(await self.short_body()), self.address)

    async def short_body(self) -> bytes:
        """Read the whole body of an answer that is expected to be short. Raises LongAnswerError
        above SHORT_BYTES_MAX, and ``TimeoutError`` after ``silence_s``."""
        async with asyncio.timeout(self.silence_s):
            return await self.body(SHORT_BYTES_MAX)

    async def body(self, bytes_max: int = TEXT_BYTES_MAX) -> bytes:
        """Read the whole body of the answer. Raises LongAnswerError above ``bytes_max``."""
        while await self._more(bytes_max):
            pass
        body, self._unread = self._unread, bytearray()
        return bytes(body)

    async def line(self) -> bytes:
        """The next whole line of an endless answer, without the newline. Raises ``ConnectionError``
        if the answer ends."""
        searched = 0
        while (end := self._unread.find(b"\n", searched)) < 0:
            searched = len(self._unread)
            if not await self._more(TEXT_BYTES_MAX):
                raise ConnectionError("it ended the watch")
        line = bytes(self._unread[:end])
        del self._unread[: end + 1]
        return line

    async def _more(self, bytes_max: int) -> bool:
        """Read a further piece of the answer. Returns False at the end of the answer. Raises
        LongAnswerError if more than ``bytes_max`` bytes are unread, and ``TimeoutError`` after
        ``silence_s``."""
        async with asyncio.timeout(self.silence_s):
            event = await self._event()
        if not isinstance(event, h11.Data):
            return False
        self._unread += event.data
        if len(self._unread) > bytes_max:
            raise LongAnswerError(NO_LISTENER)
        return True

    async def _event(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                if not (data := await self._reader.read(READ_BYTES)):
                    raise ConnectionError("it closed the connection")
                self._http.receive_data(data)
        except h11.RemoteProtocolError as error:
            raise ConfigError(NO_LISTENER) from error
        return event
