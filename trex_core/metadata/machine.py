"""The metadata service as a replicated ``Machine``, with a fast path for plain writes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from trex_paxos.core.levels import ETCD_LEVEL, LEVEL
from trex_paxos.core.machine import METADATA, OnError
from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import (
    Change,
    ConfigEntry,
    CountedEntry,
    Done,
    Lease,
    LevelRaise,
    Member,
    encode_command,
    is_put,
    plain_put,
)
from trex_paxos.core.metadata.cost import may_take_long
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.nodes.transitions import timed
from trex_paxos.core.metadata.queries import KeptRings, answer
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX, Ring
from trex_paxos.core.metadata.state import EMPTY, MetadataState, used_by
from trex_paxos.core.metadata.transitions import apply

WRITTEN_MAX: Final = 1024
"""Maximum number of buffered key writes. Merging that many takes a few milliseconds."""

_encoder: Final = msgspec.msgpack.Encoder()
_SPECIAL: Final = (SETTING_PREFIX, limits.BYTES_PREFIX)
_Result = tuple[MetadataState, bytes, tuple[Change, ...]]


class MetadataMachine:
    """The metadata service as a ``Machine``. The machine is total (any bytes give a result), so its
    guard needs no rollback data.

    ``state`` is the newest state, and ``changes`` are the changes of the last ``apply``. Both are
    immutable values, and must be read in the thread that applies.

    Most commands write one ordinary key, and the state is rarely read between them. Such writes are
    buffered in a dict and merged when the state is read. :func:`apply` defines the behaviour and
    handles all other commands. tests/core/test_sessions_fastpath.py compares the two paths.
    """

    level_known: Final = LEVEL
    """The highest feature level that this machine supports."""
    name: str = METADATA

    def __init__(self, state: MetadataState = EMPTY) -> None:
        self.state = state
        self.changes: tuple[Change, ...] = ()
        self.kept_rings: Final = KeptRings()
        self.kept_ring: Final = self.kept_rings.default
        self._prepared: tuple[MetadataState, int, bytes, _Result, list[Change]] | None = None
        """The outcome of a :meth:`preparation`: the arguments and the result of :func:`apply`, and
        the changes that may concern a ring."""
        self._decoded: tuple[bytes, MetadataState] | None = None
        self.slot_time_ms: Callable[[], int] = int
        """Returns the time of the slot that is being applied. The replica sets this attribute, and
        also ``on_error`` for a subclass that runs a service."""
        self.on_error: OnError = lambda *_: None

    @property
    def state(self) -> MetadataState:
        """The newest state."""
        if self._written:
            before = self._state
            self.state = msgspec.structs.replace(
                before,
                slot=self._slot,
                config=before.config.update(self._written),
                keys=before.keys.merged(sorted(self._added)) if self._added else before.keys,
                row_bytes=self._row_bytes,
                revision=self._slot if before.level >= ETCD_LEVEL else 0,
                deleted=(),
            )
        return self._state

    @state.setter
    def state(self, state: MetadataState) -> None:
        self._state, self._slot, self._row_bytes = state, state.slot, state.row_bytes
        self._written: dict[str, ConfigEntry] = {}
        self._added: list[str] = []

    @property
    def leases(self) -> Map[int, Lease]:
        """The leases of ``state``, without the cost of merging the buffered writes."""
        return self._state.leases

    @property
    def members(self) -> Map[str, Member]:
        """The members of ``state``, as cheap as :attr:`leases`."""
        return self._state.members

    def _collect(self, slot: int, key: str, value: str) -> bool:
        """Buffer the write of a key and return True, unless the write involves a lease, a binary
        value, the ring or a limit. Then return False: nothing is buffered, and the caller must
        apply the command in the ordinary way."""
        written, config = self._written, self._state.config
        grown = len(value) if value.isascii() else len(value.encode())
        if grown > limits.CONFIG_VALUE_BYTES_MAX or key.startswith(_SPECIAL):
            return False
        old = written.get(key) or config.get(key)
        if old is None:
            key_bytes = len(key.encode())
            is_full = len(config) + len(self._added) >= limits.CONFIG_KEYS_MAX
            if is_full or not 0 < key_bytes <= limits.KEY_BYTES_MAX:
                return False
            grown += limits.ROW_BYTES + key_bytes
        elif type(old) is ConfigEntry or (type(old) is CountedEntry and not old.lease):
            key = old.key  # keep one copy of the key in memory
            grown -= len(old.value) if old.value.isascii() else len(old.value.encode())
        else:
            return False
        if self._row_bytes + grown > limits.STATE_BYTES_MAX or len(written) >= WRITTEN_MAX:
            return False
        if old is None:
            self._added.append(key)
        if old is None or self._state.level < ETCD_LEVEL:
            new = ConfigEntry(key, value, slot)
        else:
            new = CountedEntry(key, value, slot, 0, old.created, old.version + 1)
        written[key] = new
        self._slot = slot
        self._row_bytes += grown
        self.changes = (Change("config", key, old, new),)
        return True

    def apply(self, slot: int, command: bytes) -> bytes:
        """Apply ``command`` in ``slot``, and return the encoded result. Raises only ``TooOld``, for
        a command of a feature level that this program does not know."""
        put = plain_put(command)
        if put is not None and self._collect(slot, put.key, put.value):
            return _encoder.encode(Done(slot))
        state, prepared, self._prepared = self.state, self._prepared, None
        if prepared is not None and prepared[0] is state and prepared[1:3] == (slot, command):
            self.state, result, self.changes = prepared[3]
            self.kept_rings.note(self._state, prepared[4])
        else:
            self.state, result, self.changes = apply(state, slot, command)
            self.kept_rings.note(self._state, self.changes)
        if self._state.nodes:
            self.state, self.changes = timed(self._state, self.changes, self.slot_time_ms())
        return result

    def why_no_call(self, command: bytes) -> str:  # noqa: ARG002 - a subclass looks at it
        """Why a leader must not propose this command for a service; "" if the leader may."""
        return "this cluster runs no service. Its voters were started without --service"

    def preparation(self, slot: int, command: bytes) -> Callable[[], None] | None:
        """For a command that may take long, return a function that computes the command's effect on
        the current state, so that :meth:`apply` is quick. Any thread may call that function, which
        changes no state. Returns None for a quick command."""
        if is_put(command) or not may_take_long(self.state, command):
            return None
        state = self.state

        def prepare() -> None:
            result = apply(state, slot, command)
            of_rings = [
                each
                for each in result[2]
                if each.kind == "member" or each.key.startswith(SETTING_PREFIX)
            ]
            self._prepared = state, slot, command, result, of_rings

        return prepare

    @property
    def used(self) -> tuple[int, ...]:
        """How much the state uses of each of ``state.QUOTAS``."""
        return used_by(self.state)

    @property
    def level(self) -> int:
        """The current feature level."""
        return self._state.level

    def level_command(self, level: int) -> bytes:
        """The command that raises the feature level to ``level``."""
        return encode_command(LevelRaise(level))

    @property
    def ring(self) -> Ring:
        """The default ring at the newest state."""
        return self.kept_ring.of(self.state)

    def ring_named(self, name: str) -> Ring:
        """A ring at the newest state; "" is the default one. Raises ``KeyError`` for an unknown
        name."""
        kept = self.kept_rings.named(self.state, name)
        if kept is None:
            raise KeyError(name)
        return kept.of(self.state)

    def query(self, query: bytes) -> bytes:
        """Answer an encoded question. Any bytes give a reply."""
        return answer(self.state, query, self.kept_rings)

    def snapshot(self) -> Iterator[bytes]:
        """Capture the current state. The chunks may be read later."""
        return state_chunks(self.state)

    def prepare_restore(self, data: bytes | None) -> None:
        """Decode ``data``, so that :meth:`restore` is quick; None: drop what was decoded. Any
        thread may call this method. It changes no state, and raises what ``restore`` would."""
        self._decoded = None if data is None else (data, state_from(data))

    def restore(self, data: bytes) -> None:
        """Replace the state with the snapshot ``data``. Raises :class:`StateError` for invalid
        bytes, or ``TooOld`` for an unknown feature level, and then leaves the state unchanged."""
        decoded, self._decoded = self._decoded, None
        self.state = decoded[1] if decoded is not None and decoded[0] is data else state_from(data)
        self.changes = ()
        self.kept_rings.forget()
