"""Lets pickles from earlier releases load, although their public classes have moved to other
modules.

A pickle refers to a class by the module that defined it. Unpickling imports that old module and
looks up the name. The class's current module is imported only at that point, so programs that load
no old pickles pay nothing for this.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

_REQUEST_ERRORS = (
    "Behind Compacted Failed Fenced NoQuorum NotGranted OutcomeUnknown Rejected ResultLost "
    "TooLarge TrexError Unauthorized Unavailable _restored"
)
_SQL = (
    "QueryResult SqlBusyError SqlDeadlineError SqlError SqlInvalidError SqlMemoryError "
    "SqlRefusedError SqlTooLargeError SqlUnavailableError"
)
_MOVED: dict[str, dict[str, str]] = {
    "core.learner": {"core.stream.learner": "LearnerConfig"},
    "core.messages": {"core.wire.messages": "Answer Ballot Era Eras Outcome PeerView Seat Status"},
    "core.metadata.partitions.view": {
        "partitions.core.view": "GroupInfo PartitionInfo Route WorkerInfo"
    },
    "core.metadata.places": {"core.metadata.rings.places": "RingPlace"},
    "core.proof": {"core.stream.proof": "ContradictionError"},
    "listeners.blocking_replica": {"service.listener.blocking_replica": "BlockingReplica"},
    "listeners.follower": {"listeners.options": "ListenerOptions Observer"},
    "listeners.listener": {
        "listeners.reads": "ListenerStatus NoPartitionError NotReadyError",
        "listeners.view": "NoRingError",
    },
    "listeners.network": {"listeners.source.network": "Network SourceError"},
    "listeners.read_replica": {"service.listener.read_replica": "BucketNotServedError ReadReplica"},
    "listeners.sql": {"listeners.sql.queries": _SQL},
    "listeners.store": {"listeners.store.file": "StoreError"},
    "service.marks": {"service.definition.marks": "ServiceError"},
    "testing.determinism": {"service.testing.determinism": "NotDeterministic"},
    "voters.client.api": {"client.base": "Rows"},
    "voters.client.partitions": {},
    "voters.client.partitions.partition": {
        "partitions.client.partition": "BlockingPartition Partition"
    },
    "voters.client.partitions.runs": {"partitions.client.partition": "BlockingPartition Partition"},
    "voters.client.partitions.worker": {"partitions.client.worker": "Worker"},
    "voters.driver": {
        "core.request_errors": _REQUEST_ERRORS,
        "client.driver.driver": "Driver",
        "client.driver.pipeline": "Ticket",
    },
    "voters.driver.errors": {"core.request_errors": _REQUEST_ERRORS},
    "voters.errors": {"core.request_errors": _REQUEST_ERRORS},
    "voters.journal": {"voters.storage.segments": "JournalError"},
    "voters.keeper": {"client.leases": "HeldLease"},
    "voters.locks": {"client.locks": "HeldClaim TokenGuard"},
    "voters.server": {"voters.server.voter": "Voter"},
    "voters.states": {"client.driver.connection_state": "ConnectionState"},
}
"""For each earlier module, the present modules of its names. All are relative to ``trex_paxos``.
The names are those of public classes, and of what their pickles refer to.

If the earlier module still exists, its ``__getattr__`` must be :func:`moved_from`. Otherwise
:class:`GoneModules` makes it, and so a package that is gone needs an entry too.
"""
_PREFIX = "trex_paxos."
_RENAMED = {
    "trex_paxos.voters.driver": "trex_paxos.client.driver",
    "trex_paxos.runtime.deliveries": "trex_paxos.client.deliveries",
    "trex_paxos.runtime.cluster_file": "trex_paxos.runtime.identity.cluster_file",
    "trex_paxos.voters.do": "trex_paxos.client.do",
    "trex_paxos.voters.when": "trex_paxos.client.when",
    "trex_paxos.voters.client": "trex_paxos.client",
}
"""The packages and modules that stored data knows by an earlier name. The first match counts."""


def _replaced(module: str, pairs: Iterable[tuple[str, str]]) -> str:
    for old, new in pairs:
        if f"{module}.".startswith(f"{old}."):
            return new + module.removeprefix(old)
    return module


def stored_name(module: str) -> str:
    """The name of ``module`` in snapshots and logged results, which is equal in all releases."""
    return _replaced(module, ((present, stored) for stored, present in _RENAMED.items()))


def present_name(stored: str) -> str:
    """The inverse of :func:`stored_name`."""
    return _replaced(stored, _RENAMED.items())


def _is_renamed(module: str) -> bool:
    try:
        return present_name(module) != module and find_spec(present_name(module)) is not None
    except ModuleNotFoundError:
        return False


def moved_from(module: str) -> Callable[[str], object]:
    """Return a ``__getattr__`` for ``module`` that finds the names that have moved out of it."""

    def find(name: str) -> object:
        for home, names in _MOVED.get(module.removeprefix(_PREFIX), {}).items():
            if name in names.split():
                return getattr(import_module(_PREFIX + home), name)
        if not name.startswith("__") and _is_renamed(module):
            return getattr(import_module(present_name(module)), name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return find


class GoneModules:
    """Finds and loads the earlier modules that no longer exist. As the last finder of
    ``sys.meta_path``, it is asked only for a module that no other has found."""

    def find_spec(
        self, name: str, _path: Sequence[str] | None = None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The spec of the earlier module ``name``, or None if there was no such module.
        Raises ``AddOnMissingError`` if ``name`` belongs to an add-on that was removed."""
        if not name.startswith(_PREFIX):
            return None
        from trex_paxos.add_ons import FEATURES, missing_add_on  # this module imports the core

        package = name.split(".")[1]
        if package in FEATURES and not getattr(sys.modules.get(_PREFIX + package), "__file__", ""):
            raise missing_add_on(package)
        if name.removeprefix(_PREFIX) not in _MOVED and not _is_renamed(name):
            return None
        return ModuleSpec(name, self, origin=__file__, is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """A module that has only the names that have moved."""
        module = ModuleType(spec.name)
        vars(module)["__getattr__"] = moved_from(spec.name)
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Such a module has no code to run."""
