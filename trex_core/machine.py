"""The interface of a replicated state machine, and a guard against the machine's exceptions.

:class:`Machine` is what a state machine must implement. :class:`GuardedMachine` turns an exception
of the machine into an ordinary result and rolls the state back. Every replica does the same, so a
failing command cannot stop the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol, Self, TypeAlias

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import OutcomeStatus

RESULT_BYTES_MAX: Final = 1 << 20
"""Largest result of one command, in bytes. A larger result fails the command (ResultTooLarge)."""
UNDO_BYTES_MIN: Final = 1 << 20
""":class:`GuardedMachine` takes a new snapshot for rollbacks once the commands since the last one
have twice that snapshot's size, and at least this many bytes.
"""
UNDO_COMMANDS_MAX: Final = 16_384
"""Maximum number of commands that :class:`GuardedMachine` keeps after its last snapshot, to replay
after a failure.
"""
UNDO_COMMAND_BYTES: Final = 128
"""About the memory that a kept command takes beside its bytes."""
MESSAGE_CHARS_MAX: Final = 4096
"""The message of a user's exception is cut to this length."""

OnError: TypeAlias = Callable[[str, int, Exception], None]
"""Callback for an exception of a user's code.

The arguments are the name of the method, the slot (0 for a query) and the exception. The callback
must not raise.
"""

METADATA: Final = "metadata"
"""The name of the built-in machine. Nodes compare names."""
OWN_MACHINE: Final = "machine"
"""The name of any :class:`Machine` that a user has written, regardless of the class."""
SERVICE_PREFIX: Final = "service:"


def service_machine(name: str) -> str:
    """The name of the machine that runs the service ``name`` beside the metadata."""
    return SERVICE_PREFIX + name


class TooOld(BaseTrexError):  # noqa: N818 - an established name
    """A committed command needs a newer version of this program.

    If ``apply`` raises this, the replica stops until it is upgraded. Any other exception would skip
    the command here, and the replica would differ from the newer ones.
    """

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what}. This program is too old for that: upgrade it on this machine and restart it. "
            "Its files are intact, and it will resume from them"
        )
        self._what = what

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._what,), vars(self)


class QueryFailed(BaseTrexError):  # noqa: N818 - reports a failure of the user's code
    """A user's ``query`` raised an exception. The message is the exception's class name."""


class StateUnwritable(ValueError, BaseTrexError):  # noqa: N818 - reports a failure of the user's code
    """A service's state gives no snapshot that could be loaded. The message names the attribute."""


class CaptureAgain(StateUnwritable):
    """This capture of a state has failed, but the next capture will use another method."""


class LocalChunk(bytes):
    """A chunk of a snapshot whose bytes may differ between equal replicas."""

    common: bytes

    def __new__(cls, data: bytes, *, common: bytes) -> Self:
        """Replicas compare ``common`` in place of ``data``."""
        chunk = super().__new__(cls, data)
        chunk.common = common
        return chunk


class Machine(Protocol):
    """The interface of a state machine that TRex replicates. Implement it in your own class.

    The machine must be deterministic. The same commands in the same slots must give the same
    results and the same snapshot bytes, regardless of the host, the time and the hash seed.
    ``trex_paxos.testing.check_machine`` tests part of this, but only within one process. It also
    finds state that a snapshot loses, which a running voter cannot detect. For example:

        class Counter:
            total = 0

            def apply(self, slot, command):
                self.total += int(command)
                return b"%d" % self.total

            def query(self, query):
                return b"%d" % self.total

            def snapshot(self):
                return [b"%d" % self.total]

            def restore(self, data):
                self.total = int(data)

    If ``apply`` raises an exception, its changes are undone by restoring the whole state. That is
    slow for a large state, so return expected failures as results. If the machine has the attribute
    ``undo = False``, it keeps whatever ``apply`` changed before the exception.

    With ``open_voter``, a machine can give its set of commands a version number, called its level.
    The attribute ``level_known`` is the highest level that the code supports, starting at 1.
    ``level`` is the cluster's current level, initially 1, and belongs in the snapshot.
    ``level_command(level)`` returns the command that raises the level, and applying that command
    must never lower it. If the new level is above ``level_known``, ``apply`` must raise
    :class:`TooOld`, which stops the voter until you upgrade it.

    If a client sends a new command before the cluster has reached that command's level, have
    ``apply`` raise :class:`TooOld`. The client then gets ``LevelNotReached``, and the state does
    not change.
    """

    def apply(self, slot: int, command: bytes) -> bytes:
        """Apply one command to the state, and return its result.

        A command and a result may each have up to 1 MiB. ``slot`` is the command's position in the
        log. It increases from one command to the next, but may skip numbers.

        If this raises an exception, the command fails and the replica continues. However,
        :class:`TooOld` and ``MemoryError`` stop the replica.
        """
        ...

    def query(self, query: bytes) -> bytes:
        """Answer a read; must not change the state."""
        ...

    def snapshot(self) -> Iterable[bytes]:
        """Return the whole state as chunks of bytes, such as ``[data]``.

        A generator or other iterator is consumed immediately. Any other iterable is read later, in
        another thread, while ``apply`` keeps running. It must therefore have captured the state
        already, and each chunk should be quick to produce.
        """
        ...

    def restore(self, data: bytes) -> None:
        """Replace the state with a snapshot.

        ``data`` is the concatenation of the snapshot's chunks.
        """
        ...


_APPLIED: Final = OutcomeStatus.APPLIED  # saves a lookup for each command


class GuardedMachine:
    """A wrapper that catches exceptions in a machine's ``apply``.

    After an exception, the guard returns (FAILED, class name) and rolls the state back to before
    the command. For the rollback, the guard keeps a *base* snapshot and the commands applied since,
    restores the base and replays the commands. A new base is taken after a failure, and when the
    commands reach twice the size of the base, so the cost stays proportional to the work done.

    ``total=True`` declares that ``apply`` raises only :class:`TooOld`, as in the built-in machine.
    The guard then keeps nothing. With ``undo=False`` the guard keeps nothing either: the state
    stays as it was at the exception, and a line break and the exception's message follow the class
    name.

    ``MemoryError`` is not caught. That error depends on the host, not on the command, so a replica
    that turned it into a result would diverge. Exceptions from ``restore`` are not caught either.
    If ``snapshot`` raises when a new base is due, the old base stays.

    With ``rare_bases``, the limit on kept commands grows with a large base. The machine then pauses
    for fewer snapshots, but a rollback takes longer.
    """

    def __init__(
        self, machine: Machine, *, total: bool = False, undo: bool = True, rare_bases: bool = False
    ) -> None:
        self._rare_bases = rare_bases
        self._commands_max = UNDO_COMMANDS_MAX
        self.machine: Final = machine
        self._total = total
        self._undoes = undo and not total
        self._base = b""
        self._since: list[tuple[int, bytes]] = []
        self._since_bytes = 0
        self._tried = 0
        """The length of ``_since`` when a new base last failed."""
        if self._undoes:
            self._renew(b"".join(machine.snapshot()))

    def apply(self, slot: int, command: bytes) -> tuple[int, bytes]:
        """Apply ``command``. Returns (``OutcomeStatus.APPLIED``, result), or (``FAILED``, the
        error's class name) if the machine raises or returns an invalid result.

        With ``undo=False``, a line break and the error's message follow the class name. ``TooOld``
        and ``MemoryError`` are not caught.
        """
        if self._total:
            return _APPLIED, self.machine.apply(slot, command)
        failure = message = ""
        try:
            result = self.machine.apply(slot, command)
            given: object = result
            if not isinstance(given, bytes):
                failure = "TypeError"
            elif len(result) > RESULT_BYTES_MAX:
                failure = "ResultTooLarge"
        except TooOld, MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - whatever a user's code raises
            failure = type(error).__name__
            message = "" if self._undoes else message_of(error)
        if not self._undoes:
            if failure:
                return OutcomeStatus.FAILED, f"{failure}\n{message}".encode("utf-8", "replace")
            return _APPLIED, result
        if failure:
            self._undo()
            return OutcomeStatus.FAILED, failure.encode("utf-8", "replace")
        self._since.append((slot, command))
        self._since_bytes += len(command)
        is_long = len(self._since) - self._tried >= self._commands_max
        if is_long or self._since_bytes >= self._bytes_max:
            self._rebase()
        return _APPLIED, result

    def query(self, query: bytes) -> bytes:
        """Answer a read. Raises :class:`QueryFailed` with the class name if the machine raises."""
        try:
            return self.machine.query(query)
        except Exception as error:
            raise QueryFailed(type(error).__name__) from error

    def snapshot(self) -> Iterable[bytes]:
        """The machine's snapshot, captured now."""
        return self.machine.snapshot()

    def restore(self, data: bytes) -> None:
        """Replace the state with the snapshot ``data``."""
        self.machine.restore(data)
        if self._undoes:
            self._renew(data)

    def _undo(self) -> None:
        self.machine.restore(self._base)
        for slot, command in self._since:
            self.machine.apply(slot, command)
        if self._since:
            self._rebase()

    def _rebase(self) -> None:
        try:
            self._renew(b"".join(self.machine.snapshot()))
        except Exception:  # noqa: BLE001 - the writer of snapshots reports the error
            self._tried, self._since_bytes = len(self._since), 0

    def _renew(self, base: bytes) -> None:
        self._base, self._bytes_max = base, max(UNDO_BYTES_MIN, 2 * len(base))
        self._since = []
        self._since_bytes = self._tried = 0
        if self._rare_bases:
            self._commands_max = max(UNDO_COMMANDS_MAX, len(base) // UNDO_COMMAND_BYTES)


def message_of(error: BaseException) -> str:
    """The message of a user's exception, as text that can be sent: at most MESSAGE_CHARS_MAX
    characters, and "" if the exception's ``__str__`` fails.
    """
    try:
        return str(error)[:MESSAGE_CHARS_MAX].encode("utf-8", "replace").decode()
    except Exception:  # noqa: BLE001 - the exception's __str__ is the user's code too
        return ""
