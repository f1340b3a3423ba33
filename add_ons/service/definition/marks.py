"""The decorators that mark the methods of a service. A marked method is a plain function.

To a type checker, a marked method is a plain method of an instance, and an async function of the
class. So the blocking proxy has the type of an instance, and the async proxy has the type of the
class. For the sake of the proxies, a marked ``async def`` has the same types as a plain method.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import WRAPPER_ASSIGNMENTS
from types import FunctionType
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, Protocol, TypeVar, overload

from trex_paxos.core.errors import BaseTrexError

MARK: Final = "__trex_method__"
"""The name of the function attribute that holds the :class:`MethodMark`."""
LEVEL_MAX: Final = 1_000_000

_P = ParamSpec("_P")
_R_co = TypeVar("_R_co", covariant=True)


class ServiceError(TypeError, BaseTrexError):
    """A class cannot be replicated. The message names the attribute or method, and the remedy."""

    @classmethod
    def of_all(cls, title: str, faults: list[str]) -> ServiceError:
        """One error for all the faults of the class ``title``."""
        if len(faults) == 1:
            return cls(faults[0])
        return cls("\n- ".join([f"{title} has {len(faults)} faults:", *faults]))


class ClassFaults(list[str]):
    """The faults that have been found in a class so far."""

    @contextmanager
    def noting(self) -> Iterator[None]:
        """Record a :class:`ServiceError` from the block as one more fault, and continue."""
        try:
            yield
        except ServiceError as error:
            self.append(str(error))


class MethodMark(NamedTuple):
    """What a decorator says about a method."""

    is_command: bool
    level: int
    key: str | None = None


class Marked(Protocol[_P, _R_co]):
    """The type of a marked method."""

    @overload
    def __get__(
        self, instance: None, owner: object, /
    ) -> Callable[_P, Coroutine[Any, Any, _R_co]]: ...
    @overload
    def __get__(self, instance: object, owner: object = None, /) -> Callable[_P, _R_co]: ...


class Marker:
    """The decorator :data:`command` or :data:`query`, with or without ``(level=N, key=NAME)``."""

    def __init__(self, mark: MethodMark) -> None:
        self._mark = mark

    @overload
    def __call__(
        self, method: Callable[Concatenate[Any, _P], Coroutine[Any, Any, _R_co]], /
    ) -> Marked[_P, _R_co]: ...
    @overload
    def __call__(self, method: Callable[Concatenate[Any, _P], _R_co], /) -> Marked[_P, _R_co]: ...
    @overload
    def __call__(self, /, *, level: int = ..., key: str = ...) -> Marker: ...
    def __call__(
        self, method: object = None, /, *, level: int | None = None, key: str | None = None
    ) -> object:
        """Mark ``method``, or return the decorator for a method with a ``level`` or a ``key``."""
        if level is not None and (type(level) is not int or not 1 <= level <= LEVEL_MAX):
            raise ServiceError(f"a level is a whole number from 1 to {LEVEL_MAX}, not {level!r}")
        mark = self._mark if level is None else self._mark._replace(level=level)
        if key is not None:
            if not isinstance(key, str):
                raise ServiceError(f"a key is the name of an argument, not {key!r}")
            mark = mark._replace(key=key)
        if method is None:
            return Marker(mark)
        if isinstance(method, str):
            raise ServiceError(f"give a key by name, as in @command(key={method!r})")
        if not isinstance(method, FunctionType):
            raise ServiceError(
                f"@command and @query mark plain methods, and {method!r} is not one. Write a "
                "method that calls it"
            )
        # Mark a copy, because `push = command(Stack.push)` must leave the class Stack unchanged.
        marked = FunctionType(
            method.__code__, method.__globals__, None, method.__defaults__, method.__closure__
        )
        for name in (*WRAPPER_ASSIGNMENTS, "__kwdefaults__"):
            setattr(marked, name, getattr(method, name))
        with suppress(NameError):  # they may name what is defined further down
            marked.__annotations__ = method.__annotations__
        vars(marked).update(vars(method), **{MARK: mark})
        return marked


command: Final = Marker(MethodMark(is_command=True, level=1))
"""Marks a method that changes the state.

Every replica runs the method, once, in the same order. ``@command(level=2)`` marks a method that is
refused until the service's level has been raised to 2. ``@command(key="name")`` names the argument
that decides the bucket, and makes the class sharded.
"""
query: Final = Marker(MethodMark(is_command=False, level=1))
"""Marks a method that only reads the state.

One replica runs the method. The decorator takes ``level`` and ``key`` too.
"""
