"""Writing a graph of objects as a table, so that equal graphs have equal bytes.

Objects are numbered in the order in which they are first met, breadth first. Values are numbered by
their content, so the bytes do not show whether two equal values were one object. The members of a
set are sorted. Nothing here recurses over the graph.
"""

from __future__ import annotations

import hashlib
import heapq
import math
from array import array
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import compress, islice, pairwise, repeat
from operator import itemgetter, not_
from typing import Any, Final

from trex_paxos.service.definition.class_info import LEAVES
from trex_paxos.service.definition.listed_names import UnlistedError
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.snapshots.objects.rows import Described, Forms
from trex_paxos.service.snapshots.objects.table import (
    MORE,
    OBJECT,
    VALUE,
    Row,
    Shape,
    encode_piece,
    encode_row,
)
from trex_paxos.service.values.kinds import shown, with_article

PIECE_PARTS: Final = 2000
"""A piece of a snapshot ends at this many values. A longer object goes on in the next piece."""
_AT_ONCE: Final = 100
"""Up to this many similar objects are handled together, which saves calls and changes no byte."""
_SETS: Final = ("set", "frozenset")
_SORTABLE: Final[tuple[set[type], ...]] = ({str}, {int}, set())
_SORTED_AT_ONCE: Final = 20_000
_KEY_DEPTHS: Final = (1, 3, 9)
"""How many objects deep the members of a set are compared.

The next depth is tried while some members still look equal.
"""
_PATH_STEPS_MAX: Final = 12


class UnwritableError(Exception):
    """An object cannot be written. The message begins with the path to the object."""


class _PartError(Exception):
    """The object ``args[0]`` cannot be written, for the reason ``args[1]``."""


class ObjectWriter:
    """Writes one state.

    ``given`` has the objects that each replica has already, by name. A cached_property is left out
    unless ``keeps_caches`` is set, because a query fills the cache at only one replica. All voters
    of the feature ``level`` can read the bytes.
    """

    def __init__(
        self, rules: Rules, given: Mapping[str, object], *, keeps_caches: bool, level: int = 0
    ) -> None:
        self.forms: Final = Forms(rules, keeps_caches=keeps_caches, level=level)
        self.numbers: Final[dict[int, int]] = {}
        """The number of each object, by id."""
        self.is_canonical = True
        """False if a set has members that look alike, so that their order is arbitrary."""
        self._given = {id(each): name for name, each in sorted(given.items(), reverse=True)}
        self._objects: list[Any] = []
        self._holders = array("q")
        """For each object, the number of the object in which it was first met."""
        self._begun = self._holder = 0
        """How many objects have a row, and the number of the object that is being written."""
        self._next_try = 1
        """The number of the object at which the writer next looks for a run of similar objects."""
        self._rest: deque[list[Any]] = deque()
        """The remaining parts of the current object, which later rows will have."""
        self._sets: deque[tuple[int, list[Any]]] = deque()
        """The members of sets that are written last, when most of them have their numbers."""
        self._values: dict[bytes, int] = {}
        """The number of each value, by the value's encoded row."""
        self._known_values: dict[int, int] = {}
        self._kept: list[object] = []
        """The values whose ids are known. They must live on, or an id could be used again."""
        self._shapes: dict[Shape, int] = {}
        self._new_shapes: list[Shape] = []
        self._rows: list[Row] = []
        self._parts = 0

    def pieces(self, instance: object) -> Iterator[bytes]:
        """Encode ``instance`` and all objects that it holds, and yield the pieces of that table.

        Raises :class:`UnwritableError`, with the object's path, if an object cannot be stored.
        """
        self._number(instance)
        try:
            while self._rest or self._begun < len(self._objects) or self._sets:
                if self._rest:
                    self._add([MORE, self._holder, *self._written_run(self._rest.popleft())])
                elif self._begun < len(self._objects):
                    self._begin_objects()
                else:
                    self._holder, members = self._sets.popleft()
                    self._rest = _in_runs(self._in_order(members))
                if self._parts >= PIECE_PARTS:
                    yield self._piece()
        except _PartError as error:
            part, cause = error.args
            raise UnwritableError(f"{self._path_to(part)} {_fault(part, cause)}") from cause
        yield self._piece()

    def _piece(self) -> bytes:
        piece = encode_piece(self._new_shapes, self._rows)
        self._new_shapes, self._rows, self._parts = [], [], 0
        return piece

    def _add(self, row: Row) -> None:
        self._rows.append(row)
        self._parts += len(row)

    def _begin_objects(self) -> None:
        """Write the rows of the next objects, until the piece is full or a row is too long.

        Commands wait for this loop, so the loop makes few calls.
        """
        objects, shapes, rows = self._objects, self._shapes, self._rows
        while self._begun < len(objects) and self._parts < PIECE_PARTS and not self._rest:
            if self._begun >= self._next_try and self._begin_alike():
                continue
            self._holder = self._begun
            self._begun += 1
            shape, parts = self._described(objects[self._holder])
            if shape.base == "set":
                parts = self._set_parts(shape, parts)
            if len(parts) > PIECE_PARTS:
                self._rest = _in_runs(parts)
                parts = self._rest.popleft()
            number = shapes[shape] if shape in shapes else self._shape_number(shape)
            rows.append([number, *self._written(parts)])
            self._parts += 1 + len(parts)

    def _begin_alike(self) -> bool:
        """Write the next objects together, if they have one class and the same attributes.

        Returns False if nothing was written.
        """
        start = self._begun
        found = self.forms.of_alike(self._objects[start : start + _AT_ONCE])
        if (
            not found
            or found[0] not in self._shapes
            or not 0 < len(found[0].attributes) <= PIECE_PARTS
        ):
            self._next_try = start + _AT_ONCE
            return False
        shape, parts = found
        width = len(shape.attributes)
        rows = zip(repeat(self._shapes[shape]), *[iter(parts)] * width)
        if LEAVES.issuperset(map(type, parts)):
            fitting = list(islice(rows, math.ceil((PIECE_PARTS - self._parts) / (1 + width))))
            self._rows += fitting
            self._begun += len(fitting)
            self._parts += len(fitting) * (1 + width)
            return True
        for row in rows:
            self._holder = self._begun
            self._begun += 1
            self._add(self._written(list(row)))
            if self._parts >= PIECE_PARTS:
                break
        return True

    def _set_parts(self, shape: Shape, parts: list[Any]) -> list[Any]:
        count = len(shape.attributes)
        attributes, members = parts[:count], parts[count:]
        if LEAVES.issuperset(map(type, members)):
            return attributes + self._in_order(members)
        self._sets.append((self._holder, members))
        return attributes

    def _described(self, value: object) -> Described:
        try:
            if value is self._objects[0]:
                return self.forms.of_service(value)
            return self.forms[type(value)].describe(value)
        except MemoryError:
            raise
        except Exception as error:  # whatever the user's hooks raise
            raise _PartError(value, error) from error

    def _place_of(self, value: object) -> str:
        try:
            return self.forms[type(value)].place
        except UnlistedError as error:
            raise _PartError(value, error) from error

    def _shape_number(self, shape: Shape) -> int:
        if (number := self._shapes.get(shape)) is None:
            number = self._shapes[shape] = len(self._shapes)
            self._new_shapes.append(shape)
        return number

    def _number(self, value: object) -> int:
        number = self.numbers[id(value)] = len(self._objects)
        self._objects.append(value)
        self._holders.append(self._holder)
        return number

    def _written(self, parts: list[Any]) -> list[Any]:
        """Replace each of ``parts`` that is not a scalar by what a snapshot stores in its place.

        That is a reference, or a nested row for something small. Returns ``parts``.
        """
        for at, part in enumerate(parts):
            if type(part) not in LEAVES:
                parts[at] = self._reference(part) or self._value(part)
        return parts

    def _written_run(self, parts: list[Any]) -> list[Any]:
        """As :meth:`_written`, but quicker if ``parts`` has only scalars and new objects."""
        is_other = list(map(not_, map(LEAVES.__contains__, map(type, parts))))
        others = list(compress(parts, is_other))
        forms = map(self.forms.get, set(map(type, others)))
        if not all(form and form.place == "object" for form in forms):
            return self._written(parts)
        start = len(self._objects)
        numbers = dict(zip(map(id, others), range(start, start + len(others)), strict=True))
        are_new = all(known.keys().isdisjoint(numbers) for known in (self.numbers, self._given))
        if not are_new or len(numbers) < len(others):
            return self._written(parts)
        self.numbers.update(numbers)
        self._objects += others
        self._holders.extend(repeat(self._holder, len(others)))
        for at, number in zip(compress(range(len(parts)), is_other), numbers.values(), strict=True):
            parts[at] = OBJECT, number
        return parts

    def _reference(self, part: object) -> Row | None:
        """The reference or nested row that a snapshot stores in place of the object ``part``.

        None for an immutable value that is met for the first time.
        """
        key = id(part)
        if key in self.numbers:
            return OBJECT, self.numbers[key]
        if key in self._given:
            return self._shape_number(self.forms.given), self._given[key]
        form = self.forms.get(type(part))
        place = form.place if form else self._place_of(part)
        if place == "object":
            return OBJECT, self._number(part)
        if place == "inline":
            shape, parts = self._described(part)
            return self._shape_number(shape), *self._written(parts)
        return (VALUE, self._known_values[key]) if key in self._known_values else None

    def _value(self, outermost: object) -> Row:
        """Write an immutable value, unless an equal one has been written, and return its reference.

        The values nested in it are written first.
        """
        stack = [self._begin_value(outermost)]
        begun = {id(outermost)}
        while True:
            value, row, parts = stack[-1]
            for part in parts:
                if type(part) in LEAVES:
                    row.append(part)
                elif reference := self._reference(part):
                    row.append(reference)
                elif id(part) in begun:
                    raise _PartError(part, ValueError("it is frozen, and holds itself"))
                else:
                    begun.add(id(part))
                    stack.append(self._begin_value(part))
                    break
            else:
                reference = self._end_value(value, row)
                stack.pop()
                if not stack:
                    return reference
                stack[-1][1].append(reference)

    def _begin_value(self, value: object) -> tuple[object, list[Any], Iterator[Any]]:
        shape, parts = self._described(value)
        if shape.base == "frozenset":
            count = len(shape.attributes)
            parts[count:] = self._in_order(parts[count:])
        return value, [self._shape_number(shape)], iter(parts)

    def _end_value(self, value: object, row: Row) -> Row:
        count = len(self._values)
        number = self._known_values[id(value)] = self._values.setdefault(encode_row(row), count)
        self._kept.append(value)
        if number == count:
            self._add(row)
        return VALUE, number

    # --- the order of a set -----------------------------------------------------------------

    def _in_order(self, members: list[Any]) -> list[Any]:
        if len(members) <= _SORTED_AT_ONCE and set(map(type, members)) in _SORTABLE:
            return sorted(members)
        for depth in _KEY_DEPTHS:
            key_of = partial(self._key, depth, {})
            keyed = _sorted_in_steps(list(zip(map(key_of, members), members, strict=True)))
            if all(one[0] != other[0] for one, other in pairwise(keyed)):
                break
        else:
            self.is_canonical = False
        return [member for _, member in keyed]

    def _key(self, depth: int, known: dict[tuple[int, int], Any], value: object) -> bytes:
        """Bytes that depend only on what ``value`` holds, down to ``depth`` objects.

        They serve as a sort key for the members of a set. ``known`` caches them by id and depth.
        """
        if type(value) in LEAVES:
            return encode_row([value])
        if id(value) in self.numbers:
            return b"#%d" % self.numbers[id(value)]
        if id(value) in self._given:
            return self._given[id(value)].encode()
        if (id(value), depth) not in known:
            inner = depth - (self._place_of(value) == "object")
            shape, parts = self._described(value)
            keys = [self._key(inner, known, part) for part in parts if inner >= 0]
            if shape.base in _SETS:
                count = len(shape.attributes)
                keys[count:] = sorted(keys[count:])
            content = encode_row([shape.name, shape.attributes, keys])
            known[id(value), depth] = hashlib.blake2b(content, digest_size=16).digest(), value
        key: bytes = known[id(value), depth][0]
        return key

    # --- naming the place of a fault --------------------------------------------------------

    def _path_to(self, part: object) -> str:
        steps: list[str] = []
        number = self.numbers.get(id(part))
        holder = self._holder if number is None else self._holders[number]
        while number != 0 and len(steps) < _PATH_STEPS_MAX:
            steps.append(self._step(self._objects[holder], part) or "<...>")
            number, part, holder = holder, self._objects[holder], self._holders[holder]
        title = type(self._objects[0]).__name__
        return title + ("..." if number else "") + "".join(reversed(steps))

    def _step(self, holder: object, wanted: object, depth: int = 4) -> str:
        """The path from ``holder`` to ``wanted`` through immutable values alone, or "" if none."""
        try:
            shape, parts = self._described(holder)
        except _PartError:
            return ""
        for at, part in enumerate(parts):
            if part is wanted:
                return _step_to(shape, parts, at)
        for at, part in enumerate(parts if depth else ()):
            is_value = type(part) not in LEAVES and id(part) not in self.numbers
            if is_value and (rest := self._step(part, wanted, depth - 1)):
                return _step_to(shape, parts, at) + rest
        return ""


def _in_runs(parts: list[Any]) -> deque[list[Any]]:
    return deque(parts[at : at + PIECE_PARTS] for at in range(0, len(parts), PIECE_PARTS))


def _sorted_in_steps(keyed: list[tuple[bytes, Any]]) -> list[tuple[bytes, Any]]:
    """Sort in runs, and merge.

    One call of ``sorted`` would hold the GIL, and block the voter's loop.
    """
    starts, first = range(0, len(keyed), _SORTED_AT_ONCE), itemgetter(0)
    runs = [sorted(keyed[at : at + _SORTED_AT_ONCE], key=first) for at in starts]
    return runs[0] if len(runs) == 1 else list(heapq.merge(*runs, key=first))


def _step_to(shape: Shape, parts: Sequence[object], at: int) -> str:
    if at < len(shape.attributes):
        return f".{shape.attributes[at]}"
    index = at - len(shape.attributes) - (shape.base in ("defaultdict", "deque"))
    if index < 0:
        return ".default_factory"
    if shape.base.lower().endswith("dict"):
        return f"[{shown(parts[at - 1])}]" if index % 2 else "<key>"
    if shape.base in _SETS:
        return "<member>"
    return f"[{index}]" if shape.base else "<part>"


def _fault(part: object, cause: Exception) -> str:
    if isinstance(cause, UnlistedError):
        return f"cannot be kept: {cause.args[0]}"
    return (
        f"is {with_article(type(part))}, which cannot be kept ({type(cause).__name__}: {cause}). "
        "If it is state, keep its data in plain values, or give the service the methods snapshot() "
        "and restore(data), which save and load it. If it may be lost at each start, keep it in an "
        "attribute of the service, and name that in `not_state`"
    )
