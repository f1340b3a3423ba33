"""Blocks of headers: reading and checking the blocks of requests, and encoding the blocks of
responses."""

from __future__ import annotations

import re
from typing import Final, cast

import hpack

from trex_paxos.etcd.wire.http2.frames import Fault, Http2Error

HEADER_BYTES_MAX: Final = 16 << 10
"""Maximum size of the headers of a request, compressed or not."""
EMPTY_TABLE: Final = b"\x20"
"""At the start of a block, this byte says that the sender's table has the size 0."""

_BLOCKS_KEPT: Final = 16
_INDEXED: Final = re.compile(rb"[\x81-\xfe]{1,32}")
"""A block that only names entries of the table, and so leaves the table unchanged."""
_RESIZING: Final = re.compile(rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]*[\0-\x7f]){17}")
"""Matches too many updates of the table's size in a row. Two are enough, and no other limit counts
them."""
_NAME: Final = re.compile(rb"[!-9;-@\[-~]+")  # 8.2.1: no space, colon or capital letter
_VALUE: Final = re.compile(rb"(?![ \t])[^\0\r\n]*(?<![ \t])")
_LENGTH: Final = re.compile(rb"[0-9]{1,18}")
_TARGET: Final = {
    b":method": re.compile(rb"[\w!#$%&'*+.^`|~-]+"),
    b":scheme": re.compile(rb"[A-Za-z][A-Za-z0-9+.-]*"),
    b":path": re.compile(rb"/[^\0- ]*|\*"),
}
_PSEUDO: Final = frozenset((*_TARGET, b":authority"))
_OF_CONNECTION: Final = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)


class Fields:
    """A decoded block. A repeated block gives the same object."""

    __slots__ = ("count", "has_pseudo", "is_request", "is_trailer", "length", "meaning", "values")

    def __init__(self, pairs: list[tuple[bytes, bytes]]) -> None:
        values = dict(pairs)
        self.values: Final = values
        self.count: Final = len(pairs)
        pseudo = [name for name, _ in pairs if name[:1] == b":"]
        self.has_pseudo: Final = bool(pseudo)
        is_sound = all(_VALUE.fullmatch(value) for _, value in pairs) and all(
            _is_allowed(name, value, values) for name, value in pairs[len(pseudo) :]
        )
        self.is_trailer: Final = is_sound and not pseudo  # 8.1
        self.is_request: Final = is_sound and _names_a_target(pseudo, values)
        """True if the block may begin a stream. If not, the request is malformed (8.1.1)."""
        has_length = is_sound and b"content-length" in values
        self.length: Final = int(values[b"content-length"]) if has_length else None
        self.meaning: object = None
        """For the owner of the connection: a cache of what the owner has derived from these
        fields."""


def _is_allowed(name: bytes, value: bytes, values: dict[bytes, bytes]) -> bool:
    """True if a field may follow the pseudo-headers. A further pseudo-header may not (8.3).
    ``values`` has the fields of the same block, by name."""
    if name == b"content-length":  # if the header is repeated, all values must be equal
        return value == values[name] and _LENGTH.fullmatch(value) is not None
    if name == b"te":  # 8.2.2
        return value.lower() == b"trailers"
    return name not in _OF_CONNECTION and _NAME.fullmatch(name) is not None


def _names_a_target(pseudo: list[bytes], values: dict[bytes, bytes]) -> bool:
    names = set(pseudo)
    if len(names) < len(pseudo) or not names <= _PSEUDO:  # 8.3
        return False
    if values.get(b":method") == b"CONNECT":  # 8.5
        return names == {b":method", b":authority"} and values[b":authority"] != b""
    return all(form.fullmatch(values.get(name, b"")) for name, form in _TARGET.items())  # 8.3.1


class HeaderReader:
    """Decodes the blocks of one connection, which repeat from call to call."""

    def __init__(self) -> None:
        self._decoder = hpack.Decoder(HEADER_BYTES_MAX)
        self._known: dict[bytes, Fields] = {}

    def read(self, block: bytes) -> Fields:
        """Decode the connection's next block of headers. Raises :class:`Http2Error` if the block is
        malformed, is above HEADER_BYTES_MAX, or resizes the table too often."""
        if (fields := self._known.get(block)) is not None:
            return fields
        if _RESIZING.match(block):
            raise Http2Error("headers resize the table more than 16 times", Fault.COMPRESSION_ERROR)
        is_indexed = _INDEXED.fullmatch(block)
        if not is_indexed or len(self._known) >= _BLOCKS_KEPT:
            self._known.clear()
        try:
            pairs = self._decoder.decode(block, raw=True)
        except hpack.OversizedHeaderListError:
            raise too_large(Fault.ENHANCE_YOUR_CALM) from None
        except hpack.HPACKError, ValueError:  # 4.3
            raise Http2Error("headers cannot be decoded", Fault.COMPRESSION_ERROR) from None
        fields = Fields(cast("list[tuple[bytes, bytes]]", pairs))
        if is_indexed:
            self._known[block] = fields
        return fields


def too_large(fault: Fault) -> Http2Error:
    """The error for headers above the limit."""
    return Http2Error(f"headers are above {HEADER_BYTES_MAX} bytes (HEADER_BYTES_MAX)", fault)


def encoded(*pairs: tuple[bytes, bytes]) -> bytes:
    """Encode fields without using the table. So their bytes are valid on any connection, and can be
    joined."""
    return hpack.Encoder().encode([(*pair, True) for pair in pairs], huffman=False)
