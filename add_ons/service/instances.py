"""Creating, checking and querying an instance of a service's class."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from itertools import compress
from operator import call, gt
from typing import Any, Final, TypeVar
from weakref import WeakSet

from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.databases import file_of
from trex_paxos.service.definition.marks import ServiceError
from trex_paxos.service.definition.service import Service, making, refusal, why_unannotated
from trex_paxos.service.snapshots.objects.constants import constants_of
from trex_paxos.service.snapshots.processes import TrialAborted
from trex_paxos.service.snapshots.state import faults_of, why_not_restorable

_T = TypeVar("_T")
_restorable: Final[WeakSet[Service]] = WeakSet()


def new_instance(service: Service, run: Callable[[type], Any] = call) -> Any:  # noqa: ANN401
    """Create an instance with the state before the first command.

    ``run`` gets the class, and calls it. Raises :class:`ServiceError` if the state cannot be kept,
    with every reason that shows without verifying a snapshot.
    """
    title = service.cls.__name__
    with making(service.cls):
        instance = run(service.cls)
    service.initial  # noqa: B018 - reading the property initializes the kinds
    if service.has_own_snapshot:
        faults = []
    else:
        # Read these values now, before a command or a deployment can change them.
        constants_of(service), service.shared_variables, service.object_versions
        faults = _faults_of_holders(service, instance)
        if not service.asks_for_objects and (untyped := _faults_of_types(service, instance)):
            raise refusal(service.cls, faults + untyped, is_of_state=True)
    if faults:
        raise ServiceError.of_all(title, faults)
    return instance


def check_restorable(service: Service, instance: object) -> None:
    """Raise :class:`ServiceError` if a snapshot of a new instance fails verification.

    One verification serves all replicas in a process. An aborted verification raises nothing: the
    class may be right, and each later snapshot reports the problem. Nor does a loss, because a
    voter without snapshots still has all data in its journal.
    """
    if service in _restorable:
        return
    with suppress(TrialAborted):
        if why := why_not_restorable(service, instance, may_fall_back=True, may_lose=True):
            raise ServiceError.of_all(service.cls.__name__, [f"after __init__, {why}"])
        _restorable.add(service)


def _faults_of_holders(service: Service, instance: object) -> list[str]:
    """A message for each part of the state that a restore could not replace, such as a value that
    instances share, or a database in a file.
    """
    title, initial = service.cls.__name__, service.initial
    faults = [
        f"a database's function, or an attribute that is no state, holds a part of {title}.{name}, "
        f"and would keep the old one after a restore. Let it read `self.{name}` each time, as a "
        "lambda does"
        for name in sorted(initial.held_within)
    ]
    if _memory_of(instance) is _memory_of(initial.instance):
        faults.append(
            f"all instances of {title} share their attributes. Remove what makes it a singleton"
        )
    if class_info_of(service.cls).is_opaque:
        faults.append(
            f"{title} has a native base class, whose data a snapshot would lose. Keep an object "
            "of that class in an attribute instead"
        )
    for name in initial.settings:
        database = getattr(instance, name)
        if database is getattr(service.cls, name, None):
            faults.append(f"all instances share {title}.{name}. Set it in __init__")
        elif file_of(database):
            faults.append(
                f'{title}.{name} is a file. Use sqlite3.connect(":memory:"), or name it in '
                "`not_state` if it is no state"
            )
    return faults


def _memory_of(instance: object) -> object:
    return getattr(instance, "__dict__", instance)


def _faults_of_types(service: Service, instance: object) -> list[str]:
    title, initial = service.cls.__name__, service.initial
    faults, fit = why_unannotated(instance, (*service.attributes, *service.not_state)), []
    for name, codec in service.attributes.items():
        value: Any = getattr(instance, name, None)
        if not hasattr(instance, name):
            faults.append(f"{title}.{name} has no value. Set it in __init__")
        elif codec and value is getattr(service.cls, name, None) and not value.__hash__:
            faults.append(f"all instances share {title}.{name}. Set it in __init__")
        elif codec or name not in initial.settings:
            fit.append(name)
    return faults + [f"after __init__, {each}" for each in faults_of(service, instance, fit)]


def check_separate(service: Service, one: object, other: object) -> None:
    """Raise :class:`ServiceError` if two new instances share an attribute that can change."""
    databases = service.initial.databases
    for name in (*service.initial.declared, *databases):
        value = getattr(one, name, None)
        if value is getattr(other, name, None) and (name in databases or not value.__hash__):
            raise ServiceError(
                f"all instances share {service.cls.__name__}.{name}, but each bucket needs its "
                "own. Make a new one in __init__"
            )


def as_query(
    service: Service,
    instance: object,
    capturing: AbstractContextManager[object],
    query: Callable[..., _T],
) -> Callable[..., _T]:
    """Wrap ``query`` so that the defaultdicts of ``instance`` stay unchanged.

    Reading a missing key adds the key, and only one replica runs a query, so the replicas would
    differ. The wrapper removes the added keys again, and holds ``capturing`` meanwhile: the lock
    under which a snapshot captures the state.
    """
    if not service.initial.has_defaultdicts:
        return query

    def undone(*args: object, **kwargs: object) -> _T:
        with capturing:
            found = service.initial.defaultdicts_of(instance)
            sizes = list(map(len, found))
            try:
                return query(*args, **kwargs)
            finally:
                have_grown = map(gt, map(len, found), sizes, strict=False)
                for grown, size in compress(zip(found, sizes, strict=True), have_grown):
                    while len(grown) > size:
                        grown.popitem()

    return undone
