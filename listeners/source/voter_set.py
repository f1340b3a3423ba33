"""Tracks which voters a listener knows of, with their addresses and signing keys.

The voters can change over time, and a listener learns about them from two sources: the log, and its
own files (the cluster file and keys.toml). The two can disagree, because the files may be older or
newer than the listener's position in the log. The listener resolves this for each voter:

- Once the voter has appeared in the log, only the log decides whether it votes, and with which key.
- Until then, the files decide. A listener that starts with up-to-date files needs this, because it
  first reads old slots, from a time when the voters were different.

``detours`` handles the case in which none of these voters responds.

A listener's child process also receives a list of voters from its parent, and treats them like the
voters in its own files.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from operator import attrgetter

import msgspec

from trex_paxos.core.addresses import why_no_host
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.wire.keys import KEY_BYTES
from trex_paxos.core.wire.messages import Eras, Genesis, Seat


class Voters(msgspec.Struct, frozen=True, dict=True):
    """A set of voters. ``seats`` has the id, disk, key and address of the current voters, then of
    those of an announced change. ``named`` has the ids of all voters that the log has named so far.
    ``told`` are the seats that a child process got from the parent listener."""

    cluster: ClusterConfig
    seats: tuple[Seat, ...] = ()
    named: frozenset[int] = frozenset()
    told: tuple[Seat, ...] = ()

    def after(self, eras: Eras, genesis: Genesis) -> Voters:
        """The voters after the log was read from its first slot (``genesis``) up to the changes of
        voters in ``eras``."""
        seats = eras.now.seats + (eras.coming.seats if eras.coming is not None else ())
        named = self.named.union(genesis.voters, (seat.id for seat in seats))
        return Voters(self.cluster, seats, named, self.told)

    @property
    def listed(self) -> tuple[int, ...]:
        """The ids of the voters that are known without the log."""
        return tuple(dict.fromkeys((*(seat.id for seat in self.told), *self.cluster.voter_ids)))

    @functools.cached_property
    def ids(self) -> tuple[int, ...]:
        """The ids of the voters to receive from and to ask, in ascending order."""
        from_files = (voter for voter in self.listed if voter not in self.named)
        return tuple(sorted({*from_files, *(seat.id for seat in self.seats)}))

    def archives(self, voter: int) -> tuple[tuple[str, int], ...]:
        """The possible hosts and ports of ``voter``'s archive, most likely first. The address in
        the cluster file comes last, and helps if voters moved while they could not record that in
        the log."""
        return self._places(voter, attrgetter("archive_port"))

    def client_ports(self, voter: int) -> tuple[tuple[str, int], ...]:
        """As :meth:`archives`, for the port at which ``voter`` serves clients."""
        return self._places(voter, attrgetter("client_port"))

    def _places(
        self, voter: int, port_of: Callable[[Seat | VoterEntry], int]
    ) -> tuple[tuple[str, int], ...]:
        from_log = [
            (seat.host, port_of(seat))
            for seat in reversed(self.told + self.seats)
            if seat.id == voter and not why_no_host(seat.host) and 0 < port_of(seat) < 1 << 16
        ]
        from_files = [
            (each.host, port_of(each)) for each in self.cluster.voters if each.id == voter
        ]
        return tuple(dict.fromkeys(from_log + from_files))

    def keys(self, public: Mapping[int, bytes]) -> set[tuple[int, bytes]]:
        """The valid pairs of voter and signing key; ``public`` has the keys from keys.toml. A voter
        whose disk is being replaced has two keys."""
        from_log = {(seat.id, seat.key or public.get(seat.id, b"")) for seat in self.seats}
        listed = (*public.items(), *((seat.id, seat.key) for seat in self.told))
        from_files = {(voter, key) for voter, key in listed if voter not in self.named}
        return {(voter, key) for voter, key in from_log | from_files if len(key) == KEY_BYTES}


def in_files(cluster: ClusterConfig, public: Mapping[int, bytes]) -> tuple[Seat, ...]:
    """The id, key and address of each voter, according to the cluster file and keys.toml."""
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
