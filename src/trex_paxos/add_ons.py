"""Loads the add-ons, each of which may be removed from an installation.

The rest of TRex, the *backbone*, reaches an add-on only through this module or a package's lazy
exports, and only when the add-on is used. For example, a process that runs no service loads none of
the code for services.
"""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

from trex_paxos.core.errors import BaseTrexError

if TYPE_CHECKING:
    from trex_paxos.core.metadata.service_machine import BaseServiceMachine

FEATURES: Final = {
    "node": "data stores",
    "partitions": "groups of workers",
    "service": "services",
    "etcd": "etcd's API",
}
"""The package of each add-on, relative to ``trex_paxos``, and what users call the feature."""


class AddOnMissingError(ModuleNotFoundError, BaseTrexError):
    """A feature was asked for, but the feature's add-on has been removed from this installation."""


def has_add_on(name: str) -> bool:
    """True if the add-on that has the module ``name``, such as ``service.cli``, is installed."""
    try:
        found = find_spec(f"trex_paxos.{package_of(name)}")
    except AddOnMissingError:
        return False
    return found is not None and found.origin is not None  # an emptied folder has no origin


def missing_add_on(package: str) -> AddOnMissingError:
    """The error that says that the add-on ``package`` is not installed."""
    return AddOnMissingError(
        f"this installation of TRex has no support for {FEATURES[package]}, because the "
        f"package trex_paxos.{package} is missing. Install TRex again"
    )


def require_add_on(name: str) -> None:
    """Raise :class:`AddOnMissingError` unless :func:`has_add_on`."""
    if not has_add_on(name):
        raise missing_add_on(package_of(name))


def load_add_on(name: str) -> Any:  # noqa: ANN401 - the caller states the type of what it takes
    """Import and return the module ``trex_paxos.NAME`` of an add-on. Raises
    :class:`AddOnMissingError` if the add-on is not installed."""
    require_add_on(name)
    return import_module(f"trex_paxos.{name}")


class AddOnModule:
    """Stands for the module ``trex_paxos.NAME`` of an add-on, and loads it when one of its names is
    first used. To keep the types, import the real module under ``TYPE_CHECKING``."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # tools such as doctest probe every object for special names
            raise AttributeError(name)
        found: object = getattr(load_add_on(self._name), name)
        setattr(self, name, found)  # later uses are plain attribute lookups
        return found


def service_machine_for(cls: type) -> BaseServiceMachine:
    """A new state machine for the user's class ``cls``. Raises ``ServiceError`` if the class cannot
    be a service."""
    machine: BaseServiceMachine = load_add_on("service.shards.machine").machine_for(cls)
    return machine


def package_of(name: str) -> str:
    """The key in ``FEATURES`` of the add-on that has the module ``name``."""
    (package,) = (each for each in FEATURES if f"{name}.".startswith(f"{each}."))
    return package
