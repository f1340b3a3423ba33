"""One TLS connection of a ``TcpNetwork``, and its wire format.

Inside TLS, each *frame* is a 4-byte big-endian length followed by that many bytes. The first frame
in each direction is a greeting: "TxNet", the format (1), the sender's id, the intended receiver's
id, and the sender's version of TRex, which 0.13.0 omits. Each id takes 2 bytes, and a receiver of 0
means whichever voter opened the connection. All later frames are messages.

TLS runs on memory buffers here, because the event loops' own TLS takes several times as long for a
small message.
"""

from __future__ import annotations

import asyncio
import ssl
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from trex_paxos.core.engine.messages import MESSAGE_BYTES_MAX
from trex_paxos.core.wire.frames import incarnation_of
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.version import VERSION

GREETING_S: Final = 5.0
"""A connection is closed if its TLS handshake and its greeting take longer than this."""
DEAD_PEER_S: Final = 10.0
"""A connection is closed if the other machine acknowledges nothing for this long."""
BUFFERED_BYTES_MAX: Final = 2 << 20
"""Above this number of unsent bytes, further messages wait."""
_GREETING: Final = struct.Struct(">6sHH")
_MAGIC: Final = b"TxNet\x01"
_RECORD_BYTES: Final = 16 << 10


class Frames:
    """Cuts a stream of bytes into frames."""

    def __init__(self) -> None:
        self._held = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """The frames that ``data`` completes. Raises ``ConnectionError`` if one is too long."""
        held = self._held
        if not held and len(data) == 4 + int.from_bytes(data[:4]):  # most reads
            return [data[4:]]
        held += data
        frames = []
        while len(held) >= 4:
            end = 4 + int.from_bytes(held[:4])
            if end > 4 + MESSAGE_BYTES_MAX:
                raise ConnectionError("it has sent a message that is too long")
            if len(held) < end:
                break
            frames.append(bytes(held[4:end]))
            del held[:end]
        return frames


class Connection(asyncio.Protocol):
    """A connection of the voter ``me``: to ``peer``, or from any voter if ``peer`` is 0.

    The other end must show one of the ``trusted`` certificates (DER).
    ``on_change`` is called when the connection is made, when it is ready or writable again, when
    its first message has named the sender's storage, and when it has ended.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        trusted: frozenset[bytes],
        me: int,
        peer: int,
        on_change: Callable[[Connection], None],
        on_message: Callable[[Connection, bytes], None],
    ) -> None:
        self.peer = peer
        self.incarnation: int | None = None
        """The incarnation of the storage at the other end. None before the first message."""
        self.is_dialled: Final = peer != 0
        self.is_ready = self.is_writable = False
        self.close_reason = ""
        self.settled: Final = asyncio.Event()
        """Set once the connection is ready, or has ended."""
        self._trusted = trusted
        self._me = me
        self._on_change = on_change
        self._on_message = on_message
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=not peer)
        self._is_encrypted = False
        self._frames = Frames()

    def send(self, data: bytes) -> None:
        """Send one frame. It is lost if the connection has just ended."""
        if self._transport.is_closing():  # a write would raise with uvloop, and else be logged
            self.connection_lost(None)
            return
        self._tls.write(len(data).to_bytes(4) + data)
        self._transport.write(self._outgoing.read())

    def close(self, reason: str) -> None:
        """End the connection at once."""
        if not self.close_reason:
            self.close_reason, self.is_ready, self.is_writable = reason, False, False
            self._timer.cancel()
            self._transport.abort()
            self.settled.set()
            self._on_change(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(BUFFERED_BYTES_MAX)
        keep_alive(transport, DEAD_PEER_S)
        keep_socket_from_children(transport.get_extra_info("socket"))
        reason = (
            f"it has not answered within {GREETING_S:g} s. Check the address, and the voter's load"
        )
        self._timer = asyncio.get_running_loop().call_later(GREETING_S, self.close, reason)
        self._on_change(self)
        self.data_received(b"")

    def connection_lost(self, exc: Exception | None) -> None:
        """Note that the connection has ended."""
        reason = str(exc or "it has closed the connection")
        self.close(reason if self.is_ready else f"{reason}. Check the address and the keys")

    def eof_received(self) -> None:
        """Note the end now, since a transport that is closing takes no more data."""
        self.connection_lost(None)

    def pause_writing(self) -> None:
        """Stop sending, because the buffer is full."""
        self.is_writable = False

    def resume_writing(self) -> None:
        """Resume sending."""
        if self.is_ready:
            self.is_writable = True
            self._on_change(self)

    def data_received(self, data: bytes) -> None:
        """Decrypt, and pass on the messages."""
        incoming = self._incoming
        incoming.write(data)
        try:
            if not (self._is_encrypted or self.close_reason):
                self._shake_hands()
            while incoming.pending and not self.close_reason:
                plain = self._tls.read(_RECORD_BYTES)
                if not plain:
                    self.connection_lost(None)
                for frame in self._frames.feed(plain):
                    if self.is_ready:
                        self._on_frame(frame)
                    elif not self.close_reason:
                        self._on_greeting(frame)
        except ssl.SSLWantReadError:
            pass
        except OSError as error:
            self.close(_cause(error))

    def _on_frame(self, frame: bytes) -> None:
        if self.incarnation is None:
            self.incarnation = incarnation_of(frame)
            self._on_change(self)
        self._on_message(self, frame)

    def _shake_hands(self) -> None:
        try:
            self._tls.do_handshake()
        finally:  # after a failure, this sends the TLS alert with the reason
            self._transport.write(self._outgoing.read())
        if self._tls.getpeercert(binary_form=True) not in self._trusted:
            raise ssl.SSLCertVerificationError
        self._is_encrypted = True
        self.send(_GREETING.pack(_MAGIC, self._me, self.peer) + VERSION.encode())

    def _on_greeting(self, frame: bytes) -> None:
        magic = sender = receiver = None
        with suppress(struct.error):
            magic, sender, receiver = _GREETING.unpack_from(frame)
        if magic != _MAGIC or not sender:
            raise ConnectionError("it uses an unknown protocol version. Upgrade this voter")
        if self.peer not in (0, sender) or receiver not in (0, self._me) or sender == self._me:
            raise ConnectionError(
                f"voter {sender} is at this address, but the connection was meant for a different "
                "voter. Check that each voter's TcpNetwork has the right address for every voter id"
            )
        self.peer, self.is_ready, self.is_writable = sender, True, True
        self._timer.cancel()
        self.settled.set()
        self._on_change(self)


def _cause(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return "it has a different key, or is not a voter. Give all voters the same key"
    if not isinstance(error, ssl.SSLError):
        return str(error)
    if "UNKNOWN_CA" in str(error.reason):
        return (
            "it does not know this voter's first key. Add a new key to all voters before moving it "
            "to the front of the list"
        )
    return f"it does not speak the voters' TLS ({error.reason}). Check the address"
