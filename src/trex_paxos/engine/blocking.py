"""An engine for programs with threads. It runs in an event loop of its own, in another thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, Literal, TypeVar

from trex_paxos.core.engine.values import EngineFailedError, EngineStatus
from trex_paxos.core.machine import Machine
from trex_paxos.core.request_errors import OutcomeUnknown
from trex_paxos.engine.network import EngineNetwork
from trex_paxos.engine.storage import EngineStorage
from trex_paxos.engine.voter import EngineVoter, check_deadline, log_interrupted, open_engine
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import Closable, LoopStuckError, LoopThread

STUCK_S: Final = 2.0
"""A call ends this long after its deadline even if the engine's thread hangs."""
_HANGS: Final = "The engine's thread is stuck in a call to the storage or the state machine"

_T = TypeVar("_T")


class BlockingEngineVoter(Closable):
    """A running engine, from :func:`open_engine_blocking`. Any thread may call the methods, which
    are those of :class:`EngineVoter`. After a fatal error they raise :class:`EngineFailedError`.

    After a close they raise :class:`Unavailable`. A request that the close cuts short raises
    :class:`OutcomeUnknown`."""

    def __init__(self, thread: LoopThread[EngineVoter]) -> None:
        self._thread = thread
        self._voter = thread.value

    def submit(self, command: bytes, deadline_s: float = 5.0) -> bytes:
        """Have every machine apply ``command``, at most once, and return the result."""
        return self._call(partial(self._voter.submit, command, deadline_s), deadline_s)

    def query(
        self,
        query: bytes,
        deadline_s: float = 5.0,
        *,
        read: Literal["local", "linearizable"] = "linearizable",
        at_least: int = 0,
    ) -> bytes:
        """Return the result of a query, which runs in the engine's thread."""
        ask = partial(self._voter.query, query, deadline_s, read=read, at_least=at_least)
        return self._call(ask, deadline_s)

    def wait_changed(self, slot: int, deadline_s: float = 5.0) -> int:
        """Return the applied slot once that is above ``slot``, or ``slot`` at the deadline."""
        return self._call(partial(self._voter.wait_changed, slot, deadline_s), deadline_s)

    def save_state(self, deadline_s: float = 60.0) -> bytes:
        """Return a backup."""
        return self._call(partial(self._voter.save_state, deadline_s), deadline_s)

    def change_voters(
        self, *, add: Iterable[int] = (), remove: Iterable[int] = (), deadline_s: float = 60.0
    ) -> None:
        """Add, replace or remove voters."""
        change = partial(self._voter.change_voters, add=add, remove=remove, deadline_s=deadline_s)
        self._call(change, deadline_s)

    def hand_over(self, to: int | None = None, deadline_s: float = 5.0) -> None:
        """Make the voter ``to`` the leader, or by default any voter but this one."""
        self._call(partial(self._voter.hand_over, to, deadline_s), deadline_s)

    @property
    def leader(self) -> int | None:
        """The voter that probably leads: a hint, never a lock."""
        return self.status().leader

    def status(self) -> EngineStatus:
        """This voter's view of the cluster, such as why there is no leader."""

        async def ask() -> EngineStatus:
            return self._voter.status()

        return self._call(ask, 5.0)

    def wait(self, deadline_s: float | None = None) -> bool:
        """Wait until the voter is closed, and return True; False after ``deadline_s`` seconds."""
        return self._thread.wait(deadline_s)

    def close(self) -> None:
        """Stop the voter, and store a last snapshot. The caller closes the storage."""
        self._thread.close()
        if self._thread.running:
            raise EngineFailedError(f"{_HANGS}. Exit this process before the storage is used again")

    def _call(self, work: Callable[[], Awaitable[_T]], deadline_s: float) -> _T:
        check_deadline(deadline_s)
        try:
            return self._thread.run(work, deadline_s + STUCK_S)
        except LoopStuckError:
            raise OutcomeUnknown(
                f"The request may have run, or may run later. {_HANGS}", None
            ) from None


def open_engine_blocking(
    machine: Machine,
    storage: EngineStorage,
    network: EngineNetwork,
    *,
    voter: int | None = None,
    tick_s: float = 0.02,
    append_in_loop: bool = False,
    strict_replay: bool = False,
) -> BlockingEngineVoter:
    """As :func:`open_engine`, for a ``with`` block in a program with threads.

    The machine lives in the engine's thread. So read it by ``query``, and call no method of the
    voter from it.
    """
    check_threads()
    options = partial(
        open_engine,
        voter=voter,
        tick_s=tick_s,
        append_in_loop=append_in_loop,
        strict_replay=strict_replay,
    )
    opener = partial(options, machine, storage, network)
    return BlockingEngineVoter(LoopThread("engine", opener, on_interrupt=log_interrupted))
