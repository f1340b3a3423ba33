"""Framing: the frame format shared by UDP, TCP and the journal.

Decoding is total: for any bytes, a decoder returns a frame or raises :class:`FrameError`, with a
reason that callers count. No other exception is raised. *Sealed* means encrypted and authenticated.

Frame, big endian (HEADER_BYTES = 80 bytes, then the body)::

    offset size field
    0      2    magic "Tx"
    2      1    format version (1)
    3      1    channel: 1 voters, 2 stream, 3 client, 4 catch-up, 5 journal,
                6 between engines, 7 an engine's storage
    4      16   cluster id
    20     2    sender (voter id, 0 = not a voter)
    22     2    key epoch (of sealed datagrams; 0: the frame is not sealed)
    24     8    incarnation of the sender
    32     8    boot number of the sender
    40     4    salt     (journal: segment number; sealed datagrams: random, new at each start)
    44     8    counter  (journal: offset of the frame in its segment; datagrams: number of the
                          datagram, so that part p of a message is number n + p)
    52     1    part     (0 ..)
    53     1    parts    (1 ..; above 1 only in datagrams)
    54     2    receiver (of sealed datagrams: the voter it is for, 0: any receiver)
    56     4    length of the body in bytes
    60     4    CRC-32 of the header with this field 0, then the body; in sealed frames of the
                stream the sender's address mark, see ``address_marks`` (0: none)
    64     16   tag      (of sealed datagrams, see ``crypto``: it covers bytes 0 to 63 and the body)
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    DATAGRAM_BYTES_MAX,
    PEER_DATAGRAMS_MAX,
    RECEIVED_BYTES_MAX,
    TCP_BODY_BYTES_MAX,
    CatchupMessage,
    ClientReply,
    ClientRequest,
    PeerMessage,
    SealTold,
    StreamBody,
)

MAGIC: Final = b"Tx"
FORMAT_VERSION: Final = 1
_HEADER: Final = struct.Struct(">2sBB16sHHQQIQBBHII16s")
_PREFIX: Final = struct.Struct(">2sBB16sHHQQI")
_NUMBERS: Final = struct.Struct(">QBBHII")
"""The two parts of the header that the tag authenticates. The first part is the same in all frames
of one sender and key."""
HEADER_BYTES: Final = _HEADER.size
CLUSTER_ID_BYTES: Final = 16
REQUEST_BODY_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX + 256
"""Maximum size of a request: a larger request closes the connection. A smaller request that exceeds
the limit for its kind gets a refusal.
"""
DATAGRAM_BODY_BYTES_MAX: Final = DATAGRAM_BYTES_MAX - HEADER_BYTES
RECEIVED_BODY_BYTES_MAX: Final = RECEIVED_BYTES_MAX - HEADER_BYTES
PEER_UDP_BODY_BYTES_MAX: Final = DATAGRAM_BODY_BYTES_MAX * PEER_DATAGRAMS_MAX
_REST: Final = struct.Struct(">II16x")
"""The end of a header without a tag: length and checksum."""
_LENGTH_AT: Final = HEADER_BYTES - _REST.size
_FOLLOWING: Final = struct.Struct(f">{_LENGTH_AT}sII16s")
"""A header split into the part that is constant on a connection, length, checksum and tag."""
_NO_TAG: Final = bytes(16)
_ZERO_CRC: Final = bytes(4)
TAG_BYTES: Final = 16
NONCE_BYTES: Final = 12
"""Length of the nonce, which is the datagram's number. No nonce is reused with one sub-key."""
_TAG_AT: Final = HEADER_BYTES - TAG_BYTES
_CLUSTER: Final = slice(4, 20)
_SENDER: Final = slice(20, 22)
_INCARNATION: Final = slice(24, 32)

Cipher: TypeAlias = Callable[[bytes, bytes, bytes], bytes]
"""An AES-GCM function from ``crypto``, which encrypts or decrypts.

The arguments are a nonce of NONCE_BYTES, the data, and the associated data. Encrypted data ends
with a tag of TAG_BYTES.
"""

assert HEADER_BYTES == 80, "the frame's layout is documented above"


def is_from_voter(data: bytes) -> bool:
    """True if the header of a datagram names a voter as the sender. Nothing is verified."""
    return any(data[_SENDER])


def cluster_of(data: bytes) -> bytes:
    """The cluster id that the header of a frame names. Nothing is verified."""
    return data[_CLUSTER]


def incarnation_of(data: bytes) -> int:
    """The sender's incarnation, as the header of a frame names it. Nothing is verified."""
    return int.from_bytes(data[_INCARNATION])


class Channel:
    """Numbers of the frame's channel field."""

    PEER: Final = 1
    STREAM: Final = 2
    CLIENT: Final = 3
    CATCHUP: Final = 4
    JOURNAL: Final = 5
    ENGINE: Final = 6
    ENGINE_STORAGE: Final = 7


class FrameError(ValueError, BaseTrexError):
    """The bytes are not a valid frame for this receiver. ``reason`` is one of: short, magic,
    version, cluster, channel, length, checksum, body, sender, part. For encrypted frames also:
    sealed (encrypted where plain was expected, or the reverse), epoch (unknown key), tag, replay,
    receiver (addressed to another voter), copy (sent by a copy of this cluster)."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Frame(msgspec.Struct, frozen=True, gc=False):
    """A frame with a verified checksum or tag. ``body`` is still encoded."""

    channel: int
    sender: int
    incarnation: int
    boot: int
    salt: int
    counter: int
    part: int
    parts: int
    body: bytes
    epoch: int = 0
    receiver: int = 0
    mark: int = 0


class Identity(msgspec.Struct, frozen=True):
    """The sender of frames: cluster id (16 bytes), voter id (0 if no voter), incarnation, boot."""

    cluster_id: bytes
    sender: int = 0
    incarnation: int = 0
    boot: int = 0


T = TypeVar("T")

_replace = msgspec.structs.replace
_encoder = msgspec.msgpack.Encoder()
_peer: msgspec.msgpack.Decoder[PeerMessage] = msgspec.msgpack.Decoder(PeerMessage)
_link: msgspec.msgpack.Decoder[PeerMessage | SealTold] = msgspec.msgpack.Decoder(
    PeerMessage | SealTold
)
_stream: msgspec.msgpack.Decoder[StreamBody] = msgspec.msgpack.Decoder(StreamBody)
_request: msgspec.msgpack.Decoder[ClientRequest] = msgspec.msgpack.Decoder(ClientRequest)
_reply: msgspec.msgpack.Decoder[ClientReply] = msgspec.msgpack.Decoder(ClientReply)
_catchup: msgspec.msgpack.Decoder[CatchupMessage] = msgspec.msgpack.Decoder(CatchupMessage)


def encode_body(message: object) -> bytes:
    """Encode any message or tuple of records."""
    return _encoder.encode(message)


def frame(
    identity: Identity,
    channel: int,
    body: bytes,
    *,
    salt: int = 0,
    counter: int = 0,
    part: int = 0,
    parts: int = 1,
) -> bytes:
    """``body`` behind a header with a checksum, not encrypted. ``identity`` is the sender. The
    other arguments are fields of the header, which the module's docstring describes.
    """
    head = _HEADER.pack(
        MAGIC, FORMAT_VERSION, channel, identity.cluster_id, identity.sender, 0,
        identity.incarnation, identity.boot, salt, counter, part, parts, 0, len(body), 0, _NO_TAG,
    )  # fmt: skip
    crc = zlib.crc32(body, zlib.crc32(head))
    return b"".join((head[:60], crc.to_bytes(4, "big"), _NO_TAG, body))


class Framer:
    """Encodes and frames the messages of one sender on one TCP channel, like :func:`frame`. The
    headers differ only in length and checksum, so the rest is computed once."""

    def __init__(self, identity: Identity, channel: int) -> None:
        self._start = frame(identity, channel, b"")[:_LENGTH_AT]
        self._crc = zlib.crc32(self._start)

    def frame(self, message: object) -> bytes:
        """The frame of ``message``."""
        body = _encoder.encode(message)
        crc = zlib.crc32(body, zlib.crc32(_REST.pack(len(body), 0), self._crc))
        return self._start + _REST.pack(len(body), crc) + body


def body_bytes(header: bytes, cluster_id: bytes, bytes_max: int = TCP_BODY_BYTES_MAX) -> int:
    """Length of the body that follows ``header`` in a byte stream.

    Only the first HEADER_BYTES bytes of ``header`` are read. If the header is invalid, raises
    :class:`FrameError` with the reason short, magic, version, cluster, or length for a body over
    ``bytes_max``.
    """
    length: int = _fields(header, cluster_id, bytes_max)[13]
    return length


def _fields(
    data: bytes | bytearray, cluster_id: bytes, bytes_max: int, at: int = 0
) -> tuple[Any, ...]:
    """Unpack the header at offset ``at`` of ``data``. Raises like :func:`body_bytes`."""
    if len(data) - at < HEADER_BYTES:
        raise FrameError("short")
    fields = _HEADER.unpack_from(data, at)
    if fields[0] != MAGIC:
        raise FrameError("magic")
    if fields[1] != FORMAT_VERSION:
        raise FrameError("version")
    if fields[3] != cluster_id:
        raise FrameError("cluster")
    if fields[13] > bytes_max:
        raise FrameError("length")
    return fields


def unframe(data: bytes, cluster_id: bytes, channel: int) -> Frame:
    """Check and return the one whole, unencrypted frame in ``data``. Raises :class:`FrameError`,
    and nothing else, if the frame is damaged, encrypted, or of another cluster or channel.
    """
    fields = _fields(data, cluster_id, TCP_BODY_BYTES_MAX)
    if len(data) != HEADER_BYTES + fields[13]:
        raise FrameError("length")
    return _unframed(data, fields, channel)


def _unframed(data: bytes, fields: tuple[Any, ...], channel: int) -> Frame:
    """Check and return the frame in ``data``, given the unpacked header ``fields``.

    Raises :class:`FrameError` if the frame is damaged, encrypted, or of another ``channel``.
    """
    body = data[HEADER_BYTES:]
    crc = zlib.crc32(data[64:], zlib.crc32(data[:60] + _ZERO_CRC))
    if crc != fields[14]:
        raise FrameError("checksum")
    if fields[2] != channel:
        raise FrameError("channel")
    if fields[5]:
        raise FrameError("sealed")
    part, parts = fields[10], fields[11]
    if not part < parts:
        raise FrameError("part")
    return Frame(channel, fields[4], fields[6], fields[7], fields[8], fields[9], part, parts, body)


def sealed_prefix(identity: Identity, channel: int, epoch: int, salt: int) -> bytes:
    """The header prefix of all encrypted frames of one sender and key. ``epoch``, the number of the
    key, is 1 to 65,535.
    """
    return _PREFIX.pack(
        MAGIC, FORMAT_VERSION, channel, identity.cluster_id, identity.sender, epoch,
        identity.incarnation, identity.boot, salt,
    )  # fmt: skip


def sealed_frame(
    prefix: bytes,
    counter: int,
    part: int,
    parts: int,
    receiver: int,
    body: bytes,
    encrypt: Cipher,
    mark: int = 0,
) -> bytes:
    """Encrypt and frame ``body``. ``prefix`` comes from :func:`sealed_prefix`.

    ``counter`` numbers the datagram, and is the nonce: never repeat one with the same key. The
    datagram is number ``part`` (from 0) of the ``parts`` of one message, for the voter ``receiver``
    (0: any receiver). ``mark`` is the sender's hash of the voters' addresses (0: none).
    """
    head = prefix + _NUMBERS.pack(counter, part, parts, receiver, len(body), mark)
    sealed = encrypt(counter.to_bytes(NONCE_BYTES, "big"), body, head)
    return b"".join((head, sealed[-TAG_BYTES:], sealed[:-TAG_BYTES]))


def sealed_head(data: bytes, cluster_id: bytes, channel: int) -> Frame:
    """Parse the header of an encrypted frame, without decrypting.

    ``body`` holds the ciphertext and the tag. *No field is authenticated* before :func:`unsealed`.
    Raises only :class:`FrameError`: if the frame is malformed, not encrypted, or of another cluster
    or channel.
    """
    (
        _, _, of, _, sender, epoch, incarnation, boot, salt, counter, part, parts, receiver, length,
        mark, tag,
    ) = _fields(data, cluster_id, RECEIVED_BODY_BYTES_MAX)  # fmt: skip
    if len(data) != HEADER_BYTES + length:
        raise FrameError("length")
    if of != channel:
        raise FrameError("channel")
    if not epoch:
        raise FrameError("sealed")
    if not part < parts:
        raise FrameError("part")
    sealed = data[HEADER_BYTES:] + tag
    return Frame(
        channel,
        sender,
        incarnation,
        boot,
        salt,
        counter,
        part,
        parts,
        sealed,
        epoch,
        receiver,
        mark,
    )


def unsealed(data: bytes, head: Frame, decrypt: Cipher) -> Frame:
    """Decrypt the frame ``data``, given the ``head`` from :func:`sealed_head`.

    If header, body or tag were altered, the exception of ``decrypt`` propagates.
    """
    counter = head.counter
    body = decrypt(counter.to_bytes(NONCE_BYTES, "big"), head.body, data[:_TAG_AT])
    return Frame(
        head.channel, head.sender, head.incarnation, head.boot, head.salt, counter, head.part,
        head.parts, body, head.epoch, head.receiver, head.mark,
    )  # fmt: skip


def decoded(decoder: msgspec.msgpack.Decoder[T], body: bytes) -> T:
    """Decode ``body``. Raises only :class:`FrameError`."""
    try:
        return decoder.decode(body)
    except (ValueError, RecursionError, OverflowError) as error:
        raise FrameError("body") from error


def decode_peer(body: bytes) -> PeerMessage:
    """Decode a voter-to-voter message. Raises :class:`FrameError` if ``body`` is not one."""
    return decoded(_peer, body)


def decode_link(body: bytes) -> PeerMessage | SealTold:
    """Decode a message from a TLS link between voters. Raises :class:`FrameError` if ``body`` is
    not one.
    """
    return decoded(_link, body)


def decode_stream(body: bytes) -> StreamBody:
    """Decode a stream message. Raises :class:`FrameError` if ``body`` is not one."""
    return decoded(_stream, body)


def decode_request(body: bytes) -> ClientRequest:
    """Decode a client's request. Raises :class:`FrameError` if ``body`` is not one."""
    return decoded(_request, body)


def decode_reply(body: bytes) -> ClientReply:
    """Decode a reply to a client. Raises :class:`FrameError` if ``body`` is not one."""
    return decoded(_reply, body)


def decode_catchup(body: bytes) -> CatchupMessage:
    """Decode a catch-up message. Raises :class:`FrameError` if ``body`` is not one."""
    return decoded(_catchup, body)


class Reassembler:
    """Reassembles messages that were split into several datagrams.

    At most ``messages_max`` incomplete messages are kept, and the oldest is evicted first. If one
    part is lost, the message is lost.
    """

    def __init__(self, messages_max: int = 64) -> None:
        self._messages_max = messages_max
        self._open: dict[tuple[int, int, int, int, int], dict[int, bytes]] = {}

    def add(self, part: Frame) -> bytes | None:
        """Add one frame. Return the whole body if this was the last missing part, and otherwise
        None. Raises :class:`FrameError` if the message has more than PEER_DATAGRAMS_MAX parts.
        """
        if part.parts == 1:
            return part.body
        if part.parts > PEER_DATAGRAMS_MAX:
            raise FrameError("part")
        run = (part.sender, part.incarnation, part.boot)
        key = (*run, part.counter - part.part, part.parts)
        held = self._open.setdefault(key, {})
        held[part.part] = part.body
        if len(held) == part.parts:
            del self._open[key]
            return b"".join(held[index] for index in range(part.parts))
        if len(self._open) > self._messages_max:
            del self._open[next(iter(self._open))]
        return None


class FrameBuffer:
    """Splits a TCP byte stream into frames, without I/O: ``feed`` takes bytes and returns frames.

    The buffer holds at most one incomplete frame. An invalid header raises :class:`FrameError` at
    once, so a peer from outside the cluster cannot fill the buffer.
    """

    def __init__(
        self, cluster_id: bytes, channel: int, body_bytes_max: int = TCP_BODY_BYTES_MAX
    ) -> None:
        self._cluster_id = cluster_id
        self._channel = channel
        self._body_bytes_max = body_bytes_max
        self._data = bytearray()
        self.unfinished = 0
        """The number of buffered bytes of an incomplete frame."""
        self._start, self._crc = b"", 0
        self._checked: Frame
        """The prefix, checksum and fields of the last header that was fully checked. The next
        header usually has the same prefix, and then only the length and checksum need checking."""

    def feed(self, data: bytes) -> list[Frame]:
        """Add bytes and return the frames that they complete. An invalid frame raises
        :class:`FrameError`. The caller must then close the connection, because the frame boundaries
        are lost.
        """
        held = self._data
        if held:
            held += data
            self.unfinished = len(held)
            if len(held) < HEADER_BYTES:
                return []
            if len(held) < HEADER_BYTES + _fields(held, self._cluster_id, self._body_bytes_max)[13]:
                return []
            data = bytes(held)
            held.clear()
        frames = []
        at, size = 0, len(data)
        while size - at >= HEADER_BYTES:
            start, length, crc, tag = _FOLLOWING.unpack_from(data, at)
            end = at + HEADER_BYTES + length
            is_known = start == self._start and tag == _NO_TAG
            if is_known and length <= self._body_bytes_max and end <= size:
                body = data[at + HEADER_BYTES : end]
                if zlib.crc32(body, zlib.crc32(_REST.pack(length, 0), self._crc)) != crc:
                    raise FrameError("checksum")
                frames.append(_replace(self._checked, body=body))
            else:
                fields = _fields(data, self._cluster_id, self._body_bytes_max, at)
                if end > size:
                    break
                frames.append(_unframed(data[at:end], fields, self._channel))
                self._start, self._crc = start, zlib.crc32(start)
                self._checked = _replace(frames[-1], body=b"")
            at = end
        if at < size:
            held += data[at:]
        self.unfinished = size - at
        return frames
