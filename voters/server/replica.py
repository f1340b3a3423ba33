"""A voter's replica of the state machine.

``core.replica`` applies the log. This module adds what only a voter needs. It logs the exceptions
of a user's machine, handles feature levels, remembers members' ``trex.*`` attributes (their
*marks*), and lets the leader look up rows, sessions and leases.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from trex_paxos.core.access import Grant
from trex_paxos.core.access.reading import answer_within, version_within, why_not_answer
from trex_paxos.core.access.writes import why_damaging
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.machine import Machine, TooOld
from trex_paxos.core.metadata.calls import is_service
from trex_paxos.core.metadata.commands import (
    TXN_ROWS_MAX,
    Change,
    Lease,
    encode_reply,
    level_of,
    why_inadmissible,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.members.memory import MarkMemory
from trex_paxos.core.metadata.open_lists import OpenLists, list_at
from trex_paxos.core.metadata.queries import answer, version_of
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.metadata.state import MetadataState, StateError
from trex_paxos.core.replica import Leveled, MachineReplica
from trex_paxos.core.sessions import Delivered, next_sequence
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.wire.messages import Await, Value
from trex_paxos.voters.logs import LOG
from trex_paxos.voters.server.member_watch import MemberWatch

LOG_EVERY_S: Final = 10.0
"""Minimum time between two logged exceptions of a state machine, in seconds."""

_encoder: Final = msgspec.msgpack.Encoder()


class _ErrorLog:
    """A rate-limited log of the exceptions of a user's machine, with their tracebacks."""

    def __init__(self) -> None:
        self._quiet_until_s = 0.0
        self._left_out = 0

    def add(self, method: str, slot: int, error: Exception) -> None:
        if time.monotonic() < self._quiet_until_s:
            self._left_out += 1
            return
        fields = {"method": method, "slot": slot, "left_out": self._left_out}
        LOG.warning("voter.machine.raised", exc_info=error, extra={"trex_fields": fields})
        self._quiet_until_s, self._left_out = time.monotonic() + LOG_EVERY_S, 0


class _LeaseTimes(Mapping[int, int]):
    """The times to live of ``leases``, without a copy of them."""

    def __init__(self, leases: Mapping[int, Lease]) -> None:
        self._leases = leases

    def __getitem__(self, lease: int) -> int:
        return self._leases[lease].ttl_ms

    def __iter__(self) -> Iterator[int]:
        return iter(self._leases)

    def __len__(self) -> int:
        return len(self._leases)


def _page_for(grant: Grant, query: bytes, state: MetadataState) -> bytes:
    """The encoded page of ``state`` that ``query`` asks for, with only what ``grant`` may read."""
    if grant.read_prefixes:
        # In an earlier state, a ring of the same name may have had another prefix.
        is_hidden = why_not_answer(grant, state, query)
        return encode_reply(None) if is_hidden else answer_within(grant, state, query)
    return answer(state, query)


class Replica(MachineReplica[Machine]):
    """The applied state of a voter. ``chain`` is the hash chain before slot 1."""

    def __init__(self, machine: Machine, chain: bytes) -> None:
        super().__init__(machine, chain, _ErrorLog().add)
        self._leveled = machine if isinstance(machine, Leveled) else None
        self.preparation: Callable[[int, bytes], Callable[[], None] | None] = (
            machine.preparation if isinstance(machine, MetadataMachine) else lambda *_: None
        )
        """As ``MetadataMachine.preparation``. A user's machine has none."""
        service = machine if isinstance(machine, BaseServiceMachine) else None
        self.service: Final = service
        """The machine, if it runs a service; else None."""
        self.is_service: Final = service is not None
        self.replies: Final = service.replies if service else {}
        """As ``BaseServiceMachine.replies``."""
        self.interface: Final = service.interface if service else frozenset()
        self.lacking: Callable[[], Mapping[int, frozenset[int]]] = dict
        """By voter, the parts of ``interface`` that the other voter's class lacks."""
        self._leases: object = None
        self.metadata: Final = machine if isinstance(machine, MetadataMachine) else None
        """The machine, unless it is a user's own."""
        self.starts_empty = self.metadata is None or self.is_service
        """If true, the first leader of a new cluster writes no setting of the ring."""
        self.open_lists: Final = OpenLists()
        self.member_watch: Final = MemberWatch(self.metadata)
        self.marks = self._marks_in_state()
        self.marked_changed: Sequence[str] = ()
        """The marked members whose row, lease or ring's silence the newest slot has changed."""

    def _marks_in_state(self) -> MarkMemory:
        return MarkMemory() if self.metadata is None else MarkMemory(self.metadata.state)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole state, and the memory of marks, with what ``snapshot`` has."""
        super().restore(snapshot)
        self.member_watch.restored()
        self.marks = self._marks_in_state()

    def apply(
        self, run: FixedRun, values: Iterable[Value] | None = None
    ) -> Iterator[tuple[int, bytes, Delivered | None]]:
        """As ``MachineReplica.apply``, and remember the marks of members."""
        slots, machine = super().apply(run, values), self.metadata
        if machine is None:
            yield from slots
            return
        members, leases = machine.members, machine.leases
        for applied in slots:
            self.marked_changed = ()
            if machine.members is not members or machine.leases is not leases:
                members, leases = machine.members, machine.leases
                self.marked_changed = self.marks.note(machine.changes, machine.state)
                self.member_watch.applied(self.value)
            yield applied

    @property
    def level(self) -> int:
        """The feature level that the state has reached."""
        return self._leveled.level if self._leveled is not None else 1

    @property
    def is_level_pending(self) -> bool:
        """True if the metadata has yet to reach the level that the first slot names."""
        if not isinstance(self.machine, MetadataMachine):
            return False  # a user's machine may never reach that level, so no client should wait
        return self.genesis is None or self.level < self.level_first

    @property
    def level_known(self) -> int:
        """The highest feature level that this program knows."""
        return self._leveled.level_known if self._leveled is not None else 1

    @property
    def service_level(self) -> int:
        """The level that the service has reached; 0 without a service."""
        return self.service.service_level if self.service else 0

    @property
    def service_warnings(self) -> tuple[str, ...]:
        """The current warnings about the service's class."""
        return self.service.warnings if self.service else ()

    @property
    def service_level_known(self) -> int:
        """The highest level that the service's class knows; 0 without a service."""
        return self.service.service_level_known if self.service else 0

    def level_command(self, level: int) -> bytes:
        """The command that raises the state to ``level``. Requires a machine with levels."""
        assert self._leveled is not None, "a machine without levels is never raised"
        return self._leveled.level_command(level)

    def why_inadmissible(self, command: bytes) -> str:
        """The reason why ``command`` must not be proposed; "" for an admissible command. A command
        of a feature level that some replica does not know would stop that replica, and again at
        each restart. Nor may a command damage a key on which rights depend.
        """
        if not isinstance(self.machine, MetadataMachine):
            return ""
        if level_of(command) <= 1:
            return why_damaging(command, self.machine.state)
        if is_service(command):
            why = self.machine.why_no_call(command)
            if not why and self.service and (lacking := self.lacking()):
                return self.service.why_too_new(command, lacking)
            return why
        if why := why_inadmissible(command):
            return why
        needed, level = level_of(command), self.level
        if needed <= level:
            return why_damaging(command, self.machine.state)
        return (
            f"this command needs feature level {needed}, and the cluster is at level {level}. An "
            "admin can raise it: `trex upgrade raise`"
        )

    def prepare_restore(self, snapshot: Snapshot | None) -> None:
        """Decode ``snapshot`` ahead, so that ``restore`` is quick; None drops what was decoded.
        Does nothing for a user's own machine. Errors are left to ``restore``."""
        if isinstance(self.machine, MetadataMachine):
            with suppress(StateError, TooOld):
                self.machine.prepare_restore(None if snapshot is None else snapshot.machine)

    @property
    def used(self) -> tuple[int, ...]:
        """How much the state uses of each quota; empty for a user's machine."""
        return self.machine.used if isinstance(self.machine, MetadataMachine) else ()

    @property
    def has_rows(self) -> bool:
        """True if the machine has rows with versions, as the metadata service does."""
        return isinstance(self.machine, MetadataMachine)

    def why_not_answer(self, grant: Grant, query: bytes) -> str:
        """Why the current state forbids this query to a certificate with the rights ``grant``; ""
        if the query is allowed."""
        if not grant.read_prefixes or not isinstance(self.machine, MetadataMachine):
            return ""
        return why_not_answer(grant, self.machine.state, query)

    def query_for(self, grant: Grant, query: bytes) -> tuple[int, bytes]:
        """The slot as of which the state machine answers ``query``, and the encoded answer. The
        answer is limited to what a certificate with the rights ``grant`` may read.
        """
        machine = self.metadata
        if machine is not None and (at := list_at(query)) is not None:
            read = partial(_page_for, grant, query)
            return self.open_lists.page(at, self.applied, machine.state, read)
        if not grant.read_prefixes:
            return self.applied, self.query(query)
        assert machine is not None, "refused when it arrived"
        return self.applied, answer_within(grant, machine.state, query, machine.kept_rings)

    def version_for(self, grant: Grant, request: Await) -> int:
        """The slot that last wrote the row (key, member, lease or lock request) that ``request``
        watches; 0 if the row does not exist, or is a lock request that ``grant`` may not read."""
        if not isinstance(self.machine, MetadataMachine):
            return 0
        if grant.read_prefixes:
            return version_within(grant, self.machine.state, request)
        return version_of(self.machine.state, request.table, request.key)

    def rows_changed(self) -> Iterator[tuple[str, str]] | None:
        """The rows that the newest command changed; None if they are too many for one turn."""
        changes = self.machine.changes if isinstance(self.machine, MetadataMachine) else ()
        return ((each.kind, each.key) for each in changes) if len(changes) <= TXN_ROWS_MAX else None

    def take_many_changes(self) -> list[Change]:
        """Remove and return the changes of the newest command, if they are too many to free in one
        turn. Otherwise return an empty list.
        """
        machine = self.machine
        if not isinstance(machine, MetadataMachine) or len(machine.changes) <= TXN_ROWS_MAX:
            return []
        changes, machine.changes = list(machine.changes), ()
        return changes

    def next_sequence(self, session: int) -> bytes:
        """The sequence number that ``session`` expects next, encoded; 0 if the session is not
        open.
        """
        return _encoder.encode(next_sequence(self.sessions, session))

    def lease_times_ms(self) -> Mapping[int, int] | None:
        """The time to live of each lease; None if the machine has no leases."""
        machine = self.machine
        return _LeaseTimes(machine.leases) if isinstance(machine, MetadataMachine) else None

    def leases_changed(self) -> list[int]:
        """The leases that the newest slot granted or ended. The list is complete only if this
        method was also called after the previous slot. The list may name other leases too.
        """
        machine = self.machine
        if not isinstance(machine, MetadataMachine) or machine.leases is self._leases:
            return []
        self._leases = machine.leases
        return [int(change.key) for change in machine.changes if change.kind == "lease"]
