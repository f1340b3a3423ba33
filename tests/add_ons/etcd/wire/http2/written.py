"""Frames as bytes, right or wrong. Nothing here comes from the product."""

import hpack

DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW, CONTINUATION = range(10)
ACK, END, WHOLE, PADDED, WEIGHTED = 1, 1, 4, 8, 32
MOST = 2**31 - 1
REQUEST = [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a")]


def frame(kind, stream=0, body=b"", flags=0):
    return len(body).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + body


def block(pairs):
    """It leaves the table as it is."""
    return hpack.Encoder().encode([(*pair, True) for pair in pairs], huffman=False)


def headers(stream, pairs=REQUEST, flags=0):
    return frame(HEADERS, stream, block(pairs), WHOLE | flags)


def settings(*pairs):
    return frame(SETTINGS, 0, b"".join(name.to_bytes(2) + n.to_bytes(4) for name, n in pairs))


def window(stream, more):
    return frame(WINDOW, stream, more.to_bytes(4))


def reset(stream, code=8):
    return frame(RESET, stream, code.to_bytes(4))


def split(data):
    """The whole frames at the start of ``data``."""
    at = 0
    while (end := at + 9 + int.from_bytes(data[at : at + 3])) <= len(data):
        yield data[at:end]
        at = end
