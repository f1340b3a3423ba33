"""The agent's lifecycle: startup, handling commands from the control socket, reloading and
shutdown."""

from __future__ import annotations

import asyncio
import faulthandler
import json
import logging
import os
import signal
import socket
import stat
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.agent.control import SOCKET, Answer, ask, make_private
from trex_paxos.agent.failed_start import note_good_start, report_failed_start
from trex_paxos.agent.failing_open import rings_opened
from trex_paxos.agent.following import ListenerThread
from trex_paxos.agent.handover import (
    Handover,
    check_installed,
    run_installed,
    take_handover,
)
from trex_paxos.agent.ignored import check_no_table_is_ignored, ignored_files
from trex_paxos.agent.members import CONFIRM_S, Members
from trex_paxos.agent.parts import LOG, FindCluster
from trex_paxos.agent.reading import read_settings
from trex_paxos.agent.registered import NOT_KNOWN
from trex_paxos.agent.render.options import ThenTrial
from trex_paxos.agent.settings import Settings
from trex_paxos.agent.trial import ADVICE, NO_TABLES, FileResults, try_settings
from trex_paxos.client.marked import LINGER_S
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.disk_calls import stalled_paths, why_stalled
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.acceptor import Acceptor
from trex_paxos.runtime.output.logs import flush_log, log_event, log_to_stderr, queue_log
from trex_paxos.runtime.processes.systemd import feed_watchdog, notify
from trex_paxos.runtime.system.open_files import raise_file_limit
from trex_paxos.version import VERSION

SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def run_agent(file: Path, folder: Path, find: FindCluster) -> None:
    """Run the agent of ``file`` until SIGTERM. ``folder`` is for its markers and its socket."""
    raise_file_limit()
    queue_log()
    handover = take_handover()
    with ExitStack() as stack:
        try:
            settings = read_settings(file)
            sockets = _listen(settings, folder, handover, stack)
        except Exception:
            stack.close()  # or its own socket would pass for that of another agent
            report_failed_start(file, folder, find, is_reload=bool(handover.sockets))
            raise
        note_good_start(settings, folder, find)
        log_to_stderr(LOG, name=settings.name)
        if handover.lost_lines:
            fields: dict[str, object] = {
                "lines": handover.lost_lines,
                "why": "the agent reloaded before they could be written",
            }
            log_event(LOG, logging.WARNING, "process.log.dropped", fields)
        with suppress(ConfigError):
            for ignored, _ in ignored_files(file, settings):
                log_event(LOG, logging.WARNING, "agent.file.ignored", {"file": str(ignored)})
        faulthandler.enable()  # systemd's watchdog ends a hung process with SIGABRT

        async def run() -> None:
            members = Members(settings.members, handover.members, folder)
            agent = Agent(file, settings, find, members, sockets, folder, handover.on_trial)
            await agent.run(sockets[_address_in(folder)])

        anyio.run(run, backend_options=loop_options())
    if settings.store:
        from trex_paxos.listeners.sql.queries import exit_if_stuck
        from trex_paxos.listeners.store.stalls import left_open

        exit_if_stuck(0, is_store_open=bool(left_open))


def _listen(
    settings: Settings, folder: Path, handover: Handover, stack: ExitStack
) -> dict[str, socket.socket]:
    """The agent's listening sockets, by address."""
    make_private(folder)
    if not handover.sockets and ask(folder, "status", None, CONFIRM_S):
        raise ConfigError(
            f"another agent is already running in {folder}. Stop it, or use another --run-dir"
        )
    inherited, sockets = dict(handover.sockets), {}
    wanted = [("--run-dir", _address_in(folder)), ("http", settings.http)]
    wanted += [("http_write", settings.http_write)]
    wanted += [("dns", each) for each in settings.dns_sockets()]
    for key, address in wanted:
        if address in inherited:
            sockets[address] = stack.enter_context(socket.socket(fileno=inherited.pop(address)))
            sockets[address].set_inheritable(False)
        elif key == "dns":
            from trex_paxos.agent.dns.sockets import bound

            sockets[address] = stack.enter_context(bound(address, settings.places[key]))
        elif address:
            sockets[address], _ = stack.enter_context(listening(key, address))
    for descriptor in inherited.values():
        os.close(descriptor)
    path = Path(settings.http_write.removeprefix("unix:"))
    if settings.http_write and path.is_socket():  # an inherited socket may have lost its file
        _open_to_group(path)
    return sockets


def _open_to_group(path: Path) -> None:
    """Let the directory's group use the socket ``path``, but only if the directory is setgid."""
    folder = path.parent.stat()
    is_shared = folder.st_mode & stat.S_ISGID and folder.st_gid == path.stat().st_gid
    path.chmod(0o660 if is_shared else 0o600)


def _address_in(folder: Path) -> str:
    return f"unix:{folder / SOCKET}"


class Agent:
    """The main thread of an agent. ``sockets`` are the listening sockets, by address."""

    def __init__(
        self,
        file: Path,
        settings: Settings,
        find: FindCluster,
        members: Members,
        sockets: dict[str, socket.socket],
        folder: Path,
        on_trial: dict[str, bool] | None = None,
    ) -> None:
        self._file = file
        self._trials = {to: ThenTrial(must_run) for to, must_run in (on_trial or {}).items()}
        self._tried = FileResults({}, {})
        self._settings = settings
        self._http = settings.http
        self._digest = settings.digest
        self._began_s = time.time()
        self._find = find
        self._members = members
        self._sockets = sockets
        self._refusal = ""
        """Why the last reload was refused."""
        self._listener = ListenerThread(
            settings,
            find,
            sockets,
            members.unjoined,
            lambda: bool(self._refusal),
            folder,
            self._trials,
        )
        self._stopping = anyio.Event()
        self._hangup = asyncio.Event()
        self._reloading = asyncio.Lock()
        self._may_hand_over = anyio.Event()

    async def run(self, control: socket.socket) -> None:
        """Run until SIGTERM, or until a reload replaces this program."""
        for number in SIGNALS:
            event = self._hangup if number == signal.SIGHUP else self._stopping
            asyncio.get_running_loop().add_signal_handler(number, event.set)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        commands = Acceptor(
            control, lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(), self._serve)
        )
        async with anyio.create_task_group() as tasks:
            async with anyio.create_task_group() as holding:
                holding.start_soon(self._members.run, self._find, self._stopping)
                for task in (self._listener.run, self._on_hangup, self._hand_over, feed_watchdog):
                    tasks.start_soon(task)
                log_event(LOG, logging.INFO, "agent.run.started", {"version": VERSION})
                notify("READY=1")
                await self._stopping.wait()
                log_event(LOG, logging.INFO, "agent.stop.asked", {})
                notify("STOPPING=1")
            await self._listener.end()  # last, because lingering servers still use the port
            tasks.cancel_scope.cancel()
        await commands.aclose()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, ValueError):  # the command was interrupted
            request = json.loads(await reader.readline())
            try:
                answer = await self._answer(request)
            except ConfigError as error:
                answer = {"error": str(error)}
            if not writer.is_closing():
                writer.write(json.dumps(answer).encode() + b"\n")

    async def _answer(self, request: Answer) -> Answer:
        name, before = request["name"], self._listener.state()
        self._members.apply_markers(name)
        await self._listener.apply_marker()
        match request["verb"]:
            case "unlist":
                return await self._confirm_unlisting(name, before)
            case "reload":
                if await call_in_thread(partial(self._has_reloaded, request.get("after_file"))):
                    return {"is_current": True}
                await self._begin_reload(tries_first=bool(request.get("try_first")))
                return {"warnings": self._tried.warnings}
            case "reloaded":
                async with self._reloading:  # so only the next program answers
                    return await self._members.reload_result()
            case "status":
                return {
                    "version": VERSION,
                    "pid": os.getpid(),
                    "dns": await self._listener.dns(),
                    "ring": self._listener.ring(),
                    "old_stores": self._listener.old_stores(),
                    "members": self._members.status(),
                    # Apart, or a reload would wait for them, and report their ends as removals.
                    "registered": await self._listener.registered(),
                    "files": self._listener.files(),
                    "refused_reload": self._refusal,
                    "tries_files": True,
                }
            case _:
                raise ConfigError(
                    f"the running agent is still version {VERSION}, which does not support this "
                    "command. Run `trex agent reload` first"
                )

    async def _confirm_unlisting(self, name: str | None, before: MetadataState) -> Answer:
        """Wait until the voters know that the member ``name``, or each member, is stopped."""
        until_s, members = anyio.current_time() + CONFIRM_S, self._settings.members
        answer = await self._members.confirm_unlisting(name)
        ids = {members[each].options.join.id for each in ([name] if name else members)}
        if name is None:
            left = await self._listener.confirm_unlisting(until_s)
            registered = {each["id"] for each in await self._listener.registered()}
            answer["unconfirmed"] += sorted({*left, *(registered if NOT_KNOWN in left else ())})
            answer["refusals"] |= left
            if registered or left:  # the agent is not told how long their servers linger
                answer["linger_s"] = max(answer["linger_s"], LINGER_S)
            ids |= registered
        return answer | {"failing_open": await self._rings_opened(ids, before)}

    async def _rings_opened(self, ids: set[str], before: MetadataState) -> list[str]:
        """The rings that fail open since the members ``ids`` were unlisted."""
        await self._listener.catch_up()  # so that of two unlistings at once, one notices
        # In a thread, because a large ring must not delay a lease's renewal.
        return await call_in_thread(partial(rings_opened, before, self._listener.state(), ids))

    async def _on_hangup(self) -> None:
        while not self._may_hand_over.is_set():
            await self._hangup.wait()
            with suppress(ConfigError):  # it is in the log
                await self._begin_reload()

    def _has_reloaded(self, written: str | None) -> bool:
        """True if the ``then`` of the file ``written`` asks for a reload that is already done. A
        reload kills that command, so the next program runs it again, and would reload for ever."""
        if not written:
            return False
        with suppress(OSError):
            if Path(written).stat().st_mtime >= self._began_s:
                return False
        with suppress(ConfigError):  # the reload reports it
            return read_settings(self._file).digest == self._digest
        return False

    async def _begin_reload(self, *, tries_first: bool = False) -> None:
        """Check the reload, and start the handover. ``_reloading`` then stays locked."""
        await self._reloading.acquire()
        self._hangup.clear()
        try:
            # `exec` ends the renewals at once, but waits for a thread that hangs in the kernel.
            if stalled := stalled_paths() + self._listener.stalled_store():
                raise ConfigError(f"{why_stalled(stalled[0])}, and reload again")
            await call_in_thread(self._check_reload)
            if tries_first:
                await self._try_first()
        except Exception as error:  # a damaged installation may raise anything
            self._reloading.release()
            self._refusal = str(error) or repr(error)
            log_event(LOG, logging.ERROR, "agent.reload.refused", {"why": str(error)})
            raise ConfigError(f"Reload rejected: {error}") from error
        self._may_hand_over.set()

    async def _try_first(self) -> None:
        """Raise :class:`ConfigError` if the new settings would harm a member or a file."""
        new = await call_in_thread(partial(read_settings, self._file))
        if client := self._members.client:
            await try_settings(client, self._members.up(), new)
        await call_in_thread(partial(check_no_table_is_ignored, self._file, self._settings))
        if new.files:
            self._tried = await self._listener.try_files(new)
        elif self._settings.files and not new.has_tables():
            raise ConfigError(f"no file would be updated, because {NO_TABLES}. {ADVICE}")
        elif self._settings.dns and not new.has_tables():
            raise ConfigError(f"DNS would stop, because {NO_TABLES}. {ADVICE}")

    def _check_reload(self) -> None:
        """Raise :class:`ConfigError` if the next program could not replace this one."""
        settings = self._settings
        held = [*settings.dns_sockets(), settings.http_write]
        check_installed(self._file, self._http, held, settings.store)
        if self._members.client or self._listener.ring()["slot"] is not None:
            cluster, credentials = self._find()
            Credentials(credentials, cluster.cluster_id_bytes)
            if self._listener.has_other_cluster(cluster.cluster_id_bytes):
                raise ConfigError(
                    "the cluster file now describes another cluster. "
                    "A reload would keep the leases of the old cluster. Restart the agent"
                )
        if (self._http or settings.http_write or settings.dns) and self._listener.is_cut_off():
            raise ConfigError(
                "the agent cannot reach the voters, so it would be unable to answer lookups after "
                "a reload. Reload when the voters are back. A restart would also lose the agent's "
                "copy of the ring, unless the agent has a store"
            )

    async def _hand_over(self) -> None:
        await self._may_hand_over.wait()
        if self._stopping.is_set():
            return
        log_event(LOG, logging.INFO, "agent.reload.started", {})
        await self._listener.end()
        await self._members.end_checks()
        lost_lines = await call_in_thread(flush_log)  # so that leases are still renewed
        # A blocked signal waits for the handlers of the next program.
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        await self._members.renew()
        if self._stopping.is_set():
            return
        if self._hangup.is_set():
            signal.raise_signal(signal.SIGHUP)
        sockets = {address: each.fileno() for address, each in self._sockets.items()}
        if not lost_lines:  # the log's reader keeps up, so also flush the lines added since
            lost_lines = flush_log()
        on_trial = self._tried.on_trial
        for to, trial in self._trials.items():
            if trial.state != "passed":  # or the next dry run would call that an old problem
                on_trial[to] = on_trial.get(to, False) or trial.must_run
        members = self._members.for_handover()
        run_installed(Handover(members, sockets, lost_lines, on_trial=on_trial))
