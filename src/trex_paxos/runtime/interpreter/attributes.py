"""Lets a released class gain a computed attribute without breaking users' subclasses.

A subclass may already assign to an attribute of the same name, and a new ``property`` would make
that assignment fail.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, cast

_T = TypeVar("_T")


class replaceable_property(Generic[_T]):  # noqa: N801 - a decorator, like ``property``
    """A property that is computed at each read, until the object assigns its own value. That value
    may be anything, so TRex itself must not read the property."""

    def __init__(self, fget: Callable[[Any], _T]) -> None:
        self.fget = fget
        self.__doc__ = fget.__doc__

    def __get__(self, instance: object, _owner: type | None = None) -> _T:
        return cast("_T", self) if instance is None else self.fget(instance)
