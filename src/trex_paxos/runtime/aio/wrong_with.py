"""Raises a helpful error when a user writes ``with`` where ``async with`` is needed.

Python's own ``TypeError`` only says that a protocol is not supported. TRex's async context managers
therefore have an ``__enter__`` method that raises a ``TypeError`` with advice. The method is hidden
from type checkers, so that they still report the mistake.

The opposite mistake, ``async with`` on a blocking object, gets no such help. It would need an
``__aenter__`` method. Frameworks that accept both kinds of context manager look for that method
first, and so would treat the blocking objects as async.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, cast

_Function = TypeVar("_Function", bound=Callable[..., Any])


class AsyncOnly:
    """A base class for an async context manager that the function ``_opener`` returns."""

    _opener = ""

    def _how(self) -> str:
        return f"{self._opener}() is not open yet. Use `async with {self._opener}(...) as opened:`."

    if not TYPE_CHECKING:

        def __enter__(self) -> NoReturn:
            opener = self._opener if self._opener.startswith(("open_", "connect")) else "connect"
            raise TypeError(f"{self._how()} Without asyncio, use {opener}_blocking().")

        # Without this, `with` would raise Python's own error before it calls `__enter__`.
        def __exit__(self, *_: object) -> None: ...


def async_only(function: _Function) -> _Function:
    """Give the results of ``function``, an ``asynccontextmanager``, the error of
    :class:`AsyncOnly`."""

    @functools.wraps(function)
    def open_(*args: object, **kwargs: object) -> _AsyncBlock:
        return _AsyncBlock(function.__name__, function(*args, **kwargs))

    return cast("_Function", open_)


class _AsyncBlock(AsyncOnly):
    def __init__(self, opener: str, block: Any) -> None:  # noqa: ANN401 - contextlib's private class
        self._opener = opener
        self._block = block

    async def __aenter__(self) -> object:
        return await self._block.__aenter__()

    async def __aexit__(self, *error: object) -> object:
        return await self._block.__aexit__(*error)

    def __call__(self, function: object) -> object:
        """The result of an ``asynccontextmanager`` is also a decorator."""
        return self._block(function)
