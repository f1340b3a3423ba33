"""Runs the agent's listener, along with the HTTP port, DNS server and rendered files that read it.

They run in a separate thread with its own event loop, so health checks and lease renewals never
queue behind lookups or state changes, however many are waiting.

A reload starts a new listener. Without a store, it catches up by replaying the log since the
voters' newest snapshot, which can take over 10 s on an overloaded machine.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

import anyio
import msgspec

from trex_paxos.agent.control import Answer, read_marker
from trex_paxos.agent.failed_start import ListenerAlarm
from trex_paxos.agent.parts import FindCluster, Part
from trex_paxos.agent.registered import MachineMarker, Unlisting, registered_at, row_of
from trex_paxos.agent.render.options import ThenTrial
from trex_paxos.agent.settings import Settings
from trex_paxos.agent.trial import FileResults
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.monitoring.problems import ProblemClock, Undone
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.core.wire.messages import Problem
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.disk_calls import DiskPoll, StalledError, ask_disk
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.identity.opening import found_on_disk
from trex_paxos.runtime.processes.process import collect_rarely, only

if TYPE_CHECKING:
    from trex_paxos.agent.port import Port
    from trex_paxos.agent.render.kept_file import KeptFile
    from trex_paxos.agent.render.turns import SharedCommand
    from trex_paxos.agent.store import AgentStore
    from trex_paxos.listeners.listener import Listener
    from trex_paxos.listeners.view import ListenerView

END_S: Final = 15.0
READY_S: Final = 5.0
REPORT_S: Final = 2.0
CATCH_UP_S: Final = 0.5


def load_modules(settings: Settings) -> None:
    """Import just the modules that ``settings`` need, before an upgrade can replace their files."""
    modules = {
        "listeners.listener": True,
        "listeners.source.lone_report": True,
        "agent.store": settings.store,
        "listeners.store.storage": settings.store,
        "listeners.sql.unix_socket": settings.store,
        "agent.port": settings.http or settings.http_write,
        "agent.writes": settings.http_write,
        "agent.dns.port": settings.dns,
        "agent.dns.reports": settings.dns,
        "agent.file_trial": settings.files,  # with all that keeps files
    }
    for module, is_needed in modules.items():
        if is_needed:
            import_module(f"trex_paxos.{module}")


def _why_it_polls(listener: Listener) -> str:
    """Why the listener has had no stream for a while; "" if it has one, or needs none."""
    from trex_paxos.listeners.listener import replica_of

    network = replica_of(listener).network
    if not network.only_polls:
        return ""
    return (
        f"{network.way}. As a result, changes arrive late, and the voters receive no reports from "
        "this agent. Run `trex doctor` on this machine"
    )


class Problems:
    """Measures how long each task from ``undone`` has been unfinished. The durations are saved in
    ``folder``, or an agent that reloads or restarts twice a minute would never report a problem."""

    def __init__(self, undone: Callable[[], Iterator[Undone]], folder: Path) -> None:
        self._undone = undone
        self._file = folder / "problems.json"
        self._saved: dict[str, int] = {}
        with suppress(OSError, ValueError):
            self._saved = msgspec.json.decode(self._file.read_bytes(), type=dict[str, int])
        self._clock = ProblemClock(self._saved)
        self._poll: DiskPoll[dict[str, int]] = DiskPoll(self._file)

    def look(self, confirmed_ms: int) -> tuple[Problem, ...]:
        """See :meth:`ProblemClock.look`."""
        problems = self._clock.look(self._undone(), confirmed_ms)
        lasting = {key: ms for key, ms in self._clock.lasted_ms.items() if ms}
        if lasting != self._saved:
            self._saved = self._poll(partial(self._save, lasting), self._saved)
        return problems

    def _save(self, lasting: dict[str, int]) -> dict[str, int]:
        with suppress(OSError):  # the next program then counts from zero
            self._file.write_bytes(msgspec.json.encode(lasting))
        return lasting


class ListenerThread:
    """Follows the cluster, and serves on ``sockets``. The public methods are for other threads.

    ``unjoined`` names the members that are not joined, and ``is_refused`` is true after a refused
    reload. ``folder`` is the agent's own, which survives a restart."""

    def __init__(
        self,
        settings: Settings,
        find: FindCluster,
        sockets: dict[str, socket.socket],
        unjoined: Callable[[], list[str]],
        is_refused: Callable[[], bool],
        folder: Path,
        trials: dict[str, ThenTrial],
    ) -> None:
        self._settings = settings
        self._trials = trials
        self._commands: dict[str, SharedCommand] = {}
        self._find = find
        self._sockets = sockets
        self._unjoined = unjoined
        self._is_refused = is_refused
        self._problems = Problems(self._undone, folder)
        self._folder = folder
        self._marker = MachineMarker()
        if read_marker(folder, None) is not None:
            self._marker.unlisting = Unlisting()
        self._part = Part("listener")
        self._alarm = ListenerAlarm(settings.name, self._is_silence_a_fault)
        self._store: AgentStore | None = None
        self._listener: Listener | None = None
        self._files: dict[str, KeptFile] = {}
        self._ports: dict[str, Port] = {}
        self._must_end: Future[None] = Future()
        self._has_ended = anyio.Event()

    async def run(self) -> None:
        """Run the thread until :meth:`end`."""
        await call_in_thread(partial(anyio.run, self._run, backend_options=loop_options()))
        self._has_ended.set()

    async def end(self) -> None:
        """Finish the requests in progress, end the files' commands, and close the store."""
        if not self._must_end.done():
            self._must_end.set_result(None)
        with anyio.move_on_after(END_S):
            await self._has_ended.wait()

    async def apply_marker(self) -> None:
        """Tell the socket whether the whole machine is unlisted. Also tell the voters, so that its
        silence is no alarm. That report has left when this returns, since the machine may be
        powered off next."""
        is_unlisted, folder = self._is_unlisted, self._folder
        with suppress(StalledError):
            is_unlisted = ask_disk(folder, partial(read_marker, folder, None)) is not None
        if is_unlisted == self._is_unlisted:
            return
        self._marker.unlisting = Unlisting() if is_unlisted else None
        if listener := self._listener:
            with anyio.move_on_after(REPORT_S), suppress(RuntimeError):  # the thread has ended
                self._loop.call_soon_threadsafe(self._marker.changed.set)
                sent = asyncio.run_coroutine_threadsafe(self._report_files(listener), self._loop)
                await asyncio.shield(asyncio.wrap_future(sent))

    @property
    def _is_unlisted(self) -> bool:
        return self._marker.unlisting is not None

    async def confirm_unlisting(self, until_s: float) -> dict[str, str]:
        """See :meth:`Unlisting.unconfirmed`."""
        if not self._settings.http_write:
            return {}
        # There is none after a concurrent `relist`, or if the marker's disk has stalled.
        return await (self._marker.unlisting or Unlisting()).unconfirmed(until_s)

    async def registered(self) -> list[Answer]:
        """A row for each member that is registered at the socket."""
        if not self._settings.http_write:
            return []
        # In a thread, because many members must not delay a lease's renewal.
        members = await call_in_thread(partial(registered_at, self.state(), self._settings.name))
        return [row_of(each, is_unlisted=self._is_unlisted) for each in members]

    async def _report_files(self, listener: Listener) -> None:
        from trex_paxos.listeners.listener import internals_of

        internals_of(listener).reports.set_keeps_files(keeps_files=self._is_silence_a_fault())

    def _is_silence_a_fault(self) -> bool:
        return self._settings.must_be_heard() and not self._is_unlisted

    def has_other_cluster(self, cluster_id: bytes) -> bool:
        """True if the listener follows another cluster than ``cluster_id``."""
        if (listener := self._listener) is None:
            return False
        from trex_paxos.listeners.listener import replica_of

        return replica_of(listener).cluster_id != cluster_id

    def state(self) -> MetadataState:
        """The listener's copy of the state; empty while there is none."""
        view = self._view()
        return view.state if view else EMPTY

    async def catch_up(self) -> None:
        """Wait briefly until :meth:`state` has all writes that the voters have confirmed."""
        if (listener := self._listener) and listener.ready:
            # Without the voters, or if the listener ends, the copy stays as it is.
            with anyio.move_on_after(CATCH_UP_S), suppress(Exception):
                passed = asyncio.run_coroutine_threadsafe(listener.barrier(), self._loop)
                await asyncio.wrap_future(passed)

    def is_cut_off(self) -> bool:
        """True if the listener has a state but cannot reach the voters, so a new listener would get
        no state. This blocks."""
        listener = self._listener
        view = self._view() if self._settings.dns else None  # it may come from the store
        if listener is None or not (listener.ready or (view and view.applied)):
            return False
        try:
            asyncio.run_coroutine_threadsafe(listener.barrier(), self._loop).result(END_S)
        except TimeoutError:
            return True
        return False

    async def try_files(self, new: Settings) -> FileResults:
        """See :meth:`FileTrial.run`."""
        # An agent without files has not loaded Jinja2, which would hold up the caller's loop.
        await call_in_thread(partial(import_module, "trex_paxos.agent.file_trial"))
        from trex_paxos.agent.file_trial import FileTrial
        from trex_paxos.agent.render.kept_file import KeptFile

        listener, old = self._listener, self._settings.files
        running = self._files or {name: KeptFile(each) for name, each in old.items()}
        trial = FileTrial(listener, running, self._commands).run(new.files)
        if listener is None:  # it runs no command then, and there may be no other loop
            return await trial
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(trial, self._loop))

    def stalled_store(self) -> list[Path]:
        """The store's folder, if its disk has stalled."""
        return [self._store.folder] if self._store and self._store.is_stalled else []

    def old_stores(self) -> list[str]:
        """The files of other clusters' stores that have been set aside."""
        return self._store.old_files if self._store else []

    def ring(self) -> Answer:
        """The slot and the age of the state, or why there is none."""
        if (listener := self._listener) is None:
            return {"slot": None, "age_s": None, "error": self._why_not_ready()}
        status = listener.status
        trouble = status.trouble if status.ready else self._why_not_ready()
        trouble = trouble or _why_it_polls(listener)
        error = "\n".join(filter(None, (trouble, status.store_error)))
        if not status.ready:
            return {"slot": None, "age_s": None, "error": error}
        return {"slot": status.applied, "age_s": status.age_s, "error": error}

    def _reaches_voters(self) -> bool:
        age_s = self._listener.status.age_s if self._listener else None
        return age_s is not None and age_s * 1000 <= OLD_MS

    async def dns(self) -> Answer | None:
        """The status of DNS, if the agent answers it."""
        if not (table := self._settings.dns):
            return None
        notes: Answer = {
            "rings_without_label": [],
            "rings_with_host_names": [],
            "rings_with_both_families": [],
            "unknown_zone": "",
        }
        view = self._dns_view()
        if view and view.applied:  # so the listener's thread has finished its imports
            from trex_paxos.agent.dns.reports import surprises

            # In a thread, because many members must not delay a lease's renewal.
            notes = await call_in_thread(partial(surprises, view.state, table.zone))
        notes["has_ring"] = bool(view and view.applied)
        notes["is_from_store"] = bool(view and view.applied and not view.confirmed)
        return {"listen": table.addresses(), "domains": table.domains} | notes

    def _dns_view(self) -> ListenerView | None:
        """What DNS answers from. In the middle of the first catch-up, the state is a past whose
        machines may be long gone, so there is none."""
        if (listener := self._listener) and not listener.ready:
            from trex_paxos.listeners.listener import replica_of

            if replica_of(listener).catching_up.is_receiving:
                return None
        return self._view()

    def _view(self) -> ListenerView | None:
        """The listener's copy, unless it has diverged. Until the listener has caught up, only a
        store's state will do."""
        if (listener := self._listener) is None:
            return None
        try:
            view = listener.last_known()
        except Exception:  # noqa: BLE001 - the listener's failure, which `_part` reports
            return None
        if listener.ready:
            return view
        return view if listener.directory and not (view.confirmed or self._divergence()) else None

    def _divergence(self) -> str:
        """How the listener's data differs from the voters'; "" if it does not."""
        if (listener := self._listener) is None:
            return ""
        from trex_paxos.listeners.listener import replica_of

        return replica_of(listener).differences.why

    def files(self) -> list[Answer]:
        """A row for each file."""
        files = self._files  # the other thread may replace them
        return [
            {
                "name": name,
                "to": str(file.to),
                "error": files[name].error if files else self._why_not_ready(),
                "pending": files[name].is_pending if files else not self._part.error,
                "trial": trial.state if (trial := self._trials.get(str(file.to))) else "",
                "turn_s": 2 * file.deadline_s + file.pause_s,  # for `check` and `then`
            }
            for name, file in self._settings.files.items()
        ]

    def _undone(self) -> Iterator[Undone]:
        for name, file in self._files.items():
            yield from file.undone(f"files.{name}")
        for name in self._unjoined():
            yield Undone(Fault.CANNOT_JOIN, f"members.{name}")
        if self._is_refused():
            yield Undone(Fault.RELOAD_REFUSED, "")

    def _why_not_ready(self) -> str:
        if why := self._divergence():
            return f"the agent {why}. See docs/troubleshooting.md#replicas-differ"
        return self._part.error or "the agent is waiting for the voters"

    async def _run(self) -> None:
        load_modules(self._settings)
        collect_rarely()
        if folder := self._settings.store:
            from trex_paxos.agent.store import AgentStore

            self._store = AgentStore(folder, self._settings.history)
        self._loop, stopping = asyncio.get_running_loop(), anyio.Event()
        asyncio.wrap_future(self._must_end).add_done_callback(lambda _: stopping.set())
        async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
            settings, metrics = self._settings, []
            if settings.dns:
                from trex_paxos.agent.dns.port import DnsPort
                from trex_paxos.agent.dns.reports import METRICS

                dns = DnsPort(settings.dns, settings.name, self._dns_view)
                sockets = [self._sockets[each] for each in settings.dns_sockets()]
                tasks.start_soon(dns.run, sockets, stopping)
                metrics.append((METRICS, dns.answers))
            for address in filter(None, (settings.http, settings.http_write)):
                from trex_paxos.agent.port import AGENT_METRICS, Port

                reports = [(AGENT_METRICS, self._reaches_voters), *metrics]
                refusing = await stack.enter_async_context(AsyncExitStack())
                self._ports[address] = Port(
                    self._sockets[address], refusing, reports, is_insecure=settings.http_insecure
                )
            await self._part.run_with_retries(partial(self._try_to_follow, stopping), stopping)
            await self._alarm.end()

    async def _try_to_follow(self, stopping: anyio.Event) -> None:
        found = None
        try:
            found = await found_on_disk(self._find)
            await self._follow(*found, stopping)
        except Exception as error:
            has_started = self._listener is not None  # and so has sent reports of its own
            self._listener, self._files = None, {}
            self._part.record_failure(only(error))
            for port in self._ports.values():
                await port.refuse_reads()
            if found and not has_started:
                await self._alarm.report(*found)
            raise

    async def _follow(
        self, cluster: ClusterConfig, credentials: Path, stopping: anyio.Event
    ) -> None:
        from trex_paxos.listeners.listener import internals_of, open_listener

        settings = self._settings
        opening = self._store.listening if self._store else open_listener
        async with (
            opening(cluster, credentials, name=settings.name) as listener,
            anyio.create_task_group() as tasks,
        ):
            self._alarm.forget()
            self._listener, self._part.error = listener, ""
            tasks.start_soon(self._report_wait, listener)
            if settings.files:
                from trex_paxos.agent.render.kept_file import KeptFile

                self._commands = {}
                self._files = {
                    name: KeptFile(each, self._commands, self._trials.get(str(each.to)))
                    for name, each in settings.files.items()
                }
            for file in self._files.values():
                tasks.start_soon(file.run, listener)
            internals_of(listener).reports.look_for_problems = self._problems.look
            await self._report_files(listener)
            await self._serve(listener, cluster, credentials, stopping)
            tasks.cancel_scope.cancel()

    async def _serve(
        self, listener: Listener, cluster: ClusterConfig, credentials: Path, stopping: anyio.Event
    ) -> None:
        """Serve the HTTP ports, if there are any, until ``stopping`` is set."""
        settings = self._settings
        async with anyio.create_task_group() as servers:
            if port := self._ports.get(settings.http):
                from trex_paxos.agent.port import without_writes

                reads = without_writes(listener, settings.http_write)
                servers.start_soon(port.serve, reads, stopping)
            if port := self._ports.get(settings.http_write):
                from trex_paxos.agent.writes import open_writes

                opening = open_writes(listener, cluster, credentials, self._folder, self._marker)
                async with opening as writes:
                    await port.serve(writes, stopping)
            await stopping.wait()

    async def _report_wait(self, listener: Listener) -> None:
        while True:
            try:
                await listener.wait_ready(READY_S)
                break
            except TimeoutError as error:
                self._part.record_failure(error)
