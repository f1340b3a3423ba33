"""Making and using an instance of a service's class."""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from operator import call, gt
from typing import Any, TypeVar

from trex_paxos.service.databases import file_of
from trex_paxos.service.deferred import UnreadStates
from trex_paxos.service.definition import Service
from trex_paxos.service.marks import ServiceError
from trex_paxos.service.state import faults_of, why_unannotated
from trex_paxos.service.values.containers import defaultdicts_in

_T = TypeVar("_T")


def new_instance(service: Service, run: Callable[[type], Any] = call) -> Any:  # noqa: ANN401
    """An instance with the state before the first command. Raises :class:`ServiceError` with all
    the reasons why its state cannot be kept."""
    title = service.cls.__name__
    try:
        instance = run(service.cls)
        service.pristine  # noqa: B018 - the kinds learn from it
    except Exception as error:
        raise ServiceError(
            f"{title}() raised {type(error).__name__}: {error}. A replica makes its instance "
            "without arguments"
        ) from error
    faults, fit = why_unannotated(service, instance), []
    for name, codec in service.attributes.items():
        value: Any = getattr(instance, name, None)
        if not hasattr(instance, name):
            faults.append(f"{title}.{name} has no value. Set it in __init__")
        elif value is getattr(service.cls, name, None) and (codec is None or not value.__hash__):
            faults.append(f"all instances share {title}.{name}. Set it in __init__")
        elif codec is None and file_of(value):
            faults.append(f'{title}.{name} is a file. Use sqlite3.connect(":memory:")')
        else:
            fit.append(name)
    faults += [f"after __init__, {each}" for each in faults_of(service, instance, fit)]
    if faults:
        raise ServiceError.of_all(title, faults)
    return instance


def check_separate(service: Service, one: object, other: object) -> None:
    """Raise :class:`ServiceError` if two new instances share an attribute that can change."""
    for name, codec in service.attributes.items():
        value = getattr(one, name)
        if value is getattr(other, name) and (codec is None or not value.__hash__):
            raise ServiceError(
                f"all instances share {service.cls.__name__}.{name}, but each bucket needs its "
                "own. Make a new one in __init__"
            )


def as_query(
    service: Service, instance: object, unread: UnreadStates, query: Callable[..., _T]
) -> Callable[..., _T]:
    """``query``, so that it leaves the defaultdicts of ``instance`` as they were. Reading a missing
    key adds it, and only one replica runs a query."""
    kinds = service.pristine.with_defaultdicts
    if not kinds:
        return query

    def undone(*args: object, **kwargs: object) -> _T:
        with unread.exclusive():
            found = []
            for name, kind in kinds.items():
                found += defaultdicts_in(kind, getattr(instance, name, None))
            sizes = list(map(len, found))
            try:
                return query(*args, **kwargs)
            finally:
                have_grown = map(gt, map(len, found), sizes)
                for grown, size in compress(zip(found, sizes, strict=True), have_grown):
                    while len(grown) > size:
                        grown.popitem()

    return undone
