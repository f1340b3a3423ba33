"""``trex demo``: start a real cluster on this machine, kill processes, and check the result.

Voters, a listener, members and the nodes of a data store start, each in its own process. Clients
write, and the leader, a member and a node are killed. The member leaves its ring. The node returns,
and no owner changes. At the end, the listener's SQL tables must equal exactly what was acknowledged
to the clients. Everything runs on loopback and in one directory, and ends when this process ends,
for whatever reason.
"""

from __future__ import annotations

import csv
import gzip
import itertools
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from subprocess import CalledProcessError, TimeoutExpired
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio
import anyio.abc
import anyio.to_thread
from rich.console import Console
from rich.markup import escape
from rich.panel import Panel
from rich.table import Table

from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ClusterConfig, parse_cluster
from trex_paxos.core.credentials import FOLDER
from trex_paxos.dashboard.demo.member import PREFIX, WRITER, ZONE
from trex_paxos.dashboard.health.evidence.heard import Trouble
from trex_paxos.dashboard.importers.common import ImportRefusedError, ImportStoppedError
from trex_paxos.dashboard.importers.machine_events import REMOVE, examine, import_file
from trex_paxos.dashboard.local import LOGS_FOLDER, Child, LocalCluster
from trex_paxos.dashboard.tui.state.view import Did, Event
from trex_paxos.listeners.listener import SOCKET_FILE
from trex_paxos.listeners.sql.queries import QueryResult, SqlError
from trex_paxos.listeners.sql.unix_socket import query_socket_async
from trex_paxos.node.demo.store import NODES, RING, VICTIM, DemoStore
from trex_paxos.runtime.cluster_file import ADMIN
from trex_paxos.runtime.portable import SOCKET_PATH_BYTES_MAX
from trex_paxos.voters.client import Client, OutcomeUnknown, TrexError, Unavailable, connect

if TYPE_CHECKING:
    from trex_paxos.dashboard.tui.feed import Feed

WRITERS: Final = 8
"""Number of concurrent writers. Each sends one write at a time."""
KEYS_EACH: Final = 25
"""Number of keys that each writer overwrites in turn."""
WRITES_BEFORE: Final = 1_000
"""The number of acknowledged writes before the leader is killed, and again after the kill."""
VOTER_CHOICES: Final = (3, 5, 7)
MEMBERS_MIN: Final = 2
LEASE_MS: Final = 5_000
"""Lease of a member, in milliseconds: longer than any change of leader here."""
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
"""Name of the demo's listener."""
LOG_FILE: Final = "demo.log"
"""The file in the demo's directory for the demo's output while the dashboard uses the terminal."""
TAIL_LINES: Final = 20
"""Number of last lines of LOG_FILE that are printed if the demo fails."""
DONE, HARM = "✓", "✗"
"""Marks at the beginning of the demo's lines: a success, and a kill or failure."""
STARTED: Final = "voters started"
JOINED: Final = '"event": "joined"'
LISTENING: Final = "listener.started"
MEMBERS: Final = '"event": "members"'
WITHOUT: Final = r'"event": "members".*"members": \[(?!.*"{}")'
"""Like the patterns above, matches output of a child process that the demo waits for: a list of
members that lacks a given member."""

Joined: TypeAlias = tuple[str, str, str, int, int]
"""A member's id, zone, state, lease and slot."""


class DemoFailedError(Exception):
    """The demo could not continue, or the end state was wrong. The message has the details."""


@dataclass
class Acknowledged:
    """The writes that were acknowledged to clients. The SQL table must equal them at the end."""

    config: dict[str, tuple[str, int]] = field(default_factory=dict)
    writes: int = 0
    slot: int = 0
    took_ms: list[float] = field(default_factory=list)

    def note(self, key: str, value: str, slot: int, took_ms: float) -> None:
        """Record that ``key`` was written in ``slot``. The write with the highest slot wins."""
        if slot > self.config.get(key, ("", 0))[1]:
            self.config[key] = (value, slot)
        self.writes += 1
        self.slot = max(self.slot, slot)
        self.took_ms.append(took_ms)


def demo(
    voters: int = 5,
    members: int = 3,
    trace: Path | None = None,
    keep: bool = False,
    directory: Path | None = None,
) -> int:
    """Run the demo and return the exit code. ``trace`` is a file of machine events to import
    meanwhile. With ``keep`` the cluster runs on after the last scene, until Ctrl-C. A given
    ``directory`` is kept afterwards. Without one, a temporary directory is used and removed."""
    console = Console(highlight=False)
    if voters not in VOTER_CHOICES or members < MEMBERS_MIN:
        return _refused(
            2,
            "the demo kills a voter and a member, so it needs 3, 5 or 7 --voters and at least "
            f"{MEMBERS_MIN} --members",
        )
    if trace is not None and not trace.is_file():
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
                f"{place} is too deep a place: the path of a socket in it would be over "
                f"{SOCKET_PATH_BYTES_MAX} bytes; name a shorter one with --dir",
            )
        try:
            return anyio.run(_Scenario(console, place, voters, members, trace, keep).run)
        except DemoFailedError as error:
            logs = place / LOGS_FOLDER
            if directory is None and logs.is_dir():  # the rest of the folder is removed
                kept = tempfile.mkdtemp(prefix="trex-demo-logs-")
                logs = shutil.copytree(logs, Path(kept), dirs_exist_ok=True)
            console.print(f"[red]✗ {escape(str(error))}[/]")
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
    from trex_paxos.dashboard.tui import main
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
            _aside("the demo starts its voters …")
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
            _aside("every process stops …")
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
                if line[:1] in (DONE, HARM):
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
    from trex_paxos.dashboard.tui.feed import open_feed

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
    ) -> None:
        self._console = console
        self._trace = trace
        self._names = [f"{PREFIX}{number}" for number in range(1, members + 1)]
        self._keep = keep
        self._cluster = LocalCluster(directory, voters, name="demo")
        self._is_watched = bool(os.environ.get(WATCHED))
        self._shown_s = SHOWN_S if self._is_watched else 0.0
        self._store = DemoStore(self._cluster, LEASE_MS, START_S)
        self._known = Acknowledged()
        self._imported = ""
        self._live = console.status("starting")
        self._began_s = time.monotonic()

    async def run(self) -> int:
        """Run all scenes and return the exit code. Raises :class:`DemoFailedError` if a scene
        cannot be completed."""
        cluster = self._cluster
        voters = len(cluster.voter_ids)
        self._console.print(
            Panel(
                f"[bold]TRex[/]: {voters} voters, {len(self._names)} members, {len(NODES)} nodes of"
                " a store and a listener,\neach a process of its own, on loopback only,\n"
                f"in {escape(str(cluster.directory))}",
                expand=False,
            )
        )
        interrupted = anyio.Event()
        code = 1
        try:
            with self._live, cluster:
                async with anyio.create_task_group() as group:
                    group.start_soon(_on_signal, interrupted, group.cancel_scope)
                    code = await self._scenes()
                    if self._keep:
                        await self._stay()
                    group.cancel_scope.cancel()
                self._live.update("every process stops")
                await anyio.to_thread.run_sync(cluster.stop)
        except* _TROUBLE as group_of_errors:
            raise DemoFailedError(self._explained(group_of_errors)) from group_of_errors
        if interrupted.is_set() and not self._keep:
            self._console.print("Interrupted. Nothing was left running.")
            return 130
        return code

    async def _scenes(self) -> int:
        await self._start_voters()
        config = parse_cluster(self._cluster.config_path.read_text())
        admin = self._cluster.credentials()
        async with connect(config, admin, deadline_s=START_S) as client:
            await self._first_leader(client)
            await self._start_followers(client)
            async with self._writing(client), anyio.create_task_group() as importing:
                await self._write_more(WRITES_BEFORE)
                self._print_rate()
                if self._trace is not None:
                    await importing.start(self._import, config, self._trace)
                killed = await self._kill_leader(client)
                await self._write_more(WRITES_BEFORE)
            await self._restart(client, killed)
            await self._kill_member_and_node(client)
            await self._return_node(client)
            code = await self._compare()
            if self._is_watched:
                await self._repeat_return(client)
            return code

    # --- scenes -----------------------------------------------------------------------------

    async def _start_voters(self) -> None:
        self._cluster.start_voters()
        count = len(self._cluster.voter_ids)
        self._done(f"{count} {STARTED}, each with a journal of its own", self._began_s)

    async def _first_leader(self, client: Client) -> None:
        began_s = time.monotonic()
        self._live.update("waiting for the first election: it needs every voter")
        leader = await client.driver.find_leader(START_S)
        self._done(f"voter {leader.voter} leads, elected under ballot {leader.ballot}", began_s)

    async def _start_followers(self, client: Client) -> None:
        began_s = time.monotonic()
        self._live.update("the listener, the members and the nodes start")
        observer = self._cluster.start_listener(OBSERVER)
        self._cluster.authority.issue(Grant(WRITER, "writer"), self._cluster.credentials(WRITER))
        members = [
            self._cluster.start(
                name,
                "trex_paxos.dashboard.demo.member",
                "--name",
                name,
                "--lease-ms",
                str(LEASE_MS),
            )
            for name in self._names
        ]
        await self._store.start(client)
        for member in members:
            await _line(member, JOINED)
        await _line(observer, LISTENING)
        self._done(
            f"{len(members)} members joined, on leases of {LEASE_MS / 1000:g} s; a listener follows"
            " into DuckDB",
            began_s,
        )
        self._print_success(f"{len(NODES)} nodes of a store are current, in the ring {RING!r}")

    @asynccontextmanager
    async def _writing(self, client: Client) -> AsyncIterator[None]:
        async with anyio.create_task_group() as group:
            stop = anyio.Event()
            for writer in range(WRITERS):
                group.start_soon(self._write, client, writer, stop)
            yield
            stop.set()

    async def _write(self, client: Client, writer: int, stop: anyio.Event) -> None:
        for count in itertools.count(1):
            if stop.is_set():
                return
            key, value = f"demo/{writer}/{count % KEYS_EACH:02}", f"write {count}"
            began_s = time.monotonic()
            try:
                done = await client.put(key, value)
            except OutcomeUnknown as error:
                done = await client.resolve(error)
            self._known.note(key, value, done.slot, (time.monotonic() - began_s) * 1000)

    async def _write_more(self, count: int) -> None:
        goal = self._known.writes + count
        while self._known.writes < goal:
            self._live.update(
                f"{self._known.writes:,} writes acknowledged by {WRITERS} writers{self._imported}"
            )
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
        took_s = time.monotonic() - began_s
        self._known.slot = max(self._known.slot, imported.last_slot)
        self._print_success(
            f"{imported.rows:,} recorded rows imported through all this, one slot each:"
            f" {imported.rows / took_s:,.0f}/s"
        )

    def _print_rate(self) -> None:
        took_ms = self._known.took_ms
        seconds = sum(took_ms) / WRITERS / 1000
        self._print_success(
            f"{len(took_ms):,} writes acknowledged, each on a majority's disks:"
            f" {len(took_ms) / seconds:,.0f}/s, median {median(took_ms):.1f} ms"
        )

    async def _kill_leader(self, client: Client) -> int:
        leader = (await client.driver.find_leader(START_S)).voter
        self._cluster.voter(leader).kill()
        began_s = time.monotonic()
        self._print_failure(f"voter {leader}, the leader, killed (SIGKILL) while they write")
        self._live.update("the other voters elect a new leader")
        key = "demo/after the leader was killed"
        done = await client.put(key, "still here")
        took_s = time.monotonic() - began_s
        self._known.note(key, "still here", done.slot, took_s * 1000)
        now = await client.driver.find_leader(START_S)
        self._print_success(
            f"failover took [bold]{took_s:.2f} s[/]: voter {now.voter} leads, and the next write is"
            " acknowledged"
        )
        return leader

    async def _restart(self, client: Client, voter: int) -> None:
        began_s = time.monotonic()
        self._cluster.start_voter(voter)
        self._live.update(f"voter {voter} reads its journal and catches up")
        goal = self._known.slot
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
        self._done(f"voter {voter} started again and caught up to slot {goal:,}", began_s)

    async def _kill_member_and_node(self, client: Client) -> None:
        """Kill a member and a node together, so that their leases run out in the same wait."""
        victim, *others = self._names
        witnesses = [self._cluster.children[name] for name in others]
        # Begin with each witness's newest list of members: on a busy machine the victim's lease may
        # have lapsed already.
        seen = [_newest(witness, MEMBERS) for witness in witnesses]
        self._cluster.children[victim].kill()
        self._store.kill()
        began_s = time.monotonic()
        self._print_failure(f"{victim} and {VICTIM} killed (SIGKILL): nobody renews their leases")
        self._live.update(f"the leases of {victim} and {VICTIM} run out")
        for witness, since in zip(witnesses, seen, strict=True):
            left = await _line(witness, WITHOUT.format(re.escape(victim)), since)
            self._known.slot = max(self._known.slot, json.loads(left.string)["slot"])
        self._done(f"the lease of {victim} lapsed; the others saw it leave the ring", began_s)
        await self._store.wait_down(client)
        self._done(f"{VICTIM} is a node of a store: it is down, and keeps its ranges", began_s)

    async def _return_node(self, client: Client) -> None:
        await anyio.sleep(self._shown_s)
        began_s = time.monotonic()
        self._live.update(f"{VICTIM} starts again and returns")
        await self._store.bring_back(client, copy_s=self._shown_s)
        self._done(f"{VICTIM} started again, returned and is current", began_s)

    async def _repeat_return(self, client: Client) -> None:
        """Let the node go down and return for ever, so that the user sees a return at any time."""
        self._print_success(
            f"{VICTIM} now goes down and returns again and again: press 3 to see it"
        )
        try:
            while True:
                await anyio.sleep(SHOWN_S)
                await self._store.stop()
                await self._store.wait_down(client)
                await anyio.sleep(SHOWN_S)
                await self._store.bring_back(client, copy_s=SHOWN_S)
        except (TrexError, TimeoutError, ChildProcessError) as error:
            # The user may be stopping processes to see what happens, so the rest keep running.
            self._print_failure(f"{VICTIM} is left as it is from now on: {escape(str(error))}")

    async def _compare(self) -> int:
        self._live.update("asking the listener in SQL")
        known = self._known
        config = await self._sql(
            "SELECT key, value, slot FROM config WHERE starts_with(key, 'demo/') ORDER BY key"
        )
        members, ring, alive = await self._members()
        recorded = await self._sql(
            "SELECT id, attributes->>'platform', attributes->>'cpus', attributes->>'memory'"
            " FROM members WHERE zone IS NULL ORDER BY CAST(id AS BIGINT)"
        )
        commits = await self._sql("SELECT count(*), min(slot), max(slot) FROM commits")
        wanted = tuple((key, *known.config[key]) for key in sorted(known.config))
        self._console.print(_shown(members, "SELECT … FROM members, as the listener has it"))
        count, first, last = commits.rows[0]
        checks = {
            f"all {len(wanted)} rows of config are as acknowledged, values and slots": (
                config.rows == wanted
            ),
            f"members are the {len(alive)} that live, under the leases they were granted": (
                members.rows == alive
            ),
            "the ring is theirs alone": (
                {row[0] for row in ring.rows} == {row[0] for row in (*members.rows, *recorded.rows)}
            ),
            f"no owner changed in the ring {RING!r} while {VICTIM} was down and returned": (
                self._store.has_same_owners
            ),
            f"commits has every slot from {first} to {last:,}, without a gap": (
                (first, count) == (1, last) and last >= known.slot
            ),
        }
        if self._trace is not None:
            machines = recorded_members(self._trace)
            checks[
                f"the {len(machines):,} machines that the trace leaves are members, no other"
            ] = recorded.rows == machines
        for text, holds in checks.items():
            if holds:
                self._print_success(text)
            else:
                self._print_failure(f"[red bold]NOT SO:[/] {text}")
        if not all(checks.values()):
            raise DemoFailedError("the end state is not what was acknowledged")
        self._console.print(
            f"[bold green]{known.writes:,} acknowledged writes; a leader, a member and a node"
            f" killed; nothing lost[/] [dim]({time.monotonic() - self._began_s:.0f} s)[/]"
        )
        return 0

    async def _members(self) -> tuple[QueryResult, QueryResult, tuple[Joined, ...]]:
        """Return the listener's rows of the demo's members, the ids that the listener has on the
        ring, and the members' own reports. On a busy machine a member can lose its lease and join
        again, so this method retries until the listener and the reports agree. After START_S the
        last results are returned, even if they differ."""
        sql = (
            "SELECT id, zone, state, lease, updated_slot FROM members WHERE zone = 'demo'"
            " ORDER BY id"
        )
        ends_s = time.monotonic() + START_S
        while True:
            before = await self._sql(sql)
            ring = await self._sql("SELECT DISTINCT unnest(replicas) AS id FROM ring ORDER BY id")
            members, alive = await self._sql(sql), self._joined()
            if before.rows == members.rows == alive or time.monotonic() >= ends_s:
                return members, ring, alive
            await anyio.sleep(REFRESH_S)

    async def _stay(self) -> None:
        cluster = self._cluster
        self._console.print(
            "\nEverything still runs. In another terminal:\n\n"
            f"  export TREX_CONFIG={cluster.config_path}\n"
            "  trex status --watch\n"
            f"  trex sql --listener {OBSERVER} 'SELECT * FROM members'\n\n"
            "Ctrl-C ends it all.",
            soft_wrap=True,
        )
        self._live.update("running until Ctrl-C or SIGTERM")
        await anyio.sleep_forever()

    # --- helpers ----------------------------------------------------------------------------

    async def _sql(self, sql: str) -> QueryResult:
        path = self._cluster.directory / OBSERVER / SOCKET_FILE
        return await query_socket_async(
            path, sql, deadline_ms=round(START_S * 1000), at_least_slot=self._known.slot
        )

    def _joined(self) -> tuple[Joined, ...]:
        """The id, zone, state, lease and slot of each surviving member, as of its last join."""
        rows = []
        for name in self._names[1:]:
            lines = self._cluster.children[name].output.splitlines()
            last = [json.loads(line) for line in lines if JOINED in line][-1]
            rows.append((name, ZONE, "up", last["lease"], last["slot"]))
        return tuple(sorted(rows))

    def _done(self, text: str, began_s: float) -> None:
        self._print_success(f"{text} [dim]({time.monotonic() - began_s:.1f} s)[/]")

    def _print_success(self, text: str) -> None:
        self._console.print(f"[green]{DONE}[/] {text}")

    def _print_failure(self, text: str) -> None:
        self._console.print(f"[red]{HARM}[/] {text}")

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


async def _line(child: Child, pattern: str, since: int = 0) -> re.Match[str]:
    """Wait, in a separate thread, until ``child`` prints a line that matches ``pattern``, from line
    number ``since`` on. Raises ``TimeoutError`` after START_S, and ``ChildProcessError`` if the
    child ends first."""
    return await anyio.to_thread.run_sync(
        child.wait_for_line, pattern, START_S, since, abandon_on_cancel=True
    )


def _newest(child: Child, text: str) -> int:
    """The number of the newest line of ``child`` that contains ``text``; 0 if there is none."""
    lines = child.output.splitlines()
    return max((number for number, line in enumerate(lines) if text in line), default=0)


async def _on_signal(interrupted: anyio.Event, scope: anyio.CancelScope) -> None:
    """At Ctrl-C or SIGTERM, set ``interrupted`` and cancel ``scope``, which stops the demo."""
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async for _ in signals:
            interrupted.set()
            scope.cancel()


def _shown(result: QueryResult, title: str) -> Table:
    table = Table(*result.columns, title=title, title_justify="left")
    for row in result.rows:
        table.add_row(*(str(value) for value in row))
    return table
