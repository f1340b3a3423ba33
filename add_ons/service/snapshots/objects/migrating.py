"""Passing the objects of a table to the service's migration hook, and building the results."""

from __future__ import annotations

import copy
import enum
import sys
from collections.abc import Collection, Iterator
from typing import Any, Final

from trex_paxos.service.definition.class_info import (
    BASES,
    OPTIONS,
    ClassInfo,
    add_items,
    class_info_of,
    set_option,
)
from trex_paxos.service.definition.initial_state import reached
from trex_paxos.service.definition.migration import StoredObject, renamed_in
from trex_paxos.service.snapshots.changes.attributes import (
    in_usual_order,
    keys_of_setstate,
    taken_by_setstate,
)
from trex_paxos.service.snapshots.changes.hook import FIELDS_SET, Migrator, is_same
from trex_paxos.service.snapshots.changes.record import (
    RECORD,
    Change,
    DeclinedError,
    MisreadError,
    example_for,
)
from trex_paxos.service.snapshots.objects.class_changes import ClassChange, StoredNames
from trex_paxos.service.snapshots.objects.standard import pythons_attributes
from trex_paxos.service.snapshots.objects.table import OBJECT, VALUE, ObjectTable, Shape

_EXTRA: Final = "__pydantic_extra__"


class Unmade:
    """A placeholder for an object in a cycle, until the hook has chosen the object's class."""


class ObjectMigration:
    """The changes of classes in one table.

    ``is_newer`` means that the writer knew a higher level of the service. ``retyped`` has the
    attributes whose annotations have changed, as pairs of class name and attribute.
    """

    def __init__(
        self, migrator: Migrator, retyped: Collection[tuple[str, str]], *, is_newer: bool
    ) -> None:
        self.migrator: Final = migrator
        self._service, self._retyped, self._is_newer = migrator.service, retyped, is_newer
        self._changes: dict[tuple[type, StoredNames], ClassChange] = {}
        self._is_recorded = RECORD.get() is not None  # the steps run in another context
        self._replaced: dict[tuple[str, object], object] = {}
        self.left: Final[list[tuple[object, MisreadError]]] = []
        """The objects whose class or name is gone from the code, and which the hook has declined.

        They do no harm if the hook removes all references to them.
        """

    def change_of(self, info: ClassInfo, stored: StoredNames) -> ClassChange:
        """How to load objects with the ``stored`` attributes into the current class, ``info``.

        Raises :class:`MisreadError` if the objects need the ``@migration`` function.
        """
        title = info.cls.__name__
        for name in stored.attributes if self._retyped else ():
            if (title, name) in self._retyped:
                example = f'old.attributes["{name}"] = ...; return old'
                raise MisreadError(f"{title}.{name} has another type", title, example)
        return self._change_of(info, stored)

    def store(self, change: ClassChange, new: object, attributes: dict[str, Any]) -> None:
        """Set the stored ``attributes`` on ``new``, and the defaults of added fields."""
        for name in change.dropped:
            attributes.pop(name, None)
        change.info.store(new, attributes)
        for name in change.added:
            change.info.store(new, {name: change.default(name, new)})
        if change.new or change.dropped:
            self.count(change)

    def count(self, change: ClassChange) -> None:
        """Record that ``change`` has been made to one more object."""
        cls, title = change.info.cls, change.info.cls.__qualname__
        added = (name for name in change.new if not isinstance(getattr(cls, name, None), property))
        self.migrator.changes.update(Change("added", title, name) for name in added)
        self.migrator.changes.update(Change("dropped", title, name) for name in change.dropped)

    def count_if_edited(self, function: Any, name: str, checksum: str) -> None:  # noqa: ANN401
        """Record an inner function as edited if the code differs from the stored code.

        ``name`` and ``checksum`` are what the snapshot has stored for ``function``.
        """
        if not self._is_recorded:
            return
        names = self._service.object_rules.names
        name_now, checksum_now = names.names_of_code(function)
        if checksum and checksum_now:
            is_edited = not names.has_source(function, checksum)
        else:
            is_edited = name.removesuffix(" only") != name_now.removesuffix(" only")
        if is_edited:
            self.migrator.changes[Change("edited", function.__qualname__, "")] += 1

    def gone(self, name: str, cause: Exception, example: str) -> MisreadError:
        """The error for a stored name that no longer exists, as ``cause`` reports.

        ``example`` is a line of code for the ``@migration`` function, which the message suggests.
        """
        module, path = self._parts(name)
        return MisreadError(cause.args[0], path, example, module.partition(".")[0])

    def replaced(self, name: str, member: object, cause: Exception) -> object:
        """The hook's replacement for a removed class or function, or for an enum's ``member``.

        ``name`` is the stored name, ``member`` is None except for an enum, and ``cause`` is the
        error of the failed lookup. Raises :class:`MisreadError` if the ``@migration`` function
        gives no replacement.
        """
        if (name, member) not in self._replaced:
            module, path = self._parts(name)
            if member is None:
                old, example = StoredObject(path, module, kind="name"), "return NewName"
            else:
                old = StoredObject(path, module, member=str(member), kind="member")
                example = f'return {{"{member}": {path}.OTHER}}[old.member]'
            fault = self.gone(name, cause, example)
            new = self._asked_for_gone(old, fault)
            if new is old and old.cls is not None:
                new = old.cls if member is None else getattr(old.cls, str(member), old)
            if new is old:
                raise fault.but(f"returns no {'member' if member else 'class or function'} for it")
            self._replaced[name, member] = new
        return self._replaced[name, member]

    def of_row(
        self, shape: Shape, cls: type | None, parts: list[Any], fault: MisreadError
    ) -> object:
        """Pass a stored object to the ``@migration`` function, and return the new object.

        The object was copied from memory: ``parts`` are its attributes and then its items. ``cls``
        is the current class, if any. ``fault`` says why the object cannot be loaded as it is.
        """
        stored = names_of(shape)
        count = len(stored.attributes)
        module, path = self._parts(shape.name)
        attributes = dict(zip(stored.attributes, parts, strict=False))
        option, items = _items_of(shape.base, parts[count:])
        if count > len(shape.attributes):  # a named tuple
            items = None
        old = StoredObject(path, module, attributes, items, cls=cls)
        new = self.migrator.asked(old, fault) if cls else self._asked_for_gone(old, fault)
        return self._built(old, stored, option, fault) if new is old else new

    def lost_by_setstate(self, new: object, state: dict[str, Any]) -> list[str]:
        """The attributes in ``state`` that a new ``__setstate__`` has lost without naming them.

        That happens if the method expects other keys. If nothing is lost, the method's changes are
        recorded.
        """
        cls: type = type(new)
        now, changes, lost = class_info_of(cls).attributes(new), [], []
        for name, value in state.items():
            if name in now and is_same(now[name], value):
                continue
            within = reached(now.values(), [new], state.values()).values()
            is_kept = any(type(it) is type(value) and is_same(it, value) for it in within)
            if not is_kept and name not in keys_of_setstate(cls):
                lost.append(name)
            is_there = is_kept or name in now
            changes.append(Change("converted" if is_there else "dropped", cls.__qualname__, name))
        if not lost:
            self.migrator.changes.update(changes)
        return lost

    def settle(
        self, shape: Shape, new: object, state: dict[str, Any] | None = None, why: str = ""
    ) -> None:
        """Check ``new``, which its own copy hooks have restored, against its current class.

        If ``new`` does not fit, the ``@migration`` function must correct it, or
        :class:`MisreadError` is raised. If the copy hooks have failed, ``state`` is what they were
        given, and ``why`` may give the reason.
        """
        info = class_info_of(type(new))
        package = info.cls.__module__.partition(".")[0]
        if state is None and (info.is_opaque or package in sys.stdlib_module_names):
            return
        taken = taken_by_setstate(info.cls) if state is None else ()
        attributes = info.attributes(new) if state is None else dict(state)
        cls: type = type(new)
        # These never count as new.
        of_python = sorted(pythons_attributes(cls).intersection(info.declared))
        stored = StoredNames(tuple(attributes), (*shape.declared, *of_python), taken=taken)
        try:
            change = self.change_of(info, stored)
            if state is None:
                self.store(change, new, {})
                return
            title, example = info.cls.__qualname__, example_for([], ["name"])
            text = why or f"{title} refuses its stored state"
            fault = MisreadError(text, title, "return old" if why else example, package)
        except MisreadError as error:
            fault = error
        old = StoredObject(info.cls.__qualname__, info.cls.__module__, attributes, cls=info.cls)
        result = self.migrator.asked(old, fault)
        if result is not old:
            become(new, result, fault)
            return
        change = self._checked(info, stored, old, fault)
        for name in info.attributes(new):
            info.erase(new, name)
        self.store(change, new, in_usual_order(info.cls, old.attributes))

    def of_service(
        self, shape: Shape, parts: list[Any], misfit: MisreadError | None
    ) -> tuple[dict[str, Any], list[Any]]:
        """Pass the service's stored instance to the ``@migration`` function.

        Returns the resulting attributes and items. ``misfit`` says why the instance cannot be
        loaded. If there is none, the function may return None.
        """
        cls, stored = self._service.cls, StoredNames(shape.attributes, shape.declared)
        attributes = dict(zip(shape.attributes, parts, strict=False))
        option, items = _items_of(shape.base, parts[len(attributes) :])
        old = StoredObject(cls.__qualname__, cls.__module__, attributes, items, cls=cls)
        fault = self.migrator.ask_for_service(old, misfit)
        info = class_info_of(cls)
        change = self._checked(info, stored, old, fault)
        self.count(change)
        kept = {name: it for name, it in old.attributes.items() if name not in change.dropped}
        return kept, _parts_of(info, option, old, fault)

    def _asked_for_gone(self, old: StoredObject, fault: MisreadError) -> object:
        try:
            return self.migrator.asked(old, fault)
        except DeclinedError as error:
            self.left.append((copy.copy(old), error))
            return self.left[-1][0]

    def _change_of(self, info: ClassInfo, stored: StoredNames) -> ClassChange:
        if (key := (info.cls, stored)) not in self._changes:
            self._changes[key] = ClassChange(self._service, info, stored, is_newer=self._is_newer)
        return self._changes[key]

    def _checked(
        self, info: ClassInfo, stored: StoredNames, old: StoredObject, fault: MisreadError
    ) -> ClassChange:
        """How to load ``old`` into the current class, after the ``@migration`` function has run.

        Raises :class:`MisreadError` if ``old`` still does not fit.
        """
        try:
            return self._change_of(info, stored.after_hook(old.attributes))
        except MisreadError as error:
            left = MisreadError(error.fault, old.name, error.example, fault.package)
            raise left.but("leaves it so") from None

    def _built(
        self, old: StoredObject, stored: StoredNames, option: object, fault: MisreadError
    ) -> object:
        if not isinstance(old.cls, type):
            raise fault.but("does not set old.cls")
        info = class_info_of(old.cls)
        if info.is_opaque or issubclass(old.cls, enum.Enum):
            raise fault.but(f"must make the {old.cls.__name__} itself, and return that")
        change = self._checked(info, stored, old, fault)
        attributes = in_usual_order(old.cls, old.attributes)
        if FIELDS_SET in attributes:
            unset = set(stored.declared).difference(attributes[FIELDS_SET])
            unset = {renamed_in(old).get(name, name) for name in unset}
            present = {*info.fields}.intersection(attributes)
            attributes[FIELDS_SET] = (present - unset).union(attributes.get(_EXTRA) or ())
        items = _parts_of(info, option, old, fault)
        if info.base in ("tuple", "frozenset"):
            attributes |= {name: change.default(name, None) for name in change.added}
            items += [attributes.pop(name) for name in info.fields]
            new = BASES[info.base].__new__(old.cls, items)
            info.store(new, attributes)
            return new
        new = info.blank()
        self.store(change, new, attributes)
        if info.base:
            fill(info.base, new, items)
        return new

    def _parts(self, name: str) -> tuple[str, str]:
        module, _, path = name.partition(":")
        path = path.partition("(")[0]  # an inner function's name continues with a checksum
        return module or self._service.cls.__module__, path


def names_of(shape: Shape) -> StoredNames:
    """The attribute names of the stored objects that ``shape`` describes.

    The fields of a named tuple count as attributes, and are stored after the other attributes.
    """
    fields = shape.declared if shape.base == "tuple" else ()
    if set(fields).isdisjoint(shape.attributes):
        return StoredNames(shape.attributes + fields, shape.declared)
    return StoredNames(shape.attributes, shape.declared)


def separate(table: ObjectTable, shapes: Collection[Shape]) -> None:
    """Store a separate copy in ``table`` for each use of an immutable value of these ``shapes``.

    Equal values are stored only once, and that sharing would show now that their class is no longer
    frozen.
    """
    values = table.rows[VALUE]
    to_copy: set[int] = set()
    for number, row in enumerate(values):  # a value comes after the values nested in it
        if table.shapes[row[0]] in shapes or any(it[1] in to_copy for it in _values_in(row)):
            to_copy.add(number)
    used: set[int] = set()
    rows = [*table.rows[OBJECT], *values]
    for row in rows:  # the list grows meanwhile
        for part in _values_in(row):
            if part[1] in used:
                values.append(copy.deepcopy(values[part[1]]))
                rows.append(values[-1])
                part[1] = len(values) - 1
                to_copy.add(part[1])
            if part[1] in to_copy:
                used.add(part[1])


def _values_in(row: list[Any]) -> Iterator[list[Any]]:
    for part in row:
        if type(part) is list:
            yield from [part] if part[0] == VALUE else _values_in(part)


def become(early: object, new: object, fault: MisreadError) -> None:
    """Turn ``early``, to which other objects refer already, into the hook's result ``new``.

    If the class of ``early`` cannot be changed, raises :class:`MisreadError` with the text of
    ``fault``, the reason for the migration.
    """
    try:
        if type(early) is not type(new):
            object.__setattr__(early, "__class__", type(new))
    except TypeError:
        raise MisreadError(
            f"{fault.fault}. Its objects are part of a cycle, so the @migration function cannot "
            f"make a {type(new).__name__} of them. Keep the old name as an alias of the new class",
            package=fault.package,
        ) from None
    class_info_of(type(new)).transplant(new, early)


def fill(base: str, container: Any, items: list[Any]) -> None:  # noqa: ANN401
    """Replace the content of ``container``, of the built-in class ``base``, with a row's ``items``.

    Raises :class:`MisreadError` if two keys of a dict are equal now.
    """
    cls = BASES[base]
    cls.clear(container)
    if base in OPTIONS:
        set_option(base, container, items.pop(0))
    add_items(base, container, items)
    if issubclass(cls, dict) and 2 * cls.__len__(container) < len(items):
        raise MisreadError(
            f"two stored keys of a dict are equal now, such as the {type(items[0]).__name__} "
            "objects that a @migration function has merged. An entry would be lost, so keep them "
            "apart, and merge them by a command"
        )


def _items_of(base: str, parts: list[Any]) -> tuple[object, Any]:
    """Split a stored container into its ``maxlen`` or ``default_factory``, if any, and its items.

    The items are a list, or a dict if the built-in class ``base`` is one.
    """
    if not base:
        return None, None
    option = parts.pop(0) if base in OPTIONS else None
    if not issubclass(BASES[base], dict):
        return option, parts
    entries: dict[Any, Any] = {}
    fill("dict", entries, parts)
    return option, entries


def _parts_of(info: ClassInfo, option: object, old: StoredObject, fault: MisreadError) -> list[Any]:
    """The items of ``old`` as a flat list for the class of ``info``: the inverse of ``_items_of``.

    ``option``, the ``maxlen`` or ``default_factory``, comes first if the class has one. Raises
    :class:`MisreadError`, made from ``fault``, if the class has no place for the items.
    """
    items = old.items or ()
    takes_entries = bool(info.base) and issubclass(BASES[info.base], dict)
    if items and (not info.base or takes_entries != isinstance(items, dict)):
        raise fault.but(f"leaves items that {info.cls.__name__} has no place for")
    parts = [each for entry in dict(items).items() for each in entry] if takes_entries else [*items]
    return [option, *parts] if info.base in OPTIONS else parts
