"""Holds the lock of ``trex lock`` for as long as any of the command's processes exists.

This runs in a child process, the *keeper*, which starts the command and terminates it if the lock
is lost. The keeper reports to the *front*, the process that the caller started.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import traceback
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, TypeAlias

import anyio
import typer

from trex_paxos.cli.common import NO_QUORUM, USAGE, Call, end, reports_errors
from trex_paxos.cli.wrapper import processes
from trex_paxos.cli.wrapper.job import (
    LOST,
    TO_GROUP,
    CallerSignals,
    Job,
    JobEvent,
    say,
    start,
)
from trex_paxos.client import Client, Fenced, NotGranted
from trex_paxos.client.locks import HeldClaim, overdue_s

VARIABLE: Final = "TREX_FENCING_TOKEN"
LINGER_S: Final = 0.5
"""Seconds that processes may outlive the command before they count as background processes."""
_HARMLESS: Final = processes.STOPS | {
    signal.SIGCHLD,
    signal.SIGCONT,
    signal.SIGURG,
    signal.SIGWINCH,
}
"""The signals whose default action does not end a process."""

Hold: TypeAlias = Callable[[Client], AbstractAsyncContextManager[HeldClaim]]


def is_fatal(number: int, signals: CallerSignals) -> bool:
    """True if the signal ``number`` would end a command that has no handler for the signal, and
    that inherits the caller's blocked and ignored ``signals``.
    """
    return number not in {*_HARMLESS, *signals.ignored, *signals.blocked}


class FrontLine:
    """The connection from the process that holds the lock to its parent ``pid`` (the front), which
    the caller started. Signal numbers come from the parent, and reports go to the parent.
    """

    def __init__(self, channel: socket.socket, pid: int) -> None:
        self.channel: Final = channel
        self.pid: Final = pid

    def receive(self) -> int | None:
        """The number of the next signal that the parent process passes on, plus TO_GROUP if the
        whole process group has received the signal. None if the parent has died: the event loop
        then stops reading the channel.
        """
        with suppress(ConnectionError):
            if message := self.channel.recv(1):
                return message[0]
        asyncio.get_running_loop().remove_reader(self.channel)
        return None

    def report(self, event: JobEvent, value: int | str | None) -> None:
        """Send the parent process a message, and wake the parent with SIGCHLD. Only the last
        message (ENDED) may block, because this process does not renew the lease while it is
        blocked. Any other message is dropped if the channel is full.
        """
        flags = 0 if event == JobEvent.ENDED else socket.MSG_DONTWAIT
        with suppress(OSError):
            self.channel.send(bytes([event]) + str(value).encode(), flags)
        self.signal(signal.SIGCHLD)

    def signal(self, number: int) -> None:
        """Send the parent process a signal, if the parent is alive."""
        if os.getppid() == self.pid:
            processes.send(self.pid, number)


class JobKeeper:
    """The process that holds the lock and runs the command of ``job``. ``front`` is the connection
    to its parent, which the caller started."""

    def __init__(self, job: Job, signals: CallerSignals, front: FrontLine) -> None:
        self._job = job
        self._signals = signals
        self._front = front
        self._command: int | None = None
        """The process id of the command, or None before the start."""
        self._code: int | None = None
        """The job's result for the parent process, or None while there is no result."""
        self._must_end = False
        """True if the processes that the command leaves behind must be ended."""
        self._abandoned = False
        self._childless = False
        self._changed = asyncio.Event()

    def run(self, call: Call, hold: Hold) -> None:
        """Wait for the lock that ``hold`` takes, run the job, and report the result to the parent
        process."""
        processes.set_title(b"lock-keeper")
        processes.adopt_orphans()
        try:
            reports_errors(self._run)(call, hold)
        except typer.Exit as ended:
            self._code = ended.exit_code
        except Exception:  # noqa: BLE001 - the front ends the command, because no result comes
            traceback.print_exc()
            return
        if self._command is None or self._childless or self._job.leave_background:
            self._front.report(JobEvent.ENDED, self._code)
        if self._abandoned and self._command is not None:
            say(f"trex was killed while it held {self._job.name!r}. The command was ended")

    def _run(self, call: Call, hold: Hold) -> None:
        try:
            call.run(lambda client: self._hold(hold(client), call.exported))
        except NotGranted as error:
            end(NO_QUORUM, f"{error}. The command was not started")
        except Fenced:
            if self._command is None:
                name = self._job.name
                end(
                    NO_QUORUM,
                    f"{name!r} was lost right after it was acquired. The command was not started",
                )
            self._code = LOST
        except ValueError as error:  # --ttl is below the minimum that the cluster file sets
            end(USAGE, f"{error}. The command was not started")

    async def _hold(
        self, hold: AbstractAsyncContextManager[HeldClaim], variables: dict[str, str]
    ) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGCHLD, self._reap)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
        with anyio.CancelScope() as waiting:
            loop.add_reader(self._front.channel, self._read_signal, waiting)
            async with hold as held:
                for number in signal.sigpending():  # sent to the group, and not reported yet
                    self._end_wait(number, waiting)
                if not waiting.cancel_called:
                    await self._supervise(held, variables)
        if self._command is None:
            self._front.report(
                JobEvent.NOTICE, "stopped while it waited. The command was not started"
            )

    async def _supervise(self, held: HeldClaim, variables: dict[str, str]) -> None:
        """Run the command with ``variables`` and the fencing token in its environment, and return
        when the lock may be released. If the lock is lost, end the command's processes and raise.
        """
        self._start({**variables, VARIABLE: str(held.ensure())})
        try:
            await self._until(lambda: self._code is not None or self._abandoned)
            if self._abandoned or self._must_end:
                await self._end_all(held)
            elif not self._job.leave_background:
                await self._stay_for_background(held)
        except asyncio.CancelledError:
            self._front.report(JobEvent.NOTICE, f"{held.name!r} was lost. The command gets SIGTERM")
            await self._end_all(held)
            raise

    def _start(self, variables: dict[str, str]) -> None:
        """Start the command, with the further environment ``variables``, in the caller's process
        group, then leave that group."""
        for number in processes.STOPS:
            signal.signal(number, signal.SIG_IGN)
        self._command = start(self._job.command, variables, self._signals)
        processes.drop_files(set(processes.inherited_files()) - {2})
        self._front.report(JobEvent.STARTED, self._command)

    async def _stay_for_background(self, held: HeldClaim) -> None:
        """Wait for the processes that the command has left running. As with ``flock``, the caller
        of ``trex`` does not have to wait for them.
        """
        with anyio.move_on_after(LINGER_S):
            await self._until(lambda: self._childless)
        # Not `ensure`: the cancellation that follows a loss would interrupt the handling of Fenced.
        if not self._childless and (left := processes.descendants()) and held.held:
            self._front.report(
                JobEvent.NOTICE,
                f"the command has left processes running ({', '.join(map(str, left[:10]))}). "
                f"{held.name!r} stays held until they end. If they do not need it, use "
                "--leave-background",
            )
            processes.drop_files({2})
            self._front.report(JobEvent.LEFT, self._code)
        await self._until(lambda: self._childless)

    async def _end_all(self, held: HeldClaim) -> None:
        # The lease has room for `kill_after_s` from the loss, which a paused process notices late.
        after_s = max(0.0, self._job.kill_after_s - overdue_s(held))
        with anyio.CancelScope(shield=True):
            if await anyio.to_thread.run_sync(
                processes.end_descendants, after_s, lambda: self._childless
            ):
                notice = (
                    f"the command still ran {round(after_s, 1):g} s after SIGTERM, and was killed"
                )
                self._front.report(JobEvent.NOTICE, notice)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()

    def _read_signal(self, waiting: anyio.CancelScope) -> None:
        """Pass a signal from the parent process on to the command. Before the command has started,
        a fatal signal cancels ``waiting``, the wait for the lock, instead.
        """
        received = self._front.receive()
        if received is None:
            self._abandoned = True
            self._changed.set()
        number = received or signal.SIGKILL
        if self._command is None:
            self._end_wait(number % TO_GROUP, waiting)
        elif received and number < TO_GROUP and self._code is None:
            self._must_end |= number in (signal.SIGINT, signal.SIGTERM)
            processes.send(self._command, number)

    def _end_wait(self, number: int, waiting: anyio.CancelScope) -> None:
        """Cancel ``waiting``, the wait for the lock, if the signal ``number`` would have ended the
        command."""
        if is_fatal(number, self._signals):
            self._code = -number
            waiting.cancel()

    def _reap(self) -> None:
        """Reap the children that have ended, and report to the parent process if the command stops
        or resumes."""
        if self._command is None:
            return
        try:
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
                if not pid:
                    break
                if pid != self._command or self._code is not None:
                    continue
                if not os.WIFSTOPPED(status):
                    self._front.signal(signal.SIGCONT)  # the front may have stopped too
                elif os.WSTOPSIG(status) == signal.SIGSTOP:
                    self._front.signal(signal.SIGSTOP)
                else:
                    self._front.report(JobEvent.STOPPED, os.WSTOPSIG(status))
                if os.WIFEXITED(status) or os.WIFSIGNALED(status):
                    self._code = os.waitstatus_to_exitcode(status)
                    self._must_end |= self._code < 0
        except ChildProcessError:
            self._childless = True
        self._changed.set()
