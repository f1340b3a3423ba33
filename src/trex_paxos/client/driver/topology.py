"""A client's knowledge of the current voters and their addresses. No I/O and no clock.

The voters can change while a client runs, and each status lists them. The cluster file is only a
starting point: one running voter from the file is enough.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from trex_paxos.client.machines import (
    is_command_of_metadata,
    is_query_of_metadata,
    why_not_for,
)
from trex_paxos.core.addresses import why_no_host
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.dormancy import is_replaced
from trex_paxos.core.eras import is_dormant
from trex_paxos.core.machine import METADATA
from trex_paxos.core.wire.messages import (
    Await,
    ClientRequest,
    Eras,
    LeaseQuery,
    Query,
    Refusal,
    RefusalReason,
    Renew,
    Seat,
    Status,
)


class Mismatch(msgspec.Struct, frozen=True):
    """A voter does not run the machine ``wanted``. Requests that are meant for that machine are not
    sent, but end with ``refusal``. Other bytes may still go through the driver of a metadata
    client.
    """

    refusal: Refusal
    wanted: str

    def bars_command(self, command: bytes) -> bool:
        """True if ``command`` must not be sent, because it is meant for the state machine that the
        voter does not run."""
        return self.wanted != METADATA or is_command_of_metadata(command)

    def bars(self, request: ClientRequest) -> bool:
        """True if ``request``, which is not a command, must not be sent, because it is meant for
        the state machine that the voter does not run."""
        if isinstance(request, Query):
            return self.wanted != METADATA or is_query_of_metadata(request.query)
        return isinstance(request, Await | Renew | LeaseQuery)


class Topology:
    """The voters of a cluster and their addresses. Pass each received status to :meth:`update`.
    ``wanted`` is the state machine that the client needs; "" if any will do."""

    def __init__(self, file: ClusterConfig, wanted: str = "") -> None:
        self.file = file
        self._wanted = wanted
        self.cluster = file
        """The cluster file, with the current voters as far as they are known."""
        self.eras: Eras | None = None
        """The newest eras that a voter has reported; None before the first report."""
        self.level = 0
        """The highest feature level of the cluster that a voter has reported."""
        self.told: Callable[[], Iterable[Seat]] = tuple
        """Gives seats that are known from elsewhere."""
        self._places = file.voters
        """The voters' addresses, in this order: from the log for the current and the coming era,
        from the voters' own reports, from the cluster file.
        """
        self._reported: dict[tuple[int, int], Seat] = {}
        """The seats that voters report for themselves, by id and incarnation."""
        self._avoided_until: dict[VoterEntry, float] = {}

    @property
    def places(self) -> tuple[VoterEntry, ...]:
        """All addresses at which a voter may be, the most likely first."""
        told = (
            VoterEntry(seat.id, seat.host, seat.peer_port, seat.client_port, seat.archive_port, "")
            for seat in self.told()
            if not why_no_host(seat.host)
        )
        places: dict[tuple[int, str, int], VoterEntry] = {}
        for entry in (*self._places, *told):
            places.setdefault((entry.id, entry.host, entry.client_port), entry)
        return tuple(places.values())

    def update(self, status: Status) -> None:
        """Take the current voters and their addresses from ``status``, unless they are outdated."""
        self.level = max(self.level, status.level)
        # A voter of 0.14.0 does not hide a dormant recovery that it has copied.
        eras, known = None if is_dormant(status.eras) else status.eras, self.eras
        if known is not None and (eras is None or _version(eras) <= _version(known)):
            eras = known
        if eras is None:
            return
        seated = [era for era in (eras.now, eras.coming) if era]
        new = {(seat.id, seat.incarnation): seat for seat in (status.seat, *status.others) if seat}
        reported = {
            disk: seat
            for disk, seat in (self._reported | new).items()
            if any(era.has(*disk) for era in seated)
        }
        if eras is known and reported == self._reported:
            return
        try:
            now, *coming = [self.file.with_seats(era.seats) for era in seated]
            found = [self.file.with_seats([seat]) for seat in reported.values()]
        except ValueError:
            return  # no such voter is in the file, and they report no address
        self.eras, self.cluster, self._reported = eras, now, reported
        clusters = (now, *coming, *found, self.file)
        self._places = tuple(entry for cluster in clusters for entry in cluster.voters)

    def is_replaced(self, status: Status) -> bool:
        """True if the voter with ``status`` has missed a recovery that this client has seen."""
        return is_replaced(status, self.eras)

    def mismatch(self, status: Status) -> Mismatch | None:
        """None if the voter with ``status`` runs the state machine that this client needs.
        Otherwise the result has the refusal for requests that are meant for that machine."""
        why = why_not_for(status.machine, self._wanted)
        return Mismatch(Refusal(0, RefusalReason.MALFORMED, 0, why), self._wanted) if why else None

    def places_of(self, voter: int) -> list[VoterEntry]:
        """The addresses of ``voter``, the most likely first."""
        return [place for place in self.places if place.id == voter]

    def after(self, place: VoterEntry) -> VoterEntry:
        """The address to try after ``place``, going round all of them."""
        at = self.places.index(place) if place in self.places else -1
        return self.places[(at + 1) % len(self.places)]

    def avoid(self, place: VoterEntry, until: float) -> None:
        """Make :meth:`usable_place` skip ``place`` until the time ``until``."""
        self._avoided_until[place] = until

    def usable_place(self, voter: int, now: float) -> VoterEntry | None:
        """The best address of ``voter`` that is not being avoided; None if there is none."""
        places = self.places_of(voter)
        return next((each for each in places if self._avoided_until.get(each, now) <= now), None)


def _version(eras: Eras) -> tuple[int, int, int]:
    """A sort key that is larger for a newer set of voters."""
    return (eras.now.number, eras.now.slot, eras.coming.slot if eras.coming else 0)
