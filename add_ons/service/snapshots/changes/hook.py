"""Calling a service's ``@migration`` function (the hook), and checking the results."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextvars import Context
from typing import Any, Final

from trex_paxos.service.calls.watching.observation import CallObservation
from trex_paxos.service.definition.migration import StoredObject, renamed_in
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.changes.record import RECORD, Change, DeclinedError, MisreadError

FIELDS_SET: Final = "__pydantic_fields_set__"
"""The attribute in which a pydantic model records which fields were set.

A new model has its own record.
"""
_WATCHED_MAX: Final = 1000
"""How many calls per class are watched for clocks and randomness. Watching is slow."""
_ABSENT: Final = object()
_SAME_INPUT: Final = "Each replica runs it by itself, so let it use nothing but its argument"


class Migrator:
    """Calls the ``@migration`` function of ``service`` in one restore, and counts the changes."""

    def __init__(self, service: Service) -> None:
        self.service: Final = service
        self.has_hook: Final = service.migration is not None
        self.is_always_asked = service.migration is not None and service.migration.always
        self.changes: Final[Counter[Change]] = Counter()
        self.calls: Final[Counter[str]] = Counter()
        """The number of calls of the hook, by the name of the stored class."""

    def asked(self, old: StoredObject, fault: MisreadError) -> Any:  # noqa: ANN401
        """Pass ``old`` to the ``@migration`` function, and return the result.

        ``fault`` says why ``old`` cannot be loaded as it is. Raises ``fault`` if the service has no
        such function, ``DeclinedError`` if the function returns None, and :class:`MisreadError` if
        the function fails.
        """
        if not self.has_hook:
            raise fault
        before = dict(old.attributes)
        new = self._called(old, fault)
        if new is None:
            text = fault.but("returns None for it").fault
            raise DeclinedError(text, fault.name, fault.example, fault.package)
        if new is not old and old.kind == "object":
            _check_nothing_forgotten(old, new, fault)
        edits = list(_edits_of(old, before)) if new is old else []
        self.changes.update(edits or [Change("migrated", old.name, old.member or "")])
        return new

    def ask_for_service(self, old: StoredObject, misfit: MisreadError | None) -> MisreadError:
        """Let the ``@migration`` function edit ``old``, the stored instance of the service itself.

        ``misfit`` says why ``old`` cannot be loaded. If there is none, the function may return
        None. Returns the error to report if ``old`` does not fit the class afterwards. Raises
        :class:`MisreadError` if the function returns another object than ``old``, or returns None
        despite a ``misfit``.
        """
        fault = misfit or MisreadError(f"{old.name} is always given to its hook", old.name)
        try:
            if self.asked(old, fault) is not old:
                raise fault.but("does not return `old` for the service itself")
        except DeclinedError:
            if misfit:
                raise
            del self.calls[old.name]  # so that a declined call does not repeat the restore
        return fault

    def check_repeated(self, first: object, second: object) -> None:
        """Raise :class:`MisreadError` unless two runs of a migration have given the same result."""
        if first != second:
            raise MisreadError(
                f"the @migration function gives another result each time, for "
                f"{' or '.join(self.calls)}. {_SAME_INPUT}"
            )

    def report(self) -> None:
        """Add this restore's changes to the counts of an enclosing ``recording()``, if any."""
        if (record := RECORD.get()) is not None:
            record.update(self.changes)

    def _called(self, old: StoredObject, fault: MisreadError) -> object:
        hook, observation = self.service.migration, None
        assert hook is not None
        self.calls[old.name] += 1
        if self.calls[old.name] <= _WATCHED_MAX and sys.getprofile() is None:
            observation = CallObservation(self.service.cls.__module__.partition(".")[0])
            observation.begin()
        try:
            new = Context().run(hook, old)  # without `current`: replicas migrate at other slots
        except MemoryError:
            raise
        except Exception as error:
            raise fault.but(f"raises {error!r} for it") from error
        finally:
            if observation is not None:
                observation.end()
        if observation is not None and observation.uses:
            use = min(observation.uses)
            raise MisreadError(
                f"the @migration function calls {use.source.name} at {use.place}, for {old.name}. "
                f"{_SAME_INPUT}"
            )
        return new


def _edits_of(old: StoredObject, before: dict[str, Any]) -> Iterator[Change]:
    """What the hook has done to ``old``, which had the attributes ``before``."""
    renamed = {name: new for name, new in renamed_in(old).items() if new in old.attributes}
    for name in before:
        if name in renamed:
            yield Change("renamed", old.name, f"{name} -> {renamed[name]}")
        elif name not in old.attributes:
            yield Change("removed", old.name, name)
    before = before | {new: before[name] for name, new in renamed.items() if name in before}
    for name, value in old.attributes.items():
        if before.get(name, _ABSENT) is not value:
            yield Change("migrated", old.name, name)
    if old.cls and old.cls.__name__ != old.name.rpartition(".")[2]:
        yield Change("migrated", old.name, "")


def _check_nothing_forgotten(old: StoredObject, new: object, fault: MisreadError) -> None:
    for name, value in old.attributes.items():
        found = new.get(name, _ABSENT) if type(new) is dict else getattr(new, name, _ABSENT)
        if name != FIELDS_SET and not is_same(found, value):
            raise MisreadError(
                f"the @migration function returns an object without the stored {old.name}.{name}. "
                f'Pass it on. If you convert or drop it, take it by `old.attributes.pop("{name}")`',
                package=fault.package,
            )
    if old.items and not _has_as_many(new, old.items):
        raise MisreadError(
            f"the @migration function returns an object without the items of {old.name}. Pass "
            "them on. If you convert or drop them, set `old.items = None`",
            package=fault.package,
        )


def is_same(found: object, stored: object) -> bool:
    """True if ``found`` is or equals ``stored``.

    A constructor may have copied the value, and in the typed form the value may contain stored
    objects.
    """
    try:
        return found is stored or bool(found == stored)
    except Exception:  # noqa: BLE001 - whatever the user's __eq__ raises
        return False


def _has_as_many(new: Any, items: Mapping[Any, Any] | list[Any]) -> bool:  # noqa: ANN401
    return hasattr(type(new), "__len__") and len(new) == len(items)
