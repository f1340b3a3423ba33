"""The numbers of HTTP/2's frames, flags, settings and errors."""

from __future__ import annotations

import enum
import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEAD: Final = struct.Struct(">IBI")
"""The head of a frame: the size shifted above the type, the flags, and the stream (4.1)."""
HEAD_BYTES: Final = HEAD.size
SETTING: Final = struct.Struct(">HI")
NUMBER_MAX: Final = (1 << 31) - 1
"""The highest stream id and the largest window. As a mask, this number drops the reserved bit."""
FIRST_WINDOW_BYTES: Final = 65_535
FRAME_BYTES_MAX: Final = 16 << 10
"""The size that every peer must accept. No larger frame is read or sent."""

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS = range(5)
PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(5, 10)
ACK, END_STREAM, END_HEADERS, PADDED, HAS_PRIORITY = 1, 1, 4, 8, 32
HEADER_TABLE_SIZE, ENABLE_PUSH, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE = 1, 2, 4, 5
MAX_HEADER_LIST_SIZE: Final = 6


class Fault(enum.IntEnum):
    """The error codes that a server sends (7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class Http2Error(Exception):
    """A connection error (5.4.1): the connection must be closed, after a GOAWAY with ``fault`` and
    ``why``."""

    def __init__(self, why: str, fault: Fault = Fault.PROTOCOL_ERROR) -> None:
        super().__init__(why)
        self.fault: Final = fault


def frame(kind: int, flags: int, stream_id: int, body: bytes) -> bytes:
    """An encoded frame."""
    return HEAD.pack(len(body) << 8 | kind, flags, stream_id) + body
