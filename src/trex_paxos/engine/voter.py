"""Runs an engine in an asyncio event loop: drives its clock ticks, calls its storage in a thread,
and wakes the callers that are waiting for results."""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Final, Literal

import anyio
import msgspec
from anyio.abc import TaskGroup

from trex_paxos.core.engine.engine import Engine, barrier, check_slot, last_accepted
from trex_paxos.core.engine.results import REPLAY_DIFFERS
from trex_paxos.core.engine.values import (
    EngineFailedError,
    EngineStatus,
    EngineStorageError,
    EngineWrite,
)
from trex_paxos.core.machine import Machine
from trex_paxos.core.request_errors import (
    NoQuorum,
    OutcomeUnknown,
    TrexError,
    Unavailable,
    permanent,
)
from trex_paxos.engine.backlog import Backlog
from trex_paxos.engine.changes import Changes
from trex_paxos.engine.logs import LOG
from trex_paxos.engine.network import EngineNetwork, Mailbox, ManagedNetwork, receive_all, send_all
from trex_paxos.engine.optional import optional_method
from trex_paxos.engine.storage import EngineStorage, require_blocking, write_to
from trex_paxos.runtime.aio.callbacks import allow_anyio_in_callback
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.aio.thread_pool import Workers, tell
from trex_paxos.runtime.interpreter.failures import raised_again
from trex_paxos.runtime.output.logs import log_event

LAST_WRITE_S: Final = 30.0
"""How long a closing voter waits for the storage's current call and its last snapshot."""
LAST_COMMITS_TICKS: Final = 10
"""How long a closing voter tries to learn of the last commits."""
ELECTION_TICKS: Final = 200
ELECTION_S_MAX: Final = 4.0
"""How long it waits instead, if slots from before its start are undecided. They need a leader."""
REPORT_TICKS: Final = 50
QUICK_APPEND_S: Final = 0.005
"""After a slower append, the next one runs in the storage's thread even with ``append_in_loop``."""
_STOPPED: Final = "The voter has stopped. Open it again"
_UNDECIDED: Final = (
    "Some slots from before this start are still undecided, and may hold acknowledged commands. "
    "Before you change `apply`, run the current code while a majority of the voters is running"
)
_INTERRUPTED: Final = (
    "Closing was interrupted, so the final snapshot may not have been stored. The next start would "
    "then replay the log. Before you change `apply`, start the current code once more, and let it "
    "close completely"
)
_DIVERGED: Final = (
    "The voters have given different results. Follow 'Repair voters that differ' in the engine's "
    "guide, docs/engine.md. Replacing a storage in any other way may copy a wrong state"
)

_in_use: Final[dict[int, object]] = {}
"""The ids of the storages that serve an engine. A storage's own lock cannot see that one object is
passed twice."""


def check_deadline(deadline_s: float) -> None:
    """Raise unless ``deadline_s`` is a number of seconds."""
    try:
        is_valid = deadline_s >= 0
    except TypeError:
        raise TypeError(
            f"deadline_s must be a number of seconds, not {deadline_s!r}. For the default, omit it"
        ) from None
    if not is_valid:
        raise ValueError(f"deadline_s must be 0 or more, not {deadline_s!r}")


def log_interrupted() -> None:
    """Log that a close was cut short."""
    log_event(LOG, logging.ERROR, "engine.close.interrupted", {"why": _INTERRUPTED})


class _Waiter(msgspec.Struct):
    answer: asyncio.Future[bytes]
    until_s: float


class _Runner:
    """Carries out the work of ``engine``."""

    def __init__(
        self,
        engine: Engine,
        storage: EngineStorage,
        thread: Workers,
        network: EngineNetwork,
        tasks: TaskGroup,
        *,
        append_in_loop: bool,
    ) -> None:
        self.failure: EngineFailedError | None = None
        self.ticks_per_s = 0.0
        """As measured lately, because a busy event loop ticks more slowly than it was asked to."""
        self._engine = engine
        self._storage = storage
        self._thread = thread
        self._network = network
        self._send_now = optional_method(network, "send_now", "voter", "data")
        self._lock_check = optional_method(storage, "check_lock")
        self._append_in_loop = append_in_loop
        self._append_s = 0.0
        """How long the last append has taken."""
        self._tasks = tasks
        self._thread_id = threading.get_ident()
        self._loop = asyncio.get_running_loop()
        self._mailboxes: dict[int, Mailbox] = {}
        self._waiters: dict[int, _Waiter] = {}
        self._is_scheduled = False
        self.changes: Final = Changes(engine)
        self._takes_requests = self._is_running = True
        """The first ends as a close begins, and the second once the last commits are learned."""
        self._accepted_at_start = last_accepted(engine)
        self._written = 0
        """The number of the newest durable write."""
        self._is_end_logged = False
        self._reported = msgspec.structs.replace(engine.status(), differs_from=(), warnings=())
        """What was logged last. Each start logs the faults that it has loaded."""
        self._is_checking_lock = False

    @property
    def engine(self) -> Engine:
        self.check_usable()
        return self._engine

    def check_usable(self) -> None:
        if not self._takes_requests:
            raise permanent(Unavailable(_STOPPED)) from self.failure
        if threading.get_ident() != self._thread_id:
            raise RuntimeError(
                "Use the voter in the event loop that has opened it. From another thread, call it "
                "through asyncio.run_coroutine_threadsafe"
            )

    async def answer_to(self, request: int, deadline_s: float) -> bytes:
        answer = self._loop.create_future()
        self._waiters[request] = _Waiter(answer, self._loop.time() + deadline_s)
        self._schedule()
        try:
            result: bytes = await answer
        except asyncio.CancelledError:
            self._input(self._engine.give_up, request)
            raise
        finally:
            del answer  # see runtime/interpreter/failures.py
        return result

    def receive(self, data: bytes) -> None:
        self._input(self._engine.receive, data)

    async def run_ticks(self, tick_s: float) -> None:
        self.ticks_per_s = 1 / tick_s
        while True:
            self._guarded(self._report)
            began_s = self._loop.time()
            for _ in range(REPORT_TICKS):
                self._input(self._tick)
                await asyncio.sleep(tick_s)
            self.ticks_per_s = REPORT_TICKS / max(tick_s, self._loop.time() - began_s)
            if self._lock_check and not self._is_checking_lock:
                self._is_checking_lock = True
                self._thread.submit(partial(self._check_lock, self._lock_check))

    async def learn_last_commits(self, tick_s: float) -> None:
        """Begin a close. A follower learns of a commit a moment after its caller. If it stopped in
        that moment, it would apply the command after the deploy, with other code than the rest."""
        self._takes_requests = False
        engine, wait_s = self._engine, LAST_COMMITS_TICKS * tick_s
        if is_recovering := engine.applied < self._accepted_at_start:
            wait_s = min(ELECTION_TICKS * tick_s, ELECTION_S_MAX)
        # The others may have closed already. And the ticks, which end other requests, are cancelled
        # when the event loop ends.
        with suppress(TrexError, EngineFailedError), anyio.move_on_after(wait_s):
            if self._is_running and (is_recovering or engine.leader is not None):
                await self.answer_to(barrier(engine), math.inf)
                if engine.applied < (in_flight := last_accepted(engine)):
                    await self.changes.wait(in_flight - 1, math.inf)
                    # If all voters close together, this round tells the others of those commits.
                    await self.answer_to(barrier(engine), math.inf)
        if self._is_running and engine.applied < self._accepted_at_start:
            fields = {"voter": self._reported.voter, "why": _UNDECIDED}
            log_event(LOG, logging.WARNING, "engine.close.undecided", fields)

    async def store_last_snapshot(self) -> None:
        """End a close, after :meth:`stop`. An error is only logged, since the log has all data."""
        # This waits behind an open write, whose report the stopped runner has ignored.
        written = await self._thread.run(lambda: self._written, abandon_on_cancel=True)
        if self.failure is not None:
            return
        try:
            if written:
                self._engine.stored(written)
            self._engine.close()
            writes, why = self._engine.take_work().writes, self._engine.status().snapshot_error
        except EngineFailedError:  # as after Ctrl-C in `apply`, which may have left half a change
            return
        try:
            for last in writes:
                store = partial(write_to, self._storage, last.records, replaces=last.replaces)
                await self._thread.run(store, abandon_on_cancel=True)
        except Exception as error:  # noqa: BLE001 - whatever a user's storage raises
            why = f"The storage raised {error!r}"
        if why:
            advice = "The next start will replay the log. Fix the cause, but do not change `apply`"
            fields = {"voter": self._reported.voter, "why": why, "advice": advice}
            log_event(LOG, logging.ERROR, "engine.snapshot.failed", fields)

    def stop(self) -> None:
        self._takes_requests = self._is_running = False
        self._log_end(self.failure)
        self._tasks.cancel_scope.cancel()
        reason = self.failure or "The voter has stopped"
        for waiter in self._waiters.values():
            if not waiter.answer.done():
                error = OutcomeUnknown(f"The request may have run. {reason}", None)
                error.__cause__ = self.failure
                waiter.answer.set_exception(error)
        self._waiters.clear()
        self.changes.end(
            lambda: raised_again(self.failure) if self.failure else permanent(Unavailable(_STOPPED))
        )

    def send_failures(self) -> str:
        """Why other voters cannot be reached, in sentences, or ""."""
        failures = {voter: each.failure for voter, each in sorted(self._mailboxes.items())}
        return ". ".join(
            f"Sending to {voter} fails: {reason}" for voter, reason in failures.items() if reason
        )

    def with_warnings(self, status: EngineStatus) -> EngineStatus:
        """``status`` with the warnings of a shipped network."""
        more = self._network.warnings if isinstance(self._network, ManagedNetwork) else ()
        return msgspec.structs.replace(status, warnings=(*status.warnings, *more))

    def _tick(self) -> None:
        self._engine.tick()
        self.changes.look_soon()
        now_s = self._loop.time()
        for request, waiter in self._waiters.items():  # cheaper than a timer for each request
            if waiter.until_s <= now_s:
                self._engine.give_up(request)

    def _report(self) -> None:
        """Log the faults that need a person, since the program may never ask for the status."""
        before, now = self._reported, self.with_warnings(self._engine.status())
        self._reported = now
        if now.differs_from and now.differs_from != before.differs_from:
            fields: dict[str, object] = {"voter": now.voter, "differs_from": now.differs_from}
            log_event(LOG, logging.ERROR, "engine.divergence.found", fields | {"advice": _DIVERGED})
        if now.snapshot_error and not before.snapshot_error:
            fields = {"voter": now.voter, "why": now.snapshot_error}
            log_event(LOG, logging.ERROR, "engine.snapshot.failed", fields)
        for reason in now.warnings:
            if reason not in before.warnings:
                fields = {"voter": now.voter, "why": reason}
                if reason.startswith(REPLAY_DIFFERS):
                    log_event(LOG, logging.ERROR, "engine.replay.differs", fields)
                else:
                    log_event(LOG, logging.WARNING, "engine.mistake.found", fields)

    def _log_end(self, error: BaseException | None) -> None:
        """Log why the voter ends, since a web server may never call it again, or wait for it."""
        if self._is_end_logged:
            return
        self._is_end_logged = True
        fields: dict[str, object] = {"voter": self._reported.voter}
        if error is None:
            log_event(LOG, logging.INFO, "engine.voter.closed", fields)
        else:
            log_event(LOG, logging.ERROR, "engine.voter.failed", fields | {"why": repr(error)})

    def _input(self, call: Callable[..., None], *args: object) -> None:
        self._guarded(call, *args)
        self._schedule()

    def _guarded(self, call: Callable[..., None], *args: object) -> None:
        if self._is_running:
            try:
                call(*args)
            except Exception as error:  # noqa: BLE001 - raised at the end of the block
                self._fail("The voter has stopped after", error)
            except BaseException as error:  # such as sys.exit() in the machine, which ends the loop
                self._log_end(error)
                raise

    def _fail(self, what: str, error: BaseException) -> None:
        if isinstance(error, EngineFailedError):
            self.failure = error
        else:
            self.failure = EngineFailedError(f"{what} {error!r}")
            self.failure.__cause__ = error
        self.stop()

    def _schedule(self) -> None:
        """Do the work after all that is ready in the event loop, so that it forms one batch."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._guarded, self._work)

    def _work(self) -> None:
        self._is_scheduled = False
        work = self._engine.take_work()
        for voter, data in work.messages:
            self._send(voter, data)
        for answer in work.answers:
            waiting = self._waiters.pop(answer.request).answer
            if waiting.cancelled():
                continue
            if answer.error is None:
                waiting.set_result(answer.result)
                continue
            if isinstance(answer.error, NoQuorum) and (failures := self.send_failures()):
                answer.error.add_note(failures)
            waiting.set_exception(answer.error)
        self.changes.after_work()
        for write in work.writes:
            is_quick = self._append_s < QUICK_APPEND_S and not write.replaces
            if not (self._append_in_loop and is_quick) or self._is_checking_lock:
                self._thread.submit(partial(self._write_in_thread, write))
            elif self._write(write):
                # The next work is deferred, so callers that were just answered join its batch.
                self._input(self._engine.stored, write.number)

    def _send(self, voter: int, data: bytes) -> None:
        mailbox = self._mailboxes.get(voter) or self._new_mailbox(voter)
        if self._send_now and mailbox.is_idle and not mailbox.failure:
            try:
                sent = self._send_now(voter, data)
            except Exception:  # noqa: BLE001 - ``send`` tries it too, and its failure is logged
                sent = False
            if isinstance(sent, int) and sent:  # a decorator can hide a coroutine function
                return
        mailbox.put(data)

    def _new_mailbox(self, voter: int) -> Mailbox:
        allow_anyio_in_callback()
        is_shipped = isinstance(self._network, ManagedNetwork)  # its send waits for no round trip
        self._mailboxes[voter] = Mailbox() if is_shipped else Backlog(voter)
        self._tasks.start_soon(send_all, self._network, voter, self._mailboxes[voter])
        return self._mailboxes[voter]

    def _write_in_thread(self, write: EngineWrite) -> None:
        """Runs in the storage's thread."""
        if self._write(write):
            tell(self._loop, partial(self._input, self._engine.stored, write.number))

    def _write(self, write: EngineWrite) -> bool:
        """Returns True if ``write`` is durable. A failed write is never repeated: after a failed
        sync, a second one may succeed without the data."""
        began_s = time.monotonic()
        store = partial(write_to, self._storage, write.records, replaces=write.replaces)
        is_stored = self._succeeds(store)
        if is_stored:
            self._written = write.number
        if not write.replaces:
            self._append_s = time.monotonic() - began_s
        return is_stored

    def _check_lock(self, check: Callable[[], object]) -> None:
        """Runs in the storage's thread."""
        self._is_checking_lock = not self._succeeds(check)

    def _succeeds(self, call: Callable[[], object]) -> bool:
        """Make a call of the storage. If it raises, end the voter and return False."""
        try:
            call()
        except BaseException as error:  # noqa: BLE001 - raised at the end of the block
            what = "The voter has stopped, because its storage raised"
            tell(self._loop, partial(self._fail, what, error))
            return False
        return True


class EngineVoter:
    """A running engine. Get one from :func:`open_engine`, and use it only in that event loop.

    A request that times out raises :class:`NoQuorum` if it did not run and never will. Otherwise it
    raises :class:`OutcomeUnknown`, which means that it may have run, or may run later. A request
    that you cancel may also still run.

    A voter that has diverged from a majority raises :class:`Unavailable` for :meth:`submit` and for
    linearizable queries, until it is repaired.
    """

    def __init__(self, runner: _Runner) -> None:
        self._runner = runner

    async def submit(self, command: bytes, deadline_s: float = 5.0) -> bytes:
        """Replicate ``command``, and return what your machine's ``apply`` returned for it.

        Every voter's machine applies the command, at most once. You can call this on any voter,
        because the engine forwards the command to the leader. For example:

            assert await voter.submit(b"40") == b"40"
            assert await voter.submit(b"2") == b"42"  # the Counter adds up its commands

        Raises :class:`Failed` if ``apply`` raised an exception, and :class:`TooLarge` if the
        command is over 1 MiB. After ``deadline_s`` seconds, raises :class:`NoQuorum` if the command
        did not run and never will, and otherwise :class:`OutcomeUnknown`. In that case, submitting
        the command again may apply it twice. :class:`Compacted` means that the command ran, but
        that its result is not available, because this voter caught up from a snapshot.
        """
        check_deadline(deadline_s)
        request = self._runner.engine.submit(command, deadline_s * self._runner.ticks_per_s)
        return await self._runner.answer_to(request, deadline_s)

    async def query(
        self,
        query: bytes,
        deadline_s: float = 5.0,
        *,
        read: Literal["local", "linearizable"] = "linearizable",
        at_least: int = 0,
    ) -> bytes:
        """Read the state: pass ``query`` to the local machine's ``query``, and return the result.

        By default, the read is linearizable: it sees every command that was acknowledged, by any
        voter, before this call. For example:

            await voter.submit(b"42")
            assert await voter.query(b"") == b"42"

        - ``read``: with "local", no other voter is contacted. The result may then be stale, but
          reflects only committed commands.
        - ``at_least``: also wait until this slot has been applied.

        Raises :class:`Failed` if the machine's ``query`` raised an exception. Raises
        :class:`Unavailable` if the call times out while waiting for ``at_least``. A local read also
        raises it until this voter has applied the cluster's first slot, and while it has no vote.
        """
        check_deadline(deadline_s)
        request = self._runner.engine.query(query, read=read, at_least=at_least)
        return await self._runner.answer_to(request, deadline_s)

    async def wait_changed(self, slot: int, deadline_s: float = 5.0) -> int:
        """Wait until this voter has applied a slot after ``slot``, and return its newest slot.

        If that does not happen within ``deadline_s`` seconds, the call returns ``slot`` unchanged.
        Read ``slot`` from ``status().applied`` before your query, so that you miss no change.
        For example:

            slot = voter.status().applied
            print("the total is", await voter.query(b""))
            await voter.submit(b"1")  # usually in another task or process
            assert await voter.wait_changed(slot) > slot

        Raises :class:`Unavailable` if the voter is closed during the wait, and
        :class:`EngineFailedError` if it fails.
        """
        check_deadline(deadline_s)
        check_slot("slot", slot)
        self._runner.check_usable()
        return await self._runner.changes.wait(slot, deadline_s)

    async def save_state(self, deadline_s: float = 60.0) -> bytes:
        """Return a backup with every command that was acknowledged, by any voter, before this call.

        To restore the backup, start a new cluster from it with :func:`format_storage`. For example:

            backup = await voter.save_state()
            with FileStorage("restored-1") as storage:
                format_storage(storage, uuid.uuid4(), voter=1, voters=[1], state=backup)
        """
        check_deadline(deadline_s)
        return await self._runner.answer_to(self._runner.engine.save_state(), deadline_s)

    async def change_voters(
        self, *, add: Iterable[int] = (), remove: Iterable[int] = (), deadline_s: float = 60.0
    ) -> None:
        """Add, replace or remove voters, by id.

        Before you add a voter, format its storage with ``joining=True``, and start it. To replace a
        lost disk, do the same under the old id, and add that id. The change waits until every added
        voter, and a majority of the new voters, is running and has the log. Keep removed voters
        running until the call returns.

        A change is safe to repeat, so removing an unknown id is not an error. If a replaced machine
        boots again, it has no vote, and the other voters list it in ``status().warnings`` until it
        stops.
        """
        check_deadline(deadline_s)
        request = self._runner.engine.change_voters(add=add, remove=remove)
        await self._runner.answer_to(request, deadline_s)

    async def hand_over(self, to: int | None = None, deadline_s: float = 5.0) -> None:
        """Transfer leadership to the voter ``to``, or by default to any voter other than this one.

        Call this on the leader before you stop it. Writes then pause only for the transfer, instead
        of until the other voters notice that the leader is gone.
        """
        check_deadline(deadline_s)
        await self._runner.answer_to(self._runner.engine.hand_over(to), deadline_s)

    @property
    def leader(self) -> int | None:
        """The id of the voter that is probably the leader, or None. Never use this as a lock,
        because another voter may already have taken over."""
        return self._runner.engine.leader

    def status(self) -> EngineStatus:
        """Return this voter's view of itself and the cluster, without contacting other voters.

        Monitor it, because some problems do not stop a voter. If there is no leader,
        ``why_no_leader`` gives the reason, including the network's errors. For example:

            status = voter.status()
            assert status.voters == (1,)
            assert not (status.warnings or status.differs_from)
        """
        status = self._runner.with_warnings(self._runner.engine.status())
        if status.why_no_leader and (failures := self._runner.send_failures()):
            reason = f"{status.why_no_leader}. {failures}"
            return msgspec.structs.replace(status, why_no_leader=reason)
        return status


@in_own_task
async def open_engine(
    machine: Machine,
    storage: EngineStorage,
    network: EngineNetwork,
    *,
    voter: int | None = None,
    tick_s: float = 0.02,
    append_in_loop: bool = False,
    strict_replay: bool = True,
) -> AsyncIterator[EngineVoter]:
    """Run one voter in this event loop, to replicate your own state machine.

    Use it with ``async with``. Threaded programs use :func:`open_engine_blocking`. You must close
    the storage yourself, and any network other than a :class:`TcpNetwork`. For example:

        with FileStorage("voter-1") as storage:
            format_storage(storage, uuid.uuid4(), voter=1, voters=[1])  # only at installation
            network = MemoryNetwork().endpoint(1)
            async with open_engine(Counter(), storage, network) as voter:
                assert await voter.submit(b"42", deadline_s=10) == b"42"

    - ``machine``: a new instance of your state machine. The documentation of :class:`Machine`
      defines the ``Counter`` that this example uses.
    - ``storage``: this voter's storage, which :func:`format_storage` has prepared.
    - ``voter``: if set, the id of the voter that the storage must belong to.
    - ``tick_s``: the length of a tick, in seconds. An unresponsive leader is replaced after 50 to
      75 ticks. Increase it on all voters if a round trip, a disk sync or a call to the machine can
      take 20 ticks.
    - ``append_in_loop``: append to the storage from the event loop itself, for as long as appends
      take under 5 ms. This saves a thread switch, but a hung disk then freezes the loop. The option
      affects only the storage's ``append`` method: its ``replace`` method always runs in a thread.
    - ``strict_replay``: by default, startup raises :class:`EngineStorageError` if a replayed
      command gives a different result than before. Pass False to accept the new results.

    Leaving the block stores a final snapshot, even after an exception or a cancellation, and waits
    up to 30 s for the storage.

    Raises :class:`EngineStorageError` if the storage is unformatted, corrupt, in use, or belongs to
    another voter. If the storage or the engine fails later, the error is logged, and the block is
    cancelled and raises :class:`EngineFailedError`.
    """
    if not tick_s > 0:
        raise ValueError(f"tick_s must be above 0, not {tick_s!r}")
    if not (hasattr(network, "send") and hasattr(network, "receive")):
        raise TypeError(
            "The network must have send and receive methods. For a MemoryNetwork, pass its "
            "endpoint(ID)"
        )
    async with _thread_for(storage) as (thread, last_calls), AsyncExitStack() as opened:
        if isinstance(network, ManagedNetwork):
            if voter not in (None, network.voter):
                raise ValueError(f"The network belongs to voter {network.voter}, not {voter}")
            voter = network.voter
        records = await thread.run(_load, storage, abandon_on_cancel=True)
        engine = Engine(machine, records, voter=voter, strict_replay=strict_replay)
        del records
        if isinstance(network, ManagedNetwork):
            await opened.enter_async_context(network)
        async with anyio.create_task_group() as tasks:
            runner = _Runner(engine, storage, thread, network, tasks, append_in_loop=append_in_loop)
            if deliver_to := optional_method(network, "deliver_to", "deliver"):
                deliver_to(runner.receive)
            tasks.start_soon(runner.run_ticks, tick_s)
            tasks.start_soon(receive_all, network, runner.receive)
            last_calls.push_async_callback(runner.store_last_snapshot)
            # A cancelled block still needs the network for its close. `in_own_task` then resumes
            # this function as after any other block.
            tasks.cancel_scope.shield = True
            try:
                yield EngineVoter(runner)
                await runner.learn_last_commits(tick_s)
            finally:
                runner.stop()
    if runner.failure is not None:
        raise runner.failure


def _load(storage: EngineStorage) -> list[bytes]:
    return list(require_blocking(storage.load()))


@asynccontextmanager
async def _thread_for(storage: EngineStorage) -> AsyncIterator[tuple[Workers, AsyncExitStack]]:
    """The thread for the calls of ``storage``, and a stack for the last of them, which share one
    deadline. The storage is in use until its last call ends."""
    thread = Workers("trex-engine-storage")
    if _in_use.setdefault(id(storage), thread) is not thread:
        thread.close()
        raise EngineStorageError("The storage is in use by another engine. Close that one first")
    last_calls = AsyncExitStack()
    last_calls.push_async_callback(
        partial(thread.run, _in_use.pop, id(storage), abandon_on_cancel=True)
    )
    try:
        yield thread, last_calls
    finally:
        try:
            with anyio.fail_after(LAST_WRITE_S, shield=True):
                await last_calls.aclose()
        except TimeoutError:
            why = (
                f"A call to the storage has still not returned {LAST_WRITE_S:g} s after the voter "
                "stopped. Exit this process before the storage is used again"
            )
            # A block that was cancelled, as by SIGTERM, raises only its cancellation.
            log_event(LOG, logging.ERROR, "engine.close.failed", {"why": why})
            raise EngineFailedError(why) from None
        except BaseException:  # such as a second Ctrl-C, which no shield holds off
            log_interrupted()
            raise
        finally:
            thread.close()
