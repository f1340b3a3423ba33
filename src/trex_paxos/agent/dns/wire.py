"""The format of DNS messages (RFC 1035), with EDNS (RFC 6891)."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

import dns.exception
import dns.name
import dns.wire
from dns.rcode import Rcode
from dns.rdataclass import IN
from dns.rdatatype import IXFR, OPT
from msgspec import Struct

QUERY_BYTES_MAX: Final = 1232
ANSWER_BYTES_MIN: Final = 512
ANSWER_BYTES_MAX: Final = 65_000
QUERIES_CACHED: Final = 512
POINTER_MAX: Final = 0x3FFF
"""The last offset in a message that a compressed name can point to."""

HEADER: Final = struct.Struct("!6H")
"""The id, the flags, and the numbers of entries in the four sections."""
# Plain numbers, since arithmetic with the library's flags is slow.
RESPONSE: Final = 0x8000
OPCODE: Final = 0x7800
_AUTHORITATIVE: Final = 0x0400
_TRUNCATED: Final = 0x0200
_ECHOED: Final = OPCODE | 0x0110  # with "recursion desired" and "checking disabled"
_DNSSEC_OK: Final = 0x8000
_OPT: Final = struct.Struct("!BHHBBHH")
"""The record of EDNS: its empty name, type, UDP size, the upper bits of the response code, version,
flags, and the length of its options."""
_CERTAIN: Final = (Rcode.NOERROR, Rcode.NXDOMAIN)

Labels: TypeAlias = tuple[bytes, ...]


class Query(NamedTuple):
    """What a query asks. ``labels`` are in lower case, and ``question`` is as it was sent."""

    labels: Labels
    kind: int
    is_internet: bool
    question: bytes
    udp_bytes: int = ANSWER_BYTES_MIN
    edns_version: int = 0
    opt: bytes = b""
    """The answer's record of EDNS; empty if the query has none."""


class Reply(Struct, frozen=True, gc=False):
    """An answer's encoded records. ``is_cut`` says that some did not fit, and ``is_truncated`` that
    the answer reports this with the flag TC."""

    code: Rcode = Rcode.NOERROR
    answers: Sequence[bytes] = ()
    authority: Sequence[bytes] = ()
    additional: Sequence[bytes] = ()
    is_cut: bool = False
    is_truncated: bool = False


def encode_name(text: str) -> bytes:
    """A valid host name in lower case, uncompressed."""
    return dns.name.from_text(text).to_digestable()


def pointer(offset: int) -> bytes:
    """The name that is at ``offset`` in the same message."""
    return (0xC000 | offset).to_bytes(2)


ASKED_NAME: Final = pointer(HEADER.size)
"""With this as its name, one record fits every question, and has the asker's letter case."""


def encode_record(name: bytes, kind: int, ttl: int, data: bytes) -> bytes:
    """A resource record."""
    return name + struct.pack("!HHIH", kind, IN, ttl, len(data)) + data


def parse_query(message: bytes) -> Query | None:
    """None unless ``message``, which has a header, is one question with or without EDNS."""
    _, _, questions, answers, authority, additional = HEADER.unpack_from(message)
    if len(message) > QUERY_BYTES_MAX or questions != 1 or answers or additional > 1:
        return None
    try:
        return parse_body(message[HEADER.size :], authority, additional)
    except dns.exception.DNSException:
        return None


@lru_cache(maxsize=QUERIES_CACHED)
def parse_body(body: bytes, authority: int, additional: int) -> Query | None:
    """The query after a header. Most clients repeat these bytes."""
    # `dns.message` would parse any type of record that an asker sends. For each it imports a
    # module, which an upgrade may have replaced, and adds to a table that has no bound.
    parser = dns.wire.Parser(body)
    name = parser.get_name()  # nothing is before the name, so the parser refuses any pointer
    kind, dns_class = parser.get_struct("!HH")
    labels = tuple(each.lower() for each in name.labels[:-1])
    asked = labels, kind, dns_class == IN, body[: parser.current]
    if authority:  # only the request for an incremental transfer has such a record
        return Query(*asked) if kind == IXFR else None
    if not additional:
        return Query(*asked)
    name_bytes, record_kind, size, _, version, flags, options = parser.get_struct(_OPT.format)
    if name_bytes or record_kind != OPT or options > parser.remaining():
        return None
    code = Rcode.BADVERS if version else Rcode.NOERROR
    opt = _OPT.pack(0, OPT, QUERY_BYTES_MAX, code >> 4, 0, flags & _DNSSEC_OK, 0)
    return Query(*asked, min(max(size, ANSWER_BYTES_MIN), ANSWER_BYTES_MAX), version, opt)


def encode_reply(query_id: int, query_flags: int, query: Query | None, reply: Reply) -> bytes:
    """A whole answer. Without records, it is no longer than its query."""
    flags = RESPONSE | (query_flags & _ECHOED) | (reply.code & 0xF)
    if query is None:
        return HEADER.pack(query_id, flags, 0, 0, 0, 0)
    if reply.code in _CERTAIN:
        flags |= _AUTHORITATIVE
    if reply.is_truncated:
        flags |= _TRUNCATED
    additional = len(reply.additional) + bool(query.opt)
    header = HEADER.pack(query_id, flags, 1, len(reply.answers), len(reply.authority), additional)
    return b"".join(
        (header, query.question, *reply.answers, *reply.authority, *reply.additional, query.opt)
    )
