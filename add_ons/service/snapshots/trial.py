"""The verification (``Trial``) of a snapshot.

A snapshot counts only once the bytes have been restored into a new instance, as at a start, and the
verifier has found that instance the same as the live instance. The state is captured in a fork of
the replica, and restored in a worker of the replica's template. So no hook of the user's can reach
the replica's own objects, and commands wait only for the fork.

A state gets the first form that passes: first the typed form, unless the class asks for objects,
and then the object form. The choice depends only on the state, so equal replicas write equal bytes.
"""

from __future__ import annotations

import errno
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from functools import cached_property, partial
from typing import Final, NamedTuple, TypeVar

from trex_paxos.core.levels import ALWAYS_ASKED_LEVEL, OBJECTS_LEVEL, SERVICES_LEVEL
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.monitoring.fingerprints import BasisChunk
from trex_paxos.service.definition.context import MOMENT, CommandMoment, with_room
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
from trex_paxos.service.snapshots.processes import (
    Child,
    TrialAborted,
    UnfitForFork,
    Worker,
    is_in_worker,
    worker_of,
)
from trex_paxos.service.snapshots.restoring import StoredObjects, decoding, finished, restoring
from trex_paxos.service.snapshots.verify.attributes import Held, held_in
from trex_paxos.service.snapshots.verify.record import (
    Difference,
    Findings,
    Record,
    TrialSide,
    compare,
    record_of,
)
from trex_paxos.service.snapshots.verify.views import Views
from trex_paxos.service.values.kinds import Walk
from trex_paxos.testing.attributes import differing_attributes

_RAISE_LEVEL: Final = (
    f"A state can be kept as objects from feature level {OBJECTS_LEVEL} on. Run `trex upgrade "
    "raise`"
)
_APART: Final = (
    "The verification runs in another process, which lacks the program's connections and threads. "
    "Open a connection in the method that uses it, and not once for the module"
)
_ALONE: Final = 2
"""What ``sys.getrefcount`` gives for an attribute's value that nothing else holds."""

_T = TypeVar("_T")


class Passed(NamedTuple):
    """The findings for a state that has passed verification."""

    findings: Findings = Findings("", [])
    why_not_typed: str = ""
    """Why the typed form has failed for a class that does not ask for objects, or ""."""
    own_difference: str = ""
    """What a class's own ``snapshot`` and ``restore`` do not bring back."""
    own_loss: str = ""
    """The same, but only if data is missing or changed, and not merely reordered."""
    why_untried: str = ""
    """Why the state could not be restored for verification, or ""."""


class LiveState:
    """A live instance of a group at the feature level ``level``, whose state is to be written.

    Create this object in the thread that applies commands, to which the databases belong. Raises
    ``StateUnwritable``.
    """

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
    def given(self) -> dict[str, object]:
        """The objects that a snapshot names and does not copy, because each replica has its own.

        These are unchanged constants of modules, and attributes that are not state, by name.
        """
        return self.service.initial.given_in(self.instance) | constants_of(self.service).unchanged()

    @cached_property
    def held(self) -> Held:
        """The attributes of the state's objects that have copy hooks, such as ``__getstate__``.

        Read this before any copy hook runs.
        """
        return held_in(self.instance, Views(self.service.object_rules.plain, {}))


def _side(
    service: Service, instance: object, given: Iterable[object], ranks: Mapping[int, int]
) -> TrialSide:
    ignored, plain = service.initial.ignored, service.object_rules.plain
    return TrialSide(instance, ignored, list(given), plain, ranks)


# --- in a worker of the template ------------------------------------------------------------

_restored: Final[list[object]] = []
"""The restored instances. Those of all buckets stay alive, as they do after a start."""


class _NoInstanceLeft(TrialAborted):
    """This worker cannot create another instance. A new worker has an unused instance."""


def _new_instance(service: Service) -> object:
    """An instance to restore into.

    ``__init__`` may open logs, start threads, or need the program's connections and pools. So a
    worker first takes its copy of the unused instance that the replica created at startup. If
    ``__init__`` fails, raises ``TrialAborted``, or ``_NoInstanceLeft`` if a new worker would have
    an unused instance.
    """
    instance = service.initial.instance
    has_unused = is_in_worker() and not service.has_own_snapshot
    if not has_unused or any(each is instance for each in _restored):
        try:
            instance = service.cls()
        except Exception as error:
            if isinstance(error, MemoryError) or not is_in_worker():
                raise TrialAborted.of(error) from error
            if has_unused:
                raise _NoInstanceLeft from None
            raise UnfitForFork(f"__init__ raised {error!r}. {_APART}") from None
    _restored.append(instance)
    return instance


def _lacks_a_socket(error: BaseException | None) -> bool:
    """True if ``error`` comes from using one of the program's sockets, which a fork lacks."""
    while error is not None and getattr(error, "errno", None) != errno.ENOTSOCK:
        error = error.__cause__ or error.__context__
    return error is not None


def _verify(
    service: Service, chunks: list[bytes], given: Sequence[str], record: Record, level: int
) -> Findings:
    """Restore ``chunks``, and compare the result with ``record``, the live instance's record.

    Returns the differences that are tolerated at the feature ``level``. Raises ``StateUnwritable``
    for any other difference, or if the restore fails. ``given`` names the objects that a snapshot
    refers to and does not copy. ``chunks`` is emptied, to free memory.
    """
    constants = constants_of(service).unchanged()
    instance = _new_instance(service)
    try:
        pieces = (each for chunk in chunks for each in named_pieces(chunk))
        loaded = finished(
            decoding(service, pieces, is_newer=False, is_of_level_9=level >= ALWAYS_ASKED_LEVEL)
        )
        chunks.clear()
        if isinstance(loaded, StoredObjects):
            loaded.is_read_once = True
        instance = finished(restoring(service, loaded, instance))
        ranks = loaded.numbers if isinstance(loaded, StoredObjects) else {}
        found = service.initial.given_in(instance) | constants
        side = _side(service, instance, map(found.get, given), ranks)
        context = Context()  # a cache with the log's clock must not find that anything has expired
        context.run(MOMENT.set, CommandMoment(0, 1, 0))
        is_strict = level >= OBJECTS_LEVEL
        comparing = partial(compare, record, side, is_strict=is_strict)
        return with_room(lambda: context.run(comparing))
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


def _own_side(service: Service, instance: object) -> TrialSide:
    return TrialSide(instance, service.not_state, (), (), {})


def _lost_data(service: Service, instance: object, data: bytes) -> str:
    """How the data of ``instance`` differs after a restore of its own snapshot ``data``, or "".

    The verifier also rejects a dict in another order, or a list for a tuple. But a correct
    ``snapshot`` often sorts its keys or uses JSON, and that must not stop snapshots.
    """
    found = differing_attributes(instance, finished(restoring(service, data)))
    lost = (text for name, text in found.items() if name not in service.not_state)
    return "; ".join(f"{service.cls.__name__}.{text} after a restore" for text in lost)


def _verify_own(service: Service, data: bytes, record: Record | None) -> Passed:
    """Restore ``data``, a class's own snapshot, and compare the result with ``record``, if any.

    A difference is part of the result. Raises ``StateUnwritable`` if ``restore`` fails.
    """
    instance = _new_instance(service)
    try:
        finished(restoring(service, data, instance))
    except Exception as error:
        if _lacks_a_socket(error):
            raise UnfitForFork(f"{service.cls.__name__}.restore uses a socket. {_APART}") from error
        fault = unwritable(service, "restore", "cannot load the snapshot", error)
        if isinstance(error, OSError):
            raise TrialAborted(f"{fault}. {_APART}") from error
        raise fault from error
    try:
        return Passed(compare(record, _own_side(service, instance))) if record else Passed()
    except Difference as difference:
        return Passed(own_difference=str(difference))
    except Exception:  # noqa: BLE001 - the state may hold objects of other threads
        return Passed()


# --- in the fork of the replica -------------------------------------------------------------


class _Form(ABC):
    """One way to encode a live state: by its annotations, or as a graph of objects."""

    def __init__(self, live: LiveState) -> None:
        self._live = live
        self.ranks: Mapping[int, int] = {}
        """The objects' numbers by id, for the verifier. Set once the chunks have been read."""
        self.held: Held = {}

    @property
    def drops_caches(self) -> bool:
        """True if the chunks that have been read leave out values of a ``cached_property``."""
        return False

    @abstractmethod
    def chunks(self) -> Iterator[bytes]:
        """Encode the live instance.

        Raises ``StateUnwritable`` if this form cannot hold the state.
        """


class _TypedForm(_Form):
    def chunks(self) -> Iterator[bytes]:
        live = self._live
        walk = Walk(is_state=True, keeps_more=live.level >= OBJECTS_LEVEL)
        parts = list(typed.parts_of(live.service, live.instance, live.images, walk))
        is_below_6 = live.is_bucket and live.level < SERVICES_LEVEL
        if live.is_bucket and not is_below_6:
            yield piece(LAYOUT, live.service.layout.data)
        if live.is_bucket and walk.has_kept_more:
            yield piece(NEEDS_LEVEL_7, b"")
        yield from typed.pieces_of(live.service, parts, is_below_6=is_below_6)


class _ObjectForm(_Form):
    def __init__(self, live: LiveState, *, keeps_caches: bool) -> None:
        super().__init__(live)
        self.held = live.held
        self._keeps_caches = keeps_caches
        self.writer: Final = ObjectWriter(
            live.service.object_rules, live.given, keeps_caches=keeps_caches, level=live.level
        )

    def chunks(self) -> Iterator[bytes]:
        live, service = self._live, self._live.service
        try:
            pieces = [piece(OBJECTS, data) for data in self.writer.pieces(live.instance)]
        except UnwritableError as error:
            raise StateUnwritable(str(error)) from error
        except Exception as error:  # a set's member may be nested too deep
            raise unwritable(service, "", "cannot be written", error) from error
        self.ranks = self.writer.numbers
        yield BasisChunk(service.object_versions, why_not=self._why_not_compared())
        if live.is_bucket:
            yield piece(LAYOUT, service.layout.data)
        yield from pieces
        for name, image in live.images.items():
            yield from database_pieces(service, name, image)

    @property
    def drops_caches(self) -> bool:
        return self.writer.forms.has_met_caches and not self._keeps_caches

    def _why_not_compared(self) -> str:
        if self._keeps_caches:
            return (
                "A cached_property in the state has a value that cannot be computed again, and a "
                "query may fill one at only one replica. Make it an attribute that a command sets."
            )
        if not self.writer.is_canonical:
            return (
                "A set in the state has members that look alike, so each replica writes them in "
                "another order. Use a list, or give each an id."
            )
        return ""


def _forms_for(live: LiveState, *, may_fall_back: bool) -> Iterator[_Form]:
    is_asked, is_possible = live.service.asks_for_objects, live.level >= OBJECTS_LEVEL
    if not (is_asked and is_possible):
        yield _TypedForm(live)
    if is_possible and (is_asked or may_fall_back):
        yield (first := _ObjectForm(live, keeps_caches=False))
        if first.drops_caches:
            yield _ObjectForm(live, keeps_caches=True)


class Trial:
    """The verification of all states in one snapshot, by workers of the process ``template``.

    If ``template`` is a ``Service`` instead, this process restores the states. Once there is a
    ``why_untried``, states are written without verification.
    """

    def __init__(self, template: Child | Service, why_untried: str = "") -> None:
        self._template = template
        self._why_untried = why_untried
        self._worker: Worker | None = None

    def run(self, live: LiveState, *, may_fall_back: bool) -> tuple[list[bytes], Passed]:
        """Encode and verify ``live``. Returns the chunks of the first form that passes.

        The findings are returned too. The typed form goes by annotations, and the object form
        stores a graph of objects. Without ``may_fall_back``, a typed class gets only the typed
        form. Raises ``StateUnwritable`` if no form passes.
        """
        why_not_typed = fault = ""
        for form in _forms_for(live, may_fall_back=may_fall_back):
            try:
                # Some empty chunks say how replicas compare the state.
                chunks = [each for each in form.chunks() if each or type(each) is not bytes]
                findings = self._verified(live, form, chunks)
                if findings is not None:
                    return chunks, Passed(findings, why_not_typed)
                if not form.drops_caches:  # only a verification shows that caches can be recomputed
                    return chunks, Passed(
                        why_not_typed=why_not_typed, why_untried=self._why_untried
                    )
            except StateUnwritable as error:
                if TrialAborted.is_cause_of(error):  # another replica would get another form
                    raise
                fault = str(error).rstrip(".")
            if isinstance(form, _TypedForm) and not live.service.asks_for_objects:
                why_not_typed = fault
        raise StateUnwritable(_why(live, why_not_typed, fault))

    def run_own(self, service: Service, instance: object, data: bytes) -> Passed:
        """Verify ``data``, a class's own snapshot of ``instance``, and return the findings.

        Raises ``StateUnwritable`` if the restore fails.
        """
        record = None
        if not self._why_untried:
            with suppress(Exception):  # the state may hold objects of other threads
                record = record_of(_own_side(service, instance), {})
        passed = self._ask(_verify_own, data, record) or Passed(why_untried=self._why_untried)
        if passed.own_difference:
            return passed._replace(own_loss=_lost_data(service, instance, data))
        return passed

    def _verified(self, live: LiveState, form: _Form, chunks: list[bytes]) -> Findings | None:
        if self._why_untried:
            return None
        side = _side(live.service, live.instance, live.given.values(), form.ranks)
        try:
            record = record_of(side, form.held)
        except Exception as error:  # whatever the user's hooks raise
            raise unwritable(live.service, "", "cannot be read", error) from error
        data = list(filter(None, chunks))
        return self._ask(_verify, data, list(live.given), record, live.level)

    def _ask(self, function: Callable[..., _T], *args: object) -> _T | None:
        """Run ``function(service, *args)``, usually in a worker process, and return the result.

        Returns None if no worker can run it.
        """
        if self._why_untried:
            return None
        if isinstance(self._template, Service):
            try:
                return function(self._template, *args)
            finally:
                _restored.clear()
        worker, self._worker = self._worker or worker_of(self._template), None
        try:
            answer = worker.call(function, *args)
        except _NoInstanceLeft:
            return self._ask(function, *args)
        except UnfitForFork as error:
            self._why_untried = str(error)
            return None
        self._worker = worker
        return answer


def _why(live: LiveState, why_not_typed: str, last: str) -> str:
    if live.level < OBJECTS_LEVEL and live.service.asks_for_objects:
        return f"{live.service.cls.__name__} has `{AS_OBJECTS}`. {_RAISE_LEVEL}"
    if live.level < OBJECTS_LEVEL:
        return f"{last}. {_RAISE_LEVEL}"
    if why_not_typed in ("", last):
        return last
    return f"{why_not_typed}. As objects it fails too: {last}"
