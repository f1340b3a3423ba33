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
    """A running engine for threaded programs. Get one from :func:`open_engine_blocking`.

    It has the methods of :class:`EngineVoter`, as blocking calls, and any thread may use it. After
    a fatal error, the methods raise :class:`EngineFailedError`. After :meth:`close`, they raise
    :class:`Unavailable`, and a request that was still in progress raises :class:`OutcomeUnknown`.
    """

    def __init__(self, thread: LoopThread[EngineVoter]) -> None:
        self._thread = thread
        self._voter = thread.value

    def submit(self, command: bytes, deadline_s: float = 5.0) -> bytes:
        """Replicate ``command``, and return what your machine's ``apply`` returned for it.

        Every voter's machine applies the command, at most once. For example:

            assert voter.submit(b"40") == b"40"
            assert voter.submit(b"2") == b"42"  # the Counter adds up its commands

        Raises the same errors as :meth:`EngineVoter.submit`.
        """
        return self._call(partial(self._voter.submit, command, deadline_s), deadline_s)

    def query(
        self,
        query: bytes,
        deadline_s: float = 5.0,
        *,
        read: Literal["local", "linearizable"] = "linearizable",
        at_least: int = 0,
    ) -> bytes:
        """Read the state: pass ``query`` to the local machine's ``query``, and return the result.

        The machine's method runs in the engine's thread. The arguments and errors are those of
        :meth:`EngineVoter.query`.
        """
        ask = partial(self._voter.query, query, deadline_s, read=read, at_least=at_least)
        return self._call(ask, deadline_s)

    def wait_changed(self, slot: int, deadline_s: float = 5.0) -> int:
        """Wait until this voter has applied a slot after ``slot``, and return its newest slot.

        After ``deadline_s`` seconds, returns ``slot`` unchanged. See
        :meth:`EngineVoter.wait_changed`.
        """
        return self._call(partial(self._voter.wait_changed, slot, deadline_s), deadline_s)

    def save_state(self, deadline_s: float = 60.0) -> bytes:
        """Return a backup of the state. See :meth:`EngineVoter.save_state`."""
        return self._call(partial(self._voter.save_state, deadline_s), deadline_s)

    def change_voters(
        self, *, add: Iterable[int] = (), remove: Iterable[int] = (), deadline_s: float = 60.0
    ) -> None:
        """Add, replace or remove voters, by id. See :meth:`EngineVoter.change_voters`."""
        change = partial(self._voter.change_voters, add=add, remove=remove, deadline_s=deadline_s)
        self._call(change, deadline_s)

    def hand_over(self, to: int | None = None, deadline_s: float = 5.0) -> None:
        """Transfer leadership to the voter ``to``, or by default to any voter but this one."""
        self._call(partial(self._voter.hand_over, to, deadline_s), deadline_s)

    @property
    def leader(self) -> int | None:
        """The id of the voter that is probably the leader, or None. Never use this as a lock,
        because another voter may already have taken over."""
        return self.status().leader

    def status(self) -> EngineStatus:
        """This voter's view of the cluster, such as why there is no leader."""

        async def ask() -> EngineStatus:
            return self._voter.status()

        return self._call(ask, 5.0)

    def wait(self, deadline_s: float | None = None) -> bool:
        """Block until the voter is closed. Returns True, or False after ``deadline_s`` seconds."""
        return self._thread.wait(deadline_s)

    def close(self) -> None:
        """Stop the voter, and store a final snapshot. You must still close the storage yourself."""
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
    strict_replay: bool = True,
) -> BlockingEngineVoter:
    """Run one voter in a background thread, to replicate your own state machine.

    Use it in a ``with`` statement. The arguments, and the errors on opening, are those of
    :func:`open_engine`. For example:

        with FileStorage("voter-1") as storage:
            format_storage(storage, uuid.uuid4(), voter=1, voters=[1])  # only at installation
            network = MemoryNetwork().endpoint(1)
            with open_engine_blocking(Counter(), storage, network) as voter:
                assert voter.submit(b"42", deadline_s=10) == b"42"

    The engine calls ``machine`` in its own thread. So read the state only through ``voter.query``,
    and never call the voter's methods from inside the machine.

    If the engine fails, your code is not interrupted. Instead, later calls to the voter raise
    :class:`EngineFailedError`.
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
