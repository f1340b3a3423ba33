"""The applied side of a voter: sessions and state machine at one slot.

It applies fixed runs in order, answers reads of the applied state, captures it for snapshots, and
is put back to a snapshot. It knows no peers, clients or disk, and a clock only to limit log lines.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from typing import Final, Protocol, runtime_checkable

import msgspec

from trex_paxos.core.chain import FixedRun, genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.machine import GuardedMachine, Machine, TooOld
from trex_paxos.core.metadata.commands import level_of, why_inadmissible
from trex_paxos.core.metadata.state import MetadataMachine, version_of
from trex_paxos.core.sessions import NO_SESSIONS, Delivered, Sessions, next_sequence
from trex_paxos.core.sessions_fastpath import Delivery
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot, encode_snapshot
from trex_paxos.core.wire.messages import Eras, Genesis, Kind, decode_values
from trex_paxos.voters.logs import LOG

LOG_EVERY_S: Final = 10.0
"""At most one exception of a state machine is logged in so many seconds."""

_encoder: Final = msgspec.msgpack.Encoder()


@runtime_checkable
class Leveled(Protocol):
    """What a machine has beside the methods of ``Machine`` if it has feature levels: commands that
    only newer programs know. The voters raise the level once all of them know it."""

    @property
    def level_known(self) -> int:
        """The highest level that this program knows."""

    @property
    def level(self) -> int:
        """The level that the state has reached, 1 at first. It is a part of the state."""

    def level_command(self, level: int) -> bytes:
        """The command that raises the state to ``level``, and does nothing if it is there. A
        program that does not know ``level`` must raise ``TooOld`` when it applies it."""


class LevelNotReached(Exception):  # noqa: N818 - its name is what the client gets
    """A client's command needs a higher feature level than the cluster has."""


class _Logged:
    """A user's machine, whose exceptions are logged with their traceback: the client gets only the
    name of the class.

    If it has feature levels, only the leader's own command can say that this program is too old:
    the leader proposes it once all can follow. Else any client could stop every voter for good.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._has_levels = isinstance(machine, Leveled)
        self.is_clients = False
        """Whether the command to be applied next is a client's."""
        self._quiet_until_s = 0.0
        self._left_out = 0

    def apply(self, slot: int, command: bytes) -> bytes:
        with self._logging("apply", slot):
            try:
                result: object = self._machine.apply(slot, command)
            except TooOld as error:
                if self._has_levels and self.is_clients:
                    raise LevelNotReached(str(error)) from error
                raise
            if not isinstance(result, bytes):  # the guard makes the same result of it: TypeError
                raise TypeError(f"apply must return bytes, not {type(result).__name__}")
            return result

    def query(self, query: bytes) -> bytes:
        with self._logging("query", 0):
            result: object = self._machine.query(query)
            if not isinstance(result, bytes | bytearray | memoryview):
                raise TypeError(f"query must return bytes, not {type(result).__name__}")
            return bytes(result)

    def snapshot(self) -> Iterable[bytes]:
        return self._machine.snapshot()

    def restore(self, data: bytes) -> None:
        self._machine.restore(data)

    @contextmanager
    def _logging(self, method: str, slot: int) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if time.monotonic() < self._quiet_until_s:
                self._left_out += 1
            else:
                fields = {"method": method, "slot": slot, "left_out": self._left_out}
                event = "voter.machine.raised"
                LOG.warning(event, exc_info=error, extra={"trex_fields": fields})
                self._quiet_until_s, self._left_out = time.monotonic() + LOG_EVERY_S, 0
            raise


class Capture(msgspec.Struct, frozen=True):
    """The state at ``slot``, captured for a snapshot; its bytes are made later, elsewhere."""

    slot: int
    chain: bytes
    genesis: Genesis
    sessions: Sessions
    machine: Iterable[bytes]
    eras: Eras | None

    def encode(self) -> Iterator[bytes]:
        """The bytes of the snapshot, in pieces. Takes its time: not for the loop's thread."""
        return encode_snapshot(
            self.slot, self.chain, self.genesis, self.sessions, self.machine, self.eras
        )


class Replica:
    """Sessions and machine, applied up to ``applied``; the chain there is ``chain``."""

    def __init__(self, machine: Machine, chain: bytes) -> None:
        self.machine: Final = machine
        total = isinstance(machine, MetadataMachine)
        self._leveled = machine if isinstance(machine, Leveled) else None
        self._logged = None if total else _Logged(machine)
        self._guard = GuardedMachine(self._logged or machine, total=total)
        self.sessions = NO_SESSIONS
        self.applied = 0
        self.chain = chain
        self.genesis: Genesis | None = None
        self.eras: Eras | None = None
        self.level_first = 0
        """The feature level that the cluster begins with, as its first slot says. Unknown, like 0,
        after a snapshot: by then it has that level."""
        self._leases: object = None
        self._lease_times: dict[int, int] = {}

    @property
    def sessions(self) -> Sessions:
        """The sessions now."""
        return self._delivery.sessions

    @sessions.setter
    def sessions(self, sessions: Sessions) -> None:
        self._delivery = Delivery(sessions, self._guard.apply)

    def restore(self, snapshot: Snapshot) -> None:
        """Put everything back to a snapshot."""
        self._guard.restore(snapshot.machine)
        self.sessions = snapshot.sessions
        self.applied = snapshot.slot
        self.chain = snapshot.chain
        self.genesis = snapshot.formed
        self.eras = snapshot.eras

    def apply(self, run: FixedRun) -> Iterator[tuple[int, bytes, Delivered | None]]:
        """Apply the slots of a run one after the other; after each, (slot, value, what to tell
        whoever waits for it). Raises ``TooOld`` when this program must be upgraded."""
        assert run.first == self.applied + 1, "slots are applied in order, without a gap"
        deliver, logged = self._delivery.deliver, self._logged
        slots = zip(count(run.first), run.values, decode_values(run.values), run.chains)
        for slot, value, decoded, chain in slots:
            if logged is not None:
                logged.is_clients = decoded.kind == Kind.COMMAND
            delivered = deliver(slot, decoded)
            self.applied, self.chain = slot, chain
            if self.eras is None or self.eras.coming is not None or decoded.kind == Kind.ERA:
                if self.genesis is None and decoded.kind == Kind.GENESIS:
                    self.level_first = decoded.sequence
                self.genesis = genesis_of((value,), self.genesis)
                self.eras = eras_after(self.eras, self.genesis, slot, (value,))
            yield slot, value, delivered

    def capture(self) -> Capture:
        """The state now, for a snapshot."""
        return Capture(
            self.applied,
            self.chain,
            self.genesis or NOT_FORMED,
            self.sessions,
            self._guard.snapshot(),
            self.eras,
        )

    @property
    def level(self) -> int:
        """The feature level that the state has reached."""
        return self._leveled.level if self._leveled is not None else 1

    @property
    def level_known(self) -> int:
        """The highest feature level that this program knows."""
        return self._leveled.level_known if self._leveled is not None else 1

    def level_command(self, level: int) -> bytes:
        """The command that raises the state to ``level``. Requires a machine with levels."""
        assert self._leveled is not None, "a machine without levels is never raised"
        return self._leveled.level_command(level)

    def why_inadmissible(self, command: bytes) -> str:
        """Why this command must not be proposed; empty if it may. A command of a feature level
        that some replica does not know would stop it, and again at each start."""
        if level_of(command) <= 1 or not isinstance(self.machine, MetadataMachine):
            return ""
        if why := why_inadmissible(command):
            return why
        needed, level = level_of(command), self.level
        if needed <= level:
            return ""
        return (
            f"this command needs feature level {needed}, and the cluster is at level {level}. An "
            "admin can raise it: `trex upgrade raise`"
        )

    def query(self, query: bytes) -> bytes:
        """Ask the machine. Raises ``QueryFailed``."""
        return self._guard.query(query)

    @property
    def has_rows(self) -> bool:
        """Whether the machine has rows with versions, as the metadata service does."""
        return isinstance(self.machine, MetadataMachine)

    def version_of(self, table: str, key: str) -> int:
        """The slot that wrote this row last; 0 if there is none."""
        if not isinstance(self.machine, MetadataMachine):
            return 0
        return version_of(self.machine.state, table, key)

    def rows_changed(self) -> Iterator[tuple[str, str]]:
        """The rows that the newest command changed."""
        if isinstance(self.machine, MetadataMachine):
            for change in self.machine.changes:
                yield change.kind, change.key

    def why_not_owner(self, session: int, owner: bytes) -> str:
        """Why ``owner`` may do nothing in ``session``; "" if it may."""
        return self._delivery.why_not_owner(session, owner)

    def next_sequence(self, session: int) -> bytes:
        """The encoded number of the sequence that ``session`` expects next, 0 if not open."""
        return _encoder.encode(next_sequence(self.sessions, session))

    def lease_times_ms(self) -> Mapping[int, int] | None:
        """Time to live of each lease; None when the machine has no leases. The same mapping as
        before unless a lease was granted or ended."""
        machine = self.machine
        if not isinstance(machine, MetadataMachine):
            return None
        leases = machine.leases
        if leases is not self._leases:
            self._leases = leases
            self._lease_times = {name: lease.ttl_ms for name, lease in leases.items()}
        return self._lease_times
