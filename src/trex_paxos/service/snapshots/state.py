"""A service's state in a snapshot: what the machine and the tools ask of ``forms``."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import Any, Final

from trex_paxos.core.levels import OBJECTS_LEVEL
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import AS_OBJECTS, Service
from trex_paxos.service.snapshots import sizes, typed
from trex_paxos.service.snapshots.comparing.own_snapshots import own_chunks
from trex_paxos.service.snapshots.pieces import image_of, named_pieces, unwritable
from trex_paxos.service.snapshots.restoring import (
    Loaded,
    StoredObjects,
    decoding,
    finished,
    restoring,
)
from trex_paxos.service.snapshots.sqlite_pages import scrubbing
from trex_paxos.service.snapshots.trial import Defer, LiveState, Trial, at_once
from trex_paxos.service.snapshots.verify.portrait import Difference, Portrait, TrialSide
from trex_paxos.service.values.kinds import Walk

_AS_OBJECTS, _CONVERTED, _OWN = "kept as objects", "converted", "own snapshot"
"""The keys of warnings."""


class StateWriter:
    """Writes the states of one replica's instances, each after its trial. Its warnings go to
    ``notices``."""

    def __init__(self, service: Service, notices: Notices) -> None:
        self._service: Final = service
        self._notices: Final = notices
        self._holds_all_along = False
        self._has_judged_own = False
        self.may_fall_back = True
        """Whether a state that fails in its typed form is kept as objects."""

    def captured(self, instance: object, level: int, defer: Defer) -> Iterator[bytes]:
        """The chunks of the state at the feature level ``level``, for any thread to read. Reading
        them raises ``StateUnwritable`` unless they bring back the same state. An empty chunk is a
        chance for the reader to pause."""
        try:
            if self._service.has_own_snapshot:
                return self._own(instance, defer)
            return self._tried(LiveState(self._service, instance, level, is_bucket=False), defer)
        except StateUnwritable as error:
            return _failing(error)

    def of_bucket(self, instance: object, level: int) -> Iterator[bytes]:
        """As :meth:`captured`, for a frozen bucket."""
        if self._service.has_own_snapshot:
            yield _own_snapshot(self._service, instance)  # the group that receives it tries it
        else:
            live = LiveState(self._service, instance, level, is_bucket=True)
            yield from self._tried(live, at_once)

    def _tried(self, live: LiveState, defer: Defer) -> Iterator[bytes]:
        trial = Trial(live, may_fall_back=self.may_fall_back)
        return self._chunks(trial, trial.run(defer, holds_all_along=self._holds_all_along))

    def _chunks(self, trial: Trial, steps: Iterator[None]) -> Iterator[bytes]:
        try:
            for _ in steps:
                yield b""
        finally:
            self._holds_all_along |= trial.has_failed_late
        self._check_shared_variables()
        assert trial.passed is not None
        self._warn(
            _AS_OBJECTS,
            trial.why_not_typed,
            "The state is kept as objects, because its typed form fails: {}. Nothing is lost. "
            f"Correct that, or write `{AS_OBJECTS}` into the class.",
        )
        self._warn(
            _CONVERTED,
            trial.passed.converted,
            f"{{}}. Snapshots keep it as it is only from feature level {OBJECTS_LEVEL} on. Run "
            "`trex upgrade raise`.",
        )
        chunks = trial.passed.chunks
        while chunks:
            yield chunks.popleft()

    def _check_shared_variables(self) -> None:
        """While no snapshot is written, the journal keeps what such a variable holds. Only a
        warning is given for a module's, which the program around may use too, and for a typed
        class, whose annotations say what its state is."""
        for variable in self._service.shared_variables.changed():
            kind = "class" if isinstance(variable.owner, type) else "module"
            fault = (
                f"{variable.title} has changed, but it is a variable of a {kind}, which no "
                "snapshot has. So a restart would set it back. Keep its value in an attribute that "
                f'__init__ sets. If it is no state, write `not_state = ("{variable.title}",)`'
            )
            if kind == "class" and self._service.asks_for_objects:
                raise StateUnwritable(fault)
            self._notices.add(variable.title, f"{fault}.")

    def _warn(self, key: str, fault: str, sentences: str) -> None:
        if fault:
            self._notices.add(key, sentences.format(fault))
        elif not self._service.keys:  # else another bucket may have it
            self._notices.remove(key)

    def _own(self, instance: object, defer: Defer) -> Iterator[bytes]:
        data, portrait = _own_snapshot(self._service, instance), Portrait()
        if self._has_judged_own:
            return self._checked_own(data, None, iter(()))
        return self._checked_own(data, portrait, defer(portrait.take(self._own_subject(instance))))

    def _own_subject(self, instance: object) -> TrialSide:
        return TrialSide(instance, self._service.not_state, (), (), {})

    def _checked_own(
        self, data: bytes, portrait: Portrait | None, taking: Iterator[None]
    ) -> Iterator[bytes]:
        """The class says what its state is, so the judge can only warn."""
        service = self._service
        try:
            yield from (b"" for _ in taking)
        except Exception:  # noqa: BLE001 - it may hold anything, such as objects of other threads
            portrait = None
        try:
            spare = restored(service, data)
        except Exception as error:
            raise unwritable(service, "restore", "cannot load the snapshot", error) from error
        try:
            if portrait is not None:
                yield from (b"" for _ in portrait.compare(self._own_subject(spare)))
        except Difference as difference:
            self._has_judged_own = True
            self._notices.add(
                _OWN,
                f"snapshot() and restore() do not bring back everything: {difference}. Keep it in "
                "both, or name its attribute in `not_state` if it is no state.",
            )
        except Exception:  # noqa: BLE001, S110 - as above
            pass
        yield from own_chunks(service.cls, data)


def _own_snapshot(service: Service, instance: Any) -> bytes:  # noqa: ANN401
    try:
        own = instance.snapshot()
        return b"".join([own] if isinstance(own, bytes | bytearray | memoryview) else own)
    except Exception as error:
        raise unwritable(service, "snapshot", "cannot be written", error) from error


def _failing(error: StateUnwritable) -> Iterator[bytes]:
    yield b""
    raise error


def why_not_restorable(service: Service, instance: object, *, may_fall_back: bool = False) -> str:
    """Why a snapshot in the form that its class has chosen would not bring ``instance`` back as it
    is; "" if it would. If it ``may_fall_back``, the object form will do, too."""
    writer = StateWriter(service, Notices())
    writer.may_fall_back = may_fall_back
    return _why_not(lambda: writer.captured(instance, OBJECTS_LEVEL, at_once))


def faults_of(service: Service, instance: object, names: list[str]) -> list[str]:
    """Why the typed form cannot be written, for each of these attributes that has a reason."""

    def why(some: list[str]) -> str:
        return _why_not(lambda: _typed_parts(service, instance, some))

    faults = [why([name]) for name in names]
    return list(filter(None, faults if any(faults) else [why(names)]))  # two may share an object


def _why_not(steps: Callable[[], Iterator[object]]) -> str:
    try:
        deque(steps(), 0)
    except StateUnwritable as error:
        return str(error)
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
    """The encoded parts of a new instance, each with the name of its attribute. An attribute that
    has no typed form is left out."""
    for name, codec in service.attributes.items():
        with suppress(StateUnwritable):
            parts = list(_typed_parts(service, instance, [name], keeps_more=False))
            for _, data in typed.in_order(parts):
                yield name, data if codec else b"".join(filter(None, scrubbing(data)))


def decoded(
    service: Service, data: bytes, *, is_newer: bool, bucket_level: int | None = None
) -> Loaded:
    """Decode a state, in any thread. Raises ``StateError``. The writer ``is_newer`` if it knew a
    higher level. For a bucket in the log, ``bucket_level`` is the feature level of this group."""
    if service.has_own_snapshot:
        return data
    steps = decoding(service, named_pieces(data), is_newer=is_newer, bucket_level=bucket_level)
    loaded = finished(steps)
    if isinstance(loaded, StoredObjects) and not service.may_belong_to_a_thread:
        loaded.is_read_once = True
        loaded.instance = restored(service, loaded)
    return loaded


def restored(service: Service, loaded: Loaded) -> Any:  # noqa: ANN401 - of the user's class
    """A new instance with a decoded state. What that lacks stays as ``__init__`` made it."""
    return finished(restoring(service, loaded))


def estimated_bytes(service: Service, instance: object, level: int = OBJECTS_LEVEL) -> int:
    """About the size of the encoded state at a feature level."""
    if service.has_own_snapshot:
        return len(_own_snapshot(service, instance))
    return sizes.estimated_bytes(service, instance, level)
