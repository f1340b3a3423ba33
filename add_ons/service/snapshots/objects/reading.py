"""Rebuilding the objects of a table.

First, each object that was copied from memory is created blank, so that other objects can refer to
it. Then come the steps that run none of the user's code, and last the steps that do: hooks, and the
hashing of keys. The last steps go from the inside out, so that each object's parts are complete. In
a cycle, a step waits until the needed objects exist.

An object that the current class cannot load is made by the service's hook, in such a last step.
"""

from __future__ import annotations

import datetime as dt
import types
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, Final, NamedTuple, TypeAlias

from trex_paxos.service.definition.class_info import OPTIONS, ClassInfo, class_info_of
from trex_paxos.service.definition.listed_names import UnlistedError
from trex_paxos.service.snapshots.changes.record import MisreadError
from trex_paxos.service.snapshots.objects.class_changes import ClassChange, StoredNames
from trex_paxos.service.snapshots.objects.migrating import (
    ObjectMigration,
    Unmade,
    become,
    fill,
    names_of,
    separate,
)
from trex_paxos.service.snapshots.objects.recipes import Recipes, complete
from trex_paxos.service.snapshots.objects.table import OBJECT, VALUE, ObjectTable, Shape

STEP_ROWS: Final = 500
"""A restore lets its thread pause each time it has read this many stored objects."""

_Key: TypeAlias = tuple[int, int]
"""The key of a row: OBJECT or VALUE, and the row's number."""

_ROOT: Final = (OBJECT, 0)
_UNMADE: Final = object()
_BEGUN, _ENDED = 1, 2
_STATES: Final = ("builtins:dict", "builtins:list", "builtins:tuple")
"""The containers in which a copy hook usually gives a state."""
_FREED: Final[list[Any]] = []
_HASHED: Final = ("OrderedDict", "defaultdict", "dict", "set", "frozenset")
_CLOCKS: Final = (int, float, dt.datetime)


class _Step:
    """Work that waits until ``missing`` more objects exist."""

    __slots__ = ("missing", "work")

    def __init__(self, work: Callable[[], None], missing: int) -> None:
        self.work, self.missing = work, missing


class _Reading(NamedTuple):
    """How the stored objects that share a class and attribute names are loaded.

    With a ``fault``, they go to the ``@migration`` function, and their class may be gone. With
    neither a ``fault`` nor a ``change``, they go to a ``__setstate__`` that the class has gained
    since.
    """

    info: ClassInfo | None
    change: ClassChange | None = None
    fault: MisreadError | None = None


class _Numbers(Mapping[int, int]):
    """The index of each of ``objects``, by id.

    The mapping is only needed for a set of objects, and takes much memory, so it is built at first
    use.
    """

    def __init__(self, objects: list[object]) -> None:
        self._objects = objects

    @cached_property
    def _by_id(self) -> dict[int, int]:
        return {id(each): at for at, each in enumerate(self._objects)}

    def __getitem__(self, key: int) -> int:
        return self._by_id[key]

    def __iter__(self) -> Iterator[int]:
        return iter(self._by_id)

    def __len__(self) -> int:
        return len(self._by_id)


class ObjectReader:
    """Restores the state in ``table`` into ``instance``, which has just been created.

    ``given`` has the instance's attributes that the state may refer to, by the writer's names. The
    values of the attributes in ``held`` keep their identity, and are filled with the stored
    content.
    """

    def __init__(
        self,
        migration: ObjectMigration,
        table: ObjectTable,
        instance: object,
        given: Mapping[str, object],
        *,
        held: Mapping[str, object],
    ) -> None:
        self._migration, self._instance, self._kept = migration, instance, held
        self._rules = migration.migrator.service.object_rules
        self._recipes = Recipes(self._rules, given)
        self._recipes.translate(table)
        self._shapes, self._rows = table.shapes, table.rows
        self._classes: dict[Shape, _Reading] = {}
        if thawed := set(filter(self._is_thawed, table.shapes)):
            separate(table, thawed)
        self._made = {kind: [_UNMADE] * len(rows) for kind, rows in table.rows.items()}
        self.numbers: Final = _Numbers(self._made[OBJECT])
        """The number of each object, by id. Valid only after the last step."""
        self._to_migrate: dict[_Key, Shape] = {}
        """The objects that the hook has yet to make."""
        self._waiting: dict[_Key, list[_Step]] = {}
        self._ready: deque[Callable[[], None]] = deque()
        self._active: dict[_Key, Callable[[], None]] = {}
        """The steps that run the user's code."""
        root = self._rows[OBJECT][0]
        stored = zip(self._shapes[root[0]].attributes, root[1:], strict=False)
        self._held = {
            tuple(part): held[name] for name, part in stored if name in held and type(part) is list
        }

    def steps(self, *, frees_rows: bool) -> Iterator[None]:
        """Restore the state, in steps.

        With ``frees_rows``, the table is unusable afterwards. Raises ``UnlistedError``,
        ``MisreadError``, or whatever the user's hooks or damaged rows cause.
        """
        self._made[OBJECT][0] = self._instance
        for work in (self._make_blank, self._begin_and_free if frees_rows else self._begin):
            for kind in (VALUE, OBJECT):
                for number in range(kind == OBJECT, len(self._rows[kind])):
                    work((kind, number), self._rows[kind][number])
                    if not number % STEP_ROWS:
                        yield
        clocks = self._begin_service()
        for done, key in enumerate(self._inside_out() if self._active else ()):
            if key in self._active:
                self._active.pop(key)()
            if not done % STEP_ROWS:
                yield
        if self._waiting or self._active:
            raise MisreadError("some objects can only be made of each other")
        clocks()
        for rows in self._rows.values() if frees_rows else ():
            yield from _freeing(rows)

    # --- parts ------------------------------------------------------------------------------

    def _resolved(self, parts: Sequence[Any]) -> list[Any]:
        if list not in map(type, parts):
            return list(parts)
        return [self._part(each) if type(each) is list else each for each in parts]

    def _part(self, part: list[Any]) -> object:
        if part[0] < 0:
            return self._made[part[0]][part[1]]
        return self._built(self._shapes[part[0]], self._resolved(part[1:]))

    def _built(self, shape: Shape, parts: list[Any]) -> object:
        try:
            new = self._recipes.built(shape, parts)
            if shape.recipe == "function":
                self._migration.count_if_edited(new, parts[0], shape.name)
        except (UnlistedError, MisreadError) as error:
            if shape.recipe == "member":
                return self._migration.replaced(shape.name, parts[0], error)
            if shape.recipe in ("name", "function"):
                return self._migration.replaced(parts[0], None, error)
            raise
        return new

    def _keys_in(self, parts: Sequence[Any]) -> Iterator[_Key]:
        for part in parts:
            if type(part) is list:
                if part[0] < 0:
                    yield part[0], part[1]
                else:
                    yield from self._keys_in(part)

    def _missing(self, parts: Sequence[Any]) -> set[_Key]:
        if list not in map(type, parts):
            return set()
        return {key for key in self._keys_in(parts) if self._made[key[0]][key[1]] is _UNMADE}

    def _when_made(self, parts: Sequence[Any], work: Callable[[list[Any]], None]) -> None:
        """Give ``work`` the objects for ``parts``, as soon as all of them exist."""
        if not (missing := self._missing(parts)):
            work(self._resolved(parts))
            return
        step = _Step(lambda: work(self._resolved(parts)), len(missing))
        for key in sorted(missing):
            self._waiting.setdefault(key, []).append(step)

    def _put(self, key: _Key, new: object) -> Any:  # noqa: ANN401
        """Record ``new`` as the object for ``key``, and run the steps that were waiting for it.

        Returns the recorded object. If an existing object of the same class must keep its identity,
        that object gets the content of ``new``, and is recorded instead.
        """
        if key in self._held and key[0] == OBJECT and type(self._held[key]) is type(new):
            class_info_of(type(new)).transplant(new, self._held[key])
            new = self._held[key]
        self._made[key[0]][key[1]] = new
        if key in self._waiting:
            is_outermost = not self._ready  # a long chain of such steps must not recurse
            for step in self._waiting.pop(key):
                step.missing -= 1
                if not step.missing:
                    self._ready.append(step.work)
            while is_outermost and self._ready:
                self._ready[0]()
                self._ready.popleft()
        return new

    def _inside_out(self) -> Iterator[_Key]:
        """The key of each object, after the keys of the object's parts, as far as cycles allow."""
        met = {kind: bytearray(len(rows)) for kind, rows in self._rows.items()}
        met[OBJECT][0] = _BEGUN
        stack = [(_ROOT, self._keys_in(self._rows[OBJECT][0]))]
        cycles: set[_Key] = {_ROOT}
        while stack:
            for kind, number in stack[-1][1]:
                if not met[kind][number]:
                    met[kind][number] = _BEGUN
                    stack.append(((kind, number), self._keys_in(self._rows[kind][number])))
                    break
                is_cycle = self._to_migrate and met[kind][number] == _BEGUN
                if is_cycle and (kind, number) not in cycles:
                    cycles.add((kind, number))
                    self._make_early((kind, number))
            else:
                kind, number = stack.pop()[0]
                met[kind][number] = _ENDED
                yield kind, number

    # --- objects that the hook makes --------------------------------------------------------

    def _make_early(self, start: _Key) -> None:
        """Create ``start`` and its parts as blanks, because a cycle leads back to ``start``.

        The hook will see the object while still incomplete, so the object must exist by then. So
        must the parts, or a list would seem empty.
        """
        for key in (start, *self._keys_in(self._rows[start[0]][start[1]])):
            shape = self._to_migrate.get(key)
            if shape is None or self._made[key[0]][key[1]] is not _UNMADE:
                continue
            if shape.base not in ("tuple", "frozenset"):
                info = self._classes[shape].info
                self._put(key, info.blank() if info and not info.is_opaque else Unmade())

    def _migrate(self, key: _Key, parts: list[Any]) -> None:
        shape = self._to_migrate.pop(key)
        info, _, fault = self._classes[shape]
        assert fault is not None
        new = self._migration.of_row(shape, info.cls if info else None, parts, fault)
        if (early := self._made[key[0]][key[1]]) is _UNMADE:
            self._put(key, new)
        else:
            become(early, new, fault)

    # --- objects that are kept from memory --------------------------------------------------

    def _class_of(self, shape: Shape) -> _Reading:
        if shape not in self._classes:
            info = None
            try:
                info = self._info_of(shape)
                self._classes[shape] = _Reading(info, self._change_of(shape, info))
            except MisreadError as fault:
                if not self._migration.migrator.has_hook:
                    raise
                self._classes[shape] = _Reading(info, fault=fault)
        return self._classes[shape]

    def _is_thawed(self, shape: Shape) -> bool:
        """True if ``shape`` was stored as immutable, and its class is now mutable or gone."""
        if (shape.recipe, shape.place) != ("memory", "value") or shape.name.startswith("builtins:"):
            return False
        info = self._class_of(shape).info
        return info is None or not info.is_frozen

    def _info_of(self, shape: Shape) -> ClassInfo:
        try:
            cls = self._recipes.find(shape.name)
            if not isinstance(cls, type):
                raise UnlistedError(f"{shape.name.lstrip(':')} is no class any more")
        except UnlistedError as error:
            example = "old.cls = NewClass; return old"
            raise self._migration.gone(shape.name, error, example) from error
        return class_info_of(cls)

    def _change_of(self, shape: Shape, info: ClassInfo) -> ClassChange | None:
        title, fault = info.cls.__name__, ""
        common = min(len(shape.declared), len(info.declared))
        is_row = info.fields and shape.base == "tuple"
        if info.is_opaque or info.base != shape.base:
            fault = f"{title} has another base class than when it was stored"
        elif "__setstate__" in info.hooks and not (
            shape.has_hooks or info.cls in self._rules.plain
        ):
            return None
        elif is_row and shape.declared[:common] != info.declared[:common]:
            fault = f"the fields of {title} are stored by position, and have changed"
        if fault:
            raise self._migration.gone(shape.name, MisreadError(fault), "return old")
        return self._migration.change_of(info, names_of(shape))

    def _make_blank(self, key: _Key, row: list[Any]) -> None:
        shape = self._shapes[row[0]]
        if shape.recipe == "cell":
            self._put(key, types.CellType())
        elif shape.recipe == "memory":
            info, _, fault = self._class_of(shape)
            if fault or info is None:
                self._to_migrate[key] = shape
            elif shape.base not in ("tuple", "frozenset"):
                self._put(key, info.blank())

    def _begin_and_free(self, key: _Key, row: list[Any]) -> None:
        self._begin(key, row)
        if list not in map(type, row):  # rows with references decide the order of the last steps
            self._rows[key[0]][key[1]] = _FREED

    def _begin(self, key: _Key, row: list[Any]) -> None:
        shape, parts = self._shapes[row[0]], row[1:]
        if shape.recipe == "call":
            self._active[key] = partial(self._call, key, shape, parts)
        elif shape.recipe == "cell":
            cell = self._made[key[0]][key[1]]
            self._when_made(parts, lambda it: setattr(cell, "cell_contents", *it) if it else None)
        elif shape.recipe != "memory":
            self._when_made(parts, lambda found: self._put(key, self._built(shape, found)))
        elif key in self._to_migrate:
            self._active[key] = partial(self._when_made, parts, partial(self._migrate, key))
        else:
            self._begin_memory(key, shape, parts)

    def _begin_memory(self, key: _Key, shape: Shape, parts: list[Any]) -> None:
        count = len(shape.attributes)
        attributes, items = parts[:count], parts[count:]
        if shape.base in ("tuple", "frozenset"):
            work = partial(self._when_made, parts, partial(self._make_tuple, key, shape))
            self._soon(key, work, is_active=_hashes_objects(shape.base, items))
            return
        new = self._made[key[0]][key[1]]
        change = self._classes[shape].change
        if shape.base:
            work = partial(self._when_made, items, partial(fill, shape.base, new))
            self._soon(key, work, is_active=_hashes_objects(shape.base, items))
        if change is None:
            work = partial(self._when_made, attributes, partial(self._give_state, shape, new))
            self._soon(key, work, is_active=True)
        elif count or change.new:
            if self._missing(attributes):  # the object's hash may be needed earlier
                change.info.store(new, self._existing(change, shape.attributes, attributes))
            self._when_made(attributes, partial(self._store, shape, change, new))

    def _soon(self, key: _Key, work: Callable[[], None], *, is_active: bool) -> None:
        if not is_active:
            work()
        elif (earlier := self._active.get(key)) is None:
            self._active[key] = work
        else:
            self._active[key] = partial(_one_after_another, earlier, work)

    def _existing(
        self, change: ClassChange, names: Sequence[str], parts: Sequence[Any]
    ) -> dict[str, Any]:
        """The attributes that exist so far. Missing ones are None, so that the order is right."""
        found = [None if self._missing([part]) else part for part in parts]
        existing = dict(zip(names, self._resolved(found), strict=True))
        return {name: each for name, each in existing.items() if name not in change.dropped}

    def _store(self, shape: Shape, change: ClassChange, new: object, values: list[Any]) -> None:
        self._migration.store(change, new, dict(zip(shape.attributes, values, strict=False)))

    def _give_state(self, shape: Shape, new: Any, values: list[Any]) -> None:  # noqa: ANN401
        state = dict(zip(shape.attributes, values, strict=True))
        if not self._by_own_hooks(
            shape, new, state, partial(type(new).__setstate__, new, {**state})
        ):
            return
        if lost := self._migration.lost_by_setstate(new, state):
            why = (
                f"the new {type(new).__name__}.__setstate__ gets the attributes that were stored "
                f"without it, and would lose {', '.join(lost)}. Read or drop each by its name there"
            )
            self._migration.settle(shape, new, state, why)
        else:
            self._migration.settle(shape, new)

    def _by_own_hooks(
        self, shape: Shape, new: object, state: object, work: Callable[[], None]
    ) -> bool:
        """Run ``work``, which gives ``new`` the ``state`` by the copy protocol.

        Returns True if ``work`` succeeds, and False if the ``@migration`` function had to restore
        the object instead. The error of ``work`` is raised if the class declares the same
        attributes as the stored ``shape``, or if ``state`` is no dict of attributes.
        """
        try:
            work()
        except AttributeError, KeyError, TypeError, ValueError:
            if type(state) is tuple and all(type(each) in (dict, type(None)) for each in state):
                state = {name: it for each in state for name, it in (each or {}).items()}
            if type(state) is not dict or shape.declared == class_info_of(type(new)).declared:
                raise
            self._migration.settle(shape, new, state)
            return False
        return True

    def _make_tuple(self, key: _Key, shape: Shape, parts: list[Any]) -> None:
        info, change, _ = self._classes[shape]
        assert info is not None
        items = parts[len(shape.attributes) :]
        if change and info.fields and (change.dropped or change.added):
            del items[len(info.fields) :]
            items += [change.default(name, None) for name in change.added]
            self._migration.count(change)
        base: Any = tuple if shape.base == "tuple" else frozenset
        new = base.__new__(info.cls, items)
        info.store(new, dict(zip(shape.attributes, parts, strict=False)))
        self._put(key, new)

    # --- the instance itself ----------------------------------------------------------------

    def _begin_service(self) -> Callable[[], None]:
        """Begin to restore the service's instance.

        Returns the last step, which sets the attributes that are numbers and times. A cache may
        read such a clock while being restored, and would then drop entries that the live cache
        still has.
        """
        instance, row = self._instance, self._rows[OBJECT][0]
        shape, info = self._shapes[row[0]], class_info_of(type(instance))
        stored = dict(zip(shape.attributes, row[1:], strict=False))
        for name in set(shape.declared).difference(stored, self._rules.ignored):
            if name in info.attributes(instance):  # a command had deleted the attribute
                info.erase(instance, name)
        clocks: dict[str, object] = {}

        def store(name: str, values: list[Any]) -> None:
            if type(values[0]) in _CLOCKS:
                clocks[name] = values[0]
            else:
                info.store(instance, {name: values[0]})

        def by_hook(fault: MisreadError | None) -> Callable[[], None]:
            work = partial(self._migrate_service, shape, fault, store)
            self._active[_ROOT] = partial(self._when_made, row[1:], work)
            return partial(info.store, instance, clocks)

        try:
            if info.base != shape.base:
                fault = f"{info.cls.__name__} has another base class than when it was stored"
                raise MisreadError(fault, info.cls.__qualname__, "old.items = ...; return old")
            change = self._migration.change_of(info, StoredNames(shape.attributes, shape.declared))
        except MisreadError as fault:
            if not self._migration.migrator.has_hook:
                raise
            return by_hook(fault)
        if self._migration.migrator.is_always_asked:
            return by_hook(None)
        self._migration.count(change)
        for name, part in stored.items():
            if name not in change.dropped:
                self._when_made([part], partial(store, name))
        if shape.base:
            items = row[1 + len(shape.attributes) :]
            work = partial(self._when_made, items, partial(fill, shape.base, instance))
            self._soon(_ROOT, work, is_active=_hashes_objects(shape.base, items))
        return partial(info.store, instance, clocks)

    def _migrate_service(
        self,
        shape: Shape,
        fault: MisreadError | None,
        store: Callable[[str, list[Any]], None],
        parts: list[Any],
    ) -> None:
        attributes, items = self._migration.of_service(shape, parts, fault)
        for name, value in attributes.items():
            held = self._kept.get(name, _UNMADE)
            if held is not value and type(held) is type(value):
                class_info_of(type(held)).transplant(value, held)
            else:
                store(name, [value])
        if base := class_info_of(type(self._instance)).base:
            fill(base, self._instance, items)

    # --- objects that are made by a call ----------------------------------------------------

    def _call(self, key: _Key, shape: Shape, parts: list[Any]) -> None:
        end = 2 + parts[1]

        def make(found: list[Any]) -> None:
            new = self._put(key, self._recipes.called(found[0], found[2:]))
            # In a cycle, the container with the object's state is empty until all the items exist.
            items = list(self._items_of_state(parts[end]))
            self._when_made(items, lambda _: self._when_made(parts[end:], partial(finish, new)))

        def finish(new: object, rest: list[Any]) -> None:
            if type(new).__name__ == shape.name or self._migration.migrator.calls:
                if self._by_own_hooks(shape, new, rest[0], partial(complete, new, rest)):
                    self._migration.settle(shape, new)
            else:
                complete(new, rest)

        self._when_made(parts[:end], make)

    def _items_of_state(self, state: object, *, may_nest: bool = True) -> Iterator[list[int]]:
        """The references to the objects in a copy hook's state (a dict, list or tuple).

        With slots, the state is a tuple of dicts. So with ``may_nest``, the items of a tuple are
        entered too.
        """
        for kind, number in self._keys_in([state]):
            row = self._rows[kind][number]
            name = "" if row is _FREED else self._shapes[row[0]].name
            if name in _STATES:
                for item in map(list, self._keys_in(row)):
                    yield item
                    if may_nest and name == "builtins:tuple":
                        yield from self._items_of_state(item, may_nest=False)


def _freeing(rows: list[list[Any]]) -> Iterator[None]:
    """Free ``rows`` in steps. Freeing a million rows at once would block the voter's loop."""
    while rows:
        row = rows.pop()
        while len(row) > STEP_ROWS:
            del row[-STEP_ROWS:]
            yield
        if not len(rows) % STEP_ROWS:
            yield


def _hashes_objects(base: str, items: list[Any]) -> bool:
    """True if filling a container may call a ``__hash__`` that the user wrote."""
    if base not in _HASHED:
        return False
    keys = items if base.endswith("set") else items[base in OPTIONS :: 2]
    return list in map(type, keys)


def _one_after_another(first: Callable[[], None], second: Callable[[], None]) -> None:
    first()
    second()
