"""Makes ``trex lock`` behave, for its caller, like the command that it runs.

The *front* is the process that the caller started. It forwards signals to the command, is suspended
when the command is, and exits with the command's exit code. Its child, the *keeper*, holds the lock
and starts the command.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

from trex_paxos.cli.common import REFUSED, Call, end
from trex_paxos.cli.wrapper import processes
from trex_paxos.cli.wrapper.job import (
    LOST,
    SIGNALLED,
    TO_GROUP,
    CallerSignals,
    Job,
    JobEvent,
    say,
)
from trex_paxos.cli.wrapper.keeper import FrontLine, Hold, JobKeeper
from trex_paxos.runtime.output.logs import flush_log, queue_log
from trex_paxos.runtime.system.portable import IS_LINUX

_ALL: Final = frozenset(signal.valid_signals()) - {signal.SIGKILL, signal.SIGSTOP}
_UNDONE_BY: Final[dict[int, frozenset[int]]] = {
    signal.SIGCONT: processes.STOPS,
    **dict.fromkeys(processes.STOPS, frozenset({signal.SIGCONT})),
}
"""For a pending signal, the signals that make the kernel discard that signal."""
_FROM_TERMINAL: Final = 0x80
"""SI_KERNEL, the ``si_code`` of a signal caused by a key press at the terminal."""
_KEYS: Final = processes.STOPS | {signal.SIGINT, signal.SIGQUIT}
_MESSAGE_BYTES_MAX: Final = 1 << 16

Keep: TypeAlias = Callable[[CallerSignals, FrontLine], None]
"""The main function of the keeper, the child process that holds the lock or the partitions."""


def run_job(call: Call, job: Job, hold: Hold) -> int:
    """Run ``job`` under the lock or election that ``hold`` takes, and return the exit code. Exits
    on any system but Linux. See :func:`run_keeper`."""
    if not IS_LINUX:
        end(
            REFUSED,
            "`trex lock` and `trex elect` need Linux, to find all processes of the command. Here, "
            "use client.lock() or client.election() in Python",
        )
    return run_keeper(
        lambda signals, front: JobKeeper(job, signals, front).run(call, hold),
        job.kill_after_s,
        f"{job.name!r} was lost: the process that held it died. The command was ended",
    )


def run_keeper(keep: Keep, kill_after_s: float, if_it_dies: str) -> int:
    """Fork a child process (the keeper) that runs ``keep``, pass signals on to the keeper, and
    return the exit code that it reports.

    If the keeper dies, end the processes that the keeper has started (SIGTERM, and SIGKILL after
    ``kill_after_s``), print ``if_it_dies``, and return LOST. This function takes over the signals
    and files of the process, which must have one thread and must exit afterwards.
    """
    ignored = frozenset(each for each in _ALL if signal.getsignal(each) == signal.SIG_IGN)
    # Until the command runs, Ctrl-Z stops the front and the keeper, so a stopped job gets no lock.
    signals = CallerSignals(
        signal.pthread_sigmask(signal.SIG_BLOCK, _ALL - processes.STOPS), ignored
    )
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    strangers = processes.descendants()  # such as the writer of `<(...)`
    processes.adopt_orphans()
    front = os.getpid()

    def be_keeper(own: socket.socket) -> None:
        queue_log()
        keep(signals, FrontLine(own, front))

    keeper, channel = _fork(be_keeper)
    processes.drop_files(set(processes.inherited_files()) - {2})
    return _JobFront(keeper, channel, strangers, kill_after_s, if_it_dies).run()


def _fork(work: Callable[[socket.socket], None]) -> tuple[int, socket.socket]:
    """Run ``work`` in a child process, with a socket to the parent as the argument. Returns the
    child's id and a socket to the child."""
    here, there = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if pid := os.fork():
        there.close()
        return pid, here
    try:
        here.close()
        work(there)
        flush_log()
    finally:
        os._exit(0)


class _SignalWitness:
    """An idle process in the job's process group, which detects signals to the whole group.

    If the witness has received a signal too, the signal was sent to the whole group, as by Ctrl-C
    or ``kill %1``. The command has then received the signal already. Linux signals the newest
    member of a group first, so the witness has the signal before the front can ask.
    """

    def __init__(self, unwanted: socket.socket) -> None:
        def answer(front: socket.socket) -> None:
            signal.pthread_sigmask(signal.SIG_BLOCK, _ALL)
            unwanted.close()
            processes.drop_files({2})
            processes.set_title(b"signal-witness")
            while asked := front.recv(1):
                received = signal.sigtimedwait(asked, 0) is not None
                undone = _UNDONE_BY.get(asked[0], frozenset()) & signal.sigpending()
                front.send(bytes([received or bool(undone)]))

        self.pid, self._channel = _fork(answer)

    def has_received(self, number: int) -> bool:
        """True if this idle process has received the signal ``number`` since the last such
        question, or has received a signal that cancels that signal.
        """
        if stopped := processes.is_stopped(self.pid):  # only the front was continued
            processes.send(self.pid, signal.SIGCONT)
        try:
            self._channel.send(bytes([number]))
            return self._channel.recv(1) == b"\1" and not stopped
        except OSError:
            return False

    def close(self) -> None:
        """End the idle process that detects signals to the process group."""
        with suppress(ChildProcessError):
            if not os.waitpid(self.pid, os.WNOHANG)[0]:
                os.kill(self.pid, signal.SIGKILL)
                os.waitpid(self.pid, 0)
        self._channel.close()


class _JobFront:
    """The process that the caller started, which stands in for the user's command while the child
    process ``keeper`` runs that command. ``strangers`` are descendants that do not belong to the
    command."""

    def __init__(
        self,
        keeper: int,
        channel: socket.socket,
        strangers: list[int],
        kill_after_s: float,
        if_it_dies: str,
    ) -> None:
        self._kill_after_s = kill_after_s
        self._if_it_dies = if_it_dies
        self._keeper = keeper
        self._channel = channel
        self._strangers = strangers
        self._command = 0
        self._witness = _SignalWitness(channel)

    def run(self) -> int:
        """Pass signals on to the keeper (the child process that runs the command) until the keeper
        reports a result or dies. Returns the exit code."""
        queue_log()  # only now, since its thread must not precede the forks
        interrupted = False
        code = None
        while code is None:
            received = signal.sigwaitinfo(_ALL if self._command else _ALL - processes.STOPS)
            number = received.si_signo
            interrupted |= number == signal.SIGINT and received.si_code == _FROM_TERMINAL
            if number == signal.SIGCHLD:
                code = self._read_reports()
            elif received.si_pid not in (self._keeper, os.getpid()):
                self._pass_on(number, by_key=number in _KEYS and received.si_code == _FROM_TERMINAL)
            else:  # a signal to the group may have merged with this signal
                self._witness.has_received(number)
        self._witness.close()
        self._channel.close()
        if code == -signal.SIGINT and interrupted:
            flush_log()
            # A shell leaves a loop only if the child dies of SIGINT.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            signal.raise_signal(signal.SIGINT)
        return SIGNALLED - code if code < 0 else code

    def _pass_on(self, number: int, *, by_key: bool) -> None:
        """Pass a signal on to the child process that runs the command, adding TO_GROUP if the whole
        process group has received the signal. A key at the terminal (``by_key``) always counts as a
        signal to the whole group.
        """
        mark = TO_GROUP if self._witness.has_received(number) or by_key else 0
        with suppress(OSError):
            self._channel.send(bytes([number + mark]))

    def _read_reports(self) -> int | None:
        """Act on the messages from the child process that runs the command. Returns the exit code
        (or minus the number of a signal), or None if there is none yet."""
        # A stopped keeper could neither renew the lock nor notice the lock's loss.
        if processes.is_stopped(self._keeper):
            processes.send(self._keeper, signal.SIGCONT)
        while True:
            try:
                message = self._channel.recv(_MESSAGE_BYTES_MAX, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return None
            # The keeper exited with a signal unread; the keeper's messages can still be read.
            except ConnectionResetError:
                continue
            if not message:
                return self._end_command()
            event, value = JobEvent(message[0]), message[1:].decode()
            match event:
                case JobEvent.STARTED:
                    signal.pthread_sigmask(signal.SIG_BLOCK, _ALL)
                    self._command = int(value)
                case JobEvent.STOPPED:
                    self._stop_too(int(value))
                case JobEvent.NOTICE:
                    say(value)
                case JobEvent.ENDED:
                    os.waitpid(self._keeper, 0)
                    return int(value)
                case JobEvent.LEFT:
                    return int(value)

    def _stop_too(self, number: int) -> None:
        """Stop with the signal ``number`` that stopped the command, so that the shell sees the job
        stop. The signal is raised before the command's state is checked: a SIGCONT that arrives in
        between then cancels the signal.
        """
        signal.sigtimedwait({number}, 0)  # a signal to the group has already had its effect
        self._witness.has_received(number)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        if processes.is_stopped(self._command):
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
            signal.pthread_sigmask(signal.SIG_BLOCK, {number})

    def _end_command(self) -> int:
        """End the command's processes, because the process that held the lock has died. Returns the
        exit code for a lost lock."""

        def have_ended() -> bool:
            with suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
            return not processes.descendants(self._strangers)

        self._witness.close()
        processes.end_descendants(self._kill_after_s, have_ended, self._strangers)
        say(self._if_it_dies)
        return LOST
