"""The keeper of ``trex partitions run``: the child process that joins a group of workers, and runs
a command for each partition that it owns."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
import tempfile
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import anyio
import typer

from trex_paxos.cli.common import USAGE, Call, end, reports_errors
from trex_paxos.cli.hangup import drop_closed_terminal
from trex_paxos.cli.wrapper import processes
from trex_paxos.cli.wrapper.job import TO_GROUP, CallerSignals, JobEvent, say
from trex_paxos.cli.wrapper.keeper import VARIABLE, FrontLine, is_fatal
from trex_paxos.client import Client
from trex_paxos.partitions.cli.trees import KILLED_S, Tree, Trees
from trex_paxos.partitions.client import pool_threads
from trex_paxos.partitions.client.groups import STOP_S
from trex_paxos.partitions.client.partition import Partition, grant_of
from trex_paxos.partitions.client.waiting import LOG, despite_cancellation
from trex_paxos.partitions.client.worker import Worker
from trex_paxos.runtime.output.logs import event_of, fields_of, flush_log, logs_to_stderr

_NOTICES: Final = {
    "client.worker.joined": "worker {worker!r} has joined {group!r}",
    "client.worker.waiting": "worker {worker!r} waits to join: {why}",
    "client.worker.lost": "worker {worker!r} ends its commands and joins again: {why}",
    "client.worker.failed": "worker {worker!r} gives up its lease: {why}",
    "client.worker.refused": "a request of worker {worker!r} has failed, and is repeated: {why}",
    "client.worker.probation": "worker {worker!r} is on probation: {why}",
    "client.group.created": "the group {group!r} was created: {why}",
    "client.name.spaces": "warning: {why}",
    "client.partition.stalled": "partition {partition!r}: {why}, so the command is ended",
    "client.partition.overdue": "partition {partition!r}: the command has not ended in time",
}
"""The worker's log events that ``trex partitions run`` prints, each with its message."""
PROGRESS_VARIABLE: Final = "TREX_PROGRESS_FILE"

Join: TypeAlias = Callable[
    [Client, Callable[[Partition], Awaitable[None]]], AbstractAsyncContextManager[Worker]
]


class PartitionJob(NamedTuple):
    """The command to run for each partition, and the seconds from SIGTERM to SIGKILL. If
    ``touch_s`` is set, the command must touch the progress file at least every ``touch_s`` seconds.
    """

    command: list[str]
    kill_after_s: float
    restart: bool = False
    touch_s: float | None = None

    @property
    def look_s(self) -> float:
        """Seconds between two checks of the progress file."""
        return min(1.0, (self.touch_s or math.inf) / 4)

    @property
    def progress_s(self) -> float | None:
        """Seconds that the worker waits for a sign of progress; None without a limit. This is
        longer than ``touch_s``, because a touch of the progress file is seen only at the next
        check."""
        return None if self.touch_s is None else self.touch_s + self.look_s

    @property
    def stop_s(self) -> float:
        """Seconds that a command may take to stop before it counts as overdue."""
        return STOP_S if math.isinf(self.kill_after_s) else self.kill_after_s + KILLED_S


class CommandError(Exception):
    """A partition's command has failed, so the worker starts the command again."""


class _Notices(logging.Handler):
    """Passes the worker's log events to the parent process, which prints them."""

    def __init__(self, front: FrontLine) -> None:
        super().__init__()
        self._front = front

    def emit(self, record: logging.LogRecord) -> None:
        if text := _NOTICES.get(event_of(record)):
            self._front.report(JobEvent.NOTICE, text.format_map(fields_of(record)))


class PartitionKeeper:
    """The process that is a worker, and runs a command for each partition that it owns. ``front``
    is the connection to its parent, which the caller started."""

    def __init__(self, job: PartitionJob, signals: CallerSignals, front: FrontLine) -> None:
        self._job = job
        self._signals = signals
        self._front = front
        self._trees = Trees(signals, job.kill_after_s)
        self._variables: dict[str, str] = {}
        self._turn = asyncio.Lock()
        self._has_joined = False
        self._must_leave = asyncio.Event()
        self._abandoned = False

    def run(self, call: Call, join: Join) -> None:
        """Be a worker until a signal comes or the parent process dies, and report the exit code to
        the parent. ``join`` opens the block in which this process is a worker of the group."""
        os.setsid()  # no signal to the job may stop or end the keeper
        processes.set_title(b"worker-keeper")
        processes.adopt_orphans()
        pool_threads.are_probed.set(False)
        if not logs_to_stderr():
            LOG.addHandler(_Notices(self._front))
            LOG.setLevel(logging.INFO)
        self._variables = call.exported
        code = 0
        try:
            reports_errors(self._run)(call, join)
        except typer.Exit as ended:
            code = ended.exit_code
        except Exception:  # noqa: BLE001 - the front ends the commands, because no result comes
            traceback.print_exc()
            return
        self._front.report(JobEvent.ENDED, code)
        if self._abandoned and self._has_joined:
            say("trex was killed while it was a worker. Its commands were ended")

    def _run(self, call: Call, join: Join) -> None:
        try:
            call.run(lambda client: self._be_worker(join(client, self._work)))
        except ValueError as error:
            end(USAGE, str(error))

    async def _be_worker(self, worker: AbstractAsyncContextManager[Worker]) -> None:
        # Not in a task group, which would wrap the worker's errors. Without this task nothing would
        # end the commands. So if the task fails, the keeper exits, and the front ends the commands.
        collecting = asyncio.create_task(self._trees.run())
        collecting.add_done_callback(_exit_if_failed)
        try:
            with anyio.CancelScope() as joining:
                loop = asyncio.get_running_loop()
                loop.add_reader(self._front.channel, self._read_signal, joining)
                async with worker:
                    self._has_joined = True
                    await self._must_leave.wait()
        finally:
            await self._trees.end_all()  # a worker without a lease leaves its overdue runs behind
            collecting.cancel()

    def _read_signal(self, joining: anyio.CancelScope) -> None:
        number = self._front.receive()
        self._abandoned = number is None
        if number is not None and number % TO_GROUP == signal.SIGHUP:
            drop_closed_terminal()
        elif number is None or is_fatal(number % TO_GROUP, self._signals):
            self._must_leave.set()
            if not self._has_joined:
                joining.cancel()

    async def _work(self, partition: Partition) -> None:
        """Run the command. The partition is released only after this method has returned."""
        if self._job.touch_s is None:
            await self._run_command(partition, {})
            return
        with tempfile.TemporaryDirectory(prefix="trex-", ignore_cleanup_errors=True) as folder:
            file = Path(folder, "progress")
            watching = asyncio.create_task(_watch_touches(file, partition, self._job.look_s))
            try:
                await self._run_command(partition, {PROGRESS_VARIABLE: str(file)})
            finally:
                watching.cancel()

    async def _run_command(self, partition: Partition, variables: dict[str, str]) -> None:
        tree = await self._start(partition, variables)
        try:
            await tree.ended.wait()
        finally:
            await despite_cancellation(asyncio.create_task(self._end(partition, tree)))
        if tree.code:
            why = _ending_of(tree.code)
            self._tell(partition, f"{why}. It is started again")
            raise CommandError(why)
        then = "It is started again" if self._job.restart else "It is not started again"
        self._tell(partition, f"the command has ended with exit code 0. {then}")

    async def _end(self, partition: Partition, tree: Tree) -> None:
        await self._trees.end(tree)
        if tree.was_killed:
            self._tell(partition, "the command still ran after SIGTERM, and was killed")

    async def _start(self, partition: Partition, more_variables: dict[str, str]) -> Tree:
        # A start takes milliseconds. Hundreds in one turn of the loop would delay the renewals.
        async with self._turn:
            await asyncio.sleep(0)
            variables = (
                self._variables
                | more_variables
                | {
                    "TREX_PARTITION_GROUP": partition.group,
                    "TREX_PARTITION": partition.name,
                    VARIABLE: str(partition.ensure()),
                }
            )
            lease = grant_of(partition).lease  # SIGKILL must come before this lease can have ended
            try:
                return self._trees.start(self._job.command, variables, lease)
            except OSError as error:
                self._tell(partition, f"no process can be started: {error.strerror}")
                raise

    def _tell(self, partition: Partition, text: str) -> None:
        self._front.report(JobEvent.NOTICE, f"partition {partition.name!r}: {text}")


async def _watch_touches(file: Path, partition: Partition, look_s: float) -> None:
    """Check ``file`` every ``look_s`` seconds, until cancelled, and give ``partition`` a sign of
    progress whenever the file's modification time has changed."""
    seen_ns = 0
    while True:
        await asyncio.sleep(look_s)
        with suppress(OSError):  # the first touch makes the file
            if (touched_ns := file.stat().st_mtime_ns) != seen_ns:  # noqa: ASYNC240 - it is local
                seen_ns = touched_ns
                partition.alive()


def _ending_of(code: int) -> str:
    if code < 0:
        return f"signal {-code} ({signal.strsignal(-code)}) has ended the command"
    return f"the command has ended with exit code {code}"


def _exit_if_failed(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        traceback.print_exception(task.exception())
        flush_log()
        os._exit(1)
