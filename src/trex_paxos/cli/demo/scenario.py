"""``trex demo``: start a real cluster on this machine, kill processes, and check the result.

The demo has six scenes: voters elect a leader, listeners follow the stream, a listener repairs the
packets that it loses, the leader is killed under load, a key moves away from a dead server, and a
SQL query explains that server's death. ``--store`` adds a scene with the data store add-on. Every
scene checks what it claims. The six fit a terminal of 80 columns and 24 lines.

Everything runs on loopback and in one directory, and ends when this process ends, for whatever
reason.
"""

from __future__ import annotations

import csv
import gzip
import hashlib
import itertools
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from subprocess import CalledProcessError, TimeoutExpired
from typing import TYPE_CHECKING, Final

import anyio
import anyio.abc
import anyio.to_thread
import msgspec
from rich.console import Console
from rich.markup import escape

from trex_paxos.add_ons import AddOnModule, has_add_on
from trex_paxos.cli.demo.member import KEY, WRITER
from trex_paxos.cli.importers.common import ImportRefusedError, ImportStoppedError
from trex_paxos.cli.importers.machine_events import REMOVE, examine, import_file
from trex_paxos.client import Client, OutcomeUnknown, TrexError, Unavailable, connect
from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ClusterConfig, parse_cluster
from trex_paxos.core.credentials import FOLDER
from trex_paxos.dashboard.local import LOGS_FOLDER, Child, LocalCluster
from trex_paxos.dashboard.state.view import Did, Event
from trex_paxos.health.evidence.heard import Trouble
from trex_paxos.listeners.listener import SOCKET_FILE
from trex_paxos.listeners.reads import ListenerStatus
from trex_paxos.listeners.sql.queries import QueryResult, SqlError
from trex_paxos.listeners.sql.unix_socket import query_socket_async
from trex_paxos.runtime.identity.cluster_file import ADMIN
from trex_paxos.runtime.system.paths import is_dir, is_file
from trex_paxos.runtime.system.portable import SOCKET_PATH_BYTES_MAX

if TYPE_CHECKING:
    from trex_paxos.node.demo import store as nodes
else:
    nodes = AddOnModule("node.demo.store")

if TYPE_CHECKING:
    from trex_paxos.dashboard.feed import Feed

WRITERS: Final = 8
"""Number of concurrent writers. Each sends one write at a time."""
WRITES: Final = 500
"""Writes before the repairs are shown, before the leader is killed, and again after the kill."""
VOTER_CHOICES: Final = (3, 5, 7)
MEMBERS_MIN: Final = 2
LEASE_MS: Final = 3_000
"""Lease of a server, in milliseconds. The demo waits for one to expire, so it is short."""
NODE_LEASE_MS: Final = 5_000
"""Lease of a storage node, which must survive the change of leader even on a slow machine."""
START_S: Final = 120.0
"""Timeout for a start, an election, a catch-up or a query, in seconds. This leaves a wide margin
for a busy machine.
"""
STOP_S: Final = 30.0
"""Seconds that the demo gets to end, when the demo runs as a child of the dashboard."""
IMPORT_ROWS_BEFORE: Final = 5_000
"""Rows of a trace that are imported before the leader is killed."""
IMPORT_IN_FLIGHT: Final = 256
"""Maximum number of unacknowledged rows during an import."""
REFRESH_S: Final = 0.1
"""Seconds between two updates of the status line."""
WATCHED: Final = "TREX_DEMO_WATCHED"
"""The environment variable with which ``--dash`` tells the demo, a child process, that somebody is
watching.
"""
SHOWN_S: Final = 5.0
"""Seconds for which a watched demo keeps the node in each status: down, returning and current."""
OBSERVER: Final = "observer"
"""The listener that answers the last query, and that keeps running with ``--keep``."""
LOSSY: Final = "lossy"
"""The listener that drops DROP_PERCENT of the datagrams that it receives."""
DROP_PERCENT: Final = 20
LISTENERS: Final = (OBSERVER, "second", LOSSY)
RING: Final = "web"
"""The servers' ring. It is not the default ring, which ``--import`` fills with other machines."""
WHO_LEFT: Final = f"""\
  SELECT time, id, why FROM member_events
  WHERE ring = '{RING}' AND event = 'left' AND time > now() - INTERVAL 1 MINUTE"""
LOG_FILE: Final = "demo.log"
"""The file in the demo's directory for the demo's output while the dashboard uses the terminal."""
TAIL_LINES: Final = 20
"""Number of last lines of LOG_FILE that are printed if the demo fails."""
DONE, HARM, FAILED = "✓", "→", "✗"
"""The first character of a line about a passed check, a fault caused on purpose, and a failure."""
STARTED: Final = "voters started"
JOINED: Final = '"event": "joined"'
ROUTED: Final = '"event": "routed"'
LISTENING: Final = "listener.started"
"""Like the three texts above, a part of a child's output that the demo waits for."""


class DemoFailedError(Exception):
    """The demo could not continue, or the end state was wrong. The message has the details."""


def demo(
    voters: int = 5,
    members: int = 3,
    trace: Path | None = None,
    keep: bool = False,
    directory: Path | None = None,
    store: bool = False,
) -> int:
    """Run the demo and return the exit code. ``trace`` is a file of machine events to import
    meanwhile. With ``keep`` the cluster runs on after the last scene, until Ctrl-C. A given
    ``directory`` is kept afterwards. Without one, a temporary directory is used and removed.
    ``store`` adds the scene of the data store add-on."""
    console = Console(highlight=False)
    if voters not in VOTER_CHOICES or members < MEMBERS_MIN:
        return _refused(
            2,
            "the demo kills a voter and a member, so it needs 3, 5 or 7 --voters and at least "
            f"{MEMBERS_MIN} --members",
        )
    if trace is not None and not is_file(trace):
        return _refused(1, f"there is no file {trace} to import")
    with tempfile.TemporaryDirectory(prefix="trex-demo-") as scratch:
        place = (directory if directory is not None else Path(scratch)).absolute()
        try:
            place.mkdir(parents=True, exist_ok=True)
            empty = not any(each.name != LOG_FILE for each in place.iterdir())
        except OSError as error:
            return _refused(1, f"{place} cannot be used: {error.strerror}; name another --dir")
        if not empty:
            return _refused(1, f"{place} is not empty; name a new directory with --dir")
        if len(bytes(place / OBSERVER / SOCKET_FILE)) > SOCKET_PATH_BYTES_MAX:
            return _refused(
                1,
                f"{place} is too long a path: the path of a socket in it would exceed "
                f"{SOCKET_PATH_BYTES_MAX} bytes; choose a shorter one with --dir",
            )
        try:
            return anyio.run(_Scenario(console, place, voters, members, trace, keep, store).run)
        except DemoFailedError as error:
            logs = place / LOGS_FOLDER
            if directory is None and is_dir(logs):  # the rest of the folder is removed
                kept = tempfile.mkdtemp(prefix="trex-demo-logs-")
                logs = shutil.copytree(logs, Path(kept), dirs_exist_ok=True)
            console.print(f"[red]{FAILED} {escape(str(error))}[/]")
            console.print(f"The logs of all its processes are in {escape(str(logs))}")
            return 1


def demo_on_screen(
    voters: int = 5,
    members: int = 3,
    trace: Path | None = None,
    directory: Path | None = None,
) -> int:
    """Run the demo as a child process, and show the demo's cluster in the dashboard. Everything
    ends when the operator quits the dashboard. Returns the exit code. The arguments are as in
    :func:`demo`."""
    from trex_paxos.dashboard import main
    from trex_paxos.listeners.sql.memory import use_frugal_allocators

    use_frugal_allocators()
    why = main.no_terminal()
    if why:
        return _refused(main.USAGE, f"--dash: {why}")
    with tempfile.TemporaryDirectory(prefix="trex-demo-", ignore_cleanup_errors=True) as scratch:
        place = (directory if directory is not None else Path(scratch)).absolute()
        try:
            place.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            return _refused(1, f"{place} cannot be used: {error.strerror}; name another --dir")
        imported = () if trace is None else ("--import", trace)
        child = Child(
            "demo",
            [
                *(
                    sys.executable,
                    "-P",
                    "-m",
                    "trex_paxos.dashboard.cli",
                    "demo",
                    "--keep",
                    *(("--store",) if has_add_on("node") else ()),
                    "--dir",
                    place,
                ),
                *("--voters", str(voters), "--members", str(members), *imported),
            ],
            place / LOG_FILE,
            {"PYTHONUNBUFFERED": "1", "COLUMNS": "200", "TREX_DASH": "", WATCHED: "1"},
        )
        code, failed = 0, False
        try:
            _aside("Starting the voters …")
            child.wait_for_line(STARTED, START_S)
            cluster = parse_cluster((place / "cluster.toml").read_text())
            name = main.default_name(kept=False)
            admin = place / FOLDER / ADMIN
            main.show(
                lambda: _on_demo(child, cluster, admin, name, Path(scratch) / "dash"),
                act=main.performer(admin),
            )
        except ChildProcessError:
            failed = True  # the demo closed its output, so the demo is ending
            with suppress(TimeoutExpired):
                child.wait(STOP_S)
        except TimeoutError as error:
            code = 1
            _aside(f"trex: {error}\n")
        except Exception as error:  # noqa: BLE001 - printed as one line, or raised again
            code, words = main.told(error)
            print(f"trex: {words}", file=sys.stderr)
        finally:
            failed = failed or not child.running
            _aside("Stopping all processes …")
            child.terminate(STOP_S)
            _aside("")
        if failed:
            code = max(1, child.process.returncode)
            print("\n".join(child.output.splitlines()[-TAIL_LINES:]), file=sys.stderr)
        return code


def _aside(text: str) -> None:
    """Show a temporary line on the terminal, replacing the previous one."""
    print(f"\r\x1b[2K{text}", end="", file=sys.stderr, flush=True)


class _DemoFeed:
    """The dashboard's source of events from the demo's cluster, with added events for the demo's
    steps and the demo's end."""

    def __init__(self, feed: Feed, child: Child) -> None:
        self.cluster = feed.cluster
        self.source = feed.source
        self.listener = feed.listener
        self._feed = feed
        self._child = child
        self._lines = 0
        self._ended = False

    @property
    def speed(self) -> float:
        """The replay speed of the wrapped source of events."""
        return self._feed.speed

    @speed.setter
    def speed(self, value: float) -> None:
        self._feed.speed = value

    @property
    def progress(self) -> tuple[int, int] | None:
        """The replay position of the wrapped source of events."""
        return self._feed.progress

    def take(self) -> tuple[Event, ...]:
        """The new events of the cluster and of the demo."""
        *events, clock = self._feed.take()
        if self._child.line_count != self._lines:
            lines, self._lines = (
                self._child.output.splitlines()[self._lines :],
                self._child.line_count,
            )
            for line in lines:
                if line[:1] in (DONE, HARM, FAILED):
                    events.append(Did(clock.at_ms, line[0] == DONE, f"demo: {line[1:].strip()}"))
        if not self._ended and not self._child.running:
            self._ended = True
            last = (self._child.output.splitlines() or ["nothing was said"])[-1]
            events.append(
                Trouble(clock.at_ms, f"the demo has ended, and its voters with it: {last}")
            )
        return (*events, clock)


@asynccontextmanager
async def _on_demo(
    child: Child, cluster: ClusterConfig, credentials: Path, name: str, directory: Path
) -> AsyncIterator[Feed]:
    from trex_paxos.dashboard.feed import open_feed

    async with open_feed(cluster, credentials, name=name, directory=directory) as feed:
        yield _DemoFeed(feed, child)


def _refused(code: int, why: str) -> int:
    """Print why the demo cannot run on stderr, and return the exit code."""
    print(f"trex: {why}", file=sys.stderr)
    return code


def recorded_members(path: Path) -> tuple[tuple[str, str, str, str], ...]:
    """The machines that remain at the end of a trace of machine events: id, platform, cpus and
    memory as text, ordered by id. This function uses none of the importer's code, so that the
    result can check the importer.
    """
    alive: dict[str, tuple[str, str, str, str]] = {}
    with path.open("rb") as file:
        opened = gzip.open if file.read(2) == b"\x1f\x8b" else open
    with opened(path, "rt", encoding="utf-8-sig", newline="") as lines:
        for row in csv.reader(lines, skipinitialspace=True):
            if not any(row) or not row[0].strip().isdecimal():
                continue  # a blank line, or a header
            _, machine, event, platform, cpus, memory = (each.strip() for each in row)
            if event == REMOVE:
                del alive[machine]
            else:
                alive[machine] = (machine, platform, cpus, memory)
    return tuple(alive[machine] for machine in sorted(alive, key=int))


class _Scenario:
    """One run of the demo. Each scene is a method; :meth:`_scenes` calls them in order."""

    def __init__(
        self,
        console: Console,
        directory: Path,
        voters: int,
        members: int,
        trace: Path | None,
        keep: bool,
        store: bool,
    ) -> None:
        self._console = console
        self._trace = trace
        self._names = [f"{RING}-{number}" for number in range(1, members + 1)]
        self._keep = keep
        self._cluster = LocalCluster(directory, voters, name="demo")
        self._is_watched = bool(os.environ.get(WATCHED))
        self._shown_s = SHOWN_S if self._is_watched else 0.0
        self._store = nodes.DemoStore(self._cluster, NODE_LEASE_MS, START_S) if store else None
        self._acknowledged: dict[str, int] = {}
        """The slot of each acknowledged write. No key is written twice, so none can hide a loss."""
        self._slot = 0
        """The newest slot that the demo knows of. Each query waits for it."""
        self._numbers = itertools.count(1)
        self._imported = ""
        self._live = console.status("Starting the voters")
        self._began_s = time.monotonic()

    async def run(self) -> int:
        """Run all scenes and return the exit code. Raises :class:`DemoFailedError` if a scene
        cannot be completed."""
        cluster = self._cluster
        self._console.print("TRex demo: a real cluster on this machine, with every step checked.")
        interrupted = anyio.Event()
        code = 1
        try:
            with self._live, cluster:
                async with anyio.create_task_group() as group:
                    group.start_soon(_on_signal, interrupted, group.cancel_scope)
                    await self._scenes()
                    code = 0
                    if self._keep:
                        await self._stay()
                    group.cancel_scope.cancel()
                self._live.update("Stopping all processes")
                await anyio.to_thread.run_sync(cluster.stop)
        except* _TROUBLE as group_of_errors:
            raise DemoFailedError(self._explained(group_of_errors)) from group_of_errors
        if interrupted.is_set() and not self._keep:
            self._console.print("Interrupted. Nothing was left running.")
            return 130
        return code

    async def _scenes(self) -> None:
        self._print_title("1. Voters agree on every write, like the servers of etcd or Consul.")
        self._cluster.start_voters()
        self._print_success(f"{len(self._cluster.voter_ids)} {STARTED}, each in its own process.")
        config = parse_cluster(self._cluster.config_path.read_text())
        async with connect(config, self._cluster.credentials(), deadline_s=START_S) as client:
            self._live.update("Waiting for the first election")
            leader = await client.driver.find_leader(START_S)
            self._print_success(f"They elected voter {leader.voter} as their leader.")
            await self._follow_stream(client)
            await self._repair_gaps(client)
            await self._fail_over(client, config)
            await self._explain(await self._move_key())
            if self._store is not None:
                await self._lose_node(client, self._store)
            took_s = time.monotonic() - self._began_s
            self._console.print(f"[bold green]All checks passed in {took_s:.0f} s.[/]")
            if self._store is not None and self._is_watched:
                await self._repeat_return(client, self._store)

    # --- scenes -----------------------------------------------------------------------------

    async def _follow_stream(self, client: Client) -> None:
        self._print_title("2. Listeners do not vote. Each keeps its own copy of the data.")
        self._live.update("Starting the listeners, and the servers for step 5")
        cluster = self._cluster
        listeners = [
            cluster.start_listener(name, drop_percent=DROP_PERCENT if name == LOSSY else 0)
            for name in LISTENERS
        ]
        await client.rings.create(RING, prefix=f"{RING}-", tokens_per_weight=64)
        cluster.authority.issue(Grant(WRITER, "writer"), cluster.credentials(WRITER))
        for name in self._names:
            options = ("--name", name, "--ring", RING, "--lease-ms", str(LEASE_MS))
            cluster.start(name, "trex_paxos.cli.demo.member", *options)
        if self._store is not None:
            await self._store.start(client)
        for name in self._names:
            await _line(cluster.children[name], JOINED)
        for listener in listeners:
            await _line(listener, LISTENING)
        self._live.update("Waiting for the listeners to receive changes")
        ways = {_way(await self._status(name, _way)) for name in LISTENERS}
        how = " and ".join(sorted(ways))
        if ways == {"unicast"}:
            how += " (multicast is unavailable)"
        self._print_success(f"{len(listeners)} listeners receive the changes by {how}.")

    async def _repair_gaps(self, client: Client) -> None:
        self._print_title("3. A listener that loses packets notices the gaps and repairs them.")
        async with self._writing(client):
            await self._write_more()
            await self._status(LOSSY, lambda status: "gap_opened" in status.counters)
        await self._check_copy(LOSSY)
        status = await self._status(LOSSY, lambda now: now.applied >= max(self._slot, now.tip))
        counters = Counter(status.counters)
        self._print_harm(
            f"Made one listener drop {DROP_PERCENT}% of its packets during"
            f" {len(self._acknowledged):,} writes."
        )
        repaired = sum(n for name, n in counters.items() if name.startswith("gap_closed_by_"))
        self._print_success(
            f"Packets dropped: {counters['dropped_by_test']}. Gaps found: {counters['gap_opened']}."
            f" Repaired: {repaired}. Its copy is complete."
        )

    async def _fail_over(self, client: Client, config: ClusterConfig) -> None:
        self._print_title("4. If the leader dies, another voter takes over.")
        async with self._writing(client), anyio.create_task_group() as importing:
            await self._write_more()
            if self._trace is not None:
                await importing.start(self._import, config, self._trace)
            killed = await self._kill_leader(client)
            await self._write_more()
        await self._restart(client, killed)
        for name in LISTENERS:
            await self._check_copy(name)
        self._print_success(
            f"No write was lost: every listener has all {len(self._acknowledged):,} acknowledged"
            " writes."
        )
        if self._trace is not None:
            await self._check_import(self._trace)
        # A cluster that is kept should be healthy, and leave `trex sql` one listener to choose.
        for name in set(LISTENERS) - {OBSERVER}:
            self._cluster.children[name].send(signal.SIGTERM)

    async def _move_key(self) -> str:
        """Kill the server that KEY is routed to, and return that server's name."""
        self._print_title("5. Your application embeds a listener to route keys to live servers.")
        victim = await self._route(self._names)
        self._print_success(
            f"The key '{KEY}' is routed to {victim}, one of {len(self._names)} registered servers."
        )
        self._cluster.children[victim].kill()
        began_s = time.monotonic()
        self._print_harm(f"Killed {victim}, which stops renewing its {LEASE_MS / 1000:g} s lease.")
        heir = await self._route([name for name in self._names if name != victim])
        self._print_success(
            f"After {time.monotonic() - began_s:.1f} s, the embedded listeners route '{KEY}' to"
            f" {heir} instead."
        )
        return victim

    async def _explain(self, victim: str) -> None:
        self._print_title("6. Ask a listener in SQL which server went down, when (in UTC) and why.")
        self._live.update("Running the query")
        rows = (await self._sql(OBSERVER, WHO_LEFT)).rows
        self._console.print(f"[cyan]{WHO_LEFT}[/]")
        for when, server, why in rows:
            self._console.print(f"  {str(when)[:19]} │ {server} │ {why}")
        if (victim, "lease expired") not in [row[1:] for row in rows]:
            raise DemoFailedError(f"The history does not show that the lease of {victim} expired.")

    async def _lose_node(self, client: Client, store: nodes.DemoStore) -> None:
        self._print_title("7. Add-on: a data store's node keeps its key ranges while it is down.")
        store.kill()
        self._print_harm(f"Killed {nodes.VICTIM}, one of {len(nodes.NODES)} storage nodes.")
        self._live.update(f"Waiting for the lease of {nodes.VICTIM} to expire")
        await store.wait_down(client)
        self._print_success(f"Its lease expired, and {nodes.VICTIM} is marked as down.")
        await anyio.sleep(self._shown_s)
        self._live.update(f"Restarting {nodes.VICTIM}")
        await store.bring_back(client, copy_s=self._shown_s)
        if not store.has_same_owners:
            raise DemoFailedError(f"A key range changed its owners while {nodes.VICTIM} was down.")
        self._print_success(
            f"{nodes.VICTIM} restarted and caught up. No key range changed its owners."
        )

    # --- steps of the scenes ----------------------------------------------------------------

    @asynccontextmanager
    async def _writing(self, client: Client) -> AsyncIterator[None]:
        stop = anyio.Event()

        async def keep_writing() -> None:
            while not stop.is_set():
                await self._write(client)

        async with anyio.create_task_group() as group:
            for _ in range(WRITERS):
                group.start_soon(keep_writing)
            yield
            stop.set()

    async def _write(self, client: Client) -> None:
        key = f"demo/{next(self._numbers):06}"
        try:
            done = await client.put(key, _value(key))
        except OutcomeUnknown as error:
            done = await client.resolve(error)
        self._acknowledged[key] = done.slot
        self._slot = max(self._slot, done.slot)

    async def _write_more(self) -> None:
        goal = len(self._acknowledged) + WRITES
        while len(self._acknowledged) < goal:
            self._live.update(f"{len(self._acknowledged):,} writes acknowledged{self._imported}")
            await anyio.sleep(REFRESH_S)

    async def _import(
        self,
        config: ClusterConfig,
        path: Path,
        *,
        task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED,
    ) -> None:
        """Import a recorded trace while the writers run. The task counts as started once
        IMPORT_ROWS_BEFORE rows are acknowledged."""
        source = await anyio.to_thread.run_sync(examine, path)
        began_s = time.monotonic()
        started = False

        def report_progress(row: int, rows: int) -> None:
            nonlocal started
            self._imported = f"; row {row:,} of {rows:,} imported"
            if row >= IMPORT_ROWS_BEFORE and not started:
                started = True
                task_status.started()

        imported = await import_file(
            config,
            self._cluster.credentials(),
            source,
            in_flight_max=IMPORT_IN_FLIGHT,
            deadline_s=START_S,
            told=report_progress,
        )
        if not started:
            task_status.started()
        rate = imported.rows / (time.monotonic() - began_s)
        self._slot = max(self._slot, imported.last_slot)
        self._print_success(
            f"Meanwhile, imported {imported.rows:,} events at {rate:,.0f} a second."
        )

    async def _kill_leader(self, client: Client) -> int:
        leader = (await client.driver.find_leader(START_S)).voter
        self._cluster.voter(leader).kill()
        began_s = time.monotonic()
        self._print_harm(f"Killed the leader, voter {leader}, while {WRITERS} writers were busy.")
        self._live.update("Waiting for the other voters to elect a leader")
        await self._write(client)
        took_s = time.monotonic() - began_s
        now = await client.driver.find_leader(START_S)
        self._print_success(
            f"Voter {now.voter} took over, and writes resumed after {took_s:.2f} s."
        )
        return leader

    async def _restart(self, client: Client, voter: int) -> None:
        self._cluster.start_voter(voter)
        self._live.update(f"Restarting voter {voter}, and waiting for it to catch up")
        goal = self._slot
        seen = "it has not answered"
        with anyio.move_on_after(START_S) as waited:
            while True:
                try:
                    fixed = (await client.status(voter)).fixed
                except Unavailable as error:
                    seen = str(error)
                else:
                    if fixed >= goal:
                        break
                    seen = f"it is at slot {fixed:,} of {goal:,}"
                await anyio.sleep(REFRESH_S)
        if waited.cancelled_caught:
            raise DemoFailedError(f"voter {voter} has not caught up in {START_S:g} s: {seen}")

    async def _repeat_return(self, client: Client, store: nodes.DemoStore) -> None:
        """Let the node go down and return for ever, so that the user sees a return at any time."""
        self._print_success(
            f"{nodes.VICTIM} will now stop and restart repeatedly. Press 3 to watch."
        )
        try:
            while True:
                await anyio.sleep(SHOWN_S)
                await store.stop()
                await store.wait_down(client)
                await anyio.sleep(SHOWN_S)
                await store.bring_back(client, copy_s=SHOWN_S)
        except (TrexError, TimeoutError, ChildProcessError) as error:
            # The user may be stopping processes to see what happens, so the rest keep running.
            self._print_harm(f"No longer restarting {nodes.VICTIM}: {escape(str(error))}")

    async def _check_copy(self, listener: str) -> None:
        """Fail unless ``listener`` has every slot, and exactly the acknowledged writes."""
        self._live.update(f"Checking the copy of the listener '{listener}'")
        # A hash, because the number of rows in a result is limited.
        stored = await self._sql(
            listener,
            "SELECT sha256(string_agg(concat_ws(' ', key, value, slot), ',' ORDER BY key))"
            " FROM config WHERE starts_with(key, 'demo/')",
        )
        writes = sorted(self._acknowledged.items())
        wanted = ",".join(f"{key} {_value(key)} {slot}" for key, slot in writes)
        if stored.rows[0][0] != hashlib.sha256(wanted.encode()).hexdigest():
            raise DemoFailedError(f"Listener '{listener}' differs from the acknowledged writes.")
        count, last = (await self._sql(listener, "SELECT count(*), max(slot) FROM commits")).rows[0]
        if count != last:
            raise DemoFailedError(f"Listener '{listener}' has only {count} of {last} log entries.")

    async def _check_import(self, trace: Path) -> None:
        stored = await self._sql(
            OBSERVER,
            "SELECT id, attributes->>'platform', attributes->>'cpus', attributes->>'memory'"
            " FROM members WHERE zone IS NULL ORDER BY CAST(id AS BIGINT)",
        )
        if stored.rows != recorded_members(trace):
            raise DemoFailedError("The registered machines differ from those in the imported file.")
        self._print_success(
            f"The {len(stored.rows):,} registered machines match the imported file."
        )

    async def _route(self, servers: list[str]) -> str:
        """Wait until the listeners embedded in ``servers`` all route KEY to the same one of those
        servers, and return its name."""
        self._live.update(f"Waiting for the embedded listeners to route '{KEY}' to a live server")
        children = [self._cluster.children[name] for name in servers]
        for child in children:
            await _line(child, ROUTED)
        with anyio.fail_after(START_S):
            while True:
                reports = [json.loads(_newest(child, ROUTED)) for child in children]
                server: str = reports[0]["server"]
                if server in servers and all(each["server"] == server for each in reports):
                    self._slot = max(self._slot, *(each["slot"] for each in reports))
                    return server
                await anyio.sleep(REFRESH_S)

    async def _stay(self) -> None:
        cluster = self._cluster
        self._console.print(
            "\nThe cluster is still running. Try this in another terminal:\n\n"
            f"  export TREX_CONFIG={cluster.config_path}\n"
            "  trex status --watch\n"
            f"  trex sql --listener {OBSERVER} 'SELECT * FROM members'\n\n"
            "Ctrl-C ends it all.",
            soft_wrap=True,
        )
        self._live.update("Running until Ctrl-C or SIGTERM")
        await anyio.sleep_forever()

    # --- helpers ----------------------------------------------------------------------------

    async def _sql(self, listener: str, sql: str) -> QueryResult:
        path = self._cluster.directory / listener / SOCKET_FILE
        return await query_socket_async(
            path, sql, deadline_ms=round(START_S * 1000), at_least_slot=self._slot
        )

    async def _status(
        self, listener: str, is_awaited: Callable[[ListenerStatus], object]
    ) -> ListenerStatus:
        """Wait until the status file of ``listener`` satisfies ``is_awaited``, and return it."""
        file = anyio.Path(self._cluster.directory / listener / "status.json")
        with anyio.fail_after(START_S):
            while True:
                with suppress(FileNotFoundError):
                    status = msgspec.json.decode(await file.read_bytes(), type=ListenerStatus)
                    if is_awaited(status):
                        return status
                await anyio.sleep(REFRESH_S)

    def _print_title(self, text: str) -> None:
        self._console.print(f"[bold]{text}[/]")

    def _print_success(self, text: str) -> None:
        self._console.print(f"[green]{DONE}[/] {text}")

    def _print_harm(self, text: str) -> None:
        self._console.print(f"[yellow]{HARM}[/] {text}")

    def _explained(self, errors: BaseExceptionGroup[BaseException]) -> str:
        error: BaseException = errors
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        return str(error) or f"{type(error).__name__} during this step: {self._live.status}"


_TROUBLE: Final = (
    TrexError,
    SqlError,
    ImportRefusedError,
    ImportStoppedError,
    TimeoutError,
    ChildProcessError,
    CalledProcessError,
    OSError,
    DemoFailedError,
)


async def _line(child: Child, pattern: str) -> None:
    """Wait, in a separate thread, until ``child`` has printed a line that matches ``pattern``.
    Raises ``TimeoutError`` after START_S, and ``ChildProcessError`` if the child ends first."""
    await anyio.to_thread.run_sync(child.wait_for_line, pattern, START_S, abandon_on_cancel=True)


def _newest(child: Child, text: str) -> str:
    """The newest line of ``child`` that contains ``text``."""
    return [line for line in child.output.splitlines() if text in line][-1]


def _value(key: str) -> str:
    return f"value of {key}"


def _way(status: ListenerStatus) -> str:
    """How the stream reaches a listener: "multicast", "unicast", or "" if it does not yet."""
    if status.stream.startswith("unicast"):
        return "unicast"
    # A new listener reports multicast until its wait for multicast times out.
    return "multicast" if status.stream == "multicast" and status.counters.get("datagrams") else ""


async def _on_signal(interrupted: anyio.Event, scope: anyio.CancelScope) -> None:
    """At Ctrl-C or SIGTERM, set ``interrupted`` and cancel ``scope``, which stops the demo."""
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async for _ in signals:
            interrupted.set()
            scope.cancel()
