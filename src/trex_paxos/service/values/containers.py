"""The kinds of lists, sets, tuples, deques and dictionaries."""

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
    """``items`` in runs as long as ``groups``. Read each run before the next."""
    return map(partial(islice, iter(items)), map(len, groups))


def _packed(
    kind: ValueKind, items: Column, walk: Walk, groups: Column, step: Callable[[Any, int], str]
) -> Column:
    """Pack the ``items`` of ``groups``. ``step`` names the item at an index of a group."""
    try:
        return kind.pack(items, walk)
    except Unfaithful as fault:
        at, index = 0, fault.at
        while index >= len(groups[at]):
            at, index = at + 1, index - len(groups[at])
        fault.move(at, step(groups[at], index))
        raise


def _index(group: object, index: int) -> str:
    return _key(group, index) if isinstance(group, set | frozenset) else f"[{index}]"


def _key(group: Any, index: int) -> str:  # noqa: ANN401
    return f"{{{shown(next(islice(group, index, None)))}}}"


def _entry(group: Any, index: int) -> str:  # noqa: ANN401
    return f"[{_key(group, index)[1:-1]}]"


class ItemsKind(ValueKind):
    """A list, a set, or a tuple of any length. A set is written sorted."""

    def __init__(self, cls: type, item: ValueKind, name: str) -> None:
        self.name, self.classes, self.parts, self.item = name, (cls,), (item,), item
        self.is_set: Final = cls in (set, frozenset)
        self.is_mutable = cls in (list, set, deque)
        is_list = cls in (list, deque)  # the others may be keys, which a list cannot be
        self.wire_classes = (list if is_list else tuple,)
        self.wire = GenericAlias(self.wire_classes[0], item.wire if is_list else (item.wire, ...))

    @property
    def is_plain(self) -> bool:
        """A list or tuple of plain values."""
        return self.classes == self.wire_classes and self.item.is_plain

    def pack(self, column: Column, walk: Walk) -> Column:
        """As tuples, which may be keys."""
        self.check(column, walk)
        items = _flat(column)
        packed = _packed(self.item, items, walk, column, _index)
        if self.is_set:
            return list(map(_sorted, _regrouped(packed, column)))
        if packed is items and self.classes != (deque,):
            return column
        return list(map(tuple, _regrouped(packed, column)))

    def unpack(self, column: Column) -> Column:
        """From lists and tuples."""
        if self.is_plain:
            return column
        return list(map(self.classes[0], _regrouped(self.item.unpack(_flat(column)), column)))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """From any other collection."""
        if not isinstance(loose, COLLECTIONS):
            raise self.misfit(0, loose)
        given = sorted(loose, key=repr) if isinstance(loose, set | frozenset) else loose
        items = [made_at(at, self.item, each, is_json=is_json) for at, each in enumerate(given)]
        if self.is_set and is_json:
            check_hashes(items)
        return self.classes[0](items)

    def forms(self) -> list[StoredForm]:
        """By the class."""
        return [StoredForm(self.classes[0].__name__, self.name, {"[]": self.item})]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The items."""
        return [(self.item, chain.from_iterable(column))]


def _sorted(packed: Iterable[Any]) -> tuple[Any, ...]:
    items = tuple(packed)
    if len(items) < 2:
        return items
    if set(map(type, items)) in ({str}, {int}):  # the same order, but quickly
        return tuple(sorted(items))
    return tuple([each.value for each in ranked(items)])


class DequeKind(ItemsKind):
    """A deque. It is written with its ``maxlen``."""

    def __init__(self, item: ValueKind, name: str) -> None:
        super().__init__(deque, item, name)
        length = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] | None
        fields = [("items", self.wire), ("maxlen", length)]
        names = {"items": CONTENT, "maxlen": HIDDEN}
        self._shadow = msgspec.defstruct("deque", fields, rename=names)
        self.wire, self.wire_classes = self._shadow, (self._shadow,)

    def pack(self, column: Column, walk: Walk) -> Column:
        """As maps."""
        packed = super().pack(column, walk)
        return list(map(self._shadow, packed, map(attrgetter("maxlen"), column)))

    def unpack(self, column: Column) -> Column:
        """From maps."""
        unbounded = super().unpack([each.items for each in column])
        return list(map(deque, unbounded, map(attrgetter("maxlen"), column)))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """From any other collection."""
        items: Any = super().made(loose, is_json=is_json)
        return deque(items, getattr(loose, "maxlen", None))


class TupleKind(ValueKind):
    """A tuple with a type for each position."""

    def __init__(self, parts: Sequence[ValueKind], name: str) -> None:
        self.name, self.classes, self.parts = name, (tuple,), parts
        self.wire = GenericAlias(tuple, tuple(part.wire for part in parts))
        self.wire_classes = (tuple,)

    @property
    def is_plain(self) -> bool:
        """If all positions are."""
        return all(part.is_plain for part in self.parts)

    def pack(self, column: Column, walk: Walk) -> Column:
        """Position by position."""
        self.check(column, walk)
        if set(map(len, column)) - {len(self.parts)}:
            at = next(at for at, each in enumerate(column) if len(each) != len(self.parts))
            raise Unfaithful(at, f"is not of the type {self.name}: its length is {len(column[at])}")
        packed = []
        for index, (part, values) in enumerate(self.inner(column)):
            try:
                packed.append(part.pack(list(values), walk))
            except Unfaithful as fault:
                fault.move(fault.at, f"[{index}]")
                raise
        return list(zip(*packed, strict=True)) or column

    def unpack(self, column: Column) -> Column:
        """Position by position."""
        if self.is_plain:
            return column
        return list(
            zip(*(part.unpack(list(each)) for part, each in self.inner(column)), strict=True)
        )

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """From a list."""
        if not isinstance(loose, list | tuple) or len(loose) != len(self.parts):
            raise ValueError(f"{shown(loose)} is not of the type {self.name}")
        parts = enumerate(self.parts)
        return tuple([made_at(at, part, loose[at], is_json=is_json) for at, part in parts])

    def forms(self) -> list[StoredForm]:
        """By the length."""
        parts = {f"[{index}]": part for index, part in enumerate(self.parts)}
        return [StoredForm(f"tuple of {len(parts)}", self.name, parts)]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The positions."""
        whole = [each for each in column if len(each) == len(self.parts)]
        return [(part, map(itemgetter(index), whole)) for index, part in enumerate(self.parts)]


class DictKind(ValueKind):
    """A dict, ``defaultdict``, ``Counter`` or ``OrderedDict``. All are written alike, in order."""

    def __init__(self, cls: type, key: ValueKind, value: ValueKind, name: str) -> None:
        self.name, self.classes, self.parts = name, (cls,), (key, value)
        self.key, self.value, self.is_mutable = key, value, True
        self.wire, self.wire_classes = GenericAlias(dict, (key.wire, value.wire)), (dict,)
        self.factory: Callable[[], object] | None = _implied_factory(value)
        """That of a restored defaultdict."""
        self._has_adopted = False

    @property
    def is_plain(self) -> bool:
        """A dict of plain keys and values."""
        return self.classes == (dict,) and self.key.is_plain and self.value.is_plain

    def adopt(self, sample: Any) -> None:  # noqa: ANN401
        """Take the class of ``sample`` and its factory, unless the annotation names another."""
        cls = type(sample)
        if self._has_adopted or cls not in DICTS or self.classes not in ((dict,), (cls,)):
            return
        self._has_adopted, self.classes = True, (cls,)
        if cls is defaultdict:
            self.factory = sample.default_factory
            if self.factory and self.value.has_dicts:
                self.value.adopt(self.factory())
        super().adopt(sample)

    def new(self, pairs: Iterable[tuple[Any, Any]]) -> Any:  # noqa: ANN401
        """A dictionary of this kind."""
        (cls,) = self.classes
        return defaultdict(self.factory, pairs) if cls is defaultdict else cls(dict(pairs))

    def pack(self, column: Column, walk: Walk) -> Column:
        """As dicts."""
        self.check(column, walk)
        if self.classes == (defaultdict,):
            self._check_factories(column)
        keys, values = _flat(column), _flat(map(_values, column))
        new_keys = _packed(self.key, keys, walk, column, _key)
        new_values = _packed(self.value, values, walk, column, _entry)
        if new_keys is keys and new_values is values and self.classes != (OrderedDict,):
            return column
        return list(map(dict, _regrouped(zip(new_keys, new_values, strict=True), column)))

    def _check_factories(self, column: Column) -> None:
        factories = list(map(_factory, column))
        for factory in dict(zip(map(id, factories), factories, strict=True)).values():
            if not same_factory(factory, self.factory):
                raise Unfaithful(
                    factories.index(factory),
                    "would come back with another default_factory. Keep the one that __init__ or "
                    "the field's default gave it, or use the class of its values, as in "
                    "defaultdict(list)",
                )

    def unpack(self, column: Column) -> Column:
        """From dicts."""
        if self.is_plain:
            return column
        keys = self.key.unpack(_flat(column))
        values = self.value.unpack(_flat(map(_values, column)))
        new = dict if self.classes == (dict,) else self.new
        return list(map(new, _regrouped(zip(keys, values, strict=True), column)))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """From any other mapping."""
        if not isinstance(loose, Mapping):
            raise self.misfit(0, loose)
        keys = [self._made_key(key, is_json=is_json) for key in loose]
        if is_json:
            check_hashes(keys)
        values = [made_at(key, self.value, each, is_json=is_json) for key, each in loose.items()]
        made = self.new(zip(keys, values, strict=True))
        if type(loose) is type(made) is defaultdict:
            made.default_factory = loose.default_factory  # so that packing refuses another one
        return made

    def _made_key(self, key: Any, *, is_json: bool) -> object:  # noqa: ANN401
        loose = key
        if is_json:  # it has each key as text
            with suppress(ValueError):
                return made_at(key, self.key, key, is_json=True)
            loose = loose_json(key)
        return made_at(key, self.key, loose, is_json=is_json)

    def forms(self) -> list[StoredForm]:
        """The same for all four classes, so that a new version may change between them."""
        return [StoredForm("dict", self.name, {"{key}": self.key, "[]": self.value})]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The keys and the values."""
        values = chain.from_iterable(map(_values, column))
        return [(self.key, chain.from_iterable(column)), (self.value, values)]


class TypedDictKind(ValueKind):
    """A ``TypedDict``. Its keys keep their order. Call :meth:`complete` before use."""

    def __init__(self, cls: type, annotations: dict[str, Any], required: frozenset[str]) -> None:
        self.name, self.classes, self.is_mutable = cls.__name__, (dict,), True
        self.annotations: Final = annotations
        self.keys: Final = tuple(annotations)
        self.required = required
        typed_dict: Any = TypedDict
        self.wire = typed_dict(self.name, dict.fromkeys(self.keys, bytes), total=False)
        self.wire_classes = (dict,)

    def complete(self, parts: Sequence[ValueKind]) -> None:
        """Take the kinds of the keys."""
        self.parts = parts
        self.wire.__annotations__.update(zip(self.keys, (each.wire for each in parts), strict=True))

    def pack(self, column: Column, walk: Walk) -> Column:
        """As dicts."""
        self.check(column, walk)
        for at, each in enumerate(column):
            if odd := (each.keys() - self.keys) or (self.required - each.keys()):
                key = shown(min(odd, key=str))
                fault = f"it lacks {key}" if odd <= self.required else f"there is no field {key}"
                raise Unfaithful(at, f"is not of the type {self.name}: {fault}")
        return self._converted(column, lambda part, values: part.pack(values, walk))

    def unpack(self, column: Column) -> Column:
        """From dicts."""
        for each in column:
            if lacking := self.required - each.keys():
                raise ValueError(f"{self.name} lacks its key {min(lacking)!r}")
        return self._converted(column, lambda part, values: part.unpack(values))

    def _converted(self, column: Column, work: Callable[[ValueKind, Column], Column]) -> Column:
        copies = list(map(dict, column))
        for key, part in zip(self.keys, self.parts, strict=True) if column else ():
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
        """From any other mapping."""
        if not isinstance(loose, Mapping):
            raise self.misfit(0, loose)
        parts = dict(zip(self.keys, self.parts, strict=True))
        return {
            key: made_at(key, parts[key], value, is_json=is_json) if key in parts else value
            for key, value in loose.items()
        }

    def forms(self) -> list[StoredForm]:
        """By its keys."""
        parts = {f".{key}": part for key, part in zip(self.keys, self.parts, strict=True)}
        return [StoredForm("typed dict", self.name, parts)]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The values of each key."""
        pairs = zip(self.keys, self.parts, strict=True)
        return [(part, map(dict.get, column, repeat(key))) for key, part in pairs]


def _implied_factory(value: ValueKind) -> Callable[[], object] | None:
    """What ``defaultdict[str, list[int]]`` and the like usually have."""
    if isinstance(value, DictKind) and value.classes == (defaultdict,):
        return partial(defaultdict, value.factory)
    return value.classes[0] if len(value.classes) == 1 else None


def defaultdicts_in(kind: ValueKind, value: object) -> list[defaultdict[Any, Any]]:
    """All the defaultdicts in ``value``, also if parts of it do not fit ``kind``."""
    found: list[defaultdict[Any, Any]] = []
    todo: list[tuple[ValueKind, Iterable[Any]]] = [(kind, [value])]
    met: dict[ValueKind, set[int] | None] = {}
    for each, values in todo:  # the list grows meanwhile
        column, classes = list(values), each.classes
        if not set(map(type, column)).issubset(classes):
            column = [it for it in column if isinstance(it, classes)]
        if each in met:  # its type holds itself, so a value may, too
            ids = met[each] = met[each] or set()
            column = list({id(it): it for it in column if id(it) not in ids}.values())
            ids.update(map(id, column))
        met.setdefault(each, None)
        if isinstance(each, DictKind) and classes == (defaultdict,):
            found += column
        if column:
            todo += [pair for pair in each.inner(column) if pair[0].has_defaultdicts]
    return found
