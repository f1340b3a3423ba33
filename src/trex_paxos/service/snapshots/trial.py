"""The trial of a snapshot. It counts once its bytes have been restored into a new instance, as a
start does it, and the judge has found that instance the same as the live one.

A state gets the first form that passes: the typed one, unless its class asks for objects; then
objects. Which that is depends only on the state, so equal replicas write equal bytes.

Commands wait only while the live state is read, for the form and for the judge's portrait. If the
form then fails, the state must be read again. That is possible only if no command has run since. So
after one such failure, a replica lets commands wait for the whole trial.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import chain
from typing import Any, Final, Protocol

from trex_paxos.core.levels import OBJECTS_LEVEL, SERVICES_LEVEL
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.monitoring.fingerprints import BasisChunk
from trex_paxos.service.definition.service import AS_OBJECTS, Service
from trex_paxos.service.snapshots import typed
from trex_paxos.service.snapshots.objects.constants import constants_of
from trex_paxos.service.snapshots.objects.writing import ObjectWriter, UnwritableError
from trex_paxos.service.snapshots.pieces import (
    LAYOUT,
    NEEDS_LEVEL_7,
    OBJECTS,
    database_pieces,
    image_of,
    named_pieces,
    piece,
    unwritable,
)
from trex_paxos.service.snapshots.restoring import (
    Loaded,
    Steps,
    StoredObjects,
    before_all_time,
    decoding,
    restoring,
)
from trex_paxos.service.snapshots.spares import collections_put_off, taking_apart
from trex_paxos.service.snapshots.verify.portrait import Difference, Portrait, TrialSide
from trex_paxos.service.values.kinds import Walk

_RAISE_LEVEL: Final = (
    f"A state can be kept as objects from feature level {OBJECTS_LEVEL} on. Run `trex upgrade "
    "raise`"
)
_AS_ONE: Final = "share their attributes. Remove what makes it a singleton"
_ALONE: Final = 2
"""The references to the value of an attribute that nothing else holds, while they are counted."""


class Defer(Protocol):
    """Makes commands wait until the iterator that it returns has been read. They do not wait for
    one that ``is_optional`` and has not been begun: it then raises ``StateOvertaken``."""

    def __call__(self, steps: Iterator[None], /, *, is_optional: bool = False) -> Iterator[None]:
        """As the class says."""


def at_once(steps: Iterator[None], /, *, is_optional: bool = False) -> Iterator[None]:  # noqa: ARG001
    """The :class:`Defer` for an instance that no command changes."""
    return steps


class LiveState:
    """A live instance of a group at the feature level ``level``, whose state is to be written. Make
    this in the thread that applies, to which the databases belong. Raises ``StateUnwritable``."""

    def __init__(self, service: Service, instance: object, level: int, *, is_bucket: bool) -> None:
        self.service: Final = service
        self.instance: Final = instance
        self.level: Final = level
        self.is_bucket: Final = is_bucket
        initial = service.initial
        self.images: Final = {
            name: image_of(service, name, getattr(instance, name, None))
            for name in initial.databases
        }
        for name in sorted(initial.held):
            if sys.getrefcount(getattr(instance, name, None)) <= _ALONE:
                raise StateUnwritable(
                    f"{service.cls.__name__}.{name} has been replaced, but a database's function "
                    "or an attribute that is no state still holds the old object, which a snapshot "
                    f"would lose. Let that read `self.{name}` each time, as a lambda does"
                )

    @cached_property
    def constants(self) -> dict[str, object]:
        """Those that are unchanged. It is first asked while the live state is read."""
        return constants_of(self.service).unchanged()

    def given_in(self, instance: object) -> dict[str, object]:
        """What the state may refer to by name, for the live instance or a restored one."""
        return self.service.initial.given_in(instance) | self.constants

    def subject(
        self, instance: object, names: Iterable[str], ranks: Mapping[int, int]
    ) -> TrialSide:
        """``instance`` for the judge, with the objects that it has under these given ``names``."""
        given = self.given_in(instance)
        ignored, plain = self.service.initial.ignored, self.service.object_rules.plain
        return TrialSide(instance, ignored, [given.get(name) for name in names], plain, ranks)


class FormAttempt(ABC):
    """One form on trial. :meth:`read` and then :meth:`judge` raise ``StateUnwritable``."""

    def __init__(self, live: LiveState) -> None:
        self._live = live
        self._portrait = Portrait()
        self._given: list[str] = []
        self.chunks: Final[deque[bytes]] = deque()
        self.converted = ""
        """The first place that the typed form keeps only from feature level 7 on."""

    def read(self) -> Iterator[None]:
        """Read the live instance, which must not change until the end."""
        live = self._live
        ranks = yield from self._write()
        self._given = list(live.given_in(live.instance))
        try:
            yield from self._portrait.take(live.subject(live.instance, self._given, ranks))
        except Exception as error:  # whatever the user's hooks raise
            raise unwritable(live.service, "", "cannot be read", error) from error

    def judge(self) -> Iterator[None]:
        """Restore what was read, and compare. The live instance may change meanwhile."""
        yield from self._portrait.settle()
        for chunk in self._finish():
            if chunk or type(chunk) is not bytes:  # some empty ones say how replicas compare it
                self.chunks.append(chunk)
            yield
        made: list[object] = []
        with collections_put_off():
            try:
                yield from self._compare(made)
            except StateUnwritable:
                yield from self._free(made)
                raise
            yield from self._free(made)

    def _free(self, made: list[object]) -> Iterator[None]:
        yield from taking_apart(made)
        yield from self._portrait.settle()

    def _compare(self, made: list[object]) -> Iterator[None]:
        """Adds to ``made`` the objects that certainly belong to the spare alone."""
        live, service = self._live, self._live.service
        ranks: Mapping[int, int] = {}
        try:
            loaded = yield from self._decode()
            if isinstance(loaded, StoredObjects):
                loaded.is_read_once = True
            spare = yield from restoring(service, loaded)
            if _memory_of(spare) is _memory_of(live.instance):
                raise Difference(f"all instances of {service.cls.__name__} {_AS_ONE}")
            if isinstance(loaded, StoredObjects):
                ranks = loaded.numbers
                made += loaded.blanks
            made.append(spare)
            steps = self._portrait.compare(
                live.subject(spare, self._given, ranks),
                is_strict=live.level >= OBJECTS_LEVEL,
            )
            del loaded, spare, ranks  # the judge frees them in steps
            yield from before_all_time(steps)
        except Difference as difference:
            raise StateUnwritable(str(difference)) from None
        except typed.UnfitError as error:
            codec, cause = service.attributes[error.name], error.__cause__ or error
            fault = f"is not of the type {codec and codec.name}"
            raise unwritable(service, error.name, fault, cause) from error
        except StateError as error:
            raise StateUnwritable(str(error)) from error
        except Exception as error:  # whatever the user's code raises
            raise unwritable(service, "", "cannot be restored", error) from error
        self.converted = self._portrait.converted

    def _decode(self) -> Steps[Loaded]:
        service = self._live.service
        pieces = chain.from_iterable(map(named_pieces, self.chunks))
        shared = service.initial.shared_databases
        return decoding(service, (each for each in pieces if each[0] not in shared), is_newer=False)

    @abstractmethod
    def _write(self) -> Steps[Mapping[int, int]]:
        """Take what the form needs of the live instance. Returns the ranks for the judge."""

    @abstractmethod
    def _finish(self) -> Iterator[bytes]:
        """The chunks for what was taken."""


class _TypedAttempt(FormAttempt):
    def __init__(self, live: LiveState) -> None:
        super().__init__(live)
        self._parts: deque[typed.TypedPart] = deque()
        self._needs_level_7 = False

    def _write(self) -> Steps[Mapping[int, int]]:
        live = self._live
        walk = Walk(is_state=True, keeps_more=live.level >= OBJECTS_LEVEL)
        for part in typed.parts_of(live.service, live.instance, live.images, walk):
            self._parts.append(part)
            yield
        self._needs_level_7 = walk.has_kept_more
        return {}

    def _finish(self) -> Iterator[bytes]:
        live = self._live
        is_below_6 = live.is_bucket and live.level < SERVICES_LEVEL
        if live.is_bucket and not is_below_6:
            yield piece(LAYOUT, live.service.layout.data)
        if live.is_bucket and self._needs_level_7:
            yield piece(NEEDS_LEVEL_7, b"")
        yield from typed.pieces_of(live.service, _drained(self._parts), is_below_6=is_below_6)


class _ObjectAttempt(FormAttempt):
    def __init__(self, live: LiveState, *, keeps_caches: bool) -> None:
        super().__init__(live)
        self._keeps_caches = keeps_caches
        self._pieces: deque[bytes] = deque()
        self._why_not_compared = ""
        self.has_met_caches = False

    def _write(self) -> Steps[Mapping[int, int]]:
        live = self._live
        given = live.given_in(live.instance)
        writer = ObjectWriter(live.service.object_rules, given, keeps_caches=self._keeps_caches)
        try:
            for data in writer.pieces(live.instance):
                self._pieces.append(data)
                yield
        except UnwritableError as error:
            raise StateUnwritable(str(error)) from error
        except Exception as error:  # a set's member may be nested too deep
            raise unwritable(live.service, "", "cannot be written", error) from error
        self.has_met_caches = writer.forms.has_met_caches
        if self._keeps_caches:
            self._why_not_compared = (
                "A cached_property in the state has a value that cannot be computed again, and a "
                "query may fill one at only one replica. Make it an attribute that a command sets."
            )
        elif not writer.is_canonical:
            self._why_not_compared = (
                "A set in the state has members that look alike, so each replica writes them in "
                "another order. Use a list, or give each an id."
            )
        self._writer = writer  # it keeps the objects alive whose ids it has
        return writer.numbers

    def _finish(self) -> Iterator[bytes]:
        live, service = self._live, self._live.service
        del self._writer
        yield BasisChunk(service.object_versions, why_not=self._why_not_compared)
        if live.is_bucket:
            yield piece(LAYOUT, service.layout.data)
        for data in _drained(self._pieces):
            yield piece(OBJECTS, data)
        for name, image in live.images.items():
            yield from database_pieces(service, name, image)


def _memory_of(instance: object) -> object:
    return getattr(instance, "__dict__", instance)


def _drained(items: deque[Any]) -> Iterator[Any]:
    while items:
        yield items.popleft()


def _attempts_for(live: LiveState, *, may_fall_back: bool) -> Iterator[FormAttempt]:
    is_asked, is_possible = live.service.asks_for_objects, live.level >= OBJECTS_LEVEL
    if not (is_asked and is_possible):
        yield _TypedAttempt(live)
    if is_possible and (is_asked or may_fall_back):
        yield (first := _ObjectAttempt(live, keeps_caches=False))
        if first.has_met_caches:
            yield _ObjectAttempt(live, keeps_caches=True)


class Trial:
    """All the attempts for one state. Unless it ``may_fall_back``, a typed class gets only its
    typed form."""

    def __init__(self, live: LiveState, *, may_fall_back: bool = True) -> None:
        self._live = live
        self._attempts = _attempts_for(live, may_fall_back=may_fall_back)
        self._current: FormAttempt | None = None
        self._faults: list[str] = []
        self.passed: FormAttempt | None = None
        self.why_not_typed = ""
        """Why the typed form of a class that does not ask for objects has failed, if it has."""
        self.has_failed_late = False
        """Whether a form has failed after it was read."""

    def run(self, defer: Defer, *, holds_all_along: bool = False) -> Iterator[None]:
        """The steps until a form has :attr:`passed`. If none does: ``StateUnwritable``."""
        if holds_all_along:
            return defer(self._until_one_passes())
        reading = defer(self._read_next())
        return self._after(reading, defer(self._until_one_passes(), is_optional=True))

    def _after(self, reading: Iterator[None], others: Iterator[None]) -> Iterator[None]:
        yield from reading
        yield from self._judge()
        if self.passed is None:
            yield from others

    def _until_one_passes(self) -> Iterator[None]:
        while self.passed is None:
            yield from self._read_next()
            yield from self._judge()

    def _read_next(self) -> Iterator[None]:
        for attempt in self._attempts:
            self._current = attempt
            try:
                yield from attempt.read()
            except StateUnwritable as error:
                self._note(error)
            else:
                return
        raise StateUnwritable(self._why())

    def _judge(self) -> Iterator[None]:
        assert self._current is not None
        try:
            yield from self._current.judge()
        except StateUnwritable as error:
            self.has_failed_late = True
            self._note(error)
        else:
            self.passed = self._current

    def _note(self, error: StateUnwritable) -> None:
        if isinstance(error.__cause__, MemoryError):  # another replica would get another form
            raise error
        self._faults.append(str(error).rstrip("."))
        is_typed = isinstance(self._current, _TypedAttempt)
        if is_typed and not self._live.service.asks_for_objects:
            self.why_not_typed = self._faults[-1]

    def _why(self) -> str:
        live, last = self._live, self._faults[-1]
        if live.level < OBJECTS_LEVEL and live.service.asks_for_objects:
            return f"{live.service.cls.__name__} has `{AS_OBJECTS}`. {_RAISE_LEVEL}"
        if live.level < OBJECTS_LEVEL:
            return f"{last}. {_RAISE_LEVEL}"
        if self.why_not_typed in ("", last):
            return last
        return f"{self.why_not_typed}. As objects it fails too: {last}"
