"""Collects the facts for ``trex doctor``. All of that command's network and disk access is here.

Each check is called a *probe*. The probes query every voter over TCP, receive the stream in each
mode that the cluster file allows, and examine this machine. They run concurrently, each with a time
limit.

The probes leave nothing behind. The disk test writes to a temporary file that has no name, and the
multicast test sends its datagram to a port that no other process uses.
"""

from __future__ import annotations

import ctypes
import errno
import os
import resource
import shutil
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

import anyio
import msgspec
from anyio.abc import TaskGroup

from trex_paxos.add_ons import AddOnModule, has_add_on
from trex_paxos.client import connect
from trex_paxos.client.driver.driver import Driver
from trex_paxos.client.machines import has_own_machine
from trex_paxos.core.access import why_no_stream
from trex_paxos.core.addresses import is_address, with_port
from trex_paxos.core.cluster import ClusterConfig, ConfigError, VoterEntry
from trex_paxos.core.dormancy import dormancy_of
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import (
    Eras,
    ListenerReport,
    RepairRequest,
    Status,
    StreamMessage,
    StreamRun,
    StreamTip,
)
from trex_paxos.health.evidence.evidence import (
    Evidence,
    Here,
    MembersRead,
    Place,
    Reception,
    TrustRead,
)
from trex_paxos.health.evidence.heard import Clock, Heard, Opened, Reported, Tipped, hear
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.gather import own_pauses, trust_rules
from trex_paxos.health.gather.member_probe import read_members
from trex_paxos.health.gather.neighbours import neighbour_tables
from trex_paxos.health.gather.replies import is_failure, raise_if_untrusted, reply_of
from trex_paxos.health.gather.revoked import (
    missed_revocations,
    revoked_if_known,
    revoked_voters,
)
from trex_paxos.health.gather.ring_probe import probe_rings
from trex_paxos.listeners.source.catchup import COPY_FOUND, CatchupClient, CatchupError
from trex_paxos.listeners.source.loss import drop_from_environment
from trex_paxos.listeners.source.multicast import RECEIVE_BUFFER_BYTES
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.identity.certificate_expiry import own_standing
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.own_network import loopback_trouble, stream_address
from trex_paxos.runtime.net.resolver import until_known
from trex_paxos.runtime.net.sockets import join, send_on, socket_for
from trex_paxos.runtime.processes.process import product_version
from trex_paxos.runtime.system.portable import IS_LINUX, ask_buffer, sync_data, sync_file
from trex_paxos.voters.config import voter_paths
from trex_paxos.voters.storage.machine_file import read_machine

if TYPE_CHECKING:
    from trex_paxos.partitions.health import group_probe
else:
    group_probe = AddOnModule("partitions.health.group_probe")

NAME: Final = "doctor"
STATUS_S: Final = 1.5
"""The minimum time that a voter or its archive is given to answer.

The wait is longer if the doctor is still listening to the stream.
"""
PROBE_S: Final = 2.0
"""Time limit of each local probe, so that a hanging disk does not block the doctor."""
RINGS_S: Final = 3.0
"""Time limit for each request that reads the rings or the groups of workers."""
SYNCS: Final = 32
SYNC_BYTES: Final = 512
SYNCING_S: Final = 0.3
"""No test sync starts after this time, to spare a slow disk."""
CLOCK_S: Final = 0.25
"""The view is advanced at least this often, so that a quiet stream does not look like a pause."""
DISTURBED_S: Final = 0.25
"""A clock or a disk is not measured if the doctor itself is paused for longer meanwhile."""
TIMELY_S: Final = 1.0
"""A slower answer does not show a voter's clock, which was read at any moment of that time."""

Way: TypeAlias = Literal["multicast", "unicast"]
_TIME_ERROR: Final = 5


async def gather(
    cluster: ClusterConfig,
    credentials: Path,
    source: str,
    base: Path,
    directory: Path | None,
    listen_s: float,
) -> Evidence:
    """Collect the evidence for ``doctor``, which takes ``listen_s`` seconds or a little more.
    Faults of the cluster or of this machine are part of the result and never raise. ``source`` says
    in the report where the cluster file is from, and ``base`` is that file's folder. The disks of
    this machine's voters are measured, and the disk of ``directory`` if given."""
    held = Credentials(credentials, cluster.cluster_id_bytes)
    await until_known(voter.host for voter in cluster.voters)
    if not held.is_grant_known:
        await _learn_grant(cluster, held)
    no_stream = why_no_stream(held.grant)
    folder_key = held.keys.stream
    mode = cluster.stream.mode
    ways: tuple[Way, ...] = ("multicast", "unicast") if mode == "auto" else (mode,)
    receivers = [_StreamProbe(cluster, held, way) for way in ways]
    ends_s = anyio.current_time() + listen_s
    machine = _MachineProbe(cluster)
    async with anyio.create_task_group() as group:
        for each in () if no_stream else receivers:
            group.start_soon(each.listen, listen_s)
        voters = _VoterProbe(cluster, credentials, held, receivers, group, ends_s)
        voters.ask_all()
        group.start_soon(machine.look, ends_s)
        group.start_soon(machine.check_names)
        group.start_soon(machine.measure, base, directory)
    today, replies = voters.today, voters.replies
    answers = {voter: each.status for voter, each in replies.items() if each.status is not None}
    best = max(receivers, key=lambda each: len(each.heard))  # on a tie, multicast wins
    # Read last, since a large ring keeps the loop busy, which would make the voters look slow.
    rings, stores = await probe_rings(today, credentials, answers, RINGS_S)
    groups, groups_unread = (
        await group_probe.probe_groups(today, credentials, answers, RINGS_S)
        if has_add_on("partitions")
        else ((), "")
    )
    own = own_standing(held)
    return Evidence(
        source=source,
        view=best.view(),
        replies=tuple(replies[voter] for voter in today.voter_ids),
        unseated={voter: answers[voter] for voter in answers if voter not in today.voter_ids},
        offsets_ms={**best.offsets_ms, **voters.offsets_ms},
        places=tuple(machine.places),
        here=msgspec.structs.replace(
            machine.here, trouble=best.trouble, unreachable=machine.unreachable
        ),
        certificate_until_s=own.until_s,
        is_certificate_due=own.is_due,
        how_to_renew=f"{held.how_to_renew}.",
        revoked=await revoked_voters(today, credentials, answers),
        missed_revocations=await missed_revocations(today, credentials, answers),
        revoked_serials=await revoked_if_known(today, credentials, answers),
        machine=await _apart(lambda: _machine_here(today, base), ""),
        reception=Reception(
            stream=today.stream,
            listened_ms=int(listen_s * 1000),
            unicast=best.way if best.is_unicast and best.heard else "",
            multicast=receivers[0].heard,
            has_copy=any(each.counters[COPY_FOUND] for each in receivers),
            no_stream=no_stream,
            key_trouble=next(filter(None, (each.key_trouble for each in receivers)), ""),
            has_old_key=folder_key not in (None, held.keys.stream),
            unfollowed="; ".join(
                each.way.partition(": ")[2]
                for each in receivers
                if each.is_unicast and not each.heard
            ),
        ),
        trust=await _trust(today, credentials, answers),
        rings=rings,
        stores=stores,
        groups=groups,
        members=await _members(today, credentials, answers),
        groups_unread=groups_unread,
    )


async def _learn_grant(cluster: ClusterConfig, held: Credentials) -> None:
    """Ask the voters which rights their rules give to ``held``, a certificate of another authority.
    Raises ``Unauthorized`` if they refuse the certificate."""
    found = await Driver(cluster, held.folder).statuses(STATUS_S, 0)
    raise_if_untrusted(found, held)
    for status in found.values():
        if isinstance(status, Status):
            held.learn_grant(status.grant)


class _VoterProbe:
    """Queries each voter and its archive (the process that serves catch-up), including voters known
    only from others' answers."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        held: Credentials,
        receivers: list[_StreamProbe],
        group: TaskGroup,
        ends_s: float,
    ) -> None:
        self.today = cluster
        """The cluster with the voters of the newest answer."""
        self.replies: dict[int, Reply] = {}
        self.offsets_ms: dict[int, int] = {}
        """How far each voter's clock is ahead of this machine's."""
        self._cluster = cluster
        self._credentials = credentials
        self._held = held
        self._receivers = receivers
        self._group = group
        self._ends_s = ends_s
        self._asked: set[VoterEntry] = set()
        self._known_to = 0

    def ask_all(self) -> None:
        """Start a task for each voter that has not been asked at its present address."""
        for entry in self.today.voters:
            if entry not in self._asked:
                self._asked.add(entry)
                self._group.start_soon(self._ask, entry.id)

    def _update_voters(self, status: Status) -> None:
        """Switch to the voters that ``status`` lists, and ask those that are new. Does nothing if a
        status with a higher committed slot was used before."""
        if status.eras is None or dormancy_of(status) or status.fixed < self._known_to:
            return
        self._known_to = status.fixed
        with suppress(ValueError):  # the voters' addresses are unknown
            self.today = self._cluster.with_seats(status.eras.now.seats)
            for each in self._receivers:
                each.follow(status.eras)
            self.ask_all()

    def _patience_s(self) -> float:
        return max(STATUS_S, round(self._ends_s - anyio.current_time(), 1))

    async def _ask(self, voter: int) -> None:
        there = self.today
        host = there.voter(voter).host
        await until_known([host])
        driver = Driver(there, self._credentials)
        began_s, (before_s, _) = time.monotonic(), own_pauses.paused()
        status: Status | TrexError
        try:
            status = await driver.status(voter, self._patience_s())
        except TrexError as error:
            status = error
        paused_s = own_pauses.paused()[0] - before_s
        took_s = max(0.0, time.monotonic() - began_s - paused_s)
        archive = ""
        if isinstance(status, Status):
            if status.time_ms and paused_s < DISTURBED_S and took_s < TIMELY_S:
                # Taking the middle of the wait errs by at most half of it.
                self.offsets_ms[voter] = status.time_ms - int((time.time() - took_s / 2) * 1000)
            self._update_voters(status)
            archive = await self._archive_trouble(there, status)
        elif voter in self.replies:
            return  # meanwhile, the voter was asked at another address
        self.replies[voter] = reply_of(there.voter(voter), status, int(took_s * 1000), archive)

    async def _archive_trouble(self, there: ClusterConfig, status: Status) -> str:
        if why_no_stream(self._held.grant) or dormancy_of(status):
            return ""  # this certificate may not ask an archive, or the archive is closed
        trouble = await _ask_archive(there, self._held, status, self._patience_s())
        if trouble and anyio.current_time() < self._ends_s:
            await anyio.sleep_until(self._ends_s)  # retry: the archive may be starting
            trouble = await _ask_archive(there, self._held, status, STATUS_S)
        entry = there.voter(status.voter)
        return trouble and f"at {with_port(entry.host, entry.archive_port)}: {trouble}"


class _MachineProbe:
    """Examines this machine. Each method runs as a separate task, and fills one attribute."""

    def __init__(self, cluster: ClusterConfig) -> None:
        self._cluster = cluster
        self.here = Here(product_version())
        self.places: list[Place] = []
        self.unreachable: dict[int, str] = {}

    async def look(self, ends_s: float) -> None:
        """Read the machine's settings, and count the datagrams dropped until ``ends_s``."""
        before = _udp_drops()
        self.here = await _apart(lambda: _here(self._cluster), self.here)
        await anyio.sleep_until(ends_s)
        after = _udp_drops()
        if before is not None and after is not None:
            self.here = msgspec.structs.replace(self.here, drops=after - before)

    async def measure(self, base: Path, directory: Path | None) -> None:
        """Measure the disks of ``directory`` and of this machine's voters, whose paths are relative
        to ``base``. The results go into ``places``. A disk that is not done within PROBE_S is noted
        as not answering."""
        directories = _directories(self._cluster, base, directory)
        before_s, _ = own_pauses.paused()
        await _apart(lambda: _measure(directories, self.places), None)
        if own_pauses.paused()[0] - before_s > DISTURBED_S:
            why = "its speed was not measured: the doctor itself was paused"
            self.places = [
                Place(each.subject, each.directory, each.free_bytes, trouble=each.trouble or why)
                for each in self.places
            ]
        hung = f"the disk did not answer in {PROBE_S:g} s"
        for subject, where in directories[len(self.places) :]:
            self.places.append(Place(subject, str(where), trouble=hung))

    async def check_names(self) -> None:
        """Find the voters whose host names resolve to a loopback address on this machine. The
        result goes into ``unreachable``."""
        cluster = self._cluster

        def look_up() -> dict[int, str]:
            return {voter: loopback_trouble(cluster, voter) for voter in cluster.voter_ids}

        nothing: dict[int, str] = {}
        found = await _apart(look_up, nothing)
        self.unreachable = {voter: why for voter, why in found.items() if why}


async def _members(
    cluster: ClusterConfig, credentials: Path, answers: dict[int, Status]
) -> MembersRead:
    """The ordinary members. Other checks report a missing leader."""
    if has_own_machine(answers.values()) or all(each.role != "leader" for each in answers.values()):
        return MembersRead()
    try:
        async with connect(cluster, credentials, deadline_s=RINGS_S) as client:
            return await read_members(client)
    except TrexError as error:
        return MembersRead(unread=str(error) if is_failure(error) else "")


async def _trust(
    cluster: ClusterConfig, credentials: Path, answers: dict[int, Status]
) -> TrustRead:
    """The rules for other authorities. Other checks report a missing leader."""
    if has_own_machine(answers.values()) or all(each.role != "leader" for each in answers.values()):
        return TrustRead()
    try:
        async with connect(cluster, credentials, deadline_s=RINGS_S) as client:
            rules, _ = await trust_rules.read_rules(client)
            names = await trust_rules.read_shut_out(client)
            left_behind = await trust_rules.read_left_behind(client, rules, names)
    except TrexError as error:
        return TrustRead(unread=str(error) if is_failure(error) else "")
    return TrustRead(rules, left_behind)


def _machine_here(cluster: ClusterConfig, base: Path) -> str:
    """The state machine named in a voter's directory on this machine; "" if there is none."""
    for voter in cluster.voter_ids:
        try:
            if name := read_machine(voter_paths(cluster, voter, base).directory):
                return name
        except OSError:
            continue
    return ""


async def _ask_archive(
    cluster: ClusterConfig, credentials: Credentials, status: Status, deadline_s: float
) -> str:
    """Test the archive (catch-up server) of the voter that sent ``status``, by asking for an
    uncommitted slot.

    Returns why the archive did not answer, or "" if it answered.
    """
    counters: Counter[str] = Counter()
    trust = Trust(cluster, credentials, counters)
    if status.eras is not None:
        trust.use(Voters(cluster).after(status.eras, NOT_FORMED))
    client = CatchupClient(cluster, credentials, NAME, counters, None, trust)
    try:
        with anyio.fail_after(deadline_s):
            await client.entries(status.voter, status.fixed + 1)
    except CatchupError as error:
        return error.reason
    except TimeoutError:
        return f"no answer in {deadline_s:g} s"
    finally:
        with anyio.CancelScope(shield=True):
            await client.aclose()
    return ""


async def _apart[T](work: Callable[[], T], otherwise: T) -> T:
    """Run ``work`` in a daemon thread; return ``otherwise`` if it fails or exceeds PROBE_S. A call
    that hangs in the kernel cannot be interrupted, and must not keep the process alive."""
    with anyio.move_on_after(PROBE_S), suppress(Exception):
        return await call_in_thread(work)
    return otherwise


# --- listening ----------------------------------------------------------------------------------


class _StreamProbe:
    """Receives the voters' stream by ``way`` (multicast or unicast), and builds a view of the
    cluster from the heartbeats.

    The probe applies no slots, downloads nothing and sends no reports.
    """

    def __init__(self, cluster: ClusterConfig, credentials: Credentials, way: Way) -> None:
        stream = msgspec.structs.replace(cluster.stream, mode=way)
        self._cluster = msgspec.structs.replace(cluster, stream=stream)
        self.way = ""
        """A description of how the stream arrived, or why it did not."""
        self._credentials = credentials
        self._since_ms = int(time.time() * 1000)
        self._since_s = anyio.current_time()
        self._view = hear(Heard(), self._opened(cluster.voter_ids))
        self.offsets_ms: dict[int, int] = {}
        self.trouble = ""
        self.key_trouble = ""
        self.counters: Counter[str] = Counter()
        self._source: Source | None = None
        self._listened_ms = self._since_ms
        """The time up to which the probe has listened."""

    def _opened(self, voters: tuple[int, ...]) -> Opened:
        opened = Opened.of(self._since_ms, self._cluster, "live")
        return msgspec.structs.replace(opened, voters=voters)

    def _now_ms(self) -> int:
        return self._since_ms + int((anyio.current_time() - self._since_s) * 1000)

    def follow(self, eras: Eras) -> None:
        """Switch to the current voters, which may differ from those in the cluster file."""
        self._view = hear(self._view, self._opened(eras.now.voters))
        if self._source is not None:
            self._source.trust.use(Voters(self._cluster).after(eras, NOT_FORMED))

    async def listen(self, listen_s: float) -> None:
        """Receive the voters' stream for ``listen_s`` seconds. If the stream cannot be opened, put
        the reason into ``trouble`` and return at once."""
        try:
            keep = drop_from_environment(NAME)
            source = Source(self._cluster, self._credentials, self.counters, keep=keep)
        except (OSError, ConfigError) as error:
            self.trouble = getattr(error, "strerror", None) or str(error)
            return
        self._source = source
        source.act_as_tool()
        # Needed to fetch the keys of voters that use a different cluster file.
        client = CatchupClient(
            self._cluster, self._credentials, NAME, source.counters, None, source.trust
        )
        with closing(source):
            until_s = anyio.current_time() + listen_s
            first_keys, has_new_key = self._credentials.keys.stream, False
            try:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(source.keys.run, frozenset)
                    tasks.start_soon(source.follow, frozenset)
                    while anyio.current_time() < until_s:
                        await source.wait(min(until_s, anyio.current_time() + CLOCK_S))
                        if not has_new_key and self._credentials.keys.stream != first_keys:
                            # Heartbeats were lost so far, which must not count against a voter.
                            until_s, has_new_key = anyio.current_time() + listen_s, True
                        late_s = max(0.0, anyio.current_time() - until_s)
                        self._listened_ms = self._now_ms() - int(late_s * 1000)
                        while (heard := source.take()) is not None:
                            self._take(*heard)
                        self._view = self.view()
                    self.way, self.key_trouble = source.way, source.keys.trouble
                    tasks.cancel_scope.cancel()
            finally:
                with anyio.CancelScope(shield=True):
                    await client.aclose()

    def _take(self, voter: int, message: StreamMessage) -> None:
        now_ms = self._now_ms()
        match message:
            case StreamTip():
                self._view = hear(self._view, Tipped(now_ms, voter, message))
                self._compare(voter, message.digest.time_ms, int(time.time() * 1000))
            case ListenerReport():
                self._view = hear(self._view, Reported(now_ms, message))
            case StreamRun() | RepairRequest():
                pass  # the next heartbeat reports the newest slot

    def _compare(self, voter: int, time_ms: int, now_ms: int) -> None:
        """Update the clock offset of ``voter`` from a heartbeat that was sent at ``time_ms`` by the
        voter's clock (0: unknown). Network delay only lowers the measured offset, so the largest
        one is the most accurate."""
        if time_ms:
            ahead_ms = time_ms - now_ms
            self.offsets_ms[voter] = max(ahead_ms, self.offsets_ms.get(voter, ahead_ms))

    @property
    def is_unicast(self) -> bool:
        """True if the probe receives by unicast only."""
        return self._cluster.stream.mode == "unicast"

    @property
    def heard(self) -> frozenset[int]:
        """The voters from which a heartbeat arrived."""
        return frozenset(each.voter for each in self._view.voters if each.heard_ms is not None)

    def view(self) -> Heard:
        """The view as of the end of listening. Other probes may take seconds longer, and a voter is
        not silent while nobody listens."""
        return hear(self._view, Clock(max(self._listened_ms, self._view.now_ms)))


# --- this machine ---------------------------------------------------------------------------------


def _here(cluster: ClusterConfig) -> Here:
    granted = _buffer_bytes()
    return Here(
        version=product_version(),
        looped=_looped(cluster),
        buffer_bytes=granted,
        buffer_wanted=RECEIVE_BUFFER_BYTES,
        synchronised=_synchronised(),
        files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        optimized=sys.flags.optimize > 0,
        neighbours=neighbour_tables(),
    )


def _buffer_bytes() -> int:
    """The receive buffer that the kernel grants a listener without root privileges, even if the
    doctor runs as root."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        ask_buffer(probe, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        return probe.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) // (2 if IS_LINUX else 1)


def _looped(cluster: ClusterConfig) -> bool | None:
    """True if a datagram sent to the multicast group comes back; None if the socket cannot be set
    up.

    The datagram goes to a private port, so no other process receives it.
    """
    stream = cluster.stream
    try:
        address = stream_address(cluster)
        with socket_for(stream.group) as probe:
            probe.bind((stream.group, 0))
            join(probe, stream.group, address)
            send_on(probe, stream, address)
            probe.settimeout(0.5)
            mark = os.urandom(16)
            for _ in range(3):
                probe.sendto(mark, (stream.group, probe.getsockname()[1]))
                try:
                    if probe.recv(64) == mark:
                        return True
                except TimeoutError:
                    continue
            return False
    except OSError:
        return None


def _synchronised() -> bool | None:
    """True if the kernel reports its clock as synchronised; None if that is unknown."""
    try:
        state = ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.create_string_buffer(512))
    except OSError, AttributeError:
        return None
    return None if state < 0 else state != _TIME_ERROR


def _udp_drops() -> int | None:
    """The number of datagrams dropped by this machine since boot because of a full buffer; None if
    the system does not report that number."""
    try:
        lines = Path("/proc/net/snmp").read_text().splitlines()
        names, values = (line.split() for line in lines if line.startswith("Udp:"))
        return int(values[names.index("RcvbufErrors")])
    except OSError, ValueError, IndexError:
        return None


def _directories(
    cluster: ClusterConfig, base: Path, directory: Path | None
) -> list[tuple[str, Path]]:
    """The directories to probe: ``directory``, and the directories of this machine's voters. Each
    directory is paired with the subject for findings: "here" or "voter N"."""
    found = [] if directory is None else [("here", directory)]
    for entry in cluster.voters:
        if _is_local(entry.bind_host):
            paths = voter_paths(cluster, entry.id, base)
            if os.path.isdir(paths.directory):  # noqa: PTH112 - another user may not look there
                where = paths.journal if entry.journal_directory else paths.directory
                found.append((f"voter {entry.id}", where))
    return found


def _is_local(host: str) -> bool:
    """True if ``host`` is an address or the name of this machine.

    A name is not resolved, because the lookup may hang.
    """
    if not is_address(host):
        return host in ("localhost", socket.gethostname())
    try:
        with socket_for(host) as probe:
            probe.bind((host, 0))
        return True
    except OSError:
        return False


def _measure(directories: list[tuple[str, Path]], places: list[Place]) -> None:
    """Measure the disk of each (subject, directory) in turn, and append each result to ``places``.
    A disk that several directories share is measured only once."""
    known: dict[int, Place] = {}
    for subject, where in directories:
        try:
            disk = where.stat().st_dev
        except OSError as error:
            places.append(Place(subject, str(where), trouble=error.strerror or str(error)))
            continue
        if disk not in known or known[disk].trouble:
            known[disk] = _place(subject, where)
        places.append(msgspec.structs.replace(known[disk], subject=subject, directory=str(where)))


def _place(subject: str, directory: Path) -> Place:
    """Measure the free space and the speed of the disk of ``directory``. A failure is described in
    the result's ``trouble``, and not raised."""
    try:
        free_bytes = shutil.disk_usage(directory).free
    except OSError as error:
        return Place(subject, str(directory), trouble=error.strerror or str(error))
    try:
        took_us = sorted(_sync_times_us(directory))
    except OSError as error:
        why = error.strerror or str(error)
        if error.errno in (errno.EROFS, errno.EIO):
            return Place(subject, str(directory), trouble=f"it cannot be written: {why}")
        why = f"its speed was not measured: {why}"
        return Place(subject, str(directory), free_bytes, trouble=why)
    p50, p99 = took_us[len(took_us) // 2], took_us[-1 - len(took_us) // 100]
    return Place(subject, str(directory), free_bytes, p50, p99)


def _sync_times_us(directory: Path) -> list[int]:
    """How long syncs of SYNC_BYTES take in a preallocated file without a name, in microseconds."""
    took_us: list[int] = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(bytes(SYNCS * SYNC_BYTES))
        sync_file(file.fileno())
        began_s = time.monotonic()
        for number in range(SYNCS):
            os.pwrite(file.fileno(), os.urandom(SYNC_BYTES), number * SYNC_BYTES)
            since_ns = time.perf_counter_ns()
            sync_data(file.fileno())
            took_us.append((time.perf_counter_ns() - since_ns) // 1000)
            if time.monotonic() - began_s > SYNCING_S:
                break
    return took_us
