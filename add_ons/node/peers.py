"""The objects that a program gets at both ends of a request between nodes, and the checks of the
program's functions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from inspect import isawaitable, iscoroutine
from typing import Any, Final

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member, NodeMember


class MisuseError(TypeError, BaseTrexError):
    """A function of the program is wrong in a way that no retry can fix."""


class Peer(NodeMember, frozen=True, array_like=True, tag=41):
    """The node that one request goes to: a :class:`Member`, and the ``stamp`` to send along, as in
    an HTTP header. The stamp tells the node how new the sender's view of the ring is, in ASCII of
    at most 4,096 characters. The stamp is empty if that node's program carries no stamps.
    """

    stamp: str = ""
    _answers: list[str] = msgspec.field(default_factory=list)

    def answered(self, stamp: str | bytes | None) -> None:
        """Give TRex the ``answer_stamp`` that came back with the node's answer. A request whose
        answer has no stamp has failed.
        """
        self._answers.append(text_of(stamp, "A stamp"))


class PeerRequest:
    """A request that this node is answering. Store a write with ``version``. Versions are texts,
    and the greater text is the newer version."""

    def __init__(self, version: str) -> None:
        self.version: Final = version
        self._stamp = ""

    @property
    def answer_stamp(self) -> str:
        """The text to send back with the answer, for :meth:`Peer.answered`. Raises ``MisuseError``
        before the end of the block of :meth:`Node.answering`.
        """
        if not self._stamp:
            raise MisuseError("Read answer_stamp after the block of node.answering, not inside it")
        return self._stamp


def peer_of(member: Member, stamp: str) -> Peer:
    """Convert ``member`` to the :class:`Peer` that the user's program gets, with the text ``stamp``
    to send along with the request.
    """
    return msgspec.structs.replace(Peer(*msgspec.structs.astuple(member)), stamp=stamp)


def answer_of(peer: Peer, function: str) -> str:
    """The stamp (TRex's text on an answer) that the program has passed to ``peer.answered``; "" if
    the request had no stamp.

    Raises :class:`MisuseError` if the program's function, named ``function``, has passed none.
    """
    if not peer.stamp:
        return ""
    if not peer._answers:  # noqa: SLF001 - not for the program
        raise MisuseError(
            f"{function} has returned without the stamp of the answer. Send peer.stamp with the "
            "request, and pass the stamp that comes back to peer.answered"
        )
    return peer._answers[-1]  # noqa: SLF001 - as above


def finish(request: PeerRequest, stamp: str) -> None:
    """Set the ``stamp`` that goes back with the answer to ``request``."""
    request._stamp = stamp  # noqa: SLF001 - not for the program


def text_of(given: object, what: str) -> str:
    """Convert ``given``, as a header or a database has returned it, to stripped text; "" for None.

    Raises :class:`MisuseError`, which names ``what``, unless ``given`` is text, bytes or None.
    """
    if isinstance(given, bytes):
        given = given.decode(errors="replace")
    if given is not None and not isinstance(given, str):
        raise MisuseError(f"{what} must be a text or None, not {given!r:.100}")
    return (given or "").strip()


def awaited(name: str, function: Callable[..., object]) -> Callable[..., Awaitable[Any]]:
    """Wrap ``function`` in a check that it is asynchronous. A blocking function would delay the
    renewal of the lease.

    If ``function`` returns nothing to await, the wrapper raises :class:`MisuseError`. ``name`` is
    the function's name in that error.
    """
    _check_function(name, function)

    async def call(*arguments: object) -> object:
        result = function(*arguments)
        if not isawaitable(result):
            raise MisuseError(f"{name} must be `async def`. For threads, use the blocking form")
        try:
            return await result
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # Otherwise the error would cancel the whole task group: the request, or even the node.
            raise RuntimeError(f"{name} has awaited something that was cancelled") from error

    return call


def plain(name: str, function: Callable[..., object]) -> Callable[..., Any]:
    """Wrap ``function`` in a check that it does the work at once, and does not only return a
    coroutine.

    If ``function`` returns a coroutine, the wrapper raises :class:`MisuseError`. ``name`` is the
    function's name in that error.
    """
    _check_function(name, function)

    def call(*arguments: object) -> object:
        result = function(*arguments)
        if iscoroutine(result):
            result.close()
            raise MisuseError(not_async(name))
        return result

    return call


def _check_function(name: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"{name} must be a function, not {function!r:.100}")


def not_async(name: str) -> str:
    """The error message for an ``async def`` function that was passed as ``name`` to the blocking
    API.
    """
    return f"{name} must not be `async def` here. With asyncio, use open_node or open_gateway"
