"""Decides where a voter looks for another generation of its cluster, and what it does about one.

Voters of different generations ignore each other's messages, so both sides could serve without
noticing. A *look* asks one archive for its newest slot, and changes nothing there. A *rival* is a
voter of a lower generation that still has a majority. The rule is IP4 in :mod:`trex_core.recovery`.

A voter knows two kinds of addresses. The *named* ones are in its log or its cluster file. The
*former* ones are those that the voters had before a recovery.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from trex_paxos.core.access.grants import RESERVED_PREFIX
from trex_paxos.core.addresses import PORT_MAX, why_no_host, with_port
from trex_paxos.core.eras import GENERATION_SLOTS, generation_of, is_dormant
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.paxos.state import Leader, State
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.core.stream.freshness import STALE_MS
from trex_paxos.core.wire.messages import NO_BALLOT, CatchupEntries, Eras, Seat

FORMER_KEY: Final = RESERVED_PREFIX + "former-voters"
"""The key whose value lists the former addresses in JSON, the newest first."""
FORMER_MAX: Final = 32
"""Maximum number of former addresses."""
NAMED_S: Final = 15.0
"""Seconds between two looks at a named address. Each look costs both sides a TLS handshake."""
FORMER_S: Final = 5.0
"""Seconds between two looks at a former address, or at a rival."""
FORMER_SLOTS: Final = 30 * 24 * LIFE_SLOTS
"""How far the clock may be ahead of a recovery whose former addresses are still asked: 30 days."""
RIVAL_S: Final = 3600.0
"""For how long the address of a rival is asked after its last answer, however old the recovery is.
Otherwise one election or restart there would hide the second cluster permanently."""


class Address(msgspec.Struct, frozen=True):
    """Where the voter ``id`` runs, or used to run."""

    id: int
    host: str
    client_port: int
    archive_port: int

    @property
    def archive(self) -> tuple[str, int]:
        """The host and port of its archive."""
        return self.host, self.archive_port

    def __str__(self) -> str:
        return f"voter {self.id} at {with_port(self.host, self.client_port)}"


def address_of(seat: Seat) -> Address:
    """The address in ``seat``."""
    return Address(seat.id, seat.host, seat.client_port, seat.archive_port)


def _usable(addresses: Iterable[Address]) -> list[Address]:
    """The first slots of a log have no addresses, and an admin can write anything to the key."""
    return [
        each
        for each in dict.fromkeys(addresses)
        if not why_no_host(each.host) and 0 < each.archive_port <= PORT_MAX
    ][:FORMER_MAX]


def former_voters(state: MetadataState) -> list[Address]:
    """The addresses in FORMER_KEY; none if the key is missing or invalid."""
    try:
        return _usable(msgspec.json.decode(state.config[FORMER_KEY].raw, type=list[Address]))
    except KeyError, msgspec.DecodeError:
        return []


def former_text(state: MetadataState, known: Iterable[Eras | None]) -> str:
    """The value of FORMER_KEY after a recovery of ``state``, whose sources have the eras ``known``.
    It keeps the addresses from earlier recoveries, because those voters can still return."""
    eras = [era for each in known if each for era in (each.now, each.coming) if era]
    eras.sort(key=lambda era: era.number, reverse=True)
    addresses = (address_of(seat) for era in eras for seat in era.seats)
    return msgspec.json.encode(_usable([*addresses, *former_voters(state)])).decode()


class Search:
    """One voter's looks. Call :meth:`due` once a second, and :meth:`found` after each look."""

    def __init__(self, me: Seat) -> None:
        self._me = address_of(me)
        self._looked_s: dict[Address, float] = {}
        """When each address was last asked."""
        self._running: dict[Address, int] = {}
        """For each look that has not finished, this voter's generation when it began."""
        self._rivals: set[Address] = set()
        self._rival_s: dict[Address, float] = {}
        """When a rival last answered at each address."""
        self._named: Collection[Address] = ()
        self._silent: Collection[int] = ()
        self._last_silent = 0
        self._led = NO_BALLOT

    @property
    def rivals(self) -> tuple[str, ...]:
        """The voters that were rivals at their last look, as in ``Status.rivals``."""
        return tuple(sorted(map(str, self._rivals)))

    def due(
        self,
        state: State,
        now_s: float,
        named: Iterable[Seat],
        former: Iterable[Address],
        silent: Collection[int],
        clock: int,
    ) -> list[Address]:
        """The addresses to look at now. ``silent`` are the voters that this one does not hear, and
        ``clock`` is the slot of the wall clock."""
        generation = generation_of(state.eras)
        is_recent = clock < generation * GENERATION_SLOTS + FORMER_SLOTS
        # A new cluster from a backup has the key too, but those voters belong to another cluster.
        periods = self._periods(named, former if generation else (), is_recent)
        self._rivals &= periods.keys()
        if isinstance(state.role, Leader) and state.role.ballot != self._led:
            self._led = state.role.ballot
            self._looked_s.clear()
        # A running catch-up asks all voters by itself, unless there is a leader (E9).
        self._silent = silent if state.chase is None else ()
        self._last_silent = min(
            self._silent, key=lambda voter: (voter <= self._last_silent, voter), default=0
        )
        due = []
        for each, period_s in periods.items():
            is_suspect = now_s < self._rival_s.get(each, -math.inf) + RIVAL_S
            is_next = each.id == self._last_silent and each in self._named
            # Half a second less, because the calls come once a second, and never exactly.
            wait_s = (FORMER_S if is_suspect else period_s) - 0.5
            is_due = each not in self._looked_s or now_s >= self._looked_s[each] + wait_s
            if (is_next or is_due) and each not in self._running:
                self._looked_s[each], self._running[each] = now_s, generation
                due.append(each)
        return due

    def _periods(
        self, named: Iterable[Seat], former: Iterable[Address], is_recent: bool
    ) -> dict[Address, float]:
        """All addresses, each with the seconds between two looks."""
        self._named = [each for each in map(address_of, named) if each.archive != self._me.archive]
        taken = {each.archive for each in (self._me, *self._named)}
        former_s = FORMER_S if is_recent else math.inf
        periods = dict.fromkeys(self._named, NAMED_S)
        return periods | {each: former_s for each in former if each.archive not in taken}

    def found(self, state: State, now_s: float, at: Address, end: CatchupEntries | None) -> bool:
        """Take the result of a look, which is None if the archive is down or shut. Returns True if
        this voter must catch up from ``at``."""
        # The answer may be older than a recovery that this voter has followed since it asked.
        first = self._running.pop(at) * GENERATION_SLOTS
        self._rivals.discard(at)
        if end is None:
            return False
        # Only a majority can confirm a voter's newest slot (A1).
        has_majority = end.age_ms is not None and 0 <= end.age_ms < STALE_MS
        if end.tip.slot < first and has_majority and not end.is_dormant:
            self._rivals.add(at)
            self._rival_s[at] = now_s
        if at not in self._named:  # anybody may practise on the old machines
            return False
        is_silent = at.id in self._silent
        if end.is_dormant:  # its invitation may be meant for another voter with this id
            works = state.leader != NO_BALLOT and not is_dormant(state.eras)
            return is_silent and not works and end.tip.slot > state.fixed
        # Each generation begins at a multiple. An ordinary catch-up across one does no harm.
        unit = 1 if is_silent else GENERATION_SLOTS
        return end.tip.slot // unit > state.fixed // unit
