"""Who votes, as far as a listener has read the log: where to ask them, and what they sign with.

The files of the listener name voters too, and may be older or newer than what it reads.  Once the
log has named a voter, only the log says whether it votes and with which key.  One that the log has
not named yet counts as the files have it: who begins with the files of today reads first of times
when others voted.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping

import msgspec

from trex_paxos.core.addresses import why_no_host
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.wire.crypto import KEY_BYTES
from trex_paxos.core.wire.messages import Eras, Genesis, Seat


class Voters(msgspec.Struct, frozen=True, dict=True):
    """``seats`` are those of the era in force and of the coming one, the newest last; ``named`` are
    the ids of all that the log has named so far."""

    cluster: ClusterConfig
    seats: tuple[Seat, ...] = ()
    named: frozenset[int] = frozenset()

    def after(self, eras: Eras, genesis: Genesis) -> Voters:
        """The voters once the log was read as far as ``eras`` tell, from ``genesis`` on."""
        seats = eras.now.seats + (eras.coming.seats if eras.coming is not None else ())
        named = self.named.union(genesis.voters, (seat.id for seat in seats))
        return Voters(self.cluster, seats, named)

    @functools.cached_property
    def ids(self) -> tuple[int, ...]:
        """Whom to hear and to ask, ascending."""
        ours = (voter for voter in self.cluster.voter_ids if voter not in self.named)
        return tuple(sorted({*ours, *(seat.id for seat in self.seats)}))

    def archives(self, voter: int) -> tuple[tuple[str, int], ...]:
        """The hosts and ports where the archive of ``voter`` may be, the likeliest first. The
        cluster file comes last: it helps when voters moved while none could write that down."""
        told = [
            (seat.host, seat.archive_port)
            for seat in reversed(self.seats)
            if seat.id == voter and not why_no_host(seat.host) and 0 < seat.archive_port < 1 << 16
        ]
        ours = [(each.host, each.archive_port) for each in self.cluster.voters if each.id == voter]
        return tuple(dict.fromkeys(told + ours))

    def keys(self, public: Mapping[int, bytes]) -> set[tuple[int, bytes]]:
        """(voter, key) with which each may sign; ``public`` are those of keys.toml. There are two
        of a voter whose disk is being replaced."""
        told = {(seat.id, seat.key or public.get(seat.id, b"")) for seat in self.seats}
        ours = {(voter, key) for voter, key in public.items() if voter not in self.named}
        return {(voter, key) for voter, key in told | ours if len(key) == KEY_BYTES}


def in_files(cluster: ClusterConfig, public: Mapping[int, bytes]) -> tuple[Seat, ...]:
    """The voters as the files name them."""
    return tuple(
        Seat(
            each.id,
            0,
            public.get(each.id, b""),
            each.host,
            each.peer_port,
            each.client_port,
            each.archive_port,
        )
        for each in cluster.voters
    )
