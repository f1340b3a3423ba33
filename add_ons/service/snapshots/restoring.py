"""Decoding the bytes of a state, typed or stored as objects, and restoring them into an instance.

The functions that return generators work in steps. The thread may pause at each item.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextvars import Context
from typing import Any, Final, TypeAlias, TypeVar

from trex_paxos.core.levels import ALWAYS_ASKED_LEVEL, OBJECTS_LEVEL, SERVICES_LEVEL
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.definition.context import MOMENT, CommandMoment, with_room
from trex_paxos.service.definition.databases import load_pages
from trex_paxos.service.definition.initial_state import can_change, reached
from trex_paxos.service.definition.listed_names import UnlistedError
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots import typed
from trex_paxos.service.snapshots.changes.hook import Migrator
from trex_paxos.service.snapshots.changes.record import MisreadError
from trex_paxos.service.snapshots.changes.typed_state import (
    check_layout,
    retyped_in,
    typed_values,
)
from trex_paxos.service.snapshots.objects.constants import constants_of
from trex_paxos.service.snapshots.objects.migrating import ObjectMigration
from trex_paxos.service.snapshots.objects.reading import ObjectReader
from trex_paxos.service.snapshots.objects.table import OBJECT, ObjectTable
from trex_paxos.service.snapshots.objects.writing import ObjectWriter, UnwritableError
from trex_paxos.service.snapshots.pieces import (
    LAYOUT,
    NEEDS_LEVEL_7,
    OBJECTS,
    NamedPiece,
)

_LEVELS: Final = {LAYOUT: SERVICES_LEVEL, NEEDS_LEVEL_7: OBJECTS_LEVEL, OBJECTS: OBJECTS_LEVEL}
"""The feature level that a group needs to take a bucket with such a piece."""

_T = TypeVar("_T")
Steps: TypeAlias = Generator[None, None, _T]


class StoredObjects:
    """A decoded state that was stored as a graph of objects, and not by annotations.

    ``is_newer`` means that the writer knew a higher service level.
    """

    def __init__(self, *, is_newer: bool) -> None:
        self.is_newer: Final = is_newer
        self.retyped: set[tuple[str, str]] = set()
        """The annotated attributes whose types have changed, as (class name, attribute)."""
        self.table = ObjectTable()
        self.images: Final[dict[str, bytes]] = {}
        self.instance: object = None
        """The restored instance, if that was built in advance.

        The instance then replaces the table.
        """
        self.is_read_once = False
        """True if the table is read only once, and so can be freed while the instance grows."""
        self.numbers: Mapping[int, int] = {}
        """The number of each object in the newest restored instance, by id."""


Loaded: TypeAlias = dict[str, Any] | StoredObjects | bytes
"""A decoded state: the values by attribute, objects, or the bytes for a class's own ``restore``."""


def finished(steps: Steps[_T]) -> _T:
    """Do all ``steps``, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _T = end.value
            return result


def decoding(
    service: Service,
    pieces: Iterable[NamedPiece],
    *,
    is_newer: bool,
    bucket_level: int | None = None,
    layout: bytes = b"",
    is_of_level_9: bool = False,
) -> Steps[Loaded]:
    """Decode a state, in any thread.

    Each yield lets the caller pause. Raises ``StateError`` if the state is damaged, does not fit
    the class, or needs a higher feature level. ``is_newer`` means that the writer knew a higher
    level of the service. For a bucket in the log, ``bucket_level`` is the feature level of the
    group that takes it. A snapshot has the ``layout`` in the head, and a bucket has the layout in a
    piece. ``is_of_level_9`` means that the snapshot was written at feature level 9 or later.
    """
    level = OBJECTS_LEVEL if bucket_level is None else bucket_level
    of_attributes: list[NamedPiece] = []
    objects: StoredObjects | None = None
    try:
        for name, data, fields in pieces:
            if level < (needed := _LEVELS.get(name, 0)):
                raise StateError(
                    f"it is of feature level {needed}. Run `trex upgrade raise` for this group"
                )
            if name == LAYOUT:
                layout = bytes(data)
            elif name == OBJECTS:
                objects = objects or StoredObjects(is_newer=is_newer)
                objects.table.add(data)
            elif name != NEEDS_LEVEL_7:
                of_attributes.append((name, data, fields))
            yield
        if objects is None:
            is_below_6 = level < SERVICES_LEVEL
            state = typed.TypedState(service, is_newer=is_newer, is_below_6=is_below_6)
            may_ask = is_of_level_9 or level >= ALWAYS_ASKED_LEVEL
            return (yield from typed_values(state, of_attributes, layout, may_always_ask=may_ask))
        if service.migration is None:
            check_layout(service, layout, is_newer=is_newer)
        else:
            objects.retyped = retyped_in(service, layout)
        databases = typed.TypedState(service, is_newer=is_newer)
        for each in of_attributes:
            databases.add(*each)
    except MisreadError as error:
        title = service.cls.__name__
        raise StateError(f"{title} cannot load the snapshot: {error}") from error
    except StateError:
        raise
    except (ValueError, LookupError, TypeError, RecursionError) as error:
        raise StateError(f"the state of {service.cls.__name__} is damaged: {error!r}") from error
    objects.images.update(databases.values())
    return objects


def restoring(service: Service, loaded: Loaded, new: object = None) -> Steps[Any]:
    """A new instance with a decoded state.

    Attributes that the state lacks keep their values from ``__init__``. Raises ``StateError``, or
    whatever the user's code raises. ``new`` is the instance to fill, if the caller has created one
    already.
    """
    if isinstance(loaded, StoredObjects):
        if loaded.instance is not None:
            return loaded.instance
        return (yield from _from_objects(service, loaded, new))
    instance: Any = service.cls() if new is None else new
    if isinstance(loaded, bytes):
        instance.restore(loaded)
    else:
        with_room(typed.fill, service, instance, loaded)
    return instance


def _from_objects(service: Service, stored: StoredObjects, new: object) -> Steps[object]:
    migrator = Migrator(service)
    try:
        instance, digest = yield from _read_objects(migrator, stored, new)
        if migrator.calls:
            instance, again = yield from _read_objects(Migrator(service), stored)
            migrator.check_repeated(digest, again)
    except MemoryError:
        raise
    except Exception as error:  # whatever the user's hooks raise
        cause = error.args[0] if isinstance(error, UnlistedError | MisreadError) else repr(error)
        title = service.cls.__name__
        raise StateError(f"{title} cannot load the objects of the snapshot: {cause}") from error
    migrator.report()
    return instance


def _read_objects(
    migrator: Migrator, stored: StoredObjects, new: object = None
) -> Steps[tuple[object, bytes]]:
    """A restored instance, and a hash of the state if the migration hook was called.

    Otherwise the hash is b"". ``new`` is the instance to fill, or None to create one.
    """
    service = migrator.service
    instance = service.cls() if new is None else new
    for name, image in stored.images.items():
        if image:
            load_pages(getattr(instance, name), image)
    migration = ObjectMigration(migrator, stored.retyped, is_newer=stored.is_newer)
    given = service.initial.given_in(instance)
    held = _held(service, instance, stored.table)
    reader = ObjectReader(migration, stored.table, instance, given, held=held)
    try:
        frees_rows = stored.is_read_once and not migrator.has_hook
        yield from before_all_time(reader.steps(frees_rows=frees_rows))
        digest = (yield from _digest_of(service, instance)) if migrator.calls else b""
    except MisreadError, MemoryError:
        raise
    except Exception as error:
        if migration.left:  # something still refers to what the hook has declined
            within = reached([instance])
            found = (fault for each, fault in migration.left if id(each) in within)
            raise next(found, migration.left[0][1]) from error
        if isinstance(error, UnwritableError):
            raise MisreadError(f"after the @migration function, {error}") from error
        raise
    stored.numbers = reader.numbers
    return instance, digest


def _digest_of(service: Service, instance: object) -> Steps[bytes]:
    given = {**constants_of(service).unchanged(), **service.initial.given_in(instance)}
    writer, hashed = (
        ObjectWriter(service.object_rules, given, keeps_caches=False),
        hashlib.blake2b(),
    )
    yield from before_all_time(map(hashed.update, writer.pieces(instance)))
    return hashed.digest() if writer.is_canonical else b""


def _held(service: Service, instance: object, table: ObjectTable) -> dict[str, object]:
    """The attributes whose objects must keep their identity, because something else holds them.

    The holder is something that a restore does not replace, such as an attribute that this version
    has added.
    """
    declared, held = service.initial.declared, set(service.initial.held)
    values = {name: getattr(instance, name, None) for name in declared}
    stored = table.shapes[table.rows[OBJECT][0][0]].attributes
    for added in (name for name in values if name not in stored):
        within = reached([values[added]], [instance])
        others = {name: it for name, it in values.items() if name != added}
        held.update(name for name, it in others.items() if id(it) in within and can_change(it))
    return {name: values[name] for name in held}


def before_all_time(steps: Iterator[None]) -> Iterator[None]:
    """Run ``steps`` with ``current.time`` set to 0.

    A cache that uses the log's clock may read the time while being restored, and must not find that
    anything has expired. Each step has the same room on the stack at every replica.
    """
    context = Context()
    context.run(MOMENT.set, CommandMoment(0, 1, 0))
    while with_room(context.run, next, steps, steps) is None:
        yield
