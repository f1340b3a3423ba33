"""Tracks which state machine the cluster runs, as reported by the voters.

A read replica runs its own copy of a service's class. It must not apply any slot until a voter has
confirmed that the cluster runs the same service.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.monitoring.vitals import NO_METADATA
from trex_paxos.listeners.following.logs import log
from trex_paxos.listeners.machines import (
    MetadataOnly,
    followed_by,
    in_words,
)


class MachineCheck:
    """Compares what voters say with the ``machine`` of the listener ``name``."""

    def __init__(
        self, name: str, machine: Callable[[], MetadataMachine], service: BaseServiceMachine | None
    ) -> None:
        self._name = name
        self.current: Final = machine
        self.service: Final = service
        self.may_apply = service is None
        """True if slots may be applied. For a read replica, False until a voter has confirmed that
        the cluster runs the service.
        """

    @property
    def followed(self) -> str:
        """The name of the cluster's state machine; "" while it is not known."""
        return followed_by(self.current()) if self.may_apply else ""

    def hear(self, name: str) -> None:
        """Note that a voter that holds the cluster's data runs the machine ``name``; "": no
        service. Raises :class:`ConfigError` if this is a read replica of anything else."""
        machine = self.current()
        if isinstance(machine, MetadataOnly):
            before = machine.followed
            machine.hear(name)
            if before != machine.followed == OWN_MACHINE:
                log(logging.WARNING, "listener.metadata.absent", why=NO_METADATA)
        elif not self.may_apply:
            if name != machine.name:
                raise ConfigError(
                    f"{self._name} is a read replica of {in_words(machine.name)}, but the cluster "
                    f"runs {in_words(name)}. Pass open_replica the class that the voters run, or "
                    "a different cluster file. Alternatively, use open_listener, which needs no "
                    "class"
                )
            self.may_apply = True
