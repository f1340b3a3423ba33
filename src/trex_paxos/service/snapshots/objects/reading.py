"""Making the objects of a table again.

First each object that is kept from memory is made blank, so that others can refer to it. Then
come the steps that run no code of the user's, and at last those that do: hooks, and the hashing of
keys. These go from the inside out, so that they find their parts complete. In a cycle, a step waits
until the objects that it needs exist.
"""

from __future__ import annotations

import datetime as dt
import types
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, Final, TypeAlias

from trex_paxos.service.definition.class_info import (
    BASES,
    OPTIONS,
    ClassInfo,
    add_items,
    class_info_of,
    set_option,
)
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.snapshots.objects.class_changes import (
    ClassChange,
    MisreadError,
    check_without_hooks,
)
from trex_paxos.service.snapshots.objects.recipes import Recipes, called, complete
from trex_paxos.service.snapshots.objects.table import OBJECT, VALUE, ObjectTable, Shape

STEP_ROWS: Final = 500
"""After this many rows, the thread gets a chance to pause."""

_Key: TypeAlias = tuple[int, int]
"""OBJECT or VALUE, and a number."""

_ROOT: Final = (OBJECT, 0)
_UNMADE: Final = object()
_FREED: Final[list[Any]] = []
_HASHED: Final = ("OrderedDict", "defaultdict", "dict", "set", "frozenset")
_CLOCKS: Final = (int, float, dt.datetime)


class _Step:
    """Work that waits until ``missing`` more objects exist."""

    __slots__ = ("missing", "work")

    def __init__(self, work: Callable[[], None], missing: int) -> None:
        self.work, self.missing = work, missing


class _Numbers(Mapping[int, int]):
    """The index of each of ``objects``, by its id. It is only needed for a set of objects, and
    takes much memory, so it is made at its first use."""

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
    """Gives ``instance``, which has just been made, the state in ``table``. ``given`` are its
    attributes that the state may refer to, by the writer's names. The values of the attributes
    ``held`` stay the objects that they are, and get their stored content."""

    def __init__(
        self,
        rules: Rules,
        table: ObjectTable,
        instance: object,
        given: Mapping[str, object],
        *,
        held: Mapping[str, object],
        is_newer: bool,
    ) -> None:
        self._rules, self._instance = rules, instance
        self._shapes, self._rows, self._is_newer = table.shapes, table.rows, is_newer
        self._made = {kind: [_UNMADE] * len(rows) for kind, rows in table.rows.items()}
        self.numbers: Final = _Numbers(self._made[OBJECT])
        """After the last step: of each object, by its id."""
        self.blanks: Final[list[object]] = []
        """The objects that were made empty, and not by a hook."""
        self._classes: dict[Shape, tuple[ClassInfo, ClassChange]] = {}
        self._recipes = Recipes(rules, given)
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
        """Do it. If it ``frees_rows``, the table is of no use afterwards. Raises ``UnlistedError``,
        ``MisreadError``, or whatever the user's hooks or damaged rows cause."""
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
        return self._recipes.built(self._shapes[part[0]], self._resolved(part[1:]))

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
        """Note that an object exists, and do the steps that have waited for it."""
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
        """Each object after those within it, as far as cycles allow."""
        met = {kind: bytearray(len(rows)) for kind, rows in self._rows.items()}
        met[OBJECT][0] = True
        stack = [(_ROOT, self._keys_in(self._rows[OBJECT][0]))]
        while stack:
            for kind, number in stack[-1][1]:
                if not met[kind][number]:
                    met[kind][number] = True
                    stack.append(((kind, number), self._keys_in(self._rows[kind][number])))
                    break
            else:
                yield stack.pop()[0]

    # --- objects that are kept from memory --------------------------------------------------

    def _class_of(self, shape: Shape) -> tuple[ClassInfo, ClassChange]:
        if shape not in self._classes:
            cls = self._recipes.find(shape.name)
            if not isinstance(cls, type):
                raise MisreadError(f"{shape.name} is no class any more")
            info, is_plain = class_info_of(cls), cls in self._rules.plain
            upgrade = ClassChange(shape, info, is_plain=is_plain, is_newer=self._is_newer)
            self._classes[shape] = info, upgrade
        return self._classes[shape]

    def _make_blank(self, key: _Key, row: list[Any]) -> None:
        shape = self._shapes[row[0]]
        if shape.recipe == "cell":
            self._put(key, types.CellType())
        elif shape.recipe == "memory" and shape.base not in ("tuple", "frozenset"):
            self.blanks.append(self._class_of(shape)[0].blank())
            self._put(key, self.blanks[-1])

    def _begin_and_free(self, key: _Key, row: list[Any]) -> None:
        self._begin(key, row)
        if list not in map(type, row):  # the order of the last steps depends on the others
            self._rows[key[0]][key[1]] = _FREED

    def _begin(self, key: _Key, row: list[Any]) -> None:
        shape, parts = self._shapes[row[0]], row[1:]
        if shape.recipe == "call":
            self._active[key] = partial(self._call, key, shape, parts)
        elif shape.recipe == "cell":
            cell = self._made[key[0]][key[1]]
            self._when_made(parts, lambda it: setattr(cell, "cell_contents", *it) if it else None)
        elif shape.recipe != "memory":
            self._when_made(parts, lambda found: self._put(key, self._recipes.built(shape, found)))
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
        info, upgrade = self._class_of(shape)
        if shape.base:
            work = partial(self._when_made, items, partial(_fill, shape.base, new))
            self._soon(key, work, is_active=_hashes_objects(shape.base, items))
        if upgrade.calls_setstate:
            work = partial(self._when_made, attributes, partial(_give_state, shape, new))
            self._soon(key, work, is_active=True)
        elif count or upgrade.added:
            if self._missing(attributes):  # its hash may be needed before then
                info.store(new, self._existing(shape.attributes, attributes))
            self._when_made(attributes, partial(self._store, shape, new))

    def _soon(self, key: _Key, work: Callable[[], None], *, is_active: bool) -> None:
        if not is_active:
            work()
        elif (earlier := self._active.get(key)) is None:
            self._active[key] = work
        else:
            self._active[key] = partial(_one_after_another, earlier, work)

    def _existing(self, names: Sequence[str], parts: Sequence[Any]) -> dict[str, Any]:
        """With None for what is missing, so that the attributes get their order."""
        found = [None if self._missing([part]) else part for part in parts]
        return dict(zip(names, self._resolved(found), strict=True))

    def _store(self, shape: Shape, new: object, values: list[Any]) -> None:
        info, upgrade = self._classes[shape]
        attributes = dict(zip(shape.attributes, values, strict=False))
        for name in upgrade.dropped:
            attributes.pop(name, None)
        info.store(new, attributes)
        for name in upgrade.added:
            info.store(new, {name: upgrade.default(name, new)})

    def _make_tuple(self, key: _Key, shape: Shape, parts: list[Any]) -> None:
        info, upgrade = self._class_of(shape)
        count = len(shape.attributes)
        items = parts[count : len(parts) - len(upgrade.dropped) if info.fields else None]
        items += [upgrade.default(name, None) for name in upgrade.added]
        base: Any = tuple if shape.base == "tuple" else frozenset
        new = base.__new__(info.cls, items)
        info.store(new, dict(zip(shape.attributes, parts, strict=False)))
        self._put(key, new)

    # --- the instance itself ----------------------------------------------------------------

    def _begin_service(self) -> Callable[[], None]:
        """Returns the last step, which sets numbers and times. A cache may read its clock while it
        is restored, and would then drop entries that the live one still has."""
        instance, row = self._instance, self._rows[OBJECT][0]
        shape, info = self._shapes[row[0]], class_info_of(type(instance))
        stored = dict(zip(shape.attributes, row[1:], strict=False))
        if info.base != shape.base:
            raise MisreadError("the class has another base class than when it was stored")
        for name in set(shape.declared).difference(self._rules.declared, self._rules.ignored):
            if hasattr(type(instance), name):
                continue
            if not self._is_newer:
                raise MisreadError(f"the class has no attribute {name!r} any more. Keep it")
            stored.pop(name, None)
        for name in set(shape.declared).difference(stored, self._rules.ignored):
            if name in info.attributes(instance):  # a command had deleted it
                info.erase(instance, name)
        clocks: dict[str, object] = {}

        def store(name: str, values: list[Any]) -> None:
            if type(values[0]) in _CLOCKS:
                clocks[name] = values[0]
            else:
                info.store(instance, {name: values[0]})

        for name, part in stored.items():
            if name not in self._rules.ignored:
                self._when_made([part], partial(store, name))
        if shape.base:
            items = row[1 + len(shape.attributes) :]
            work = partial(self._when_made, items, partial(_fill, shape.base, instance))
            self._soon(_ROOT, work, is_active=_hashes_objects(shape.base, items))
        return partial(info.store, instance, clocks)

    # --- objects that are made by a call ----------------------------------------------------

    def _call(self, key: _Key, shape: Shape, parts: list[Any]) -> None:
        end = 2 + parts[1]

        def make(found: list[Any]) -> None:
            new = self._put(key, called(found[0], found[2:]))
            info = class_info_of(type(new))
            is_its_class = info.cls.__name__ == shape.name
            if is_its_class and not info.is_copied_by_hooks:
                check_without_hooks(shape, info)
            self._when_made(parts[end:], partial(complete, new))

        self._when_made(parts[:end], make)


def _freeing(rows: list[list[Any]]) -> Iterator[None]:
    """To free a million rows at once would hold the voter's loop."""
    while rows:
        row = rows.pop()
        while len(row) > STEP_ROWS:
            del row[-STEP_ROWS:]
            yield
        if not len(rows) % STEP_ROWS:
            yield


def _hashes_objects(base: str, items: list[Any]) -> bool:
    """Whether filling a container may call a ``__hash__`` of the user's."""
    if base not in _HASHED:
        return False
    keys = items if base.endswith("set") else items[base in OPTIONS :: 2]
    return list in map(type, keys)


def _fill(base: str, container: Any, items: list[Any]) -> None:  # noqa: ANN401
    BASES[base].clear(container)
    if base in OPTIONS:
        set_option(base, container, items.pop(0))
    add_items(base, container, items)


def _one_after_another(first: Callable[[], None], second: Callable[[], None]) -> None:
    first()
    second()


def _give_state(shape: Shape, new: Any, values: list[Any]) -> None:  # noqa: ANN401
    new.__setstate__(dict(zip(shape.attributes, values, strict=True)))
