"""Loading objects that another version of their class has written: which changes are allowed."""

from __future__ import annotations

import inspect
from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

from trex_paxos.service.definition.class_info import ClassInfo
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.changes.attributes import (
    is_named,
    is_still_used,
    renamed_to,
    why_hidden,
)
from trex_paxos.service.snapshots.changes.record import MisreadError, example_for
from trex_paxos.service.values.defaults import Default

__all__ = ["ClassChange", "MisreadError", "StoredNames"]


class StoredNames(NamedTuple):
    """The attribute names of some stored objects.

    The objects have ``attributes``, and the writer's class had ``declared``. The hook has added the
    ``migrated`` attributes, and ``__setstate__`` has handled the ``taken`` attributes.
    """

    attributes: tuple[str, ...]
    declared: tuple[str, ...]
    migrated: tuple[str, ...] = ()
    taken: tuple[str, ...] = ()

    def after_hook(self, attributes: Collection[str]) -> StoredNames:
        """These names, updated for an object that has ``attributes`` after its migration."""
        removed = set(self.attributes).difference(attributes)
        declared = tuple(name for name in self.declared if name not in removed)
        migrated = tuple(name for name in attributes if name not in self.attributes)
        return StoredNames(tuple(attributes), declared, migrated, self.taken)


class ClassChange:
    """How to load ``stored`` objects into the current class, which may be the service's class.

    ``is_newer`` means that the writer may have added what this class does not know. Raises
    :class:`MisreadError`.
    """

    def __init__(
        self, service: Service, info: ClassInfo, stored: StoredNames, *, is_newer: bool
    ) -> None:
        self._service, self._stored = service, stored
        self.info: Final = info
        is_service = info.cls is service.cls
        self._declared = service.initial.declared if is_service else info.declared
        ignored = service.initial.ignored if is_service else ()
        self.dropped: Final = [name for name in stored.attributes if name in ignored]
        self.added: Final[dict[str, Default]] = {}
        known = {*stored.declared, *stored.attributes}
        self.new: Final = [name for name in self._declared if name not in known]
        """The attributes that the class has gained since the objects were stored."""
        for name in stored.attributes:
            if name in ignored or (name in stored.taken and name not in self._declared):
                continue
            # A newer class that also lacks an attribute has not only added: it may have renamed
            # one.
            if is_newer and not self.new and self._is_lost(name):
                self.dropped.append(name)
            else:
                self._check_seen(name)
        for name in () if is_service else self.new:
            self._add(name)
        self._unchecked = set(self.added)

    def default(self, name: str, new: object) -> Any:  # noqa: ANN401
        """The default of the added field ``name`` for ``new``, an object that has the other fields.

        Raises :class:`MisreadError` if the default differs each time, since replicas would differ.
        """
        make = self.added[name]
        assert make is not None
        if name in self._unchecked:
            self._unchecked.remove(name)
            if _differs_each_time(make, new):
                raise self._varying(name)
        return make(new)

    def _add(self, name: str) -> None:
        info = self.info
        if make := info.fields.get(name):
            if _differs_each_time(make, None):
                raise self._varying(name)
            self.added[name] = make
        elif not _is_in_class(info, name):
            fault = f"stored objects lack the new attribute {info.cls.__name__}.{name}"
            raise self._error(fault, [], [name])

    def _is_lost(self, name: str) -> bool:
        """True if the class once had this attribute, and no longer has it."""
        stored, info = self._stored, self.info
        if name in self._declared or name not in (*stored.declared, *stored.migrated):
            return False
        if name in stored.migrated:
            return not is_still_used(info, name) and not is_named(self._service, name)
        has_fields = bool(info.fields) and info.cls is not self._service.cls
        return has_fields or not is_still_used(info, name, has_new=bool(self.new))

    def _check_seen(self, name: str) -> None:
        info, stored = self.info, self._stored
        is_position = info.base == "tuple" and name in info.fields
        if not is_position and (why := why_hidden(info, name)):
            raise self._error(why, [name], self.new or [f"_{name}"])
        new = self.new
        if name not in (*self._declared, *stored.declared, *stored.migrated):
            others = renamed_to(self._service, info.cls, name, stored.attributes)
            is_gone, new = bool(others), new or others
        else:
            is_gone = self._is_lost(name)
        if is_gone:
            lost = [each for each in stored.attributes if each == name or self._is_lost(each)]
            raise self._error(f"{info.cls.__name__} has no attribute {name!r} any more", lost, new)

    def _varying(self, name: str) -> MisreadError:
        fault = (
            f"the new field {self.info.cls.__name__}.{name} has a default that differs each time, "
            "so each replica would give it another value"
        )
        return self._error(fault, [], [name])

    def _error(self, fault: str, lost: Sequence[str], new: Sequence[str]) -> MisreadError:
        cls = self.info.cls
        if cls is self._service.cls and hasattr(cls, "__setstate__"):
            fault += " (__setstate__ is not called for the service itself)"
        package = cls.__module__.partition(".")[0]
        return MisreadError(fault, cls.__qualname__, example_for(lost, new), package)


def _differs_each_time(make: Any, new: object) -> bool:  # noqa: ANN401
    try:
        one, other = make(new), make(new)
    except Exception:
        if new is None:  # the default needs the object
            return False
        raise
    compare: object = type(one).__eq__
    return compare is not object.__eq__ and bool(one != other)


def _is_in_class(info: ClassInfo, name: str) -> bool:
    """True if the class gives an object without the attribute a default or a property."""
    found = inspect.getattr_static(info.cls, name, info)
    return found is not info and name not in info.slots
