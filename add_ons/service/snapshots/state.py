"""Capturing and restoring a service's state: the entry points for the machine and the tools."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, ClassVar, Final, TypeVar
from weakref import WeakValueDictionary

from trex_paxos.core.levels import OBJECTS_LEVEL
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.monitoring.fingerprints import BasisChunk, WorkChunk
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import AS_OBJECTS, Service
from trex_paxos.service.snapshots import sizes, typed
from trex_paxos.service.snapshots.comparing.own_snapshots import basis_of, own_chunks
from trex_paxos.service.snapshots.losses import Losses, StateLossError, loss_error
from trex_paxos.service.snapshots.pieces import image_of, named_pieces, unwritable
from trex_paxos.service.snapshots.processes import (
    Channel,
    Child,
    Template,
    TrialAborted,
    UnfitForFork,
    Unforked,
    check_memory,
    worker_of,
)
from trex_paxos.service.snapshots.restoring import (
    Loaded,
    StoredObjects,
    decoding,
    finished,
    restoring,
)
from trex_paxos.service.snapshots.sqlite_pages import scrubbing
from trex_paxos.service.snapshots.trial import LiveState, Passed, Trial
from trex_paxos.service.values.kinds import Walk

_AS_OBJECTS, _CONVERTED = "kept as objects", "converted"
_OWN, _UNTRIED = "own snapshot", "untried"
"""The keys of warnings."""
_UNFIT_MAX: Final = 2
"""After so many forks in a row that could not capture the state, the replica captures the state
without a fork. One fork may just have met a lock that another thread held.
"""
_COPIES: Final = 3
"""A verification holds at least this many copies of a state: written, received and restored."""

_T = TypeVar("_T")
_templates: Final[WeakValueDictionary[Service, Template]] = WeakValueDictionary()


class StateWriter:
    """Writes and verifies the states of one replica's instances.

    Warnings go to ``notices``, but warnings about copy hooks go to ``losses``, if given. Create the
    writer before the first command.
    """

    forks: ClassVar[bool] = True
    """True if states are captured in forks.

    False only in a process that serves nobody and verifies thousands of small states, as the
    processes of ``check_deterministic`` do. Forks would make that many times slower.
    """

    def __init__(self, service: Service, notices: Notices, losses: Notices | None = None) -> None:
        self._service: Final = service
        self._notices: Final = notices
        self._losses: Final = Losses(service, losses or notices)
        self._template: Final = _templates.get(service) or Template(service)
        _templates[service] = self._template
        self.may_fall_back = True
        """True if a state that fails in the typed form is kept as objects."""
        self.capturing: Final = threading.RLock()
        """No state is captured while another thread holds this lock."""

    def captured(
        self, instances: Sequence[object], level: int, *, is_bucket: bool = False
    ) -> list[Iterator[bytes]]:
        """The chunks of each instance's current state, at the feature level ``level``.

        Any thread may read the iterators, in the order of the list. Reading raises
        ``StateUnwritable`` unless the chunks restore the same state. An empty chunk lets the reader
        pause. ``is_bucket`` means that the state is a bucket that moves to another group.
        """
        if not instances:
            return []
        service = self._service
        try:
            if service.has_own_snapshot:
                return self._own(instances)
            lives = [LiveState(service, each, level, is_bucket=is_bucket) for each in instances]
            size = partial(sizes.least_bytes, service, instances, level)
            child = self._forked(partial(self._capture, lives), size)
        except StateUnwritable as error:
            return [_failing(error) for _ in instances]
        return _in_turn(self._template, child, [self._received(child) for _ in instances])

    def of_bucket(self, instance: object, level: int) -> Iterator[bytes]:
        """As :meth:`captured`, for a sharded service's bucket that is frozen in order to move."""
        if self._service.has_own_snapshot:
            yield _own_snapshot(self._service, instance)  # the receiving group tries to restore it
        else:
            yield from self.captured([instance], level, is_bucket=True)[0]

    def run_apart(self, function: Callable[..., _T], *args: object) -> _T:
        """Run ``function(service, *args)`` in a new process, and return the result.

        That process is as the replica was before any command, so a restore there cannot reach live
        objects. Raises ``TrialAborted`` if the process fails.
        """
        worker = worker_of(self._template.process())
        try:
            return worker.call(function, *args)
        finally:
            worker.close()

    def _forked(
        self, work: Callable[[Trial, Channel | Unforked], None], size: Callable[[], int]
    ) -> Child | Unforked:
        """The child, or a stand-in, that runs ``work`` on the current states.

        ``size`` returns the estimated bytes of the states.
        """

        def in_fork(template: Child, channel: Channel) -> None:
            check_memory(_COPIES * size())
            work(Trial(template), channel)

        done, unfit = Unforked(), self._template.unfit
        if not self.forks:
            work(Trial(self._service), done)
            return done
        with self.capturing:
            if len(unfit) < _UNFIT_MAX:
                return self._template.fork_replica(in_fork)
            why = f"{unfit[-1]}. Until a restart, commands also wait while the state is written"
            self._template.run_unforked(partial(work, Trial(self._service, why), done))
        return done

    def _capture(self, lives: list[LiveState], trial: Trial, channel: Channel | Unforked) -> None:
        """Write and verify each state, and send the chunks. This normally runs in the fork."""
        for live in lives:
            chunks, passed = trial.run(live, may_fall_back=self.may_fall_back)
            channel.send((passed, _changed_variables(self._service), len(chunks)))
            for chunk in chunks:
                channel.send(chunk)

    def _received(self, child: Child | Unforked) -> Iterator[bytes]:
        passed, variables, count = yield from child.receiving()
        self._warn(
            _AS_OBJECTS,
            passed.why_not_typed,
            "The state is kept as objects, because its typed form fails: {}. Nothing is lost. "
            f"Correct that, or write `{AS_OBJECTS}` into the class.",
        )
        self._warn(
            _CONVERTED,
            passed.findings.converted,
            f"{{}}. Snapshots keep it as it is only from feature level {OBJECTS_LEVEL} on. Run "
            "`trex upgrade raise`.",
        )
        self._check_trial(passed)
        self._check_variables(variables)
        for _ in range(count):
            yield (yield from child.receiving())

    def _warn(self, key: str, fault: str, sentences: str) -> None:
        if fault:
            self._notices.add(key, sentences.format(fault))
        elif not self._service.keys:  # else another bucket may still have the fault
            self._notices.remove(key)

    def _check_variables(self, changed: dict[str, bool]) -> None:
        """Raise for the service's own variables. Those of other code may not be state."""
        cure = "Keep its value in an attribute that __init__ sets"
        for title, is_own in changed.items():
            fault = (
                f"{title} has changed, but a snapshot has no variables of classes or modules. So a "
                "restart would set it back"
            )
            if is_own:
                raise loss_error(fault, cure, [each for each in changed if changed[each]])
            exempt = f'If it is not state, write `not_state = ("{title}",)`'
            self._notices.add(title, f"{fault}. {cure}. {exempt}.")

    def _check_trial(self, passed: Passed) -> None:
        self._warn(
            _UNTRIED,
            passed.why_untried,
            "Snapshots are written without verification: {}. Nothing checks that a restart brings "
            "the state back, so test that yourself.",
        )
        self._losses.check(passed.findings.lost)

    def _own(self, instances: Sequence[object]) -> list[Iterator[bytes]]:
        """Capture states by the class's own ``snapshot`` method.

        That method runs in this process, because it may use the program's threads and files.
        """
        service = self._service
        snapshots = [_own_snapshot(service, each) for each in instances]

        def verify(trial: Trial, channel: Channel | Unforked) -> None:
            for instance, data in zip(instances, snapshots, strict=True):
                channel.send(trial.run_own(service, instance, data))

        child = self._forked(verify, lambda: sum(map(len, snapshots)))
        hasher = cache(lambda: worker_of(self._template.process()))

        def chunks(data: bytes) -> Iterator[bytes]:
            passed = yield from child.receiving()
            self._check_trial(passed)
            if passed.own_loss:
                fault = "snapshot() and restore() do not bring back everything"
                raise loss_error(f"{fault}: {passed.own_loss}", "Keep it in both")
            self._warn(
                _OWN,
                passed.own_difference,
                "snapshot() and restore() do not bring back the state exactly: {}. If no result "
                "depends on that, list the attribute in `not_state`.",
            )
            yield from own_chunks(service.cls, data, lambda: hasher().call(_own_basis, data))

        return _in_turn(self._template, child, list(map(chunks, snapshots)))


def _in_turn(
    template: Template, child: Child | Unforked, sources: list[Iterator[bytes]]
) -> list[Iterator[bytes]]:
    """Wrap ``sources``, so that reading the first source lets ``child`` begin.

    The child ends with the last source, or when the reader stops. Each wrapper ends with a
    ``WorkChunk``, the time spent waiting for ``child``. If the state cannot be captured in a fork,
    the reason is recorded in ``template``.
    """

    def read(source: Iterator[bytes]) -> Iterator[bytes]:
        before_s = child.waited_s
        try:
            if source is sources[0]:
                child.send(None)
            yield from source
            if isinstance(child, Child):
                template.unfit.clear()
        except StateUnwritable as error:
            child.close()
            if isinstance(error, UnfitForFork):
                template.unfit.append(str(error))
            yield WorkChunk(child.waited_s - before_s)
            raise
        except BaseException:
            child.close()
            raise
        finally:
            if source is sources[-1]:
                child.close()
        yield WorkChunk(child.waited_s - before_s)

    return list(map(read, sources))


def _own_basis(service: Service, data: bytes) -> BasisChunk:
    return basis_of(service.cls, data)


def _changed_variables(service: Service) -> dict[str, bool]:
    """The title of each changed class or module variable, and whether it is the service's own."""
    variables = service.shared_variables
    if not (changed := variables.changed()):
        return {}
    used = variables.used_by([service.cls, *service.annotated_classes])
    if service.asks_for_objects:  # the state may hold an object of any of the own classes
        used |= {each.name for each in changed if isinstance(each.owner, type)}
    return {each.title: each.is_own and each.name in used for each in changed}


def _own_snapshot(service: Service, instance: Any) -> bytes:  # noqa: ANN401
    try:
        own = instance.snapshot()
        return b"".join([own] if isinstance(own, bytes | bytearray | memoryview) else own)
    except Exception as error:
        raise unwritable(service, "snapshot", "cannot be written", error) from error


def _failing(error: StateUnwritable) -> Iterator[bytes]:
    yield b""
    raise error


def why_not_restorable(
    service: Service,
    instance: object,
    losses: Notices | None = None,
    *,
    may_fall_back: bool = False,
    may_lose: bool = False,
) -> str:
    """Why a snapshot in the class's chosen form would not restore ``instance`` exactly, or "".

    With ``may_fall_back``, the object form is accepted too, and with ``may_lose``, a snapshot that
    loads but loses a part. ``losses`` gets the warnings about libraries' copy hooks. Raises
    ``TrialAborted`` if the verification itself fails, as for lack of memory.
    """
    writer = StateWriter(service, Notices(), losses)
    writer.may_fall_back = may_fall_back
    while True:  # after _UNFIT_MAX rounds there is no fork
        with suppress(UnfitForFork):
            return _why_not(
                lambda: writer.captured([instance], OBJECTS_LEVEL)[0], may_lose=may_lose
            )


def faults_of(service: Service, instance: object, names: list[str]) -> list[str]:
    """A message for each attribute in ``names`` that cannot be encoded by its annotation."""

    def why(some: list[str]) -> str:
        return _why_not(lambda: _typed_parts(service, instance, some))

    faults = [why([name]) for name in names]
    return list(filter(None, faults if any(faults) else [why(names)]))  # two may share an object


def _why_not(steps: Callable[[], Iterator[object]], *, may_lose: bool = False) -> str:
    try:
        deque(steps(), 0)
    except TrialAborted:
        raise
    except StateUnwritable as error:
        return "" if may_lose and isinstance(error, StateLossError) else str(error)
    return ""


def _typed_parts(
    service: Service, instance: object, names: Collection[str], *, keeps_more: bool = True
) -> Iterator[typed.TypedPart]:
    databases = (name for name in names if service.attributes[name] is None)
    images = {name: image_of(service, name, getattr(instance, name, None)) for name in databases}
    return typed.parts_of(
        service, instance, images, Walk(is_state=True, keeps_more=keeps_more), names
    )


def parts_of(service: Service, instance: object) -> Iterator[tuple[str, bytes]]:
    """The encoded parts of a new instance, each with the attribute's name.

    An attribute that has no typed form is left out.
    """
    for name, codec in service.attributes.items():
        with suppress(StateUnwritable):
            parts = list(_typed_parts(service, instance, [name], keeps_more=False))
            for _, data in typed.in_order(parts):
                yield name, data if codec else b"".join(filter(None, scrubbing(data)))


def decoded(
    service: Service,
    data: bytes,
    *,
    is_newer: bool,
    bucket_level: int | None = None,
    layout: bytes = b"",
    is_of_level_9: bool = False,
) -> Loaded:
    """Decode a state, in any thread.

    Raises ``StateError`` if the state is damaged, or does not fit the class. ``is_newer`` means
    that the writer knew a higher level of the service. For a bucket in the log, ``bucket_level`` is
    the feature level of this group. ``layout`` describes the types with which a snapshot was
    written, and ``is_of_level_9`` means that it was written at feature level 9 or later.
    """
    if service.has_own_snapshot:
        return data
    steps = decoding(
        service,
        named_pieces(data),
        is_newer=is_newer,
        bucket_level=bucket_level,
        layout=layout,
        is_of_level_9=is_of_level_9,
    )
    loaded = finished(steps)
    if isinstance(loaded, StoredObjects) and not service.may_belong_to_a_thread:
        loaded.is_read_once = True
        loaded.instance = restored(service, loaded)
    return loaded


def restored(service: Service, loaded: Loaded) -> Any:  # noqa: ANN401 - of the user's class
    """A new instance with a decoded state.

    Attributes that the state lacks keep their values from ``__init__``.
    """
    return finished(restoring(service, loaded))


def estimated_bytes(service: Service, instance: object, level: int = OBJECTS_LEVEL) -> int:
    """About the size of the encoded state at a feature level."""
    if service.has_own_snapshot:
        return len(_own_snapshot(service, instance))
    return sizes.estimated_bytes(service, instance, level)
