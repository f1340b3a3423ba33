"""The factories of defaultdicts.

A snapshot holds no code, so a restored defaultdict gets the factory that ``__init__`` gave it, or
else the one that its annotation implies. It must do the same as the live one.
"""

from __future__ import annotations

import builtins
from collections import defaultdict
from functools import partial
from types import FunctionType, MethodType
from typing import Any


def same_factory(one: Any, other: Any, selves: tuple[object, object] = (None, None)) -> bool:  # noqa: ANN401
    """Whether two factories make the same values. ``selves`` are two instances of the service that
    stand for each other."""

    def same(left: object, right: object) -> bool:
        if callable(left) and left is not one:
            return same_factory(left, right, selves)
        return (left is selves[0] and right is selves[1]) or _same_constant(left, right)

    if one is other:
        return True
    mine, its = _ingredients(one), _ingredients(other)
    is_alike = mine and mine[:1] == its[:1] and len(mine) == len(its)
    if is_alike and all(map(same, mine[1:], its[1:])):
        return True
    if not (_is_simple(one) and _is_simple(other)):
        return False
    left, right = one(), other()
    if type(left) is defaultdict and type(right) is defaultdict:
        return left == right and same_factory(left.default_factory, right.default_factory)
    return type(left) is type(right) and left == right and repr(left) == repr(right)


def _ingredients(factory: object) -> tuple[object, ...]:
    """The code of a factory, and the values that it is bound to."""
    if isinstance(factory, FunctionType):
        cells = (cell.cell_contents for cell in factory.__closure__ or ())
        return factory.__code__, *cells, *(factory.__defaults__ or ())
    if isinstance(factory, MethodType):
        return factory.__func__, factory.__self__
    if isinstance(factory, partial):
        return tuple(factory.keywords), factory.func, *factory.args, *factory.keywords.values()
    return ()


def _same_constant(left: object, right: object) -> bool:
    is_constant = left is None or type(left) in (bool, int, float, str, bytes, tuple, frozenset)
    return left is right or (is_constant and type(left) is type(right) and left == right)


def _is_simple(factory: object) -> bool:
    """Whether a factory only calls classes, so that trying it has no effect."""
    if isinstance(factory, partial):
        return all(map(_is_simple, (factory.func, *factory.args))) and not factory.keywords
    if isinstance(factory, FunctionType):
        known = vars(builtins) | factory.__globals__
        cells = [cell.cell_contents for cell in factory.__closure__ or ()]
        used = [*cells, *map(known.get, factory.__code__.co_names)]
        return not factory.__code__.co_argcount and all(isinstance(each, type) for each in used)
    return isinstance(factory, type)
