"""The checks of ``trex doctor``: what is wrong, and what to do.

Pure: the input is an :class:`Evidence`, which ``probes`` gathers. ``rules``, ``topics`` and
``advice`` judge the cluster, so the doctor agrees with ``trex status`` and the dashboard. The
doctor adds what no other tool probes: which voters answer over TCP, and this machine's sockets,
clock, disks and version.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.certificates import is_reported_due
from trex_paxos.core.monitoring.vitals import BEHIND_SLOTS, EtcdState
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard import fmt
from trex_paxos.dashboard.fmt import age, count, micros, plural, size
from trex_paxos.dashboard.health import (
    advice,
    certificates,
    feature_levels,
    listener_faults,
    member_checks,
    member_troubles,
    rules,
    status_report,
    topics,
    uncompared,
)
from trex_paxos.dashboard.health.advice import findings
from trex_paxos.dashboard.health.finding import LEVELS, SIGNS, Finding, Level
from trex_paxos.dashboard.health.rules import Health, listed
from trex_paxos.dashboard.health.topics import Facts
from trex_paxos.dashboard.health.view import View
from trex_paxos.node.health import ring_words
from trex_paxos.node.health.ring_report import RingReport
from trex_paxos.partitions.core.view import GroupInfo
from trex_paxos.partitions.health import group_words
from trex_paxos.voters.machines import how_to_start, machine_of_cluster
from trex_paxos.voters.server.snapshot_writer import SKIPPED_MAX

if TYPE_CHECKING:
    from rich.text import Text

ALL_WELL: Final = 0
"""Exit code: nothing is wrong. There may be notes."""
WRONG: Final = 1
"""Exit code: something is "warn" or "bad"."""
NO_LEADER: Final = 4
"""Exit code: no leader is known."""

PROBED_US_MAX: Final = 20_000
"""A local disk is slow if the median of a few test syncs is above this."""
TCP_MS_MAX: Final = 300
"""A voter that takes longer than this to send its status is reported as slow."""
FILES_MIN: Final = 1_024
"""The lowest acceptable limit on the open files of a process."""
SNAPSHOT_STEPS: Final = 2 * (SKIPPED_MAX + 1)
"""A voter's newest snapshot is too old after this multiple of ``snapshot_slots``.

Under full load a voter skips some snapshots, and writing a snapshot may last until the next is due.
"""
JOURNAL_TIMES: Final = 3
"""A journal is too large above this multiple of the size that the settings allow."""
FRESH_MS: Final = 2_000
"""A voter that has not been heard from for longer than this has stopped.

Each voter sends a heartbeat every second.
"""


# --- the evidence -----------------------------------------------------------------------------


class Reply(msgspec.Struct, frozen=True):
    """A voter's reply over TCP, after ``took_ms``.

    If ``status`` is None, ``why`` is the reason. ``archive`` is the reason why the voter's archive
    (the process that serves catch-up) did not answer, or "" if the archive answered or was not
    asked.
    """

    voter: int
    status: Status | None
    took_ms: int
    why: str = ""
    archive: str = ""
    silence: rules.Silence = "unknown"


class Place(msgspec.Struct, frozen=True):
    """A directory on this machine, with the measurements of its disk.

    ``subject`` is "here" or the voter that owns the directory. ``sync_*_us`` are the times of a few
    512-byte syncs in the directory (0: not measured, and ``trouble`` has the reason).
    """

    subject: str
    directory: str
    free_bytes: int | None = None
    sync_p50_us: int = 0
    sync_p99_us: int = 0
    trouble: str = ""


class Here(msgspec.Struct, frozen=True):
    """Facts about this machine and process; None means unknown.

    ``trouble`` says why the multicast group could not be joined. ``looped`` is True if a test
    datagram to that group came back. ``drops`` is the number of datagrams that this machine dropped
    because of full buffers while the doctor listened.
    """

    version: str
    trouble: str = ""
    looped: bool | None = None
    drops: int | None = None
    buffer_bytes: int = 0
    buffer_wanted: int = 0
    synchronised: bool | None = None
    files_max: int = 0
    optimized: bool = False
    unreachable: Mapping[int, str] = {}
    """Voters of this machine that others cannot reach, and why."""


class Evidence(msgspec.Struct, frozen=True):
    """The input of the doctor. ``cluster`` has the current voters. ``view`` is built from what was
    received during ``listened_ms``. ``offsets_ms`` is how far each voter's wall clock is ahead of
    this machine's, measured at the least delayed heartbeat."""

    cluster: ClusterConfig
    source: str
    view: View
    listened_ms: int
    replies: tuple[Reply, ...]
    offsets_ms: Mapping[int, int]
    places: tuple[Place, ...]
    here: Here
    certificate_until_s: int = 0
    """When the doctor's own certificate expires; 0 if unknown."""
    is_certificate_due: bool | None = None
    how_to_renew: str = rules.RENEW
    revoked: frozenset[int] = frozenset()
    """The voters whose certificates were revoked."""
    missed_revocations: Mapping[int, frozenset[str]] = {}
    """For each voter, the certificate serials that it accepts although others have revoked them."""
    long_revocation_list: Finding | None = None
    machine: str = ""
    """The name of the state machine, as recorded in a voter's directory on this machine."""
    unicast: str = ""
    """The route by which ``view`` arrived, if not multicast: "unicast through voter 2"."""
    multicast: frozenset[int] = frozenset()
    """The voters whose multicast arrived, even if unicast was used."""
    unfollowed: str = ""
    """Why the voters' stream of commits and heartbeats could not be received by unicast."""
    has_copy: bool = False
    """True if a voter, when asked, has denied sending heartbeats that came in its name. A copy of
    the cluster then runs.

    The voters' count of ignored datagrams is no such proof: that count includes datagrams from
    listeners with another cluster file.
    """
    no_stream: str = ""
    """Why the certificate used here may not receive the stream. Then neither the stream nor the
    archives were probed."""
    key_trouble: str = ""
    """Why the stream could not be decrypted here."""
    has_old_key: bool = False
    """True if the stream key in the credentials folder differs from the one that the voters gave.
    """
    rule_findings: tuple[Finding, ...] = ()
    """The faults of the rules for other authorities."""
    rings: tuple[RingReport, ...] = ()
    """The rings that have nodes of a data store, planned changes or failing members."""
    rings_unread: str = ""
    """Why the rings, or some of them, could not be read."""
    have_rings_failed: bool = False
    """True if the rings are unread because the leader did not answer.

    Keys may then be unreadable.
    """
    groups: tuple[GroupInfo, ...] = ()
    """The groups of workers that the certificate used here may read."""
    groups_unread: str = ""
    """Why the groups of workers could not be read."""
    members: member_checks.MembersRead = member_checks.MembersRead()

    @property
    def statuses(self) -> dict[int, Status]:
        """The status of each voter that answered over TCP."""
        return {each.voter: each.status for each in self.replies if each.status is not None}

    @property
    def heard(self) -> tuple[int, ...]:
        """The voters from which a heartbeat arrived."""
        return tuple(each.voter for each in self.view.voters if each.heard_ms is not None)

    @property
    def heard_now(self) -> tuple[int, ...]:
        """The voters whose heartbeats were still arriving when the doctor stopped listening."""
        since_ms = self.view.now_ms - FRESH_MS
        return tuple(
            each.voter
            for each in self.view.voters
            if each.heard_ms is not None and each.heard_ms >= since_ms
        )

    @property
    def health(self) -> Health:
        """The judgement of the cluster from all the evidence.

        Heartbeats are newer than the replies over TCP, so heartbeats take precedence.
        """
        newest = max((each.fixed for each in self.statuses.values()), default=0)
        least = self.cluster.journal.free_bytes_min
        known = {each.voter: each for each in advice.known_from(self.view)}
        for reply in self.replies:
            voter, status = reply.voter, reply.status
            answer = None if status is None else rules.from_status(status, newest, least)
            if voter not in self.heard or (answer is not None and answer.learns):
                why = f"does not answer: {reply.why}"
                known[voter] = answer or rules.from_error(voter, why, reply.silence)
        return rules.judge(rules.with_revoked(known.values(), self.revoked))

    @property
    def facts(self) -> Facts:
        """The input for the rules in ``topics``: what the heartbeats say, plus what was probed.

        A current heartbeat is newer than a reply over TCP, so the heartbeat takes precedence.
        """
        heard = advice.facts_from(self.view)
        last = {each.voter: each.digest for each in self.view.voters if each.digest is not None}
        reports = dict(sorted({**last, **self.statuses, **heard.reports}.items()))
        for voter, status in self.statuses.items():  # a heartbeat has only the start of the reason
            if status.snapshot_error and reports[voter].snapshot_error:
                whole = status.snapshot_error
                reports[voter] = msgspec.structs.replace(reports[voter], snapshot_error=whole)
            if troubles := status.member_troubles:  # a heartbeat has only some, without names
                reports[voter] = msgspec.structs.replace(reports[voter], member_troubles=troubles)
        # A heartbeat names only the first certificate, and shortens its name.
        named = certificates.named_by({**heard.reports, **self.statuses}.values())
        of_listeners = (each for each in heard.ending_certificates if each.kind != "client")
        return msgspec.structs.replace(
            heard,
            ending_certificates=[*named, *of_listeners],
            free_bytes_min=self.cluster.journal.free_bytes_min,
            reports=reports,
            offsets_ms=self.offsets_ms,
            versions=[
                ("here", self.here.version),
                *((f"voter {voter}", each.version) for voter, each in reports.items()),
                *(each for each in heard.versions if each[0].startswith("listener ")),
            ],
        )


# --- the list ---------------------------------------------------------------------------------


JSON_KEYS: Final = ("check", "level", "subject", "words", "advice")
"""The fields of a finding that ``trex doctor --json`` prints."""


class Diagnosis(msgspec.Struct, frozen=True):
    """The doctor's result: its findings in the fixed order of the checks, with the verdict last,
    and the exit code."""

    findings: tuple[Finding, ...]
    exit_code: int

    def as_json(self) -> list[dict[str, object]]:
        """One JSON object for each finding."""
        return [{key: getattr(each, key) for key in JSON_KEYS} for each in self.findings]


_Judge: TypeAlias = Callable[[Evidence], Iterable[Finding]]


def examine(evidence: Evidence) -> Diagnosis:
    """Run all checks. Most checks appear in the result even if their evidence is missing."""
    checks = [
        Finding(
            "cluster file", "ok", "here",
            f"{evidence.source}: cluster {evidence.cluster.name}, "
            f"{plural(len(evidence.cluster.voters), 'voter')}",
        )
    ]  # fmt: skip
    judged = evidence.health
    found = advice.findings_of(evidence.view, judged, evidence.facts)
    if evidence.statuses:  # only multicast fails, not the machine: the stream check reports that
        found = tuple(each for each in found if each.code != "cut_off")
    by_check: dict[str, list[Finding]] = {}
    own = [each for judge in _JUDGES for each in judge(evidence)]
    for each in (*own, *_unprobed(evidence, found)):
        by_check.setdefault(each.check, []).append(each)
    for lines_of in by_check.values():
        worse = [each for each in lines_of if each.level != "ok"]
        checks += sorted(worse, key=lambda each: -LEVELS.index(each.level)) or lines_of
    last, code = _verdict(advice.sum_up(judged, found), judged, checks)
    return Diagnosis((*checks, last), code)


def no_cluster(words: str, check: str = "cluster file") -> Diagnosis:
    """The diagnosis if the cluster file or the credentials cannot be read. ``words`` is the reason,
    and ``check`` is the name of the check that failed."""
    verdict = f"nothing can be checked: see {check}"
    return Diagnosis(
        (Finding(check, "bad", "here", words), Finding("verdict", "bad", "here", verdict)), WRONG
    )


def _worst(checks: Iterable[Finding]) -> Level:
    return max((each.level for each in checks), key=LEVELS.index, default="ok")


def _verdict(seen: advice.Verdict, judged: Health, checks: list[Finding]) -> tuple[Finding, int]:
    """The doctor's last line and exit code. The line has the dashboard's verdict ``seen``, the
    names of the ``checks`` that found problems, and which voter may be stopped."""
    level = max(_worst(checks), seen.level, key=LEVELS.index)
    words = seen.words
    faults = [each for each in checks if each.level in ("warn", "bad")]
    if seen.state == "healthy" and faults and all(each.subject == "here" for each in faults):
        text = words.removeprefix("healthy: ")
        words = f"the cluster is healthy; this machine is not. {text[:1].upper()}{text[1:]}"
    elif seen.state == "healthy" and any(map(_is_of_a_ring, faults)):
        text = words.removeprefix("healthy: ")
        words = f"the voters are healthy; a ring is not. {text[:1].upper()}{text[1:]}"
    elif seen.state == "healthy" and any(each.check == group_words.CHECK for each in faults):
        text = words.removeprefix("healthy: ")
        words = f"the voters are healthy; a group of workers is not. {text[:1].upper()}{text[1:]}"
    if faults:
        words += f". Problems above: {', '.join(dict.fromkeys(each.check for each in faults))}"
    code = NO_LEADER
    if judged.leader:
        code = WRONG if level in ("warn", "bad") else ALL_WELL
    return Finding("verdict", level, "cluster", words, judged.advice), code


def _is_of_a_ring(fault: Finding) -> bool:
    return fault.check in (ring_words.CHECK, member_troubles.CHECK) and fault.subject != "cluster"


def _unprobed(evidence: Evidence, found: Iterable[Finding]) -> Iterator[Finding]:
    """Leave out the findings that the doctor's own checks report in more detail.

    Those checks report a missing leader or quorum, and use the replies over TCP to find out whether
    a silent voter is down or only its heartbeats are lost.
    """
    fell_silent = {f"voter {voter}" for voter in evidence.heard if voter in evidence.statuses}
    for each in found:
        match each.code:
            case "no_leader" | "no_quorum" | "quorum_late":
                pass
            case "cut_off" if not evidence.heard:
                pass
            case "voter_silent" if each.subject not in fell_silent:
                pass
            case _:
                yield each


def _answer(voters: Collection[int]) -> str:
    return "answers" if len(voters) == 1 else "answer"


# --- the voters, over TCP and over the stream ---------------------------------------------------


_NOT_ALLOWED: Final = "not checked: this certificate may not receive the stream"
START: Final = (
    "Check that its machine is up, and start the voter with {}. If the voter has a systemd unit, "
    "start that instead. The end of its log says why it stopped."
)


def _start(evidence: Evidence, voter: int) -> str:
    """What to do about a voter that does not run."""
    machine = machine_of_cluster(evidence.statuses.values()) or evidence.machine
    return START.format(how_to_start(machine, voter)) + evidence.health.if_lost(voter)


def _open(evidence: Evidence, reply: Reply) -> str:
    """What to do about a voter that sends heartbeats and does not answer over TCP."""
    if reply.voter not in evidence.heard_now:
        return _start(evidence, reply.voter)
    if reply.silence != "expired":
        return "Check the firewall, and client_port in the cluster file."
    reported = evidence.facts.reports[reply.voter].certificate_until_s
    return "" if reported else rules.RENEW  # else the certificate check advises


def _voters(evidence: Evidence) -> Iterator[Finding]:
    heard = set(evidence.heard)
    is_deaf = evidence.no_stream or (evidence.key_trouble and not heard)
    for reply in evidence.replies:
        entry = evidence.cluster.voter(reply.voter)
        where = with_port(entry.host, entry.client_port)
        subject = f"voter {reply.voter}"
        if reply.status is not None:
            if reply.took_ms > TCP_MS_MAX:
                yield Finding(
                    "voters", "warn", subject,
                    f"it takes {age(reply.took_ms)} to answer at {where}",
                    "The voter is overloaded, or its disk or network is slow. Check its load.",
                )  # fmt: skip
        elif reply.voter in heard:
            yield Finding(
                "voters", "warn", subject,
                f"it sends heartbeats, but does not answer at {where}: {reply.why}"
                if reply.voter in evidence.heard_now
                else f"it stopped a moment ago, and does not answer at {where}: {reply.why}",
                _open(evidence, reply),
            )  # fmt: skip
        else:
            yield Finding(
                "voters", "warn", subject,
                f"it does not answer at {where} ({reply.why})"
                + ("" if is_deaf else " and sends no heartbeats"),
                _start(evidence, reply.voter),
            )  # fmt: skip
    for change in status_report.coming(status_report.eras_of(evidence.statuses)):
        yield Finding("voters", "note", "cluster", change.rstrip("."))
    for voter, why in evidence.here.unreachable.items():
        yield Finding("voters", "warn", f"voter {voter}", why)
    answered = evidence.statuses
    if len(answered) == len(evidence.replies):
        slowest = max((each.took_ms for each in evidence.replies), default=0)
        yield Finding(
            "voters", "ok", "cluster",
            f"{len(answered)} of {plural(len(evidence.replies), 'voter')} answer over TCP, the "
            f"slowest after {age(slowest)}",
        )  # fmt: skip
    elif not answered and not heard:
        yield Finding(
            "voters", "bad", "cluster",
            "no voter answers, and none sends heartbeats",
            "Either all of them are down, or this machine is disconnected. Try from another one.",
        )  # fmt: skip


def _archives(evidence: Evidence) -> Iterator[Finding]:
    if evidence.no_stream:
        yield Finding("archives", "note", "here", _NOT_ALLOWED)
        return
    for reply in evidence.replies:
        # An archive that the voter reports as down has an alarm of its own.
        if reply.archive and not (reply.status and reply.status.is_archive_down):
            entry = evidence.cluster.voter(reply.voter)
            yield Finding(
                "archives", "warn", f"voter {reply.voter}",
                f"its archive does not answer at {with_port(entry.host, entry.archive_port)}: "
                f"{reply.archive}",
                "Voters and listeners that are behind download missing slots from this port. Any "
                "voter's archive will do. Check the firewall and archive_port.",
            )  # fmt: skip
    answered = sum(not each.archive for each in evidence.replies if each.status is not None)
    if answered:
        yield Finding("archives", "ok", "cluster", f"{plural(answered, 'archive')} answered")
    elif not evidence.statuses:
        yield Finding("archives", "note", "cluster", "not checked: no voter answers")


def _stream(evidence: Evidence) -> Iterator[Finding]:
    """Check whether and how the stream reaches this machine.

    If the stream does not arrive, the replies over TCP show whether the voters or the network are
    at fault.
    """
    name = "multicast stream"
    if evidence.no_stream:
        yield Finding(name, "note", "here", _NOT_ALLOWED, evidence.no_stream)
        return
    if evidence.key_trouble and not evidence.heard:
        yield Finding(
            name, "bad", "here",
            f"this process cannot decrypt the stream: {evidence.key_trouble}",
            "Until a leader gives the stream key, listeners with these credentials are late: they "
            "only catch up.",
        )  # fmt: skip
        return
    if evidence.has_old_key:
        yield Finding(
            "stream key", "note", "here",
            "the stream key in keys.toml is outdated, and the voters gave the current one",
            "Only a voter, or a process of 0.5.0 or older, needs a new copy of its folder.",
        )  # fmt: skip
    if evidence.unicast or evidence.cluster.stream.mode == "unicast":
        yield from _by_unicast(evidence, name)
    elif evidence.here.trouble:
        yield Finding(name, "bad", "here", evidence.here.trouble)
        return
    else:
        yield from _by_multicast(evidence, name)
    if evidence.has_copy:
        yield Finding(
            name, "note", "cluster",
            "a copy of this cluster uses the same multicast group. The processes of this cluster "
            "ignore it",
            "To keep the two apart, give the copy another [stream] group in its cluster file.",
        )  # fmt: skip
    if evidence.here.drops:
        yield Finding(
            name, "warn", "here",
            f"this machine dropped {count(evidence.here.drops)} datagrams while the doctor ran, "
            "because a receive buffer was full",
            "A process here reads too slowly, or its buffer is too small. Raise net.core.rmem_max.",
        )  # fmt: skip


def _by_multicast(evidence: Evidence, name: str) -> Iterator[Finding]:
    stream = evidence.cluster.stream
    group = with_port(stream.group, stream.port)
    heard, answered = set(evidence.heard), set(evidence.statuses)
    listened = age(evidence.listened_ms)
    check = (
        f"check [stream] interface ({stream.interface}) and ttl ({stream.ttl}) in the cluster file "
        "of both machines, and that the switches between them forward the group (IGMP snooping "
        "needs a querier)"
    )
    if not heard and not answered:
        yield Finding(
            name,
            "bad",
            "here",
            f"nothing was received from {group} in {listened}, and no voter answers",
        )
    elif not heard:
        others = evidence.unfollowed and f". Unicast failed, too: {evidence.unfollowed}"
        yield Finding(
            name, "bad", "here",
            f"nothing was received from {group} in {listened}, although {listed(sorted(answered))} "
            f"{_answer(answered)} over TCP: multicast does not reach this machine{others}",
            "Until this is repaired, listeners here are late: they only catch up over TCP. "
            f"{check[0].upper()}{check[1:]}.",
        )  # fmt: skip
    else:
        for voter in sorted(answered - heard):
            yield Finding(
                name, "warn", f"voter {voter}",
                f"it answers over TCP, but no heartbeat of it came from {group} in {listened}",
                f"While it leads, listeners here receive nothing. {check[0].upper()}{check[1:]}.",
            )  # fmt: skip
    if heard:
        words = f"heartbeats of {listed(sorted(heard))} received from {group}"
        yield Finding(name, "ok", "cluster", words)


def _by_unicast(evidence: Evidence, name: str) -> Iterator[Finding]:
    """Check how the voters' stream arrives by unicast, which is either configured or used because
    multicast is incomplete. ``name`` is the name of the check in the findings."""
    heard, answered = set(evidence.heard), set(evidence.statuses)
    ports = "Check the firewall, and archive_port in the cluster file."
    if not heard:
        although = f"although {listed(sorted(answered))} {_answer(answered)}" if answered else ""
        yield Finding(
            name, "bad", "here",
            f"nobody could be followed, {although or 'and no voter answers'}: "
            f"{evidence.unfollowed or 'nothing came'}",
            f"Until this is repaired, listeners here are late: they only catch up. {ports}",
        )  # fmt: skip
        return
    for voter in sorted(answered - heard):
        yield Finding(
            name, "warn", f"voter {voter}",
            f"it answers over TCP, but no heartbeat of it came by {evidence.unicast}",
            "While it leads, listeners here are late. Check that the other voters reach its "
            "archive_port.",
        )  # fmt: skip
    came = f"heartbeats of {listed(sorted(heard))} received by {evidence.unicast}"
    if evidence.cluster.stream.mode == "unicast":
        yield Finding(name, "ok", "cluster", f'not used, since [stream] mode is "unicast"; {came}')
        return
    yield Finding(
        name, "note", "here",
        f"multicast of {listed(sorted(heard - evidence.multicast))} does not reach this machine; "
        f"{came}",
        "Listeners here follow by unicast. That costs the voters' machines more with each "
        'listener. If this network has no multicast, write mode = "unicast" in [stream]; else '
        "check interface and ttl there, and that the switches forward the group.",
    )  # fmt: skip


def _repair(evidence: Evidence) -> Iterator[Finding]:
    name = "multicast repair"
    stream = evidence.cluster.stream
    here = evidence.here
    if evidence.no_stream:
        yield Finding(name, "note", "here", _NOT_ALLOWED)
        return
    if evidence.unicast or stream.mode == "unicast":
        yield Finding(name, "ok", "here", "not needed: the stream comes by unicast")
        return
    direct = [each for each in evidence.view.listeners.values() if each.direct]
    if here.trouble:
        yield Finding(name, "bad", "here", "the group cannot be joined")
        return
    if here.looped is False:
        yield Finding(
            name, "warn", "here",
            f"a test datagram to {stream.group} did not come back",
            f"This machine cannot multicast on its interface ({stream.interface}). Check that this "
            "interface is up, and that no firewall drops what goes to the group.",
        )  # fmt: skip
        return
    own = "a test datagram came back" if here.looped else "not tested"
    others = f"; {plural(len(direct), 'listener')} heard directly" if direct else ""
    yield Finding(name, "ok", "here", own + others)


def _buffers(evidence: Evidence) -> Iterator[Finding]:
    here = evidence.here
    if not here.buffer_wanted:
        yield Finding(
            "receive buffer", "note", "here", "not measured: the socket could not be opened"
        )
    elif here.buffer_bytes < here.buffer_wanted:
        yield Finding(
            "receive buffer", "note", "here",
            f"a listener asks for {size(here.buffer_wanted)}, and the kernel allows only "
            f"{size(here.buffer_bytes)}",
            f"Run `sysctl -w net.core.rmem_max={here.buffer_wanted}`. With a larger buffer a "
            "listener that pauses loses less.",
        )  # fmt: skip
    else:
        yield Finding(
            "receive buffer", "ok", "here", f"the kernel allows {size(here.buffer_bytes)}"
        )


# --- the cluster --------------------------------------------------------------------------------


def _quorum(evidence: Evidence) -> Iterator[Finding]:
    judged = evidence.health
    well = sum(each.counts for each in judged.voters)
    words = (
        f"{well} of {plural(len(judged.voters), 'voter')} {'counts' if well == 1 else 'count'} "
        f"towards a majority, {judged.majority} {'is' if judged.majority == 1 else 'are'} needed"
    )
    if judged.writes is None and judged.leader == 0:
        yield Finding(
            "quorum", "bad", "cluster", f"it is unknown whether writes succeed: {judged.why}",
            judged.advice,
        )  # fmt: skip
    elif judged.writes is False:
        yield Finding(
            "quorum", "bad", "cluster", f"writes fail: {judged.why}",
            "Nothing is lost. Repair or start the voters that are named in this list."
            if judged.has_majority
            else rules.NO_MAJORITY,
        )  # fmt: skip
    elif judged.can_lose == 0 and len(judged.voters) > 1:
        yield Finding(
            "quorum", "warn", "cluster", f"{words}: the cluster can lose no more",
            "Repair what is named in this list.",
        )  # fmt: skip
    else:
        yield Finding("quorum", "ok", "cluster", f"{words}; {judged.can_lose} more may fail")


def _leader(evidence: Evidence) -> Iterator[Finding]:
    judged = evidence.health
    if judged.leader:
        yield Finding("leader", "ok", f"voter {judged.leader}", f"leads, ballot {judged.ballot}")
        return
    if judged.writes is None:
        yield Finding("leader", "bad", "cluster", f"it is unknown who leads: {judged.why}")
        return
    waiting = [
        f"voter {voter} is {each.role}"
        for voter, each in evidence.statuses.items()
        if each.role != "follower"
    ]
    yield Finding(
        "leader", "bad", "cluster",
        "no voter leads, so writes fail" + (f"; {', '.join(waiting)}" if waiting else ""),
        "If a majority runs, it elects a leader within seconds. If it does not, check that the "
        "voters reach each other on their peer_port (UDP), and that every voter ran at least once "
        "since `trex-voter format`.",
    )  # fmt: skip


def _elections(evidence: Evidence) -> Iterator[Finding]:
    changes = plural(topics.leader_changes(evidence.facts), "change")
    words = f"{changes} of leader seen in the last {age(topics.ELECTIONS_MS)}"
    yield Finding("elections", "ok", "cluster", words)


def _lag(evidence: Evidence) -> Iterator[Finding]:
    known = evidence.facts.reports
    if not known:
        yield Finding("lag of voters", "note", "cluster", "not known: no voter answers")
        return
    newest = max(each.fixed for each in known.values())
    for voter, each in known.items():
        if each.fixed - each.applied > BEHIND_SLOTS:
            yield Finding(
                "lag of voters", "warn", f"voter {voter}",
                f"it has applied {count(each.applied)} of {count(each.fixed)} committed slots",
                "Its processor is overloaded.",
            )  # fmt: skip
    worst = newest - min(each.fixed for each in known.values())
    yield Finding(
        "lag of voters", "ok", "cluster",
        f"committed up to slot {count(newest)}; the last voter lacks {plural(worst, 'slot')}",
    )  # fmt: skip


def _replicas(evidence: Evidence) -> Iterator[Finding]:
    """Report whether the states of the voters and listeners have been compared for divergence.

    A missing comparison is only a note, so that an upgrade changes no exit code.
    """
    gaps = uncompared.gaps(evidence.statuses)
    for gap in gaps:
        yield Finding("replicas", "note", "cluster", gap.words, gap.advice, "not_compared")
    reports = [each.report for each in evidence.view.listeners.values() if not each.silent]
    names = sorted({report.name for report in reports if report.is_uncompared})
    for name in names:
        yield Finding(
            "replicas", "note", f"listener {name}", alarms.UNCOMPARED_WORDS,
            alarms.UNCOMPARED_ADVICE, "not_compared",
        )  # fmt: skip
    if gaps or names:
        return
    known = [each.digest.agreed for each in evidence.view.voters if each.digest is not None]
    slots = [slot for each in known if each for slot, _ in each.states]
    slots += [each.compared.states for each in evidence.statuses.values() if each.compared]
    words = "; their states have not been compared"
    if any(slots):
        words = f"; the states of a majority were last equal at slot {count(max(slots))}"
    yield Finding("replicas", "ok", "cluster", f"no voter reports a difference{words}")


def _service(evidence: Evidence) -> Iterator[Finding]:
    """The voters' warnings about the service (the user's class that they replicate).

    The warnings become notes, so that they change no exit code.
    """
    for text, voters in status_report.service_warnings(evidence.statuses).items():
        yield Finding("service", "note", "cluster", f"warning from {voters}: {text}")


def _leases(evidence: Evidence) -> Iterator[Finding]:
    for voter, status in evidence.statuses.items():
        if status.late_leases:
            words = f"{alarms.LATE_LEASE_WORDS} ({count(status.late_leases)} in the last 5 minutes)"
            advice = alarms.LATE_LEASE_ADVICE
            yield Finding("leases", "warn", f"voter {voter}", words, advice, "leases_late")


def _load(evidence: Evidence) -> Iterator[Finding]:
    for voter, status in evidence.statuses.items():
        if found := status.overload:
            words, advice = alarms.overload_words(found), alarms.overload_advice(found)
            yield Finding("load", "warn", f"voter {voter}", words, advice, "voter_overloaded")


def _disk_space(evidence: Evidence) -> Iterator[Finding]:
    facts = evidence.facts
    reported = {
        f"voter {voter}": each.free_bytes
        for voter, each in facts.reports.items()
        if rules.knows_free_space(each)
    }
    free = list(reported.values())
    for place in evidence.places:
        if place.free_bytes is not None and place.subject not in reported:
            free.append(place.free_bytes)
            yield from topics.disk_space(
                place.subject, place.free_bytes, facts.free_bytes_min, place.directory
            )
    if free:
        yield Finding("disk room", "ok", "cluster", f"at least {size(min(free))} free on each disk")
    else:
        yield Finding("disk room", "note", "cluster", "not known: no voter has reported it")


def _disk_speed(evidence: Evidence) -> Iterator[Finding]:
    slowest = max((each.fsync_p99_us for each in evidence.facts.reports.values()), default=0)
    for place in evidence.places:
        if place.trouble:
            yield Finding(
                "disk speed", "note" if place.free_bytes is not None else "warn", place.subject,
                f"{place.directory}: {place.trouble}",
                "" if place.free_bytes is not None
                else "Check this disk and how it is mounted. No voter or listener can run on it.",
            )  # fmt: skip
            continue
        slowest = max(slowest, place.sync_p99_us)
        if place.sync_p50_us > PROBED_US_MAX:
            yield Finding(
                "disk speed", "warn", place.subject,
                f"a sync in {place.directory} takes {micros(place.sync_p50_us)}, the slowest of a "
                f"few {micros(place.sync_p99_us)}",
                "This was measured just now. Check whether another program writes to that disk.",
            )  # fmt: skip
    if slowest:
        yield Finding(
            "disk speed", "ok", "cluster", f"the slowest syncs take {micros(slowest)} (p99)"
        )
    else:
        yield Finding("disk speed", "note", "cluster", "not known: no voter has reported it")


def _journal(evidence: Evidence) -> Iterator[Finding]:
    settings = evidence.cluster.journal
    most = JOURNAL_TIMES * (settings.retain_bytes + 2 * settings.segment_bytes)
    step = settings.snapshot_slots
    largest = oldest = 0
    known = evidence.facts.reports
    for voter, each in known.items():
        largest = max(largest, each.journal_bytes)
        age_slots = max(0, each.applied - each.snapshot_slot)
        oldest = max(oldest, age_slots)
        if age_slots > SNAPSHOT_STEPS * step:
            yield Finding(
                "snapshots", "warn", f"voter {voter}",
                f"its newest snapshot is {plural(age_slots, 'slot')} old; it should write one "
                f"every {count(step)}",
                f"`trex snapshot --voter {voter}` writes one now. If that fails, its log says why.",
            )  # fmt: skip
        if each.journal_bytes > most:
            yield Finding(
                "snapshots", "warn", f"voter {voter}",
                f"its journal has {size(each.journal_bytes)}; it should keep "
                f"{size(settings.retain_bytes)}",
                "Old segments are deleted once a snapshot covers them. Check that it writes "
                "snapshots.",
            )  # fmt: skip
    if known:
        yield Finding(
            "snapshots", "ok", "cluster",
            f"the newest is at most {plural(oldest, 'slot')} old; the largest journal has "
            f"{size(largest)}",
        )  # fmt: skip
    else:
        yield Finding("snapshots", "note", "cluster", "not known: no voter answers")


def _rings(evidence: Evidence) -> Iterator[Finding]:
    for report in evidence.rings:
        yield from ring_words.findings(report, evidence.view.now_ms)
    if evidence.rings_unread:
        level: Level = "warn" if evidence.have_rings_failed else "note"
        yield Finding(ring_words.CHECK, level, "cluster", f"not checked: {evidence.rings_unread}")
    nodes = sum(len(report.view.nodes) for report in evidence.rings)
    words = f"{plural(nodes, 'node')}, all current" if nodes else "no nodes of a store"
    yield Finding(ring_words.CHECK, "ok", "cluster", f"{words}; no plan waits")


def _members(evidence: Evidence) -> Iterator[Finding]:
    leader = evidence.statuses.get(evidence.health.leader)
    return member_checks.findings(evidence.members, leader, evidence.view.now_ms)


def _groups(evidence: Evidence) -> Iterator[Finding]:
    for group in evidence.groups:
        yield from group_words.findings(group, evidence.view.now_ms)
    if evidence.groups_unread:
        yield Finding(
            group_words.CHECK, "note", "cluster", f"not checked: {evidence.groups_unread}"
        )
    if evidence.groups:
        partitions = plural(sum(group.total for group in evidence.groups), "partition")
        words = f"{partitions} in {plural(len(evidence.groups), 'group')}, each with an owner"
        yield Finding(group_words.CHECK, "ok", "cluster", words)


# --- listeners, versions, clocks, this process --------------------------------------------------


def _unseen_faults(evidence: Evidence) -> Iterator[Finding]:
    """The listeners' faults that only the voters know. The doctor hears too briefly to get the
    reports of hundreds."""
    statuses = [each.status for each in evidence.replies if isinstance(each.status, Status)]
    seen = {(each.subject, each.code) for each in findings(evidence.view)}
    for each in listener_faults.in_statuses(statuses):
        if (each.subject, each.code) not in seen:
            yield each


def _listeners(evidence: Evidence) -> Iterator[Finding]:
    yield from _unseen_faults(evidence)
    digests = [each.digest.listeners for each in evidence.view.voters if each.digest is not None]
    if not digests:
        why = _NOT_ALLOWED if evidence.no_stream else "not known: no voter sends heartbeats"
        yield Finding("listeners", "note", "cluster", why)
        return
    seen = len(evidence.view.listeners)
    states = [each.report.etcd for each in evidence.view.listeners.values() if not each.silent]
    if only_read := states.count(EtcdState.ONLY_READS):
        yield Finding(
            "etcd", "note", "cluster",
            f"{plural(only_read, 'endpoint')} without credentials: clients can only read there",
            "To let them write, run `trex cert issue --role writer etcd`, and copy the folder.",
        )  # fmt: skip
    if serving := states.count(EtcdState.SERVES):
        yield Finding("etcd", "ok", "cluster", f"served by {plural(serving, 'listener')}")
    heard = (each for each in evidence.view.listeners.values() if not each.silent)
    if plain := sorted(each.report.name for each in heard if each.report.is_plain):
        yield Finding(
            "listeners", "warn", "cluster",
            f"{plural(len(plain), 'listener')} without TLS on an address that other machines "
            f"reach: {', '.join(plain[: topics.NAMES_SHOWN])}",
            "Keys, values and passwords travel in plain text. Unless the network is private, "
            "remove --etcd-insecure and --http-insecure.",
        )  # fmt: skip
    most = max(digests, key=lambda each: each.known)
    if most.known <= seen:
        yield Finding("listeners", "ok", "cluster", f"{plural(seen, 'listener')} known")
        return
    # The heartbeats could not list all listeners in that time, so use a voter's totals.
    words = f"{plural(most.known, 'listener')} known, {most.behind} behind, {most.silent} silent"
    level: Level = "ok"
    if most.behind:
        level = "warn"
    elif most.silent:
        level = "note"
    yield Finding("listeners", level, "cluster", words, "`trex listeners` lists them.")


def _versions(evidence: Evidence) -> Iterator[Finding]:
    version = evidence.here.version
    alike = all(each == version for _, each in evidence.facts.versions)
    found = {each.voter: each.status for each in evidence.replies}
    upgrade = feature_levels.ready(found) if alike else ""
    level: Level = "note" if upgrade else "ok"
    yield Finding("versions", level, "cluster", f"{version} everywhere", upgrade)


def _certificates(evidence: Evidence) -> Iterator[Finding]:
    now_s = evidence.view.now_ms // 1_000
    if is_reported_due(evidence.certificate_until_s, evidence.is_certificate_due, now_s):
        left_s = evidence.certificate_until_s - now_s
        yield topics.certificate("here", left_s, evidence.how_to_renew)
    yield from evidence.rule_findings
    if evidence.long_revocation_list:
        yield evidence.long_revocation_list
    for voter, serials in evidence.missed_revocations.items():
        yield Finding(
            "certificates", "bad", f"voter {voter}",
            f"it still accepts {plural(len(serials), 'certificate')} that other voters refuse",
            f"`trex cert revoke {min(serials)}` sends the revocation again, or says why it fails.",
        )  # fmt: skip
    ends_s = [each.certificate_until_s for each in evidence.facts.reports.values()]
    soonest_s = min(filter(None, (*ends_s, evidence.certificate_until_s)), default=None)
    if soonest_s is None:
        yield Finding("certificates", "ok", "cluster", "no voter said when its certificate ends")
    else:
        left_s = soonest_s - now_s
        span = plural(left_s // 86400, "day") if left_s >= 86400 else age(max(0, left_s) * 1_000)
        words = f"valid for {span} at the voters and here. {_other_certificates(evidence)}"
        yield Finding("certificates", "ok", "cluster", words)


def _other_certificates(evidence: Evidence) -> str:
    """What is known of clients' and listeners' certificates, if none is reported as expiring."""
    statuses = evidence.statuses.values()
    if not statuses or any(each.ending_certificates is None for each in statuses):
        return (
            "Those of clients are not checked: that needs voters of this version, and a "
            "certificate that may read everything"
        )
    words = "No client or listener that the voters have seen has one that is due for renewal"
    listeners = evidence.view.listeners.values()
    if older := sum(not each.report.certificate_until_s for each in listeners):
        words += f". Not checked: {plural(older, 'listener')} of an older version"
    return words


def _clock(evidence: Evidence) -> Iterator[Finding]:
    if evidence.here.synchronised is False:
        yield Finding(
            "clock", "note", "here",
            "the clock of this machine is not synchronised, says the kernel",
            "Run chrony, ntpd or systemd-timesyncd. A virtual machine may get its time from its "
            "host.",
        )  # fmt: skip
    offsets = evidence.offsets_ms
    if not offsets:
        yield Finding("clock", "note", "cluster", "not compared: no voter has reported its time")
        return
    worst = max(abs(each) for each in offsets.values())
    yield Finding(
        "clock", "ok", "cluster",
        f"{plural(len(offsets), 'clock')} of voters within {age(worst)} of the one here",
    )  # fmt: skip


def _process(evidence: Evidence) -> Iterator[Finding]:
    here = evidence.here
    if 0 < here.files_max < FILES_MIN:
        yield Finding(
            "this machine", "note", "here",
            f"a process here may open {count(here.files_max)} files",
            f"A voter needs one for each client and segment. Allow more: `ulimit -n {FILES_MIN}`.",
        )  # fmt: skip
    running = "; python -O: assertions are off, checks of data are not" if here.optimized else ""
    files = f"{count(here.files_max)} files may be open" if here.files_max else "not looked at"
    yield Finding("this machine", "ok", "here", files + running)


_JUDGES: Final[tuple[_Judge, ...]] = (
    _voters,
    _archives,
    _stream,
    _repair,
    _buffers,
    _quorum,
    _leader,
    _elections,
    _lag,
    _replicas,
    _service,
    _leases,
    _load,
    _disk_space,
    _disk_speed,
    _journal,
    _listeners,
    _rings,
    _members,
    _groups,
    _versions,
    _certificates,
    _clock,
    _process,
)
"""The doctor's own checks, in the order of the output.

Each check adds what was probed. Most checks also add an "ok" line, which is shown only if neither
the check nor a shared rule has found anything.
"""


# --- how it is shown ----------------------------------------------------------------------------

_STYLES: Final[Mapping[Level, str]] = {
    "ok": "blue",
    "note": "",
    "warn": "bold yellow",
    "bad": "bold red",
}


def lines(diagnosis: Diagnosis, columns_max: int) -> Iterator[Text]:
    """Render the diagnosis in at most ``columns_max`` columns, with the advice below each
    finding."""
    from rich.text import Text

    names = max(len(each.check) for each in diagnosis.findings)
    indent = " " * (names + 4)
    width = max(40, columns_max - len(indent))
    for each in diagnosis.findings:
        about = "" if each.subject in ("cluster", "here") else f"{each.subject}: "
        first, *more = textwrap.wrap(fmt.visible(f"{about}{each.words}"), width) or [""]
        line = Text()
        line.append(f"{SIGNS[each.level]} ", _STYLES[each.level])
        line.append(f"{each.check:<{names}}  ", "bold")
        line.append(first)
        yield line
        for rest in more:
            yield Text(f"{indent}{rest}")
        for rest in textwrap.wrap(fmt.visible(each.advice), width - 2):
            yield Text(f"{indent}  {rest}", "dim")
