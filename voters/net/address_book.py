"""Tracks which other voters this voter accepts as peers, and at which addresses to reach them.

A peer is accepted together with a particular disk, so that a reformatted voter is not mistaken for
the old one. The log defines the voters (``trex_core.eras``). Until the first slot is committed, the
local cluster file defines them.

An address is only a hint, because the certificate identifies the other end. So a voter may have
several known addresses, which are tried in this order: the address that it announced over TLS, the
address in the log, the address that it announced to another voter, and the address in the local
cluster file.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.addresses import PORT_MAX, why_no_host
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.wire.keys import KEY_BYTES
from trex_paxos.core.wire.messages import Era, Eras, Seat
from trex_paxos.voters.net.machine_check import MachineCheck

Place = tuple[str, int, int, int]
"""A voter's address: host, peer port, client port and catch-up port."""


def place_of(seat: Seat) -> Place:
    """The host and the three ports of the voter that ``seat`` describes."""
    return seat.host, seat.peer_port, seat.client_port, seat.archive_port


def seat_of(entry: VoterEntry, incarnation: int = 0, key: bytes = b"") -> Seat:
    """Build a seat (a voter's id, disk, key and address) from a voter's entry in the cluster file.
    ``incarnation`` identifies the disk, and ``key`` is the voter's public key; the defaults mean
    unknown.
    """
    ports = (entry.peer_port, entry.client_port, entry.archive_port)
    return Seat(entry.id, incarnation, key, entry.host, *ports)


def why_no_seat(seat: Seat) -> str:
    """Why ``seat`` (a voter's id, disk, key and address) is invalid, as a phrase to follow the
    voter's name; "" for a valid seat."""
    if why := why_no_host(seat.host):
        return f'has the address "{seat.host}", which {why}'
    if not all(0 < port <= PORT_MAX for port in place_of(seat)[1:]):
        return "has a port number that is out of range"
    if len(seat.key) != KEY_BYTES or not seat.incarnation:
        return "has no valid incarnation (disk id) or signing key"
    return ""


class AddressBook:
    """The current voters, those of a pending change, and their addresses. ``me`` has this voter's
    own id, disk, key and address. ``machine`` compares their state machines."""

    def __init__(
        self,
        cluster: ClusterConfig,
        me: Seat,
        eras: Eras | None,
        machine: MachineCheck | None = None,
    ) -> None:
        self.me: Final = me
        self.machine: Final = machine or MachineCheck(me.id)
        self._file: Final = {entry.id: seat_of(entry) for entry in cluster.voters}
        self._eras: tuple[Era, ...] = ()
        self._announced: dict[tuple[int, int], tuple[Seat, Seat]] = {}
        """By voter and incarnation: the first and the latest seat that this disk announced."""
        self._forwarded: dict[tuple[int, int], Seat] = {}
        """By voter and incarnation: the latest seat that another voter forwarded."""
        self.levels: Final[dict[int, int]] = {}
        """The highest feature level that each voter reports to support; 0 if that voter's version
        has no levels.
        """
        self.service_levels: Final[dict[int, int]] = {}
        """The highest level of the service that each voter reports to support; 0 without a
        service.
        """
        self.interface: frozenset[int] = frozenset()
        """What the class of this voter's service knows (``SealTold.interface``)."""
        self.lacking: Final[dict[int, frozenset[int]]] = {}
        """For each voter that has reported another interface, the parts of ``interface`` that it
        lacks.
        """
        self.use(eras)

    def use(self, eras: Eras | None) -> None:
        """Update the book after the log has changed the voters or their addresses. ``eras`` has the
        current voters and those of a pending change. With None, the voters of the cluster file
        count.
        """
        self._eras = () if eras is None else tuple(filter(None, (eras.now, eras.coming)))
        self._disks = frozenset[tuple[int, int]]().union(*(era.disks for era in self._eras))
        self._announced = {
            disk: announced for disk, announced in self._announced.items() if self.has(*disk)
        }
        self._forwarded = {disk: seat for disk, seat in self._forwarded.items() if self.has(*disk)}
        self.machine.use(eras.now.voters if eras else self._file, is_formed=eras is not None)

    def has(self, voter: int, incarnation: int) -> bool:
        """True if another voter, with the disk ``incarnation``, is among the current voters or
        those of a pending change."""
        if voter == self.me.id:
            return False
        if not self._eras:
            return voter in self._file
        return (voter, incarnation) in self._disks

    @property
    def mine(self) -> bool:
        """True if this voter is, with its present disk, among the current voters or those of a
        pending change. Always true before the first slot is committed."""
        return not self._eras or (self.me.id, self.me.incarnation) in self._disks

    @property
    def peers(self) -> frozenset[int]:
        """The voters to connect to: all others that vote now or after a pending change. Empty if
        this voter is not among those voters itself."""
        if not self.mine:
            return frozenset()
        ids = {seat.id for era in self._eras for seat in era.seats} if self._eras else self._file
        return frozenset(ids) - {self.me.id}

    def hear(self, seat: Seat) -> bool:
        """Record the seat (id, disk, key and address) that a voter announced over TLS. Returns True
        if the voter's address is new or has changed. An invalid seat, or the seat of a disk that is
        not among the voters, is ignored and gives False.
        """
        disk = (seat.id, seat.incarnation)
        if not self.has(*disk) or why_no_seat(seat):
            return False
        first, last = self._announced.get(disk, (seat, None))
        self._announced[disk] = (first, seat)
        return last is None or place_of(last) != place_of(seat)

    @property
    def others(self) -> tuple[Seat, ...]:
        """The latest seats (id, disk, key and address) that other voters announced, for
        forwarding."""
        return tuple([last for _, last in self._announced.values()])

    def pass_on(self, seats: Iterable[Seat]) -> None:
        """Record the voters' addresses that another voter forwarded. Invalid seats, and those of
        disks that are not among the voters, are ignored.
        """
        for seat in seats:
            if self.has(seat.id, seat.incarnation) and not why_no_seat(seat):
                self._forwarded[seat.id, seat.incarnation] = seat

    def where(self, voter: int) -> tuple[Seat, ...]:
        """The known addresses of ``voter``, best first; may be empty."""
        held = [seat for era in self._eras for seat in era.seats if seat.id == voter]
        disks = [(seat.id, seat.incarnation) for seat in held]
        disks = disks or [disk for disk in (*self._announced, *self._forwarded) if disk[0] == voter]
        announced = [self._announced[disk][1] for disk in disks if disk in self._announced]
        forwarded = [self._forwarded[disk] for disk in disks if disk in self._forwarded]
        file = [self._file[voter]] if voter in self._file else []
        found: dict[Place, Seat] = {}
        for seat in (*announced, *held, *forwarded, *file):
            if seat.host:
                found.setdefault(place_of(seat), seat)
        return tuple(found.values())

    @property
    def all(self) -> list[Seat]:
        """The known addresses of all voters in the log or the cluster file, including this one."""
        ids = {*self._file, *(voter for voter, _ in self._disks)}
        return [seat for voter in sorted(ids) for seat in self.where(voter)]

    def today(self, seat: Seat, public: dict[int, bytes]) -> Seat:
        """Return ``seat``, which is from the log, with the newest address and key. A new key is
        accepted only if issued by the authority: the key must be in ``public``, the keys in the
        local credentials.
        """
        if seat.id == self.me.id:
            return self.me
        _, announced = self._announced.get((seat.id, seat.incarnation), (None, None))
        key = seat.key or public.get(seat.id, b"")
        if announced is not None and announced.key == public.get(seat.id):
            key = announced.key
        at = announced or next(iter(self.where(seat.id)), seat)
        return replace(at, id=seat.id, incarnation=seat.incarnation, key=key)

    def moved(self, seat: Seat) -> bool:
        """True if the voter of ``seat`` announces an address that differs from the address in the
        log or, if the log has none, from that voter's first announced address.
        """
        if seat.id == self.me.id:
            return bool(seat.host) and place_of(seat) != place_of(self.me)
        first, last = self._announced.get((seat.id, seat.incarnation), (seat, seat))
        return place_of(seat if seat.host else first) != place_of(last)
