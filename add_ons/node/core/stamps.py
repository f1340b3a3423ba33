"""The texts that a program carries with each request between nodes, and with each answer.

A *stamp* is the slot of the newest change of the nodes that the sender knows of (ST10). To the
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
"""The maximum length of a stamp, the text sent along with a request or an answer between nodes.
Most have about 120 characters.
"""

Kind: TypeAlias = Literal["version", "write", "read", "copy"]
_T = TypeVar("_T")


class StampError(ValueError, BaseTrexError):
    """The stamp (TRex's text on a request or an answer between nodes) is missing or damaged, or
    belongs to another cluster or request.
    """


class Complaint(msgspec.Struct, frozen=True, array_like=True):
    """A complaint that the writer ``by`` cannot get a write to ``node`` on ``lease`` (ST14).

    The writer tells the owners that do answer, because a gateway cannot write to the voters.

    If too few owners have answered, the lease is in ``lone_lease`` and ``lease`` is 0. Such a
    complaint, and any from a gateway, is only one writer's *word*, which is shown to operators but
    takes no node out (``metadata.nodes.words``).
    ``word_slot`` is then the slot of the earlier word that the writer has seen (0: none). For any
    other complaint, ``word_slot`` is None.
    """

    node: str
    lease: int
    by: str
    why: str
    word_slot: int | None = None
    lone_lease: int = 0


class StampedRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for the process that is the node ``to`` on ``lease``.

    No two requests have the same ``id``. ``stamp`` is the slot of the newest change of the nodes
    that the sender knows. ``token`` is the key's position on the ring, and ``version`` is the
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
    """TRex's part of a node's answer to a peer's request.

    ``stamp`` is the slot of the newest change of the nodes that the answering node knows.
    ``is_sure`` is True for a read that needs no confirmation, because the node is up to date and
    surely holds its lease (ST3).
    """

    stamp: int
    is_sure: bool = False


def request_text(request: StampedRequest, cluster: bytes) -> str:
    """Encode ``request`` as the text to send along. The checksum covers the id ``cluster``."""
    return _text(request, cluster)


def request_in(text: str, cluster: bytes) -> StampedRequest:
    """Decode the ``text`` sent along with a request. Raises :class:`StampError` if the text is
    damaged or of another cluster.
    """
    why = "The request has no stamp, a damaged one, or one of another cluster"
    return _read(text, cluster, StampedRequest, why)


def answer_text(answer: StampedAnswer, request: str) -> str:
    """Encode ``answer`` as the text to send back, with a checksum that covers the encoded
    ``request``.
    """
    return _text(answer, request.encode())


def answer_in(text: str, request: str) -> StampedAnswer:
    """Decode the ``text`` sent back with an answer. Raises :class:`StampError` if the text is
    damaged, or does not answer the encoded ``request``.
    """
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
