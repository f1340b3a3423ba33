"""Defines :class:`Evidence`, which holds everything that a tool has found out about a cluster.

It is the only input of the health rules. Each tool fills in the fields that it collects, and the
other fields keep their defaults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from trex_paxos.core.access.outside import OutsideRules
from trex_paxos.core.cluster import StreamConfig
from trex_paxos.core.dormancy import dormancy_of
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.wire.messages import ListenerReport, Status, VoterDigest
from trex_paxos.health.evidence.heard import Heard
from trex_paxos.health.evidence.heartbeats import heard_now, known_from
from trex_paxos.health.evidence.known_causes import KnownCauses
from trex_paxos.health.evidence.majority import (
    RENEW,
    Health,
    Known,
    from_status,
    judge,
)
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.evidence.ring_counts import Kind, RingCount
from trex_paxos.health.evidence.ring_report import RingReport
from trex_paxos.health.evidence.ring_verdict import RingVerdicts

if TYPE_CHECKING:
    from trex_paxos.partitions.core.view import GroupInfo

FRESH_MS: Final = 2_000
"""A voter that has not been heard from for longer than this has stopped.

Each voter sends a heartbeat every second.
"""
Report: TypeAlias = Status | VoterDigest
"""What a voter reports about itself, over TCP or in a heartbeat."""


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


class Neighbours(msgspec.Struct, frozen=True):
    """The kernel's table of the machines in this subnet, for the ``protocol`` "IPv4" or "IPv6"."""

    protocol: str
    entries: int
    limit: int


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
    neighbours: tuple[Neighbours, ...] = ()


class Reception(msgspec.Struct, frozen=True):
    """How the ``stream`` has reached this machine in a test that lasted ``listened_ms``."""

    stream: StreamConfig
    listened_ms: int
    unicast: str = ""
    """The route by which the stream arrived, if not multicast: "unicast through voter 2"."""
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


class MembersRead(msgspec.Struct, frozen=True):
    """The ordinary members that the doctor may read."""

    members: tuple[Member, ...] = ()
    unheld: tuple[str, ...] = ()
    """The kept members that are up although no lease holds them."""
    unread: str = ""
    """Why the members could not be read."""
    counts: tuple[RingCount, ...] = ()


def holding_lease(member: Member) -> int | None:
    """The lease of the process that holds a kept member, or 0. None if ``member`` is not kept."""
    marks = marks_of(member)
    return marks.lease if marks is not None and marks.grace_ms else None


class TrustRead(msgspec.Struct, frozen=True):
    """The ``rules`` for other authorities, or why they are ``unread``."""

    rules: OutsideRules | None = None
    left_behind: Mapping[str, Sequence[str]] = {}
    """For each name that is shut out, the ids of its members."""
    unread: str = ""


class Evidence(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """All that a tool knows. What the tool does not gather keeps its default."""

    view: Heard
    """What came by the stream, and the time. It has no voters if the tool does not listen."""
    source: str = ""
    """Where the cluster file is from."""
    replies: tuple[Reply, ...] = ()
    unseated: Mapping[int, Status] = {}
    """The voters of the cluster file that answer, but have no vote, as after a recovery."""
    offsets_ms: Mapping[int, int] = {}
    """How far each voter's wall clock is ahead of this machine's."""
    places: tuple[Place, ...] = ()
    here: Here | None = None
    reception: Reception | None = None
    certificate_until_s: int = 0
    """When the doctor's own certificate expires; 0 if unknown."""
    is_certificate_due: bool | None = None
    how_to_renew: str = RENEW
    revoked: frozenset[int] = frozenset()
    """The voters whose certificates were revoked."""
    missed_revocations: Mapping[int, frozenset[str]] = {}
    """For each voter, the certificate serials that it accepts although others have revoked them."""
    revoked_serials: frozenset[str] | None = frozenset()
    """The list of revoked certificates; None if it is damaged."""
    machine: str = ""
    """The name of the state machine, as recorded in a voter's directory on this machine."""
    trust: TrustRead = TrustRead()
    stores: RingVerdicts = RingVerdicts()
    rings: tuple[RingReport, ...] = ()
    """The rings that have nodes of a data store, planned changes or failing members."""
    groups: tuple[GroupInfo, ...] = ()
    """The groups of workers that the certificate used here may read."""
    groups_unread: str = ""
    """Why the groups of workers could not be read."""
    members: MembersRead = MembersRead()
    counts: tuple[RingCount, ...] = ()
    """The rings in the dashboard's own state."""
    lost: Mapping[Kind, int] = {}
    """The members that the dashboard has lately seen leave because of a fault."""
    paused_ms: int = 0
    """For how long the tool was paused while it gathered this; 0 if too briefly to matter."""
    is_starved: bool = False
    """True if the tool ran so little that its time limits may have ended before it could read."""

    @cached_property
    def statuses(self) -> dict[int, Status]:
        """The status of each voter that answered over TCP."""
        return {each.voter: each.status for each in self.replies if each.status is not None}

    @cached_property
    def awake(self) -> dict[int, Status]:
        """The ``statuses`` of the voters that are not dormant. Only those serve the log."""
        return {voter: each for voter, each in self.statuses.items() if not dormancy_of(each)}

    @cached_property
    def heard(self) -> tuple[int, ...]:
        """The voters from which a heartbeat arrived."""
        return tuple(each.voter for each in self.view.voters if each.heard_ms is not None)

    @cached_property
    def heard_now(self) -> tuple[int, ...]:
        """The voters whose heartbeats were still arriving when the doctor stopped listening."""
        since_ms = self.view.now_ms - FRESH_MS
        return tuple(
            each.voter
            for each in self.view.voters
            if each.heard_ms is not None and each.heard_ms >= since_ms
        )

    @cached_property
    def health(self) -> Health:
        """The judgement of the cluster from all the evidence.

        Heartbeats are newer than the replies over TCP, so heartbeats take precedence.
        """
        newest = max((each.fixed for each in self.awake.values()), default=0)
        least = self.view.journal.free_bytes_min
        known = {each.voter: each for each in known_from(self.view)}
        for reply in self.replies:
            voter, status = reply.voter, reply.status
            answer = None if status is None else from_status(status, newest, least)
            if voter not in self.heard or (answer is not None and answer.has_no_vote):
                why = f"at {reply.address} cannot be reached: {reply.why}"
                left_s = 0 if reply.silence == "expired" else None
                known[voter] = answer or Known(
                    voter=voter, silent=why, silence=reply.silence, certificate_left_s=left_s
                )
        return judge([replace(each, revoked=each.voter in self.revoked) for each in known.values()])

    @cached_property
    def known_causes(self) -> KnownCauses:
        """The faults that explain symptoms which several rules report."""
        return KnownCauses(
            self.awake,
            self.replies,
            self.revoked,
            self.offsets_ms,
            self.view.now_ms,
            self.health,
        )

    @cached_property
    def reports(self) -> dict[int, Report]:
        """The current report of each voter. A heartbeat is newer than a reply over TCP."""
        view = self.view
        heard = {
            each.voter: each.digest for each in view.voters if each.digest and heard_now(view, each)
        }
        reports: dict[int, Report] = {**self.statuses, **heard}
        for voter, status in self.statuses.items():  # a heartbeat has only the start of the reason
            if status.snapshot_error and reports[voter].snapshot_error:
                whole = status.snapshot_error
                reports[voter] = replace(reports[voter], snapshot_error=whole)
            if troubles := status.member_troubles:  # a heartbeat has only some, without names
                reports[voter] = replace(reports[voter], member_troubles=troubles)
        return dict(sorted(reports.items()))

    @cached_property
    def listeners(self) -> list[ListenerReport]:
        """The last report of each listener that is heard from."""
        return [each.report for each in self.view.listeners.values() if not each.silent]

    @property
    def no_stream(self) -> str:
        """Why the certificate used here may not receive the stream, if that is known."""
        return self.reception.no_stream if self.reception else ""
