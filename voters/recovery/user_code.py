"""Loads a user's state machine from the ``MODULE:CLASS`` given in a command-line option."""

from __future__ import annotations

import pkgutil
import sys
from pathlib import Path
from typing import Final

from trex_paxos.add_ons import AddOnMissingError, load_add_on
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import METADATA, Machine
from trex_paxos.core.metadata.machine import MetadataMachine

_METHODS: Final = ("apply", "query", "snapshot", "restore")


def machine_named(service: str | None, machine: str | None = None) -> Machine | None:
    """A new machine for ``--service`` or ``--machine``; None if neither was given. Their modules
    may be in the current folder. Raises :class:`ConfigError` if the named code cannot be loaded or
    makes no state machine.
    """
    if service:
        return _service(service)
    if machine == METADATA:
        return MetadataMachine()
    return _own(machine) if machine else None


def _service(path: str) -> Machine:
    try:
        add_on = load_add_on("service.voter")
    except AddOnMissingError as error:
        raise ConfigError(str(error)) from error
    try:
        made: Machine = add_on.machine_for(add_on.load_service(path))
    except add_on.ServiceError as error:
        raise ConfigError(str(error)) from error
    return made


def _own(path: str) -> Machine:
    if (folder := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, folder)
    try:
        made: Machine = pkgutil.resolve_name(path)()
    except (Exception, SystemExit) as error:
        raise ConfigError(
            f"--machine {path} could not create a machine: {error!r}. Pass MODULE:CLASS, where "
            f"CLASS is a class or function that takes no arguments, and MODULE is in {folder} or "
            "installed"
        ) from error
    if lacks := [name for name in _METHODS if not callable(getattr(made, name, None))]:
        raise ConfigError(
            f"--machine {path} is not a `Machine`: it is missing {', '.join(lacks)}. For a class "
            "with @command, use --service"
        )
    return made
