"""The kinds of unions.

A column of a union is split by member, so that each member still works on a whole column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec import UNSET

from trex_paxos.service.values.kinds import (
    Column,
    ScalarKind,
    StoredForm,
    Unfaithful,
    ValueKind,
    Walk,
)
from trex_paxos.service.values.models import ShownModel
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.steps import made_at, made_by_first


class UnionKind(ValueKind):
    """A union whose members differ both in their classes and in the classes of their wire forms."""

    def __init__(self, members: Sequence[ValueKind], wire: Any, name: str) -> None:  # noqa: ANN401
        self.parts = members
        self.wire = wire
        self.name = name
        self._scalar = next((each for each in members if isinstance(each, ScalarKind)), None)
        """The one member into which all single values of the union are merged, or None."""

    @property
    def classes(self) -> tuple[type, ...]:  # type: ignore[override]
        """The classes of all members."""
        return tuple(cls for member in self.parts for cls in member.classes)

    @property
    def is_plain(self) -> bool:
        """True if no member of the union needs a conversion after decoding."""
        return all(member.is_plain for member in self.parts)

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack each value by the member that matches the value's class."""
        members = {cls: member for member in self.parts for cls in member.classes}
        if float in members:  # an int may stand for a float, unless int is a member
            members.setdefault(int, members[float])
        chosen = list(map(members.get, map(type, column)))
        if None in chosen:
            at = chosen.index(None)
            raise self.misfit(at, column[at])
        return _by_member(column, chosen, lambda member, values: member.pack(values, walk))

    def unpack(self, column: Column) -> Column:
        """Unpack each value by the member that matches the class of the wire form."""
        members = {cls: member for member in self.parts for cls in member.wire_classes}
        chosen = [members.get(cls, self._scalar) for cls in map(type, column)]
        return _by_member(column, chosen, lambda member, values: member.unpack(values))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose`` by the member with the same class, or else by the first member that
        fits.
        """
        fitting = [member for member in self.parts if isinstance(loose, member.classes)]
        # The single values are tried first, and the others in their order.
        members = fitting or sorted(self.parts, key=lambda each: each is not self._scalar)
        return made_by_first(members, loose, is_json=is_json)

    def forms(self) -> list[StoredForm]:
        """Describe this union for a snapshot, by the entries of all members."""
        return [form for member in self.parts for form in member.forms()]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """Each member of the union, paired with all values in ``column``, whatever their class."""
        return [(member, column) for member in self.parts]

    def adopt(self, sample: Any) -> None:  # noqa: ANN401
        """Let each member learn from ``sample``."""
        for member in self.parts:
            member.adopt(sample)


class ClassUnionKind(ValueKind):
    """A union of several classes that have no tags.

    The first class is written as if there were no union, so a new version may append classes. Each
    other class is wrapped: ``{"as_Transfer": {...}}``.
    """

    def __init__(self, members: Sequence[ObjectKind]) -> None:
        self.parts = members
        self._first: Final = members[0]
        self.name = " | ".join(each.name for each in members)
        self.classes = tuple(each.cls for each in members)
        self.keys: Final = {each: f"as_{each.name}" for each in members[1:]}
        if len({each.name for each in members}) < len(members):
            raise TypeError(f"two classes in {self.name} have the same name")
        self._places: Final = {each: f"as{at}" for at, each in enumerate(self.keys)}
        """The wire form's field name for each later class.

        The key cannot serve as that name, because the key of a generic model is not an identifier.
        """

        # The wire form is the first class's wire form, with one more field for each other class.
        fields = [(name, member.wire, UNSET) for member, name in self._places.items()]
        keys = {name: self.keys[member] for member, name in self._places.items()}
        self.wire = msgspec.defstruct(self.name, fields, bases=(self._first.wire,), rename=keys)
        self.wire_classes = (self.wire,)

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack each value by the member for the value's class."""

        def packed(member: ObjectKind, values: Column) -> Column:
            shadows = member.pack(values, walk)
            place = self._places.get(member)
            if place is None:  # the first class is not wrapped
                return shadows
            return [self.wire(**{place: shadow}) for shadow in shadows]

        self.check(column, walk)
        members = dict(zip(self.classes, self.parts, strict=True))
        chosen = [members[type(value)] for value in column]
        return _by_member(column, chosen, packed)

    def wrapped(self, member: ValueKind, shadow: msgspec.Struct) -> object:
        """What msgspec would decode for this union, given the struct ``shadow`` of a member."""
        for later, place in self._places.items():
            if later is member:
                return self.wire(**{place: shadow})
        return self.wire(*msgspec.structs.astuple(shadow))

    def unpack(self, column: Column) -> Column:
        """Unpack each value by the class that its wrapping key names.

        An unwrapped value is of the first class.
        """
        chosen = [self._first] * len(column)
        shadows = column.copy()
        for member, place in self._places.items():
            for at, inner in enumerate(map(attrgetter(place), column)):
                if inner is not UNSET:
                    chosen[at] = member
                    shadows[at] = inner
        return _by_member(shadows, chosen, lambda member, values: member.unpack(values))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose`` by its wrapping key or class, or else by the first class that fits."""
        for member, key in self.keys.items():
            if isinstance(loose, Mapping) and loose.keys() == {key}:
                return made_at(key, member, loose[key], is_json=is_json)
        if isinstance(loose, ShownModel):  # any other class would be wrapped
            return self._first.made(loose, is_json=is_json)
        if isinstance(loose, self.classes) and type(loose) not in self.classes:
            raise self.misfit(0, loose)  # a subclass would come back as the base class
        fitting = [each for each in self.parts if type(loose) in each.classes]
        return made_by_first(fitting or self.parts, loose, is_json=is_json)

    def forms(self) -> list[StoredForm]:
        """Describe this union for a snapshot, with one entry for each class.

        The first class's entry says that its name matters. The others are named by their wrapping
        keys.
        """
        (first,) = self._first.forms()
        forms = [StoredForm(first.sort, first.name, first.parts, {"is_named": True})]
        for member, key in self.keys.items():
            (own,) = member.forms()
            forms.append(StoredForm(key, member.name, own.parts))
        return forms

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """Each class of the union, paired with all values in ``column``, whatever their class."""
        return [(member, column) for member in self.parts]


def _by_member(column: Column, chosen: list[Any], work: Callable[[Any, Column], Column]) -> Column:
    """``column``, with each value replaced by the result of ``work`` for the ``chosen`` member.

    ``chosen`` has the union's member for each value. ``work`` is called once for each member, with
    all the values of that member.
    """
    members = dict.fromkeys(chosen)
    if len(members) == 1:
        return work(chosen[0], column)
    done = column.copy()
    for member in members:
        places = [at for at, each in enumerate(chosen) if each is member]
        try:
            values = work(member, [column[at] for at in places])
        except Unfaithful as fault:
            fault.move(places[fault.at], "")
            raise
        for at, value in zip(places, values, strict=True):
            done[at] = value
    return done
