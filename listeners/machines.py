"""The state machine of a listener that keeps only the *metadata*, which is TRex's built-in state:
keys, members, leases and locks.

A cluster may also run a service, which is a user's replicated class. Calls to a service never
change the metadata, so this machine skips them. As a result, it does not have the service's state,
and its client sessions record empty results for those calls. Neither affects which later commands
are applied, but a snapshot must never be made from such an incomplete state.
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX, TooOld, service_machine
from trex_paxos.core.metadata.calls import is_service, split_state
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.snapshot import SnapshotError

SOME_SERVICE: Final = SERVICE_PREFIX
"""The name of a cluster's machine if the log has a call, but no voter has named the service."""


class MetadataOnly(MetadataMachine):
    """A machine that holds only a cluster's metadata. ``followed`` is the name of the cluster's own
    machine; "" if that name is not known.
    """

    def __init__(self, state: MetadataState = EMPTY, followed: str = "") -> None:
        super().__init__(state)
        self.followed = followed

    def hear(self, name: str) -> None:
        """Note that the cluster's machine is ``name``, unless more is known already."""
        if is_more_than_metadata(name):
            if self.followed in ("", METADATA, SOME_SERVICE):
                self.followed = name
        else:
            self.followed = self.followed or name

    def apply(self, slot: int, command: bytes) -> bytes:
        """Apply a command of the metadata, and skip the commands of the cluster's own machine.
        Returns the encoded result, which is empty for a skipped command."""
        if is_service(command):
            self.hear(SOME_SERVICE)
        else:
            try:
                return super().apply(slot, command)
            except TooOld:
                if self.followed != OWN_MACHINE:
                    raise
        self.changes = ()
        return b""


def followed_by(machine: MetadataMachine) -> str:
    """The name of the machine of the cluster that ``machine`` follows; "" if unknown."""
    return machine.followed if isinstance(machine, MetadataOnly) else machine.name


def in_words(name: str) -> str:
    """A description of the machine ``name``, for an error message."""
    if name == OWN_MACHINE:
        return "a custom Machine"
    if name.startswith(SERVICE_PREFIX):
        return "a service" if name == SOME_SERVICE else f"the service {name[len(SERVICE_PREFIX) :]}"
    return "no service"


def is_more_than_metadata(name: str) -> bool:
    """True if the machine ``name`` is known to hold state that is not metadata."""
    return name not in ("", METADATA)


def metadata_in(data: bytes, name: str = "") -> tuple[MetadataState, str]:
    """The metadata in a machine's snapshot, and the name of the machine if that machine is a
    service (else ""). ``name`` is the cluster's machine, if that is known. Raises
    :class:`SnapshotError` if the metadata cannot be decoded, or ``TooOld`` if that needs a newer
    TRex. For a user's own machine, the result is an empty state instead."""
    try:
        head, metadata, _ = split_state(data)
        return state_from(metadata), "" if head is None else service_machine(head.name)
    except (ValueError, msgspec.MsgspecError, TooOld) as error:
        if name == OWN_MACHINE:
            return EMPTY, ""
        if isinstance(error, TooOld):
            raise
        raise SnapshotError(f"the metadata in it cannot be decoded: {error}") from error
