"""A service's state that cannot be written, kept as an earlier state and the later commands.

Only a restore makes this form (``voters.recovery.restore``), as the first snapshot of a new
cluster. The metadata is stored as usual, so listeners follow. A replica of the service runs the
commands again at each load of that snapshot, each command with the original slot and time.
"""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from trex_paxos.core.metadata.calls import is_service, without_texts
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.runtime.interpreter.code_fingerprint import (
    Code,
    changed_parts,
    code_of,
    in_this_python,
    parts_in_words,
)

KEPT_LAYOUT: Final = b"calls"
"""The ``StateHead.layout`` that marks a snapshot with an earlier state and the later commands.

The marker is in the snapshot's header, because the bytes of a class's own ``snapshot`` may be
anything that a caller has stored.
"""


class KeptCall(NamedTuple):
    """A command that was applied, with a checksum of the result from :func:`checksum_of`."""

    slot: int
    time_ms: int
    command: bytes
    checksum: int


def checksum_of(command: bytes, result: bytes) -> int:
    """A checksum of ``result`` without error texts, which must be equal in each run of ``command``.
    0 if the command is not for the service.
    """
    return crc32(without_texts(result)) if is_service(command) else 0


class KeptCalls(msgspec.Struct, frozen=True, array_like=True):
    """A machine's encoded state (``base``), the later ``calls``, and the ``code`` that ran them."""

    base: bytes
    calls: list[KeptCall]
    code: Code

    def encode(self) -> bytes:
        """The bytes that :func:`decode_kept` reads."""
        return msgspec.msgpack.encode(self)

    def run(self, machine: MetadataMachine, cls: type) -> str:
        """Restore ``base`` into a spare ``machine`` of the class ``cls``, and replay the calls.

        Returns a warning if the code or a result differs from the first run, and else "".
        """
        machine.restore(self.base)
        other_results = 0
        for call in self.calls:
            machine.slot_time_ms = partial(int, call.time_ms)
            result = machine.apply(call.slot, call.command)
            other_results += checksum_of(call.command, result) != call.checksum
        differences = []
        if changes := changed_parts(in_this_python(self.code, cls), code_of(cls)):
            differences.append(f"under changed code ({parts_in_words(changes)})")
        if other_results:
            differences.append(f"with other results for {other_results:,} of them")
        if not differences:
            return ""
        return (
            "The calls that this cluster was restored from have been replayed "
            f"{' and '.join(differences)}. So the state may differ from the restored one: check "
            "the data. To get that back, restore the same files again, with the old code."
        )


def decode_kept(data: bytes) -> KeptCalls:
    """Decode the bytes from :meth:`KeptCalls.encode`. Raises ``StateError`` if they are damaged."""
    try:
        return msgspec.msgpack.decode(data, type=KeptCalls)
    except ValueError as error:
        raise StateError(f"the calls in the snapshot are damaged: {error}") from error
