"""A portrait of a live instance, and its comparison with a restored one.

Commands wait only while the portrait is taken. It has all the atoms of the state, the class of each
object, and which objects stand in several places. The restored instance is then walked in the same
order, and must show the same at each step. Neither walk recurses, so a graph may have any depth.

Both walks are generators. Each item is a chance for the thread to pause.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate, compress, count
from operator import eq, is_, not_
from typing import Any, Final, NamedTuple

from trex_paxos.service.snapshots.verify import atoms
from trex_paxos.service.snapshots.verify.atoms import (
    class_in_words,
    described,
    is_atom,
    key_in_words,
)
from trex_paxos.service.snapshots.verify.looks import (
    LENGTH,
    Look,
    Looks,
    SurplusError,
    ValueColumn,
    is_value,
)

STEP_VALUES: Final = 2000
"""About the largest number of objects, or of values in them, in one step."""
_PATH_STEPS_MAX: Final = 12


class TrialSide(NamedTuple):
    """One side of a trial. ``ignored`` are the attributes of ``instance`` that are no state.
    ``given`` are objects that each replica makes for itself, in the same order on both sides: the
    state may refer to them, and the judge does not look into them. See ``Looks`` for the rest."""

    instance: object
    ignored: Collection[str]
    given: Sequence[object]
    plain: Collection[type]
    ranks: Mapping[int, int]


class Difference(Exception):  # noqa: N818 - a verdict, and no failure of the judge
    """The restored instance is not the same. The message begins with the path to the place."""


class _Values(NamedTuple):
    """A run of a column's values, as the live instance had them."""

    atoms: list[Any]
    classes: list[type]
    """Of the other values, which are the objects."""
    is_object: list[bool] | None
    """For each value, if the run has both atoms and objects."""
    earlier: dict[int, int]
    """For each object that was met before, by its index: the number that it got then."""


class _Batch(NamedTuple):
    """Some objects of one class."""

    size: int
    survey: object
    runs: deque[_Values]


class _Walk:
    """What both walks do alike. Each time that an object is met, it gets the next number."""

    def __init__(self, subject: TrialSide) -> None:
        self.objects: Final = [subject.instance, *subject.given]
        """By number. This also keeps them alive, so that no id is used again."""
        self.numbers: Final = {id(each): at for at, each in list(enumerate(self.objects))[::-1]}
        """The first number of each object, by its id."""
        self._subject = subject
        self._looks = Looks(subject.plain, subject.ranks)
        self._waiting: dict[type, deque[array[int]]] = {}
        """The numbers in each of the next batches."""

    def batches(self) -> Iterator[tuple[Look, Sequence[int], list[Any]]]:
        """The objects to look into, with their numbers, until none is waiting."""
        instance = self._subject.instance
        yield self._looks.of_service(type(instance), self._subject.ignored), [0], [instance]
        while self._waiting:
            cls, waiting = next(iter(self._waiting.items()))
            numbers = waiting.popleft()
            if not waiting:
                del self._waiting[cls]
            yield self._looks.of(cls), numbers, list(map(self.objects.__getitem__, numbers))

    def meet(self, objects: list[Any]) -> tuple[int, dict[int, int]]:
        """Number ``objects``. Returns the number of the first, and as in ``_Values.earlier``."""
        start, known = len(self.objects), len(self.numbers)
        self.objects.extend(objects)
        firsts = list(map(self.numbers.setdefault, map(id, objects), count(start)))
        if len(self.numbers) == known + len(objects):
            return start, {}
        return start, {at: first for at, first in enumerate(firsts) if first != start + at}

    def follow(self, start: int, run: _Values) -> None:
        """Let the objects of ``run`` wait for their turn, unless the live ones were met before."""
        if not run.earlier and len(set(run.classes)) == 1:
            numbers = range(start, start + len(run.classes))
            self._last_batch(run.classes[0]).extend(numbers)
            return
        for at, cls in enumerate(run.classes):
            if at not in run.earlier:
                self._last_batch(cls).append(start + at)

    def _last_batch(self, cls: type) -> array[int]:
        if cls not in self._waiting:
            self._waiting[cls] = deque([array("q")])
        elif len(self._waiting[cls][-1]) >= STEP_VALUES:
            self._waiting[cls].append(array("q"))
        return self._waiting[cls][-1]

    def end(self) -> Iterator[None]:
        """Let go of the objects in steps, outer ones first. To free a million objects at once
        would hold the voter's loop."""
        self._looks.close()
        del self._looks, self._subject
        while self.numbers:
            for _ in range(min(len(self.numbers), 10 * STEP_VALUES)):
                self.numbers.popitem()
            yield
        self.objects.reverse()
        while self.objects:
            del self.objects[-STEP_VALUES:]
            yield


def _runs(column: ValueColumn) -> Iterator[tuple[int, list[Any]]]:
    for at in range(0, len(column.values), STEP_VALUES):
        yield at, column.values[at : at + STEP_VALUES]


def _split(values: list[Any]) -> tuple[list[Any], list[Any], list[bool] | None]:
    """The atoms, the objects, and as in ``_Values.is_object``."""
    classes = set(map(type, values))
    of_objects = {cls for cls in classes if not is_atom(cls)}
    if not of_objects:
        return values, [], None
    if of_objects == classes:
        return [], values, None
    is_object = list(map(of_objects.__contains__, map(type, values)))
    found = list(compress(values, map(not_, is_object)))
    return found, list(compress(values, is_object)), is_object


class Portrait:
    """What a live instance held at one moment. It serves for one comparison."""

    def __init__(self) -> None:
        self._batches: deque[_Batch] = deque()
        self._walk: _Walk | None = None
        self.converted = ""
        """After a comparison that was not strict: the first place that it has let pass."""

    def take(self, live: TrialSide) -> Iterator[None]:
        """Read the live instance, which must not change until the end."""
        walk = self._walk = _Walk(live)
        for look, _, objects in walk.batches():
            batch = _Batch(len(objects), look.survey(objects), deque())
            self._batches.append(batch)
            for column in look.columns(objects, batch.survey):
                for _, values in _runs(column):
                    found, inner, is_object = _split(values)
                    start, earlier = walk.meet(inner)
                    batch.runs.append(_Values(found, list(map(type, inner)), is_object, earlier))
                    if column.is_followed:
                        walk.follow(start, batch.runs[-1])
                    if len(column.values) > STEP_VALUES:
                        yield
            yield

    def settle(self) -> Iterator[None]:
        """Free what only :meth:`take` or :meth:`compare` needed. The live instance may change
        meanwhile."""
        walk, self._walk = self._walk, None
        return iter(()) if walk is None else walk.end()

    def compare(self, restored: TrialSide, *, is_strict: bool = True) -> Iterator[None]:
        """Raise :class:`Difference` unless ``restored`` is the same. Unless it ``is_strict``, what
        ``atoms.is_converted`` takes is let pass."""
        self._walk = _Walk(restored)
        comparison = _RestoredWalk(self._walk, is_strict=is_strict)
        yield from comparison.run(self._batches)
        self.converted = comparison.converted


class _Place(NamedTuple):
    """Where a run of values was found: in ``column`` from the index ``offset`` on. ``owners`` are
    the numbers of the objects that hold that column."""

    owners: Sequence[int]
    column: ValueColumn
    offset: int
    is_object: list[bool] | None

    def index_of(self, nth: int, *, is_object: bool) -> int:
        """The index in the run of its ``nth`` object, or atom."""
        if self.is_object is None:
            return nth
        return [at for at, each in enumerate(self.is_object) if each == is_object][nth]

    def step_to(self, index: int) -> tuple[int, str]:
        """The number of the object that holds the value at ``index``, and the step from it."""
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
        """Of each run with objects, and the number of its first object."""
        self.converted = ""

    def run(self, batches: deque[_Batch]) -> Iterator[None]:
        for look, owners, objects in self._walk.batches():
            batch = batches.popleft()
            assert batch.size == len(objects), "the portrait decides which objects wait"
            try:
                for column in look.columns(objects, batch.survey):
                    for offset, values in _runs(column):
                        run = batch.runs.popleft()
                        self._check(_Place(owners, column, offset, run.is_object), values, run)
                        if len(column.values) > STEP_VALUES:
                            yield
            except SurplusError as error:
                at, name = error.args
                path = self._path(owners[at], f".{name}")
                raise Difference(f"{path} is missing, and would come back with a value") from None
            yield
        while self._places:
            self._places.pop()
            yield

    def _check(self, place: _Place, values: list[Any], live: _Values) -> None:
        found, objects, is_object = _split(values)
        classes = list(map(type, objects))
        if (classes, is_object) != (live.classes, live.is_object):
            raise self._other_class(place, values, live)
        if not _are_exactly_equal(live.atoms, found):
            self._check_atoms(place, live.atoms, found)
        if objects:
            start, earlier = self._walk.meet(objects)
            self._starts.append(start)
            self._places.append(place)
            if earlier != live.earlier:
                self._check_identity(start, live.earlier, earlier)
            if place.column.is_followed:
                self._walk.follow(start, live)

    def _other_class(self, place: _Place, values: list[Any], live: _Values) -> Difference:
        found, classes = iter(live.atoms), iter(live.classes)
        marks = live.is_object or [bool(live.classes)] * len(values)
        for index, (is_object, back) in enumerate(zip(marks, values, strict=True)):
            if is_object:
                cls = next(classes)
                was, is_other = class_in_words(cls), cls is not type(back)
            else:
                was, is_other = described(next(found)), not is_atom(type(back))
            if is_other:
                path = self._path(*place.step_to(index))
                return Difference(f"{path} is {was}, and would come back as {described(back)}")
        raise AssertionError("the classes differ")

    def _check_atoms(self, place: _Place, live: list[Any], restored: list[Any]) -> None:
        for nth, (was, back) in enumerate(zip(live, restored, strict=True)):
            if was is back or atoms.is_same(was, back):
                continue
            may_pass = not self._is_strict and atoms.is_converted(was, back)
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
        """An object must stand in the same places as before. Only one that cannot change may have
        been copied, or merged with an equal one."""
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
        return f"{described(self._walk.objects[number])} that is no part of the state"


def _are_exactly_equal(live: list[Any], restored: list[Any]) -> bool:
    """A quick test, which may say no for the same atoms."""
    if not all(map(is_, map(type, live), map(type, restored))):
        return False
    if atoms.EXACTLY_EQUAL.issuperset(map(type, live)):
        return all(map(eq, live, restored))
    return all(map(is_, live, restored))


def _are_equal_values(one: object, other: object) -> bool:
    try:
        return is_value(type(one)) and hash(one) == hash(other) and one == other
    except TypeError:  # it holds something that can change
        return False


def _change(was: object, back: object) -> str:
    if type(was) is not type(back):
        return f"is {described(was)}, and would come back as {described(back)}"
    if atoms.is_converted(was, back):
        return "would come back in another time zone"
    return "would come back with another value"
