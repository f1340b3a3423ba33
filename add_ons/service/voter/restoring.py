"""Restoring a service from the backups or salvaged files of a lost cluster.

A state that cannot be written is kept as the calls that rebuild the state
(``service.calls.kept_calls``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from trex_paxos.core.levels import KEPT_LEVEL
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.seed import Merged
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot
from trex_paxos.core.wire.messages import Value
from trex_paxos.runtime.interpreter.code_fingerprint import code_of
from trex_paxos.service.calls.kept_calls import KeptCall, KeptCalls, checksum_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.recovery.restore import Judge, UnopenedMachine, replayed_life
from trex_paxos.voters.server.replica import Replica


def first_life(
    merged: Merged, machine: ServiceMachine, warn: Callable[[str], None], judge: Judge
) -> Replica:
    """The replica from which a restored cluster starts: the snapshot and the later commands of
    ``merged``, applied to the new ``machine`` of a service.

    If the resulting state cannot be written, the replica holds the earlier state and the commands
    instead. ``warn`` gets each warning. See ``voters.recovery.restore.first_life``.
    """
    snapshot = merged.newest.snapshot
    base = snapshot.machine if snapshot.slot else b"".join(machine.snapshot())
    calls: list[KeptCall] = []

    def keep(slot: int, value: Value, result: bytes) -> None:
        checksum = checksum_of(value.command, result)
        calls.append(KeptCall(slot, value.time_ms, value.command, checksum))

    replica = replayed_life(merged, machine, warn, judge, after_command=keep)
    for text in machine.warnings:
        warn(text)
    if _can_be_written(machine):
        return replica
    # At this level more states can be written. The level also keeps older programs from loading the
    # kept calls.
    machine.apply(replica.applied + 1, machine.level_command(KEPT_LEVEL))
    if _can_be_written(machine):
        return replica
    state = machine.snapshot_of_calls(KeptCalls(base, calls, code_of(machine.cls)))
    unopened = Replica(UnopenedMachine(machine.name), replica.chain)
    genesis = replica.genesis or NOT_FORMED
    unopened.restore(
        Snapshot(
            replica.applied, replica.chain, genesis, replica.sessions, b"".join(state), replica.eras
        )
    )
    return unopened


def _can_be_written(machine: ServiceMachine) -> bool:
    try:
        deque(machine.snapshot(), 0)
    except StateUnwritable:
        return False
    return True
