"""The factories of defaultdicts.

A snapshot holds no code, so a restored defaultdict gets the factory that ``__init__`` set, or else
the factory that the annotation implies. That factory must behave like the factory of the live
defaultdict.
"""

from __future__ import annotations

import builtins
from collections import defaultdict
from functools import partial
from types import FunctionType, MethodType
from typing import Any


def same_factory(one: Any, other: Any, selves: tuple[object, object] = (None, None)) -> bool:  # noqa: ANN401
    """True if two factories create the same values.

    ``selves`` are two instances of the service that count as the same object.

    Factories match if they have the same code, bound to the same values. Otherwise they are called
    and their results compared, but only if a call can have no side effect.
    """

    def same(left: object, right: object) -> bool:
        if callable(left) and left is not one:  # a factory may be bound to itself
            return same_factory(left, right, selves)
        are_selves = left is selves[0] and right is selves[1]
        return are_selves or _same_constant(left, right)

    if one is other:
        return True
    mine, its = _ingredients(one), _ingredients(other)
    has_same_code = mine and mine[:1] == its[:1] and len(mine) == len(its)
    if has_same_code and all(map(same, mine[1:], its[1:], strict=False)):
        return True
    if not (_is_simple(one) and _is_simple(other)):
        return False
    return _same_result(one(), other())


def _same_result(left: object, right: object) -> bool:
    """True if two factories' results are the same.

    Equality is not enough: 0 equals 0.0, and two empty defaultdicts are always equal.
    """
    if type(left) is defaultdict and type(right) is defaultdict:
        return left == right and same_factory(left.default_factory, right.default_factory)
    return type(left) is type(right) and left == right and repr(left) == repr(right)


def _closed_over(function: FunctionType) -> list[object]:
    """The values of the outer variables that a function uses."""
    return [cell.cell_contents for cell in function.__closure__ or ()]


def _ingredients(factory: object) -> tuple[object, ...]:
    """The code of a factory, and the values to which the code is bound.

    Empty for anything but a function, a bound method or a ``partial``.
    """
    if isinstance(factory, FunctionType):
        defaults = factory.__defaults__ or ()
        return factory.__code__, *_closed_over(factory), *defaults
    if isinstance(factory, MethodType):
        return factory.__func__, factory.__self__
    if isinstance(factory, partial):
        return tuple(factory.keywords), factory.func, *factory.args, *factory.keywords.values()
    return ()


def _same_constant(left: object, right: object) -> bool:
    """True if both are the same object, or are equal and immutable."""
    if left is right:
        return True
    is_constant = type(left) in (bool, int, float, str, bytes, tuple, frozenset)
    return is_constant and type(left) is type(right) and left == right


def _is_simple(factory: object) -> bool:
    """True if a factory only calls classes, so that a test call has no side effect."""
    if isinstance(factory, partial):
        return all(map(_is_simple, (factory.func, *factory.args))) and not factory.keywords
    if isinstance(factory, FunctionType):
        known = vars(builtins) | factory.__globals__
        code = factory.__code__
        used = [*_closed_over(factory), *map(known.get, code.co_names)]
        uses_only_classes = all(isinstance(each, type) for each in used)
        return uses_only_classes and not code.co_argcount
    return isinstance(factory, type)
