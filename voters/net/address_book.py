"""Who votes, as the shell of a voter sees it: which disks are heard, and where each is reached.

Who votes stands in the log (``trex_core.eras``); until the first slot is fixed it is every voter of
one's own cluster file.  An address is a hint only: the certificate at the other end says who is
there.  So several may be known of one voter, and are tried in this order (E10): what it said of
itself over TLS, what the log says, what it said to another voter, what one's own cluster file says.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.addresses import PORT_MAX, why_no_host
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.wire.crypto import KEY_BYTES
from trex_paxos.core.wire.messages import Era, Eras, Seat

Place = tuple[str, int, int, int]
"""Where a voter is reached: host, and the ports of peers, clients and catch-up."""


def place_of(seat: Seat) -> Place:
    """Where ``seat`` says that it is reached."""
    return seat.host, seat.peer_port, seat.client_port, seat.archive_port


def seat_of(entry: VoterEntry, incarnation: int = 0, key: bytes = b"") -> Seat:
    """The seat of a voter as the cluster file has it."""
    ports = (entry.peer_port, entry.client_port, entry.archive_port)
    return Seat(entry.id, incarnation, key, entry.host, *ports)


def why_no_seat(seat: Seat) -> str:
    """What is wrong with a seat that somebody named, to follow its name; "" if it can be used."""
    if why := why_no_host(seat.host):
        return f'has the address "{seat.host}", which {why}'
    if not all(0 < port <= PORT_MAX for port in place_of(seat)[1:]):
        return "names a port that there is not"
    if len(seat.key) != KEY_BYTES or not seat.incarnation:
        return "does not say which disk it has, or which key"
    return ""


class AddressBook:
    """The voters of now and soon, and their addresses. ``me`` is how this voter sees itself."""

    def __init__(self, cluster: ClusterConfig, me: Seat, eras: Eras | None) -> None:
        self.me: Final = me
        self._file: Final = {entry.id: seat_of(entry) for entry in cluster.voters}
        self._eras: tuple[Era, ...] = ()
        self._said: dict[tuple[int, int], tuple[Seat, Seat]] = {}
        """Of each voter and incarnation: what it said of itself first, and what it said last."""
        self._passed_on: dict[tuple[int, int], Seat] = {}
        """The same, as another voter heard it last."""
        self.levels: Final[dict[int, int]] = {}
        """The highest feature level that each voter knows, as it says itself; 0: it is older."""
        self.use(eras)

    def use(self, eras: Eras | None) -> None:
        """What the log says has changed."""
        self._eras = () if eras is None else tuple(filter(None, (eras.now, eras.coming)))
        self._disks = frozenset[tuple[int, int]]().union(*(era.disks for era in self._eras))
        self._said = {disk: said for disk, said in self._said.items() if self.has(*disk)}
        self._passed_on = {disk: seat for disk, seat in self._passed_on.items() if self.has(*disk)}

    def has(self, voter: int, incarnation: int) -> bool:
        """Whether this disk of another voter has a seat, now or soon."""
        if voter == self.me.id:
            return False
        if not self._eras:
            return voter in self._file
        return (voter, incarnation) in self._disks

    @property
    def mine(self) -> bool:
        """Whether this voter has one itself; or may have, before the first slot is fixed."""
        return not self._eras or (self.me.id, self.me.incarnation) in self._disks

    @property
    def peers(self) -> frozenset[int]:
        """With whom this voter speaks: all others that have a seat, if it has one itself."""
        if not self.mine:
            return frozenset()
        ids = {seat.id for era in self._eras for seat in era.seats} if self._eras else self._file
        return frozenset(ids) - {self.me.id}

    def hear(self, seat: Seat) -> bool:
        """A voter says over TLS how it sees itself. Whether it is reached elsewhere than before."""
        disk = (seat.id, seat.incarnation)
        if not self.has(*disk) or why_no_seat(seat):
            return False
        first, last = self._said.get(disk, (seat, None))
        self._said[disk] = (first, seat)
        return last is None or place_of(last) != place_of(seat)

    @property
    def others(self) -> tuple[Seat, ...]:
        """What other voters said of themselves last, to be passed on."""
        return tuple([last for _, last in self._said.values()])

    def pass_on(self, seats: Iterable[Seat]) -> None:
        """Another voter passes on what these said of themselves."""
        for seat in seats:
            if self.has(seat.id, seat.incarnation) and not why_no_seat(seat):
                self._passed_on[seat.id, seat.incarnation] = seat

    def where(self, voter: int) -> tuple[Seat, ...]:
        """Where ``voter`` may be reached, the best first; empty if nobody said."""
        held = [seat for era in self._eras for seat in era.seats if seat.id == voter]
        disks = [(seat.id, seat.incarnation) for seat in held]
        disks = disks or [disk for disk in (*self._said, *self._passed_on) if disk[0] == voter]
        said = [self._said[disk][1] for disk in disks if disk in self._said]
        passed_on = [self._passed_on[disk] for disk in disks if disk in self._passed_on]
        file = [self._file[voter]] if voter in self._file else []
        found: dict[Place, Seat] = {}
        for seat in (*said, *held, *passed_on, *file):
            if seat.host:
                found.setdefault(place_of(seat), seat)
        return tuple(found.values())

    def today(self, seat: Seat, public: dict[int, bytes]) -> Seat:
        """``seat``, which is in the log, with its newest address and key. A new key counts only if
        the authority gave it out: if it is among ``public``, the keys of one's own credentials."""
        if seat.id == self.me.id:
            return self.me
        _, said = self._said.get((seat.id, seat.incarnation), (None, None))
        key = seat.key or public.get(seat.id, b"")
        if said is not None and said.key == public.get(seat.id):
            key = said.key
        at = said or next(iter(self.where(seat.id)), seat)
        return replace(at, id=seat.id, incarnation=seat.incarnation, key=key)

    def moved(self, seat: Seat) -> bool:
        """Whether the voter of ``seat`` says that it is reached elsewhere than the log says; or, if
        the log does not say, than it said itself at first."""
        if seat.id == self.me.id:
            return bool(seat.host) and place_of(seat) != place_of(self.me)
        first, last = self._said.get((seat.id, seat.incarnation), (seat, seat))
        return place_of(seat if seat.host else first) != place_of(last)
