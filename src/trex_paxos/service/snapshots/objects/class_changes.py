"""Objects that another version of their class has written: what it may add, and what not."""

from __future__ import annotations

import inspect
from typing import Any

from trex_paxos.service.definition.class_info import ClassInfo
from trex_paxos.service.snapshots.objects.table import Shape
from trex_paxos.service.values.defaults import Default


class MisreadError(Exception):
    """This version of a class would give stored objects another meaning."""


class ClassChange:
    """What to do with the rows of ``shape`` for today's class. The writer ``is_newer`` if it may
    have added what this class does not know. Raises :class:`MisreadError`."""

    def __init__(self, shape: Shape, info: ClassInfo, *, is_plain: bool, is_newer: bool) -> None:
        self._title = title = info.cls.__name__
        self.calls_setstate = "__setstate__" in info.hooks and not (shape.has_hooks or is_plain)
        """Whether the class has got a ``__setstate__`` since, which takes the old attributes."""
        self.dropped: list[str] = []
        self.added: dict[str, Default] = {}
        if info.is_opaque or info.base != shape.base:
            raise MisreadError(f"{title} has another base class than when it was stored")
        if self.calls_setstate:
            return
        lost = [name for name in shape.declared if name not in info.declared]
        new = [name for name in info.declared if name not in shape.declared]
        if lost and not is_newer:
            raise MisreadError(
                f"{title} has no attribute {lost[0]!r} any more. Keep it, or give the class a "
                "__setstate__ that takes the old attributes"
            )
        if info.fields and shape.base == "tuple":
            common = min(len(shape.declared), len(info.declared))
            if shape.declared[:common] != info.declared[:common]:
                raise MisreadError(
                    f"the fields of {title} are stored by position. Keep their order"
                )
        self.dropped = lost
        for name in new:
            if name in shape.attributes:
                continue
            if info.fields.get(name):
                self.added[name] = info.fields[name]
            elif not _is_in_class(info, name):
                advice = f"Give it a default in the body of the class, as in `{name} = None`"
                if name in info.slots and not info.fields:
                    advice = "Give the class a __setstate__ that sets it"
                raise MisreadError(
                    f"stored objects lack the new attribute {title}.{name}. {advice}"
                )
        self._unchecked = set(self.added)

    def default(self, name: str, new: object) -> Any:  # noqa: ANN401
        """The value of an added field, for an object that has the other fields."""
        make = self.added[name]
        assert make is not None
        if name in self._unchecked:
            self._unchecked.remove(name)
            one, other = make(new), make(new)
            if type(one).__eq__ is not object.__eq__ and one != other:
                raise MisreadError(
                    f"the new field {self._title}.{name} has a default that differs each time, so "
                    "each replica would give it another value. Use None, or a constant"
                )
        return make(new)


def check_without_hooks(shape: Shape, info: ClassInfo) -> None:
    """Raise :class:`MisreadError` unless a class that has lost its copy hooks has the attributes of
    the one that wrote ``shape``. Nothing would convert them."""
    if changed := set(shape.declared).symmetric_difference(info.declared):
        raise MisreadError(
            f"{shape.name} has lost its __setstate__, and its attribute {min(changed)!r} has come "
            "or gone. Make these changes one at a time"
        )


def _is_in_class(info: ClassInfo, name: str) -> bool:
    """Whether an object without the attribute gets a default or a property from its class."""
    found = inspect.getattr_static(info.cls, name, info)
    return found is not info and name not in info.slots
