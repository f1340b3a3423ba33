"""A record of a live instance, to compare with a restored instance in another process.

The record has all the leaves of the state, the class of each object, and which objects are
referenced from several places. The restored instance is walked in the same order, and must show the
same at each step. Neither walk recurses, so a graph may have any depth.
"""

from __future__ import annotations

import marshal
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate, compress, count
from operator import not_
from typing import Any, Final, NamedTuple

from trex_paxos.service.snapshots.verify.attributes import (
    NATIVE_DATA,
    Attribute,
    AttributeHashes,
    Held,
)
from trex_paxos.service.snapshots.verify.leaves import (
    PLAIN,
    class_of,
    described,
    is_converted,
    is_leaf,
    is_same,
    key_in_words,
    name_of,
    portable,
)
from trex_paxos.service.snapshots.verify.views import (
    LENGTH,
    SurplusError,
    ValueColumn,
    View,
    Views,
    has_unseen_data,
    is_value,
)

STEP_VALUES: Final = 2000
"""About the largest number of objects, or of values in them, in one step."""
_PATH_STEPS_MAX: Final = 12


class TrialSide(NamedTuple):
    """One side of a verification: the live or the restored instance.

    ``ignored`` are the attributes of ``instance`` that are not state. ``given`` are objects that
    each replica makes for itself, in the same order on both sides: the state may refer to them, and
    the verifier does not read them. See ``Views`` for the rest.
    """

    instance: object
    ignored: Collection[str]
    given: Sequence[object]
    plain: Collection[type]
    ranks: Mapping[int, int]


class Difference(Exception):  # noqa: N818 - a verdict, and no failure of the verifier
    """The restored instance is not the same. The message begins with the path to the place."""


class _Values(NamedTuple):
    """Some consecutive values at one place, such as an attribute, of many live objects."""

    leaves: bytes
    """The values that hold no other objects, converted by ``portable``, as a marshalled list."""
    classes: list[str]
    """The qualified class names of the other values, which are the objects."""
    is_object: list[bool] | None
    """For each value, whether it is an object. None unless there are both objects and scalars."""
    earlier: dict[int, int]
    """The first number of each object that was met before, by the object's index in this run."""


class _Batch(NamedTuple):
    """Some objects of one class."""

    size: int
    plan: object
    runs: deque[_Values]


class Record(NamedTuple):
    """What a live instance held at one moment.

    A record can be pickled, and serves one comparison.
    """

    batches: deque[_Batch]
    attributes: dict[Attribute, bytes | None]


class Findings(NamedTuple):
    """The differences that a comparison has tolerated."""

    converted: str
    """A message for the first value that came back converted, such as an int as a float.

    Only a comparison that is not strict tolerates that.
    """
    lost: list[Attribute]
    """The attributes that copy hooks have lost or changed, and ``NATIVE_DATA``."""


class _Walk:
    """A walk over all objects of an instance, in the same order for the live and the restored one.

    Each encounter of an object gets the next number.
    """

    def __init__(self, subject: TrialSide) -> None:
        self.objects: Final = [subject.instance, *subject.given]
        """The objects, by number. The list also keeps them alive, so that no id is used again."""
        self.numbers: Final = {id(each): at for at, each in list(enumerate(self.objects))[::-1]}
        """The first number of each object, by id."""
        self._subject = subject
        self._views = Views(subject.plain, subject.ranks)
        self._waiting: dict[str, deque[array[int]]] = {}
        """The object numbers in each of the next batches, by the name of the batch's class."""
        self._with_hooks: list[object] = []

    def batches(self) -> Iterator[tuple[View, Sequence[int], list[Any]]]:
        """Yield the objects to read, until none is waiting.

        Each batch has one class, and is (the view that reads the class, the numbers, the objects).
        """
        instance = self._subject.instance
        yield self._views.of_service(type(instance), self._subject.ignored), [0], [instance]
        while self._waiting:
            name, waiting = next(iter(self._waiting.items()))
            numbers = waiting.popleft()
            if not waiting:
                del self._waiting[name]
            objects = list(map(self.objects.__getitem__, numbers))
            for cls in dict.fromkeys(map(type, objects)):  # two classes may have one name
                own = [type(each) is cls for each in objects]
                alike = list(compress(objects, own))
                if self._views.may_hide(cls):
                    self._with_hooks += alike
                yield self._views.of(cls), array("q", compress(numbers, own)), alike

    def meet(self, objects: list[Any]) -> tuple[int, dict[int, int]]:
        """Give ``objects`` the next numbers.

        Returns the first of these numbers, and the earlier number of each object that was met
        before, by its index in ``objects``.
        """
        start, known = len(self.objects), len(self.numbers)
        self.objects.extend(objects)
        firsts = list(map(self.numbers.setdefault, map(id, objects), count(start)))
        if len(self.numbers) == known + len(objects):
            return start, {}
        return start, {at: first for at, first in enumerate(firsts) if first != start + at}

    def follow(self, start: int, run: _Values) -> None:
        """Queue the objects of ``run``, numbered from ``start``, to be read later.

        An object is left out if its live counterpart was met before.
        """
        if not run.earlier and len(set(run.classes)) == 1:
            numbers = range(start, start + len(run.classes))
            self._last_batch(run.classes[0]).extend(numbers)
            return
        for at, cls in enumerate(run.classes):
            if at not in run.earlier:
                self._last_batch(cls).append(start + at)

    def _last_batch(self, cls: str) -> array[int]:
        if cls not in self._waiting:
            self._waiting[cls] = deque([array("q")])
        elif len(self._waiting[cls][-1]) >= STEP_VALUES:
            self._waiting[cls].append(array("q"))
        return self._waiting[cls][-1]

    def attributes(self, held: Held) -> dict[Attribute, bytes | None]:
        """After the last batch: the hashes of what the objects with copy hooks hold."""
        return AttributeHashes(self._views, self.numbers, held).of(self._with_hooks)

    def unseen(self) -> list[Attribute]:
        """After the last batch: the native data that the walk could not read."""
        classes = filter(has_unseen_data, set(map(type, self._with_hooks)))
        return [Attribute.of(each, NATIVE_DATA) for each in classes]


def _runs(column: ValueColumn) -> Iterator[tuple[int, list[Any]]]:
    for at in range(0, len(column.values), STEP_VALUES):
        yield at, column.values[at : at + STEP_VALUES]


def _split(values: list[Any]) -> tuple[list[Any], list[Any], list[bool] | None]:
    """Split ``values`` into the leaves (which hold no other objects) and the objects.

    The third result says for each value whether it is an object, and is None unless both occur.
    """
    classes = set(map(type, values))
    of_objects = {cls for cls in classes if not is_leaf(cls)}
    if not of_objects:
        return values, [], None
    if of_objects == classes:
        return [], values, None
    is_object = list(map(of_objects.__contains__, map(type, values)))
    found = list(compress(values, map(not_, is_object)))
    return found, list(compress(values, is_object)), is_object


def _encoded(leaves: list[Any]) -> bytes:
    """Marshal ``leaves``. Version 2 of the format does not show which values are one object."""
    are_plain = PLAIN.issuperset(map(type, leaves))
    return marshal.dumps(leaves if are_plain else list(map(portable, leaves)), 2)


def _decoded(leaves: bytes) -> list[Any]:
    return list(marshal.loads(leaves))  # noqa: S302 - a fork of this program wrote them


def _class_names(objects: list[Any]) -> list[str]:
    return list(map(name_of, map(type, objects)))


def record_of(live: TrialSide, held: Held) -> Record:
    """Record what the live instance holds, for a comparison with the restored instance.

    This runs copy hooks such as ``__getstate__``. ``held`` has the attributes from before any hook
    ran.
    """
    walk, batches = _Walk(live), deque[_Batch]()
    for view, _, objects in walk.batches():
        batch = _Batch(len(objects), view.plan(objects), deque())
        batches.append(batch)
        for column in view.columns(objects, batch.plan):
            for _, values in _runs(column):
                found, inner, is_object = _split(values)
                start, earlier = walk.meet(inner)
                batch.runs.append(_Values(_encoded(found), _class_names(inner), is_object, earlier))
                if column.is_followed:
                    walk.follow(start, batch.runs[-1])
    return Record(batches, walk.attributes(held))


def compare(record: Record, restored: TrialSide, *, is_strict: bool = True) -> Findings:
    """Raise :class:`Difference` unless ``restored`` matches ``record``, the live instance's record.

    Without ``is_strict``, a float for an int and the same instant in another zone are tolerated.
    Returns the differences that were tolerated.
    """
    walk = _Walk(restored)
    comparison = _RestoredWalk(walk, is_strict=is_strict)
    comparison.run(record.batches)
    live, back = record.attributes, walk.attributes({})
    compared = [each for each in live | back if live.get(each, b"") is not None]
    lost = [each for each in compared if live.get(each) != back.get(each, b"")]
    return Findings(comparison.converted, sorted(lost + walk.unseen()))


class _Place(NamedTuple):
    """Where a run of values was found: in ``column`` from the index ``offset`` on. ``owners`` are
    the numbers of the objects that hold that column."""

    owners: Sequence[int]
    column: ValueColumn
    offset: int
    is_object: list[bool] | None

    def index_of(self, nth: int, *, is_object: bool) -> int:
        """The index among these values of the ``nth`` object, or else of the ``nth`` scalar."""
        if self.is_object is None:
            return nth
        return [at for at, each in enumerate(self.is_object) if each == is_object][nth]

    def step_to(self, index: int) -> tuple[int, str]:
        """The number of the object that holds the value at ``index``, and the path step to the
        value.
        """
        at, column = self.offset + index, self.column
        if column.counts is None:
            return self.owners[at], column.step
        ends = [0, *accumulate(column.counts)]
        owner = bisect_right(ends, at) - 1
        key = at - ends[owner] if column.keys is None else key_in_words(column.keys[at])
        return self.owners[owner], column.step.format(key)


class _RestoredWalk:
    def __init__(self, walk: _Walk, *, is_strict: bool) -> None:
        self._walk = walk
        self._title = type(walk.objects[0]).__name__
        self._is_strict = is_strict
        self._starts: list[int] = []
        self._places: list[_Place] = []
        """The place of each run with objects.

        ``_starts`` has the number of each run's first object.
        """
        self.converted = ""

    def run(self, batches: deque[_Batch]) -> None:
        for view, owners, objects in self._walk.batches():
            batch = batches.popleft()
            if batch.size != len(objects):
                raise Difference(f"{self._path(owners[0])} would come back with another class")
            try:
                for column in view.columns(objects, batch.plan):
                    for offset, values in _runs(column):
                        run = batch.runs.popleft()
                        self._check(_Place(owners, column, offset, run.is_object), values, run)
            except SurplusError as error:
                at, name = error.args
                path = self._path(owners[at], f".{name}")
                raise Difference(f"{path} is missing, and would come back with a value") from None

    def _check(self, place: _Place, values: list[Any], live: _Values) -> None:
        found, objects, is_object = _split(values)
        classes = _class_names(objects)
        if (classes, is_object) != (live.classes, live.is_object):
            raise self._other_class(place, values, live)
        if (leaves := _encoded(found)) != live.leaves:
            self._check_leaves(place, _decoded(live.leaves), _decoded(leaves))
        if objects:
            start, earlier = self._walk.meet(objects)
            self._starts.append(start)
            self._places.append(place)
            if earlier != live.earlier:
                self._check_identity(start, live.earlier, earlier)
            if place.column.is_followed:
                self._walk.follow(start, live)

    def _other_class(self, place: _Place, values: list[Any], live: _Values) -> Difference:
        found, classes = iter(_decoded(live.leaves)), iter(live.classes)
        marks = live.is_object or [bool(live.classes)] * len(values)
        for index, (is_object, back) in enumerate(zip(marks, values, strict=True)):
            was, now = next(classes) if is_object else class_of(next(found)), name_of(type(back))
            if was != now and (is_object or not is_leaf(type(back))):
                path = self._path(*place.step_to(index))
                return Difference(f"{path} {_change_of_class(was, now)}")
        raise AssertionError("the classes differ")

    def _check_leaves(self, place: _Place, live: list[Any], restored: list[Any]) -> None:
        for nth, (was, back) in enumerate(zip(live, restored, strict=True)):
            if is_same(was, back):
                continue
            may_pass = not self._is_strict and is_converted(was, back)
            if may_pass and self.converted:
                continue
            owner, step = place.step_to(place.index_of(nth, is_object=False))
            if step == LENGTH:
                raise Difference(f"{self._path(owner)} has {was} items, and would have {back}")
            fault = f"{self._path(owner, step)} {_change(was, back)}"
            if not may_pass:
                raise Difference(fault)
            self.converted = fault

    def _check_identity(self, start: int, live: dict[int, int], restored: dict[int, int]) -> None:
        """Check that each object is shared between the same places as before.

        Only an immutable object may have been copied, or merged with an equal object. Raises
        :class:`Difference` otherwise. The objects are numbered from ``start``. ``live`` and
        ``restored`` give, by index, the earlier number of each object that was met before on that
        side.
        """
        objects = self._walk.objects
        for at in sorted(live.keys() | restored.keys()):
            back = objects[start + at]
            if at not in live:
                if not is_value(type(back)):
                    here, there = self._path(start + at), self._path(restored[at])
                    raise Difference(f"{here} and {there} are two, and would come back as one")
            elif back is not objects[live[at]] and not _are_equal_values(back, objects[live[at]]):
                here, there = self._path(start + at), self._path(live[at])
                raise Difference(
                    f"{here} is the same object as {there}, and they would come back as two"
                )

    def _path(self, number: int, last: str = "") -> str:
        steps = [last]
        while self._starts and number >= self._starts[0] and len(steps) <= _PATH_STEPS_MAX:
            at = bisect_right(self._starts, number) - 1
            place = self._places[at]
            number, step = place.step_to(place.index_of(number - self._starts[at], is_object=True))
            steps.append(step)
        if number == 0:
            return self._title + "".join(reversed(steps))
        if len(steps) > _PATH_STEPS_MAX:
            return f"{self._title}...{''.join(reversed(steps))}"
        return (
            f"{described(name_of(type(self._walk.objects[number])))} that is no part of the state"
        )


def _are_equal_values(one: object, other: object) -> bool:
    try:
        return is_value(type(one)) and hash(one) == hash(other) and one == other
    except TypeError:  # the value holds something mutable
        return False


def _change_of_class(was: str, now: str) -> str:
    return f"is {described(was)}, and would come back as {described(now)}"


def _change(was: object, back: object) -> str:
    if class_of(was) != class_of(back):
        return _change_of_class(class_of(was), class_of(back))
    if is_converted(was, back):
        return "would come back in another time zone"
    return "would come back with another value"
