"""Runs a voter's periodic work: checks, cleanup, and updates for its archive process."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from trex_paxos.core.monitoring.vitals import encode_vitals
from trex_paxos.core.paxos.state import Event, State
from trex_paxos.core.stream.roster import Roster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.system.portable import clock_ms
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.clients import ClientServer
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.server.admin.administration import Administration
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.server.checks import CredentialCheck, DiskCheck, SeatCheck
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.listener_pages import ListenerPages
from trex_paxos.voters.server.loop.applying import Applying
from trex_paxos.voters.server.missed_rights import MissedRights
from trex_paxos.voters.server.publisher import StreamScheduler
from trex_paxos.voters.server.recoveries import Recoveries
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.status import StatusReporter, wall_ms


@dataclass(frozen=True, kw_only=True)
class PeriodicWork:
    """Calls the voter's parts near the end of a turn, when the scheduler says that this is due."""

    admin: Administration
    applying: Applying
    archive: ArchiveChild
    clients: ClientServer
    credentials: Credentials
    listener_pages: ListenerPages
    missed: MissedRights
    recoveries: Recoveries
    replica: Replica
    report: StatusReporter
    roster: Roster
    seats: AddressBook
    stream: StreamScheduler
    transport: Transport
    seat_check: SeatCheck
    credential_check: CredentialCheck
    disk_check: DiskCheck
    enforce_rights: Callable[[], object]
    fold_now: Callable[[Event], State]
    """Runs an event through the algorithm at once, and returns the new state."""
    fold_later: Callable[[Event], None]

    def each_second(self, state: State, leadership: Leadership | None, now_s: float) -> None:
        """Do all that is due once a second."""
        self.report.certificates.sum_up(self.roster, int(now_s * 1000), wall_ms())
        state = self._compare_states(state, now_s)
        self.seat_check.run(state)
        self.recoveries.each_second(now_s)
        state = self._check_credentials(state, now_s)
        self.update_archive()
        self.transport.sweep()
        self.clients.sweep()
        self.replica.open_lists.each_second()
        self.report.overload = self.clients.overload.latest
        self.archive.pair.confirm(self.report.age.confirmed)
        self.report.is_archive_down = self.archive.is_down
        self.report.note_corrupt(self.archive.corrupt_segment)
        self.report.overflow = self.archive.pair.overflow(now_s)
        self.listener_pages.each_second(self.report.age.confirmed)
        self.stream.note_down_ports(now_s)
        self.stream.note_faults(
            now_s, self.replica.level, hears_all=self.listener_pages.hears_all()
        )
        self.report.measure()
        if disk_changed := self.disk_check.run(state, self.report.free_bytes):
            self.fold_later(disk_changed)
        if leadership is not None:
            self._each_second_as_leader(state, leadership, now_s)

    def _compare_states(self, state: State, now_s: float) -> State:
        """Exchange hashes with the other voters. A leader whose state differs from the majority's
        hands over, so that clients get no answers from that state."""
        divergence = self.applying.divergence
        divergence.tell(state)
        self.applying.hasher.each_second()
        self.stream.note_differing(now_s)
        if yielding := self.admin.handovers.yield_to(state, now_s, divergence.outvoted_by()):
            state = self.fold_now(yielding)
        return state

    def _check_credentials(self, state: State, now_s: float) -> State:
        """Load renewed and revoked certificates. A leader to which no new client can connect
        resigns, because all writes must go through the leader.
        """
        self.credential_check.reload()
        why = self.credential_check.why_unreachable()
        self.report.is_unreachable = bool(why)
        if why and (resignation := self.admin.handovers.resign(state, now_s, why)):
            state = self.fold_now(resignation)
        self.transport.use(self.credentials.keys)
        self.enforce_rights()
        self.missed.note(self.replica.applied, self.report.age.confirmed, clock_ms())
        return state

    def _each_second_as_leader(self, state: State, leadership: Leadership, now_s: float) -> None:
        leadership.each_second()
        if leadership.leases is not None:
            self.report.leases_delayed(now_s, *leadership.leases.take_delays())
        if moved := self.admin.reconfiguration.move(state, now_s, self.replica.level):
            self.fold_later(moved)

    def update_archive(self) -> None:
        """Give the archive process the other archives' addresses, and the machine's name. Tell it
        whom it may serve."""
        invited = self.admin.reconfiguration.invited
        self.archive.serve_only(invited if self.recoveries.is_dormant() else None)  # IP10
        self.archive.name_machine(self.seats.machine.name_of_data)
        where = self.seats.where
        self.archive.use_archives(
            {
                peer: tuple((seat.host, seat.archive_port) for seat in where(peer))
                for peer in self.seats.peers
            }
        )

    def report_vitals(self, state: State, now_s: float, *, revoked: bool) -> None:
        """Send the voter's current figures to the archive process, if that process serves metrics
        and health. ``revoked`` says that the voter's own certificate is revoked.
        """
        if self.archive.monitors:
            vitals = self.report.vitals(
                state,
                now_s,
                clients=len(self.clients.connections),
                listeners=self.roster.expected(int(now_s * 1000)),
                read_replicas=self.roster.read_replicas,
                revoked=revoked,
            )
            self.archive.report(encode_vitals(vitals))
