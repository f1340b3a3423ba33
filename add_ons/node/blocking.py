"""A node and a gateway for programs with threads. Each runs an event loop in a separate thread.

The program's functions never run on that loop, so they may block. Look-ups and checks read an
immutable view, and do not wait for the loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from inspect import iscoroutinefunction
from pathlib import Path
from typing import Any, Final, Literal, TypeVar

from trex_paxos.client.locks import TTL_MS
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import NodeStatus
from trex_paxos.core.request_errors import Unavailable, permanent
from trex_paxos.node.call_threads import CallThreads
from trex_paxos.node.gateway import START_S, Gateway, open_gateway
from trex_paxos.node.node import Node, open_node
from trex_paxos.node.peers import Peer, PeerRequest, finish, not_async, plain, text_of
from trex_paxos.node.position import BARRIER_S, NodePosition
from trex_paxos.node.requests import CALL_S, Request, read_request, with_threads, write_request
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import Closable, LoopThread
from trex_paxos.runtime.identity.cluster_file import ClusterSource

T = TypeVar("T")


class BlockingGateway(Closable):
    """As :class:`Gateway`, for threads. Created by :func:`open_gateway_blocking`. Each
    :class:`BlockingNode` is also a gateway. Any thread may use the gateway, but a forked process
    must not."""

    def __init__(self, thread: LoopThread[Any]) -> None:
        gateway: Gateway = thread.value
        self.name: Final = gateway.name
        self._thread = thread
        self._calls = CallThreads()
        self._position = gateway._position  # noqa: SLF001 - the same gateway

    def close(self) -> None:
        """Close the gateway or node. A node goes down, and keeps its ranges. A second call does
        nothing. Called automatically when the program ends."""
        self._calls.close()
        self._thread.close()

    def writers(self, key: str | bytes) -> tuple[Member, ...]:
        """As :meth:`Gateway.writers`."""
        return self._position.sound_view().writers(key)

    def readers(self, key: str | bytes) -> tuple[Member, ...]:
        """As :meth:`Gateway.readers`."""
        return self._position.sound_view().readers(key)

    def write(
        self,
        key: str | bytes,
        send: Callable[[Peer], object],
        *,
        deadline_s: float = CALL_S,
        version_of: Callable[[Peer], str | bytes | int | None] | None = None,
    ) -> tuple[Member, ...]:
        """As :meth:`Gateway.write`. ``version_of`` and ``send`` run in other threads, for all
        owners at once. Nothing interrupts them, so give them a timeout."""
        request = write_request(self._position, key, send, version_of, deadline_s, plain)
        members: tuple[Member, ...] = self._carry_out(request)
        return members

    def read(self, key: str | bytes, ask: Callable[[Peer], T], *, deadline_s: float = CALL_S) -> T:
        """As :meth:`Gateway.read`. ``ask`` runs in the same threads as the ``send`` of
        :meth:`write`, so give ``ask`` a timeout too."""
        result: T = self._carry_out(read_request(self._position, key, ask, deadline_s, plain))
        return result

    def _carry_out(self, request: Request) -> Any:  # noqa: ANN401 - what `ask` returns
        if self._thread.is_closing:  # the view no longer changes, so it may name wrong owners
            raise permanent(
                Unavailable(f"{self.name} is closed, so nothing was sent. Open it again")
            )
        self._thread.check()  # in a forked process, the view would never change again
        barrier = partial(self._position.listener.barrier, BARRIER_S)
        return with_threads(request, partial(self._thread.run, barrier), self._calls)


class BlockingNode(BlockingGateway):
    """As :class:`Node`, for threads. Created by :func:`open_node_blocking`. Any thread may use the
    node, but a forked process must not: the node's lease is not held there."""

    _position: NodePosition

    def __init__(self, thread: LoopThread[Node], load_label: Callable[[], object]) -> None:
        super().__init__(thread)
        self._node = thread.value
        self._load_label = load_label

    def _label(self) -> str:
        return text_of(self._load_label(), "A label")

    @property
    def status(self) -> NodeStatus | Literal["removed"]:
        """As :attr:`Node.status`."""
        return self._node.status

    @contextmanager
    def answering(self, stamp: str | bytes | None) -> Iterator[PeerRequest]:
        """As :meth:`Node.answering`. ``load_label`` runs in this thread."""
        self._thread.check()  # a forked process would not know the stamps that its parent hears
        begun = self._position.begin(text_of(stamp, "A stamp"))
        request = PeerRequest(begun.request.version)
        yield request
        finish(request, self._position.end(begun, self._label()))

    def step_down(self, why: str) -> None:
        """As :meth:`Node.step_down`."""
        self._thread.check()
        self._node.step_down(why)

    def lose_data(self) -> None:
        """As :meth:`Node.lose_data`."""
        self._thread.run(self._node.lose_data)

    def wait_current(self, *, deadline_s: float | None = None) -> None:
        """As :meth:`Node.wait_current`."""
        self._thread.run(lambda: self._node.wait_current(deadline_s=deadline_s))

    def wait_removed(self) -> None:
        """As :meth:`Node.wait_removed`."""
        self._thread.run(self._node.wait_removed)

    @contextmanager
    def reading(self, key: str | bytes) -> Iterator[None]:
        """As :meth:`Node.reading`."""
        begun = self._position.begin_reading(key)
        if begun.asks_voters:
            begun = self._thread.run(lambda: self._node._begin_after_voters(key))  # noqa: SLF001 - the same node
        yield
        self._position.end_reading(begun, self._label())


def _in_thread(name: str, function: Callable[..., object]) -> Callable[..., Awaitable[Any]]:
    """Wrap ``function`` so that each call runs in a new thread. ``name`` is the function's name in
    error messages. Raises ``TypeError`` if ``function`` is ``async def``.
    """
    if iscoroutinefunction(function):
        raise TypeError(not_async(name))
    checked = plain(name, function)
    return lambda *arguments: call_in_thread(partial(checked, *arguments))


def open_node_blocking(
    name: str,
    *,
    copy: Callable[[Peer, TokenRanges], object],
    has_data: bool | None = None,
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
    load_label: Callable[[], str | bytes | None] | None = None,
    save_label: Callable[[str], object] | None = None,
    restored: bool = False,
    confirm_reads: bool = False,
) -> BlockingNode:
    """As :func:`open_node`, for programs with threads. Use the node in a ``with`` statement, or
    call ``close()``. The program's functions run in other threads."""
    check_threads()
    opener = partial(
        open_node,
        name,
        copy=_in_thread("copy", copy),
        load_label=None if load_label is None else _in_thread("load_label", load_label),
        save_label=None if save_label is None else _in_thread("save_label", save_label),
        delete=None if delete is None else _in_thread("delete", delete),
        restored=restored,
        confirm_reads=confirm_reads,
        address=address,
        zone=zone,
        weight=weight,
        attributes=attributes,
        ttl_ms=ttl_ms,
        has_data=has_data,
        disk=disk,
        cluster=cluster,
        credentials=credentials,
        deadline_s=deadline_s,
    )
    thread = LoopThread("node", opener)
    assert load_label is not None  # `open_node` has checked it
    return BlockingNode(thread, load_label)


def open_gateway_blocking(
    ring: str = "",
    *,
    name: str = "gateway",
    confirm_reads: bool = False,
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    deadline_s: float = START_S,
) -> BlockingGateway:
    """As :func:`open_gateway`, for programs with threads. Use the gateway in a ``with`` statement,
    or call ``close()``."""
    check_threads()
    opener = partial(
        open_gateway,
        ring,
        name=name,
        confirm_reads=confirm_reads,
        cluster=cluster,
        credentials=credentials,
        deadline_s=deadline_s,
    )
    return BlockingGateway(LoopThread("gateway", opener))
