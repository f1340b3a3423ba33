"""Applying the log: client sessions and a state machine, advanced one committed slot at a time.

Voters, listeners and the backfill of a listener's history all apply the log with
:class:`MachineReplica`. So they have the same state at the same slot, for any :class:`Machine`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final, Generic, Protocol, TypeVar, runtime_checkable

import msgspec

from trex_paxos.core.chain import FixedRun, genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.levels import NAMES_LEVEL
from trex_paxos.core.machine import (
    OWN_MACHINE,
    SERVICE_PREFIX,
    GuardedMachine,
    Machine,
    OnError,
    TooOld,
)
from trex_paxos.core.metadata.calls import is_service, without_texts
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.fingerprints import OwnHashes
from trex_paxos.core.sessions import NO_SESSIONS, Delivered, Sessions
from trex_paxos.core.sessions_fastpath import Delivery
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot, encode_snapshot
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Eras,
    Genesis,
    Kind,
    Value,
    decode_values,
    value_caller,
)

_M = TypeVar("_M", bound=Machine)
_ERA: Final = Kind.ERA  # saves a lookup for each command
_CHUNKS: Final = "snapshot must return chunks of bytes, such as [data], and not bytes or text"


@runtime_checkable
class Leveled(Protocol):
    """The additional methods of a ``Machine`` that has feature levels, that is, commands which only
    newer programs know. The voters raise the level once all of them know the new level."""

    @property
    def level_known(self) -> int:
        """The highest feature level that this program knows."""

    @property
    def level(self) -> int:
        """The feature level that the state has reached, 1 at first. The state stores the level."""

    def level_command(self, level: int) -> bytes:
        """The command that raises the state to ``level``, and does nothing if that level is
        reached.

        A program that does not know ``level`` must raise ``TooOld`` when applying the command.
        """


def name_of(machine: Machine) -> str:
    """The name by which nodes tell whether they run the same machine."""
    return machine.name if isinstance(machine, MetadataMachine) else OWN_MACHINE


def _comparable(command: bytes, result: bytes) -> bytes:
    return without_texts(result) if is_service(command) else result


def _hashes_of(machine: Machine) -> OwnHashes:
    if name_of(machine).startswith(SERVICE_PREFIX):
        name = name_of(machine) + getattr(machine, "result_fields", "")
        return OwnHashes(name, getattr(machine, "shape", ""), _comparable)
    return OwnHashes(name_of(machine))


def _immutable(chunk: bytes) -> bytes:
    given: object = chunk
    if isinstance(given, str | int):
        raise TypeError(_CHUNKS)
    return chunk if type(chunk) is bytes else bytes(memoryview(chunk))


class LevelNotReached(BaseTrexError):  # noqa: N818 - the client gets this name
    """A client's command needs a higher feature level than the cluster has."""


class _UserMachine:
    """A wrapper around a user's machine that checks result types and reports exceptions to
    ``on_error``.

    If the machine has feature levels, only the leader's own command may stop a replica with
    ``TooOld``: the leader proposes that command once all replicas know the level. Otherwise any
    client could stop every voter permanently.
    """

    def __init__(
        self, machine: Machine, is_client_command: Callable[[], bool], on_error: OnError
    ) -> None:
        self._machine = machine
        self._has_levels = isinstance(machine, Leveled)
        self._is_client_command = is_client_command
        self._on_error = on_error

    def apply(self, slot: int, command: bytes) -> bytes:
        try:
            try:
                result: object = self._machine.apply(slot, command)
            except TooOld as error:
                if self._has_levels and self._is_client_command():
                    raise LevelNotReached(str(error)) from error
                raise
            if not isinstance(result, bytes):  # the guard would give the same result: TypeError
                raise TypeError(f"apply must return bytes, not {type(result).__name__}")
        except Exception as error:
            self._on_error("apply", slot, error)
            raise
        return result

    def query(self, query: bytes) -> bytes:
        try:
            return self._checked_query(query)
        except Exception as error:
            self._on_error("query", 0, error)
            raise

    def snapshot(self) -> Iterable[bytes]:
        chunks = self._machine.snapshot()
        if isinstance(chunks, Iterator | list | bytes | bytearray | str):  # later, it may differ
            return tuple(map(_immutable, chunks))
        return chunks

    def restore(self, data: bytes) -> None:
        self._machine.restore(data)

    def _checked_query(self, query: bytes) -> bytes:
        result: object = self._machine.query(query)
        if not isinstance(result, bytes | bytearray | memoryview):
            raise TypeError(f"query must return bytes, not {type(result).__name__}")
        return bytes(result)


class Capture(msgspec.Struct, frozen=True):
    """The state at ``slot``, captured for a snapshot.

    Another thread may call :meth:`encode` later.
    """

    slot: int
    chain: bytes
    genesis: Genesis
    sessions: Sessions
    machine: Iterable[bytes]
    eras: Eras | None

    def encode(self) -> Iterator[bytes]:
        """The bytes of the snapshot, in pieces.

        Encoding is slow, so a voter uses another thread.
        """
        return encode_snapshot(
            self.slot, self.chain, self.genesis, self.sessions, self.machine, self.eras
        )


class MachineReplica(Generic[_M]):
    """One copy of the replicated state: ``machine``, the sessions and the set of voters.

    The replica starts before slot 1, where the hash chain is ``chain``. Call :meth:`restore` or
    :meth:`resume` to start later, then :meth:`apply` for each committed run. Only one thread may
    use the replica at a time, even for reading: sessions and machine may hold working copies.
    ``rare_bases`` is as in :class:`GuardedMachine`.
    """

    def __init__(
        self,
        machine: _M,
        chain: bytes,
        on_error: OnError = lambda *_: None,
        *,
        rare_bases: bool = False,
    ) -> None:
        self.machine: Final = machine
        if isinstance(machine, MetadataMachine):  # this machine raises nothing but TooOld
            self._guard = GuardedMachine(machine, total=True)
            machine.slot_time_ms, machine.on_error = lambda: self.value.time_ms, on_error
        else:
            wrapped = _UserMachine(machine, self._is_client_command, on_error)
            undo = getattr(machine, "undo", True) is not False
            self._guard = GuardedMachine(wrapped, undo=undo, rare_bases=rare_bases)
        self.hashes: Final = _hashes_of(machine)
        """The hashes by which this replica is compared with others."""
        self.sessions = NO_SESSIONS
        self.applied = 0
        """The newest slot that is applied."""
        self.chain = chain
        """The hash chain at slot ``applied``."""
        self.value = Value(Kind.NOOP, NO_BALLOT)
        """The decoded value of the slot that :meth:`apply` is applying or has just yielded."""
        self.genesis: Genesis | None = None
        """The voters that formed the cluster; None before the cluster's first slot."""
        self.eras: Eras | None = None
        """The voters of the next slots; None before the cluster's first slot."""
        self.level_first = 0
        """The feature level that the cluster starts with, as recorded in the first slot.

        The value stays 0 (unknown) after a start from a snapshot: by then the cluster has reached
        that level.
        """

    @property
    def sessions(self) -> Sessions:
        """The current sessions, as an immutable value.

        Avoid reading this property after every slot: each read ends the working copies of
        ``sessions_fastpath``.
        """
        return self._delivery.sessions

    @sessions.setter
    def sessions(self, sessions: Sessions) -> None:
        self._delivery = Delivery(sessions, self._guard.apply)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole state with the state in ``snapshot``."""
        self._guard.restore(snapshot.machine)
        self.resume(
            snapshot.slot, snapshot.chain, snapshot.genesis, snapshot.sessions, snapshot.eras
        )

    def resume(
        self, slot: int, chain: bytes, genesis: Genesis, sessions: Sessions, eras: Eras | None
    ) -> None:
        """Continue after ``slot``. Like :meth:`restore`, for a replica that was created with a
        machine that has the state of that slot already. ``genesis`` may be NOT_FORMED."""
        self.applied, self.chain = slot, chain
        self.hashes.restored = slot
        self.genesis = None if genesis == NOT_FORMED else genesis
        self.sessions = sessions
        self.eras = eras

    def apply(
        self, run: FixedRun, values: Iterable[Value] | None = None
    ) -> Iterator[tuple[int, bytes, Delivered | None]]:
        """Apply the committed slots in ``run`` in order.

        After each slot, yield the slot, the encoded value, and the outcome for the client (None if
        no client waits). :attr:`value` is then the decoded value. Pass the run's decoded values as
        ``values`` if they are at hand already.

        Raises ``TooOld`` if this program must be upgraded. The earlier slots stay applied.
        """
        assert run.first == self.applied + 1, "slots are applied in order, without a gap"
        deliver, hash_result = self._delivery.deliver, self.hashes.applied
        slots = zip(count(run.first), run.values, values or decode_values(run.values), run.chains)
        for slot, value, decoded, chain in slots:
            self.value = decoded
            delivered = deliver(slot, decoded)
            hash_result(slot, decoded.command, delivered)
            self.applied, self.chain = slot, chain
            if self.eras is None or self.eras.coming is not None or decoded.kind == _ERA:
                if self.genesis is None and decoded.kind == Kind.GENESIS:
                    self.level_first = decoded.sequence
                self.genesis = genesis_of((value,), self.genesis)
                self.eras = eras_after(self.eras, self.genesis, slot, (value,))
            yield slot, value, delivered

    def who_wrote(self, data: bytes) -> tuple[str | None, str | None]:
        """The writer and the caller of the slot that :meth:`apply` has just yielded with ``data``.

        The writer owns the slot's session: the leader lets no other certificate use that session.

        The caller is the client for which a listener has written the slot; None if the value names
        no caller. Both are None for a slot without a client's session, for a user's own
        ``Machine``, and below feature level NAMES_LEVEL.
        """
        machine = self.machine
        if not isinstance(machine, MetadataMachine) or machine.level < NAMES_LEVEL:
            return None, None
        writer = self._delivery.sender_of(self.applied, self.value)
        return (writer.decode(errors="replace"), value_caller(data)) if writer else (None, None)

    def capture(self) -> Capture:
        """Capture the current state for a snapshot."""
        return Capture(
            self.applied,
            self.chain,
            self.genesis or NOT_FORMED,
            self.sessions,
            self._guard.snapshot(),
            self.eras,
        )

    def query(self, query: bytes) -> bytes:
        """The machine's reply to ``query``. Raises ``QueryFailed`` if the machine raises."""
        return self._guard.query(query)

    def why_not_owner(self, session: int, owner: bytes) -> str:
        """The reason why ``owner`` may not use ``session``; "" if the use is allowed."""
        return self._delivery.why_not_owner(session, owner)

    def _is_client_command(self) -> bool:
        return self.value.kind == Kind.COMMAND
