"""A node for programs with threads. Its event loop runs in a thread of its own.

The program's functions never run on that loop, so they may block. Look-ups and checks read an
immutable view, and do not wait for the loop.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from inspect import iscoroutine, iscoroutinefunction
from pathlib import Path
from typing import Final, Literal, TypeVar

import anyio
import anyio.to_thread

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import NodeStatus
from trex_paxos.node.node import (
    AGAIN_S,
    CALL_S,
    START_S,
    Node,
    not_acknowledged,
    not_answered,
    open_node,
    own_first,
)
from trex_paxos.runtime.aio.daemon_threads import call_aside
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import Closable, LoopThread
from trex_paxos.runtime.cluster_file import ClusterSource
from trex_paxos.voters.client.locks import TTL_MS

T = TypeVar("T")


class BlockingNode(Closable):
    """As :class:`Node`, for threads. :func:`open_node_blocking` creates it. Any thread may use it,
    but no forked process: there it does not hold its lease."""

    def __init__(self, thread: LoopThread[Node]) -> None:
        self._thread = thread
        self._node = thread.value
        self._position = thread.value._position  # noqa: SLF001 - the same node
        self.name: Final = thread.value.name

    def close(self) -> None:
        """Go down, and keep the ranges. A second call does nothing. It is called when the program
        ends."""
        self._thread.close()

    @property
    def status(self) -> NodeStatus | Literal["removed"]:
        """As :attr:`Node.status`."""
        return self._node.status

    def writers(self, key: str | bytes) -> tuple[Member, ...]:
        """As :meth:`Node.writers`."""
        return self._position.view.writers(key)

    def readers(self, key: str | bytes) -> tuple[Member, ...]:
        """As :meth:`Node.readers`."""
        return self._position.view.readers(key)

    def may_acknowledge(self, key: str | bytes, written: Iterable[Member]) -> bool:
        """As :meth:`Node.may_acknowledge`."""
        view = self._position.view
        if view.is_leaving(self.name):
            return self._thread.run(lambda: self._node.may_acknowledge(key, written))
        return not self._position.why_no_acknowledgment(view, key, written)

    def write(
        self, key: str | bytes, send: Callable[[Member], object], *, deadline_s: float = CALL_S
    ) -> tuple[Member, ...]:
        """As :meth:`Node.write`. ``send`` runs in this thread, for one node after the other.
        Nothing interrupts it, so give it a timeout."""
        position, ends_s = self._position, time.monotonic() + deadline_s
        written: dict[str, Member] = {}
        failures: list[Exception] = []
        while True:
            view = position.view
            if not position.why_no_write(view, key):
                for member in view.missing(key, written.values()):
                    try:
                        _check_plain("send", send(member))
                    except _AsyncGivenError:
                        raise
                    except Exception as error:  # noqa: BLE001 - whatever its transport raises
                        failures.append(error)
                    else:
                        written[member.id] = member
            if self.may_acknowledge(key, written.values()):
                return tuple(written.values())
            if time.monotonic() >= ends_s:
                why = position.why_no_acknowledgment(position.view, key, written.values())
                raise not_acknowledged(why, deadline_s, failures)
            time.sleep(AGAIN_S)

    def read(
        self, key: str | bytes, ask: Callable[[Member], T], *, deadline_s: float = CALL_S
    ) -> T:
        """As :meth:`Node.read`. ``ask`` runs in this thread, so give it a timeout."""
        ends_s = time.monotonic() + deadline_s
        failures: list[Exception] = []
        while True:
            for member in own_first(self.readers(key), self.name):
                try:
                    return ask(member)
                except Exception as error:  # noqa: BLE001 - as in write
                    failures.append(error)
            if time.monotonic() >= ends_s:
                raise not_answered(deadline_s, failures)
            time.sleep(AGAIN_S)

    @contextmanager
    def reading(self, key: str | bytes) -> Iterator[None]:
        """As :meth:`Node.reading`."""
        position = self._position
        deletions, view = position.deletions, position.view
        position.check_readable(view, key)
        if view.is_losing(self.name, key):
            self._thread.run(lambda: self._node._check_still_owner(key))  # noqa: SLF001 - as above
        yield
        position.check_undeleted(deletions)

    def wait_current(self, *, deadline_s: float | None = None) -> None:
        """As :meth:`Node.wait_current`."""
        self._thread.run(lambda: self._node.wait_current(deadline_s=deadline_s))

    def wait_removed(self) -> None:
        """As :meth:`Node.wait_removed`."""
        self._thread.run(self._node.wait_removed)


class _AsyncGivenError(TypeError, BaseTrexError):
    """A function of the program has only made a coroutine, and done nothing."""


def _check_plain(name: str, result: object) -> None:
    if iscoroutine(result):
        result.close()
        raise _AsyncGivenError(f"{name} must not be `async def` here. With asyncio, use open_node")


def open_node_blocking(
    name: str,
    *,
    copy: Callable[[Member, TokenRanges], object],
    has_data: bool,
    disk: str = "",
    delete: Callable[[TokenRanges], object] | None = None,
    address: str | None = None,
    zone: str | None = None,
    weight: int = 1,
    attributes: Mapping[str, str] | None = None,
    ttl_ms: int = TTL_MS,
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    deadline_s: float = START_S,
) -> BlockingNode:
    """As :func:`open_node`, for programs with threads. Use it in a ``with`` statement, or call
    ``close()``. ``copy`` and ``delete`` run in other threads. A ``copy`` whose source has gone down
    is not waited for, and may still run beside the next."""
    check_threads()
    for what, function in (("copy", copy), ("delete", delete)):
        if iscoroutinefunction(function):
            raise TypeError(f"{what} must not be `async def` here. With asyncio, use open_node")

    async def copy_in_thread(member: Member, ranges: TokenRanges) -> None:
        result = await call_aside(functools.partial(copy, member, ranges))
        _check_plain("copy", result)

    async def delete_in_thread(ranges: TokenRanges) -> None:
        # It is waited for even if the lease is lost: a return must not begin beside it.
        assert delete is not None
        _check_plain("delete", await anyio.to_thread.run_sync(delete, ranges))

    opener = functools.partial(
        open_node,
        name,
        copy=copy_in_thread,
        has_data=has_data,
        disk=disk,
        delete=delete and delete_in_thread,
        address=address,
        zone=zone,
        weight=weight,
        attributes=attributes,
        ttl_ms=ttl_ms,
        cluster=cluster,
        credentials=credentials,
        deadline_s=deadline_s,
    )
    return BlockingNode(LoopThread("node", opener))
