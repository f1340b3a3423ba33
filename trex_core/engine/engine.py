"""The public :class:`Engine` class. It validates arguments, and ensures that after a fatal error
every later call raises that error (guarantee P7 in ``__init__``)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Literal, TypeVar, TypeVarTuple

import msgspec

from trex_paxos.core.engine.node import Node
from trex_paxos.core.engine.queries import Ask, Query
from trex_paxos.core.engine.records import REPLACE_IT, check_may_start, read_records, voter_ids
from trex_paxos.core.engine.results import replay_differs
from trex_paxos.core.engine.values import (
    EngineFailedError,
    EngineStatus,
    EngineStorageError,
    EngineWork,
)
from trex_paxos.core.machine import Machine, message_of
from trex_paxos.core.paxos.vote_gate import HaltedError
from trex_paxos.core.request_errors import Unavailable, permanent

_T = TypeVar("_T")
_Args = TypeVarTuple("_Args")


class Engine:
    """One voter that replicates ``machine``, with no I/O, threads or clock of its own.

    Most programs use :func:`open_engine` instead. With this class, your code drives the voter: you
    call :meth:`tick`, :meth:`receive` and methods such as :meth:`submit`. After one or more of
    those calls, :meth:`take_work` returns the messages to send, the records to store and the
    answers to your requests. Use the engine and its machine from only one thread.

    - ``machine``: a new instance of your :class:`Machine`, at every startup.
    - ``records``: all the records in this voter's storage.
    - ``voter``: if set, the id of the voter that the records must belong to.
    - ``strict_replay``: unless the previous engine was closed, commands are replayed at startup. If
      a command gives a different result than before, the constructor raises
      :class:`EngineStorageError`. Pass False to accept the new results, with a warning in
      ``status().warnings``.

    Raises :class:`EngineStorageError` if there are no records, or if they are corrupt or belong to
    another voter. After a fatal error, every call raises :class:`EngineFailedError`.
    """

    def __init__(
        self,
        machine: Machine,
        records: Iterable[bytes],
        *,
        voter: int | None = None,
        strict_replay: bool = True,
    ) -> None:
        stored = read_records([_as_bytes("A record", record) for record in records])
        check_may_start(stored, None if voter is None else voter_ids([voter])[0])
        self._node = Node(machine, stored)
        if strict_replay and (changed := self._node.store.log.changed):  # P10
            raise EngineStorageError(
                f"{replay_differs(changed)}. The storage is unchanged. To keep the earlier "
                "results, run the old code once and close it, while a majority of the voters is "
                "running. To accept the new results, start once with strict_replay=False"
            )
        self._is_closed = False
        self._failure: EngineFailedError | None = None
        self._halted = ""
        """Why the algorithm has halted. The calls raise only once the last write is stored, because
        an error would end the caller's loop before that."""
        self._has_last_write = False
        self._is_in_call = False

    def tick(self) -> None:
        """Advance the engine's timers. Call this every 20 ms, and do not make up missed ticks."""
        self._call(self._advance, self._node.tick)

    def receive(self, data: bytes) -> None:
        """Handle one message from another voter. A message that is corrupt or not meant for this
        engine is dropped, and counted in ``status().dropped``."""
        self._call(self._advance, self._node.receive, _as_bytes("A message", data))

    def submit(self, command: bytes, deadline_ticks: float | None = None) -> int:
        """Start replicating ``command``, and return a request number that identifies its answer.

        Every voter's machine applies the command, at most once. The engine forwards and resends it
        until the request is answered, or until you call :meth:`give_up`. By the time the result
        arrives from :meth:`take_work`, the local machine has applied the command.

        ``deadline_ticks`` tells the engine after how many ticks you will give up. During an
        overload, a command that cannot be answered by then is never sent, and its request stays
        open until you call :meth:`give_up`.

        A voter that has diverged from a majority answers commands and linearizable queries with
        :class:`Unavailable`, or with :class:`OutcomeUnknown` if it had already sent the command.
        """
        ticks = inf if deadline_ticks is None else float(deadline_ticks)
        return self._request(self._node.submit, _as_bytes("A command", command), ticks)

    def query(
        self,
        query: bytes,
        *,
        read: Literal["local", "linearizable"] = "linearizable",
        at_least: int = 0,
    ) -> int:
        """Start a read of the local machine, and return a request number for its answer.

        By default, ``query`` runs once the machine has every command that was acknowledged, by any
        voter, before this call.

        - ``read``: with "local", no other voter is contacted. The result may then be stale, but
          reflects only committed commands. The answer's error is :class:`Unavailable` until this
          voter has applied the cluster's first slot, and while it has no vote.
        - ``at_least``: also wait until this slot has been applied. If you give up during that wait,
          the answer's error is :class:`Unavailable`.
        """
        if read not in ("local", "linearizable"):
            raise ValueError(f'read must be "local" or "linearizable", not {read!r}')
        check_slot("at_least", at_least)
        asked = Query(_as_bytes("A query", query), read == "local", at_least)
        return self._request(self._node.query, asked)

    def save_state(self) -> int:
        """Start a backup, and return a request number that identifies its answer.

        The answer's result is a saved state, which you can pass to :func:`first_records` as
        ``state``. It has every command that was acknowledged, by any voter, before this call.
        """
        return self._request(self._node.query, Query(Ask.SAVED_STATE))

    def change_voters(self, *, add: Iterable[int] = (), remove: Iterable[int] = ()) -> int:
        """Start adding and removing voters, by id, and return a request number.

        To replace a lost disk, start a voter under the same id on a storage that was formatted with
        ``joining=True``, and add that id. The change waits until every added voter, and a majority
        of the new voters, is running and has the log. Keep removed voters running until the request
        is answered.
        """
        added, removed = voter_ids(add), voter_ids(remove)
        if not (added or removed):
            raise ValueError("Name at least one voter to add or to remove")
        return self._request(self._node.change_voters, added, removed)

    def hand_over(self, to: int | None = None) -> int:
        """Make the voter ``to`` the leader, or by default any voter but this one. Returns the
        number of the request. It fails if no successor has taken over after 150 ticks."""
        successor = 0 if to is None else voter_ids([to])[0]
        return self._request(self._node.hand_over, successor)

    def give_up(self, request: int) -> None:
        """Stop waiting for ``request``. This does nothing if it has already been answered.

        An open request is answered with an error: :class:`NoQuorum` if it did not run and never
        will, and otherwise :class:`OutcomeUnknown`. A query that is waiting for ``at_least`` gets
        :class:`Unavailable` instead.
        """
        self._call(self._node.give_up, request)

    def close(self) -> None:
        """Stop the engine and take a final snapshot, so that the next startup replays no commands.

        Keep calling :meth:`take_work` and :meth:`stored` until there are no more writes, and send
        any last messages that it returns. Nothing is lost if you stop before that. Pending requests
        are answered as if by :meth:`give_up`, new requests raise :class:`Unavailable`, and ticks
        and incoming messages are ignored.

        No snapshot is taken if no command has run since the previous snapshot, or if the machine
        raises an exception, which ``status().snapshot_error`` then reports.
        """
        self._call(self._advance, self._node.close)
        self._is_closed = not self._halted  # a halt has its own last write

    def take_work(self) -> EngineWork:
        """Return what must be done now. Each item is returned once. The next write comes only
        after :meth:`stored`.

        You can do the tasks in any order, because the engine holds back anything that must wait for
        the disk until you call :meth:`stored`.
        """
        return self._call(self._take_work)

    def stored(self, number: int) -> None:
        """Report that the write ``number`` is durable. If a write fails, discard the engine."""
        self._raise_failure()
        if not self._node.store.has_issued(number):
            raise ValueError(f"This engine has not issued a write with the number {number!r}")
        self._call(self._node.stored, number)
        if self._has_last_write and not self._node.store.is_writing:
            self._failure = EngineFailedError(
                f"This voter has halted: {self._halted}. {REPLACE_IT}"
            )

    @property
    def applied(self) -> int:
        """``status().applied``, but cheap enough to read after each :meth:`take_work`."""
        return self._node.applied

    @property
    def leader(self) -> int | None:
        """The id of the voter that probably leads, or None. This is a hint, never a lock: another
        voter may lead already."""
        self._raise_failure()
        return None if self._halted else self._node.leader().voter or None

    def status(self) -> EngineStatus:
        """This voter's view of the cluster, such as why there is no leader."""
        self._raise_failure()
        status = self._node.status()
        if self._halted:
            reason = f"This voter has halted: {self._halted}"
            return msgspec.structs.replace(status, leader=None, why_no_leader=reason)
        return status

    def _take_work(self) -> EngineWork:
        if work := self._advance(self._node.take_work):
            return work
        if self._is_closed:
            return self._node.take_last_work()
        store = self._node.store
        if not (self._has_last_write or store.is_writing):
            self._has_last_write = True
            store.write_halt(self._halted)
        return EngineWork([], [], store.take_writes())

    def _advance(self, function: Callable[[*_Args], _T], *args: *_Args) -> _T | None:
        """Call a ``function`` that runs the algorithm. Returns None after a halt or a close."""
        if not (self._halted or self._is_closed):
            try:
                return function(*args)
            except HaltedError as error:
                self._halted = str(error)
        return None

    def _request(self, function: Callable[[*_Args], int], *args: *_Args) -> int:
        if self._is_closed:
            raise permanent(Unavailable("The engine is closed. Start a new one from its storage"))
        return self._call(function, *args)

    def _call(self, function: Callable[[*_Args], _T], *args: *_Args) -> _T:
        self._raise_failure()
        if self._is_in_call:
            # Fatal, because an error inside `apply` would become a result at only this voter.
            self._failure = EngineFailedError(
                "The engine was called while another call to it was in progress. Use it from one "
                "thread, and never from its state machine"
            )
            raise self._failure
        self._is_in_call = True
        try:
            result = function(*args)
        except BaseException as error:  # Ctrl-C too leaves a step half done
            reason = f"{type(error).__name__}: {message_of(error)}"
            self._failure = EngineFailedError(f"The engine has stopped after {reason}")
            if isinstance(error, Exception):
                raise self._failure from error
            raise
        finally:
            self._is_in_call = False
        self._raise_failure()
        return result

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)


def barrier(engine: Engine) -> int:
    """A linearizable query that does not call the machine. As a method, it would be public."""
    return engine._request(engine._node.query, Query(Ask.NOTHING))  # noqa: SLF001


def last_accepted(engine: Engine) -> int:
    """The highest slot that ``engine`` has accepted. It may not know yet that it is committed."""
    return engine._node.last_accepted  # noqa: SLF001


def check_slot(name: str, slot: object) -> None:
    """Raise unless the argument ``name`` is a slot."""
    if type(slot) is not int:
        raise TypeError(f"{name} must be an int, such as status().applied, not {slot!r}")
    if slot < 0:
        raise ValueError(f"{name} must be 0 or more, not {slot}")


def _as_bytes(what: str, data: object) -> bytes:
    if type(data) is bytes:
        return data
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{what} must be bytes, not {type(data).__name__}")
