"""The kinds of lists, sets, tuples, deques and dictionaries.

A column of containers is flattened into one column of all their items. The kind of the items packs
or unpacks that column in one call, and the result is cut into runs of the old lengths again.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice, repeat
from operator import attrgetter, itemgetter, methodcaller
from types import GenericAlias
from typing import Annotated, Any, Final, TypedDict

import msgspec

from trex_paxos.service.values.factories import same_factory
from trex_paxos.service.values.hashes import check_hashes
from trex_paxos.service.values.kinds import Column, StoredForm, Unfaithful, ValueKind, Walk, shown
from trex_paxos.service.values.packing import CONTENT, HIDDEN, ranked
from trex_paxos.service.values.steps import loose_json, made_at

DICTS: Final = (dict, defaultdict, Counter, OrderedDict)
COLLECTIONS: Final = (list, tuple, set, frozenset, deque)

_values: Final = methodcaller("values")  # not dict.values, which ignores an OrderedDict's order
_factory: Final = attrgetter("default_factory")


def _flat(groups: Iterable[Iterable[Any]]) -> Column:
    return list(chain.from_iterable(groups))


def _regrouped(items: Iterable[Any], groups: Column) -> Iterator[Iterator[Any]]:
    """Split ``items`` into runs with the lengths of ``groups``. Read each run before the next."""
    return map(partial(islice, iter(items)), map(len, groups))


def _packed(
    kind: ValueKind, items: Column, walk: Walk, groups: Column, step: Callable[[Any, int], str]
) -> Column:
    """Convert ``items``, which are the items of all the containers ``groups``, for encoding.

    For an error's path, ``step`` names the item at an index of a container.
    """
    try:
        return kind.pack(items, walk)
    except Unfaithful as fault:
        # The fault's index counts through all groups. Find the group, and the index within the
        # group.
        at = 0
        index = fault.at
        while index >= len(groups[at]):
            index -= len(groups[at])
            at += 1
        fault.move(at, step(groups[at], index))
        raise


def _index(group: object, index: int) -> str:
    """The path step to an item, such as ``[3]``.

    A set has no indexes, so the step shows the item.
    """
    if isinstance(group, set | frozenset):
        return _key(group, index)
    return f"[{index}]"


def _key(group: Any, index: int) -> str:  # noqa: ANN401
    """The path step to a key itself, such as ``{'a'}``."""
    return "{" + _shown_at(group, index) + "}"


def _entry(group: Any, index: int) -> str:  # noqa: ANN401
    """The path step to the value of a key, such as ``['a']``."""
    return "[" + _shown_at(group, index) + "]"


def _shown_at(group: Iterable[object], index: int) -> str:
    key = next(islice(group, index, None))
    return shown(key)


class ItemsKind(ValueKind):
    """A list, a set, or a tuple of any length. A set is written sorted."""

    def __init__(self, cls: type, item: ValueKind, name: str) -> None:
        self.name = name
        self.classes = (cls,)
        self.item = item
        self.parts = (item,)
        self.is_set: Final = cls in (set, frozenset)
        self.is_mutable = cls in (list, set, deque)
        if cls in (list, deque):
            self.wire = GenericAlias(list, item.wire)
            self.wire_classes = (list,)
        else:  # tuples and sets may be keys, which a list cannot be
            self.wire = GenericAlias(tuple, (item.wire, ...))
            self.wire_classes = (tuple,)

    @property
    def is_plain(self) -> bool:
        """True for a list or tuple whose items need no conversion after decoding."""
        return self.classes == self.wire_classes and self.item.is_plain

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack the containers as tuples, which may be keys, or unchanged where that suffices."""
        self.check(column, walk)
        items = _flat(column)
        packed = _packed(self.item, items, walk, column, _index)
        if self.is_set:  # the iteration order of a set differs between replicas
            return list(map(_sorted, _regrouped(packed, column)))
        if packed is items and self.classes != (deque,):
            return column  # no item has changed, and msgspec can write the container itself
        return list(map(tuple, _regrouped(packed, column)))

    def unpack(self, column: Column) -> Column:
        """Build the containers from decoded lists or tuples."""
        if self.is_plain:
            return column
        items = self.item.unpack(_flat(column))
        return list(map(self.classes[0], _regrouped(items, column)))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert any list, tuple, set or deque to this kind."""
        if not isinstance(loose, COLLECTIONS):
            raise self.misfit(0, loose)
        # A set has no defined order, and the same set must always give the same list.
        given = sorted(loose, key=repr) if isinstance(loose, set | frozenset) else loose
        items = [made_at(at, self.item, each, is_json=is_json) for at, each in enumerate(given)]
        if self.is_set and is_json:
            check_hashes(items)
        return self.classes[0](items)

    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot: one entry, named after the container's class."""
        return [StoredForm(self.classes[0].__name__, self.name, {"[]": self.item})]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The kind of the items, with the items of all containers in ``column``."""
        return [(self.item, chain.from_iterable(column))]


def _sorted(packed: Iterable[Any]) -> tuple[Any, ...]:
    """The wire forms of a set's items, in an order that is the same in every process."""
    items = tuple(packed)
    if len(items) < 2:
        return items
    if set(map(type, items)) in ({str}, {int}):  # the same order, but quickly
        return tuple(sorted(items))
    return tuple([each.value for each in ranked(items)])


class DequeKind(ItemsKind):
    """A deque, which is written together with its ``maxlen``."""

    def __init__(self, item: ValueKind, name: str) -> None:
        super().__init__(deque, item, name)
        length = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] | None
        fields = [("items", self.wire), ("maxlen", length)]
        names = {"items": CONTENT, "maxlen": HIDDEN}
        self._shadow = msgspec.defstruct("deque", fields, rename=names)
        self.wire = self._shadow
        self.wire_classes = (self._shadow,)

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack each deque as a map with the items and the ``maxlen``."""
        packed = super().pack(column, walk)
        return list(map(self._shadow, packed, map(attrgetter("maxlen"), column), strict=False))

    def unpack(self, column: Column) -> Column:
        """Build the deques from decoded maps."""
        unbounded = super().unpack([each.items for each in column])
        return list(map(deque, unbounded, map(attrgetter("maxlen"), column), strict=False))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert any list, tuple, set or deque to a deque."""
        items: Any = super().made(loose, is_json=is_json)
        return deque(items, getattr(loose, "maxlen", None))


class TupleKind(ValueKind):
    """A tuple with a type for each position."""

    def __init__(self, parts: Sequence[ValueKind], name: str) -> None:
        self.name = name
        self.classes = (tuple,)
        self.parts = parts
        self.wire = GenericAlias(tuple, tuple(part.wire for part in parts))
        self.wire_classes = (tuple,)

    @property
    def is_plain(self) -> bool:
        """True if no position of the tuple needs a conversion after decoding."""
        return all(part.is_plain for part in self.parts)

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack the tuples, one position at a time."""
        self.check(column, walk)
        length = len(self.parts)
        if set(map(len, column)) - {length}:
            at = next(at for at, each in enumerate(column) if len(each) != length)
            raise Unfaithful(at, f"is not of the type {self.name}: its length is {len(column[at])}")
        packed = []
        for index, (part, values) in enumerate(self.inner(column)):
            try:
                packed.append(part.pack(list(values), walk))
            except Unfaithful as fault:
                fault.move(fault.at, f"[{index}]")
                raise
        return list(zip(*packed, strict=True)) or column  # tuple[()] has no positions to zip

    def unpack(self, column: Column) -> Column:
        """Unpack the tuples, one position at a time."""
        if self.is_plain:
            return column
        positions = [part.unpack(list(values)) for part, values in self.inner(column)]
        return list(zip(*positions, strict=True))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert a list or tuple of the right length."""
        if not isinstance(loose, list | tuple) or len(loose) != len(self.parts):
            raise ValueError(f"{shown(loose)} is not of the type {self.name}")
        parts = enumerate(self.parts)
        return tuple([made_at(at, part, loose[at], is_json=is_json) for at, part in parts])

    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot: one entry, named after the tuple's length."""
        parts = {f"[{index}]": part for index, part in enumerate(self.parts)}
        return [StoredForm(f"tuple of {len(parts)}", self.name, parts)]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The kind of each position, with the values there.

        Tuples of another length are left out.
        """
        whole = [each for each in column if len(each) == len(self.parts)]
        return [(part, map(itemgetter(index), whole)) for index, part in enumerate(self.parts)]


class DictKind(ValueKind):
    """A dict, ``defaultdict``, ``Counter`` or ``OrderedDict``. All are written alike, in order."""

    def __init__(self, cls: type, key: ValueKind, value: ValueKind, name: str) -> None:
        self.name = name
        self.classes = (cls,)
        self.key = key
        self.value = value
        self.parts = (key, value)
        self.is_mutable = True
        self.wire = GenericAlias(dict, (key.wire, value.wire))
        self.wire_classes = (dict,)
        self.factory: Callable[[], object] | None = _implied_factory(value)
        """The ``default_factory`` to give a defaultdict at a restore."""
        self._has_adopted = False

    @property
    def is_plain(self) -> bool:
        """True for a built-in ``dict`` whose keys and values need no conversion after decoding."""
        return self.classes == (dict,) and self.key.is_plain and self.value.is_plain

    def adopt(self, sample: Any) -> None:  # noqa: ANN401
        """Adopt the class and factory of ``sample``, unless the annotation names another class.

        Only the first fitting sample counts.
        """
        cls = type(sample)
        fits_annotation = self.classes in ((dict,), (cls,))
        if self._has_adopted or cls not in DICTS or not fits_annotation:
            return
        self._has_adopted = True
        self.classes = (cls,)
        if cls is defaultdict:
            self.factory = sample.default_factory
            if self.factory and self.value.has_dicts:
                self.value.adopt(self.factory())
        super().adopt(sample)

    def new(self, pairs: Iterable[tuple[Any, Any]]) -> Any:  # noqa: ANN401
        """Create a dictionary of this kind from key-value ``pairs``."""
        (cls,) = self.classes
        if cls is defaultdict:
            return defaultdict(self.factory, pairs)
        return cls(dict(pairs))  # a Counter would count the pairs

    def pack(self, column: Column, walk: Walk) -> Column:
        """Check the dictionaries, and convert them to dicts that msgspec can write."""
        self.check(column, walk)
        if self.classes == (defaultdict,):
            self._check_factories(column)
        keys = _flat(column)
        values = _flat(map(_values, column))
        new_keys = _packed(self.key, keys, walk, column, _key)
        new_values = _packed(self.value, values, walk, column, _entry)
        is_unchanged = new_keys is keys and new_values is values
        # An OrderedDict is always copied, so that the entries are written in the OrderedDict's
        # order.
        if is_unchanged and self.classes != (OrderedDict,):
            return column
        entries = zip(new_keys, new_values, strict=True)
        return list(map(dict, _regrouped(entries, column)))

    def _check_factories(self, column: Column) -> None:
        """Raise :class:`Unfaithful` for a defaultdict that a restore would give another factory."""
        factories = list(map(_factory, column))
        distinct = dict(zip(map(id, factories), factories, strict=True))  # most are the same object
        for factory in distinct.values():
            if not same_factory(factory, self.factory):
                raise Unfaithful(
                    factories.index(factory),
                    "would come back with another default_factory. Keep the one that __init__ or "
                    "the field's default gave it, or use the class of its values, as in "
                    "defaultdict(list)",
                )

    def unpack(self, column: Column) -> Column:
        """Build dictionaries of this kind from decoded dicts."""
        if self.is_plain:
            return column
        keys = self.key.unpack(_flat(column))
        values = self.value.unpack(_flat(map(_values, column)))
        new = dict if self.classes == (dict,) else self.new
        entries = zip(keys, values, strict=True)
        return list(map(new, _regrouped(entries, column)))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert any mapping to this kind."""
        if not isinstance(loose, Mapping):
            raise self.misfit(0, loose)
        keys = [self._made_key(key, is_json=is_json) for key in loose]
        if is_json:
            check_hashes(keys)
        values = [made_at(key, self.value, each, is_json=is_json) for key, each in loose.items()]
        made = self.new(zip(keys, values, strict=True))
        if type(loose) is type(made) is defaultdict:
            made.default_factory = loose.default_factory  # so that packing refuses a wrong factory
        return made

    def _made_key(self, key: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert one key.

        In JSON each key is a text, which is parsed as JSON if the text itself does not fit.
        """
        loose = key
        if is_json:
            with suppress(ValueError):
                return made_at(key, self.key, key, is_json=True)
            loose = loose_json(key)
        return made_at(key, self.key, loose, is_json=is_json)

    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot.

        All four classes of dicts get the same entry, so that a new version may switch between them.
        """
        return [StoredForm("dict", self.name, {"{key}": self.key, "[]": self.value})]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The kinds of the keys and of the values, each with the data from ``column``."""
        values = chain.from_iterable(map(_values, column))
        return [(self.key, chain.from_iterable(column)), (self.value, values)]


class TypedDictKind(ValueKind):
    """A ``TypedDict``. The keys keep their order. Call :meth:`complete` before use."""

    def __init__(self, cls: type, annotations: dict[str, Any], required: frozenset[str]) -> None:
        self.name = cls.__name__
        self.classes = (dict,)
        self.is_mutable = True
        self.annotations: Final = annotations
        self.keys: Final = tuple(annotations)
        self.required = required
        typed_dict: Any = TypedDict
        self.wire = typed_dict(self.name, dict.fromkeys(self.keys, bytes), total=False)
        self.wire_classes = (dict,)

    def complete(self, parts: Sequence[ValueKind]) -> None:
        """Set the kind of each key's value."""
        self.parts = parts
        for key, part in zip(self.keys, parts, strict=True):
            self.wire.__annotations__[key] = part.wire

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack the values into new dicts.

        Raises :class:`Unfaithful` for an unknown or missing key.
        """
        self.check(column, walk)
        for at, each in enumerate(column):
            if unknown := each.keys() - self.keys:
                fault = f"there is no field {shown(min(unknown, key=str))}"
            elif lacking := self.required - each.keys():
                fault = f"it lacks {shown(min(lacking))}"
            else:
                continue
            raise Unfaithful(at, f"is not of the type {self.name}: {fault}")
        return self._converted(column, lambda part, values: part.pack(values, walk))

    def unpack(self, column: Column) -> Column:
        """Unpack the values into new dicts. Raises ``ValueError`` if a required key is missing."""
        for each in column:
            if lacking := self.required - each.keys():
                raise ValueError(f"{self.name} lacks its key {min(lacking)!r}")
        return self._converted(column, lambda part, values: part.unpack(values))

    def _converted(self, column: Column, work: Callable[[ValueKind, Column], Column]) -> Column:
        """Copies of the dicts, in which ``work`` has replaced the values, key by key."""
        if not column:  # this ends the recursion of a recursive class
            return []
        copies = list(map(dict, column))
        for key, part in zip(self.keys, self.parts, strict=True):
            places = [at for at, each in enumerate(column) if key in each]
            try:
                values = work(part, [column[at][key] for at in places])
            except Unfaithful as fault:
                fault.move(places[fault.at], f"[{key!r}]")
                raise
            for at, value in zip(places, values, strict=True):
                copies[at][key] = value
        return copies

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert any mapping. An unknown key is kept, so that packing refuses the key."""
        if not isinstance(loose, Mapping):
            raise self.misfit(0, loose)
        parts = dict(zip(self.keys, self.parts, strict=True))
        return {
            key: made_at(key, parts[key], value, is_json=is_json) if key in parts else value
            for key, value in loose.items()
        }

    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot: one entry, with the type of each key's value."""
        parts = {f".{key}": part for key, part in zip(self.keys, self.parts, strict=True)}
        return [StoredForm("typed dict", self.name, parts)]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The kind of each key, with that key's values in ``column``."""
        pairs = zip(self.keys, self.parts, strict=True)
        return [(part, map(dict.get, column, repeat(key))) for key, part in pairs]


def _implied_factory(value: ValueKind) -> Callable[[], object] | None:
    """The usual factory for values of this kind, such as ``list`` for ``list[int]``.

    None if the values may have several classes.
    """
    if isinstance(value, DictKind) and value.classes == (defaultdict,):
        return partial(defaultdict, value.factory)
    return value.classes[0] if len(value.classes) == 1 else None


def defaultdicts_in(kind: ValueKind, value: object) -> list[defaultdict[Any, Any]]:
    """All the defaultdicts in ``value``, even if parts of the value do not fit ``kind``."""
    found: list[defaultdict[Any, Any]] = []
    todo: list[tuple[ValueKind, Iterable[Any]]] = [(kind, [value])]
    met: dict[ValueKind, set[int]] = {}  # the ids of the values since a kind's second visit
    for part, values in todo:  # the list grows meanwhile
        column = list(values)
        classes = part.classes
        if not set(map(type, column)).issubset(classes):
            column = [each for each in column if isinstance(each, classes)]
        if part in met:  # the type is recursive, so a value may contain itself
            column = _not_yet_met(column, met[part])
        else:
            met[part] = set()
        if isinstance(part, DictKind) and classes == (defaultdict,):
            found += column
        if column:
            todo += [(inner, its) for inner, its in part.inner(column) if inner.has_defaultdicts]
    return found


def _not_yet_met(column: Column, ids: set[int]) -> Column:
    """The distinct values whose ids are not in ``ids``. Adds their ids to ``ids``."""
    new = {id(value): value for value in column if id(value) not in ids}
    ids.update(new)
    return list(new.values())
