"""The texts that a program carries with each request between nodes, and with each answer.

A *stamp* is the slot of the newest change of the nodes that the sender knows of (rule 10). To the
program, the whole text is the stamp. The text is MessagePack and a checksum, in hexadecimal. The
checksum of a request also covers the cluster's id, and the checksum of an answer also covers the
request. So a text of another cluster or another request is refused like a damaged text.
"""

from __future__ import annotations

import zlib
from typing import Final, Literal, TypeAlias, TypeVar

import msgspec

from trex_paxos.core.errors import BaseTrexError

TEXT_CHARS_MAX: Final = 4096
"""No stamp is longer. Most have about 120 characters."""

Kind: TypeAlias = Literal["version", "write", "read", "copy"]
_T = TypeVar("_T")


class StampError(ValueError, BaseTrexError):
    """A text is not the stamp that was expected."""


class Complaint(msgspec.Struct, frozen=True, array_like=True):
    """A complaint that the writer ``by`` cannot get a write to ``node`` on ``lease`` (rule 14).

    The writer tells the owners that do answer, because a gateway cannot write to the voters.

    If too few owners have answered, the lease is in ``lone_lease`` and ``lease`` is 0, so that
    nodes of 0.4.0 drop the complaint. Such a complaint, and any from a gateway, is only one
    writer's *word* (``metadata.nodes.words``). ``word_slot`` is then the slot of the earlier word
    that the writer has seen (0: none). For any other complaint, ``word_slot`` is None.
    """

    node: str
    lease: int
    by: str
    why: str
    word_slot: int | None = None
    lone_lease: int = 0


class StampedRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for the process that is the node ``to`` on ``lease``.

    No two requests have the same ``id``. ``token`` is the key's token, and ``version`` is the
    version of a write.
    """

    kind: Kind
    to: str
    lease: int
    stamp: int
    id: str
    token: int = 0
    version: str = ""
    complaint: Complaint | None = None


class StampedAnswer(msgspec.Struct, frozen=True, array_like=True):
    """An answer to a request.

    ``is_sure`` is True for a read that needs no confirmation (rule 3).
    """

    stamp: int
    is_sure: bool = False


def request_text(request: StampedRequest, cluster: bytes) -> str:
    """The text of a request in ``cluster``."""
    return _text(request, cluster)


def request_in(text: str, cluster: bytes) -> StampedRequest:
    """The request that ``text`` stands for. Raises :class:`StampError`."""
    why = "The request has no stamp, a damaged one, or one of another cluster"
    return _read(text, cluster, StampedRequest, why)


def answer_text(answer: StampedAnswer, request: str) -> str:
    """The text of an answer to the request with the text ``request``."""
    return _text(answer, request.encode())


def answer_in(text: str, request: str) -> StampedAnswer:
    """The answer that ``text`` stands for. Raises :class:`StampError`."""
    why = "The answer has no stamp, a damaged one, or one that belongs to another request"
    return _read(text, request.encode(), StampedAnswer, why)


def _text(content: msgspec.Struct, context: bytes) -> str:
    body = msgspec.msgpack.encode(content)
    return (body + _checksum(body, context)).hex()


def _read(text: str, context: bytes, kind: type[_T], why: str) -> _T:
    try:
        data = bytes.fromhex(text[:TEXT_CHARS_MAX])
        body, checksum = data[:-4], data[-4:]
        if checksum == _checksum(body, context):
            return msgspec.msgpack.decode(body, type=kind)
    except (ValueError, RecursionError) as error:
        raise StampError(why) from error
    raise StampError(why)


def _checksum(body: bytes, context: bytes) -> bytes:
    return zlib.crc32(context + body).to_bytes(4)
