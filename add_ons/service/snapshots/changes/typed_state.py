"""Decoding a state that another version of the class may have encoded by its annotations."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Generator, Mapping
from functools import cache, partial
from typing import Any

from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.definition.context import with_room
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.changes.hook import Migrator
from trex_paxos.service.snapshots.changes.record import (
    RECORD,
    Change,
    MisreadError,
    example_for,
    way_on,
)
from trex_paxos.service.snapshots.changes.typed_values import TypedMigration, check_others
from trex_paxos.service.snapshots.pieces import NamedPiece
from trex_paxos.service.snapshots.typed import TypedState, UnfitError, joined
from trex_paxos.service.values.kinds import ValueKind, Walk
from trex_paxos.service.values.layout import StoredLayout
from trex_paxos.service.values.objects import CHECK_OTHERS, ObjectKind
from trex_paxos.service.values.packing import encode_unsorted


def check_layout(service: Service, layout: bytes, *, is_newer: bool) -> None:
    """Raise ``StateError`` if this class would misread a state that was written with ``layout``.

    ``is_newer`` means that the writer may have added what this class does not know.
    """
    title = service.cls.__name__
    if faults := _faults_of(service, layout, is_newer=is_newer):
        raise StateError(
            f"this version of {title} would change the meaning of stored data: "
            f"{'; '.join(faults)}. {way_on(*_example_for(service, layout, faults[0]))}"
        )


def retyped_in(service: Service, layout: bytes) -> set[tuple[str, str]]:
    """The fields whose type has changed since ``layout``, as pairs of class name and field."""
    if not layout or layout == service.layout.data:
        return set()
    stored = StoredLayout(layout)
    return {
        (name or service.cls.__name__, key)
        for name, kinds in service.layout.classes()
        for key, number in stored.classes.get(name, {}).items()
        if key in kinds and stored.is_retyped(number, kinds[key])
    }


def typed_values(
    state: TypedState, pieces: list[NamedPiece], layout: bytes, *, may_always_ask: bool
) -> Generator[None, None, dict[str, Any]]:
    """Decode ``pieces``, migrating where needed, and return the value of each attribute.

    ``layout`` describes the types with which the pieces were written. A function marked
    ``@migration(always=True)`` gets a state that already fits the class only if ``may_always_ask``.
    Raises ``StateError`` or :class:`MisreadError` if the state does not fit the class and no
    migration converts it. Each yield lets the caller pause.
    """
    service, is_newer = state.service, state.is_newer
    migrator, names = Migrator(service), dict.fromkeys(name for name, _, _ in pieces)
    title = service.cls.__qualname__
    migrator.is_always_asked &= may_always_ask
    if migrator.is_always_asked:
        layout = layout or service.layout.data  # a verification passes no layout
    can_migrate = migrator.has_hook and bool(layout)
    if not can_migrate:
        check_layout(service, layout, is_newer=is_newer)
    unfit = {name for name in names if _faults_of(service, layout, is_newer=is_newer, only=name)}
    check = cache(partial(check_others, migrator))
    for name, data, fields in pieces:
        try:
            if name not in unfit:
                _add_checked(state, (name, data, fields), check)
        except UnfitError:
            if not can_migrate or (service.asks_for_objects and name not in service.attributes):
                raise
            unfit.add(name)
        yield
    values = {name: value for name, value in state.values().items() if name not in unfit}
    lacking = [name for name in service.attributes if name not in names]
    if lacking and (unknown := sorted(state.dropped.difference(service.not_state))):
        # A newer class that also lacks an attribute has not only added: it may have renamed one.
        if not can_migrate:
            fault = f"{title} has no attribute {unknown[0]!r}, and the snapshot no {lacking[0]!r}"
            raise MisreadError(fault, title, example_for(unknown, lacking))
        unfit.update(unknown)
    migrator.changes.update(Change("dropped", title, name) for name in state.dropped - unfit)
    if RECORD.get() is not None and layout:
        _count_added(migrator, StoredLayout(layout), values)
    if unfit or migrator.is_always_asked:
        values = yield from _migrated(migrator, values, pieces, unfit, StoredLayout(layout))
    added = (name for name in service.attributes if name not in values)
    migrator.changes.update(Change("added", title, name) for name in added)
    migrator.report()
    return values


def _add_checked(state: TypedState, piece: NamedPiece, check: Callable[..., None]) -> None:
    """Decode ``piece``, and ``check`` the attributes that the objects have besides their fields."""
    token = CHECK_OTHERS.set(None if state.is_newer else lambda cls, names: check(cls, (*names,)))
    try:
        state.add(*piece)
    finally:
        CHECK_OTHERS.reset(token)


def _migrated(
    migrator: Migrator,
    ready: dict[str, Any],
    pieces: list[NamedPiece],
    unfit: Collection[str],
    layout: StoredLayout,
) -> Generator[None, None, dict[str, Any]]:
    """The values of all attributes after the migration.

    ``unfit`` names the attributes whose ``pieces`` need converting, and ``ready`` has the values of
    the others. The hook runs twice, and :class:`MisreadError` is raised if the results differ. The
    hook may change any value, so each run gets separate copies.
    """
    service = migrator.service
    results: list[dict[str, object]] = []
    for each_run in (migrator, Migrator(service)):
        each_run.is_always_asked = migrator.is_always_asked
        migration = TypedMigration(each_run, layout)
        again, parts = TypedState(service, is_newer=True), dict[str, list[Any]]()
        for name, data, fields in pieces:
            if name in unfit:
                value = with_room(migration.attribute, name, bytes(data))
                parts.setdefault(name, []).append(value)
            elif name in ready and results:
                again.add(name, data, fields)
            yield
        plain = {name: joined(each) for name, each in parts.items()}
        values = with_room(migration.of_service, again.values() if results else ready, plain)
        if not migrator.calls:
            return values
        results.append({name: _encoded(service, name, it) for name, it in values.items()})
    migrator.check_repeated(*results)
    return values


def _encoded(service: Service, name: str, value: object) -> object:
    if (codec := service.attributes.get(name)) is None:
        return value  # the image of a database
    return encode_unsorted(codec.kind.pack([value], Walk(is_state=False, keeps_more=True)))


def _faults_of(service: Service, layout: bytes, *, is_newer: bool, only: str = "") -> list[str]:
    try:
        return service.layout.faults(service.cls.__name__, layout, is_newer=is_newer, only=only)
    except (ValueError, LookupError, TypeError, RecursionError) as error:
        raise StateError(f"the layout of the snapshot is damaged: {error!r}") from error


def _example_for(service: Service, layout: bytes, fault: str) -> tuple[str, str]:
    """The name of a class that has changed since ``layout``, and an example line for the hook.

    ``fault`` is the message about the change, and is searched for a class's name if no field was
    lost or retyped.
    """
    stored = StoredLayout(layout)
    for name, kinds in service.layout.classes():
        before = stored.classes.get(name, {})
        if name and (lost := [key for key in before if key not in kinds]):
            return name, example_for(lost, [key for key in kinds if key not in before])
    for name, key in sorted(retyped_in(service, layout)):
        return name, example_for([], [key])
    olds, news = stored.named(), StoredLayout(service.layout.data).named()
    name = next((word for word in re.findall(r"\w+", fault) if word in olds), "")
    if not name:
        return service.cls.__qualname__, example_for([], ["NAME"])
    if name not in news:
        added = [each for each in news if each not in olds]
        if len(added) == 1:
            return name, f"old.cls = {added[0]}; return old"
        return name, f"old.cls = NewClass; return old  # new: {', '.join(added) or 'none'}"
    old, new = olds[name], news[name]
    if old.sort.startswith("enum") and (
        gone := [it for it in old.members if it not in new.members]
    ):
        others = dict.fromkeys(gone, "NEW")
        return name, f"return {name}[{others}.get(old.member, old.member)]"
    return name, example_for([], [step[1:] for step in new.parts if step not in old.parts])


def _count_added(migrator: Migrator, layout: StoredLayout, values: Mapping[str, Any]) -> None:
    """Count the objects in ``values`` that have got a default for a new field."""
    codecs = migrator.service.attributes
    todo: list[tuple[ValueKind, Any]] = [
        (codec.kind, [values[name]]) for name, codec in codecs.items() if codec and name in values
    ]
    for kind, found in todo:  # the list grows meanwhile
        if not (column := [each for each in found if type(each) in kind.classes]):
            continue
        todo += kind.inner(column)
        if isinstance(kind, ObjectKind) and kind.name in layout.classes:
            for key in (it.key for it in kind.fields if it.key not in layout.classes[kind.name]):
                migrator.changes[Change("added", kind.name, key)] += len(column)
