"""The ways to write the calls for ``check_deterministic``, and their encoding."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, TypeAlias

from trex_paxos.service.definition.service import Service
from trex_paxos.service.testing.outline import clipped

CallList: TypeAlias = Iterable[Sequence[Any]] | Callable[[Any], object]

_EXAMPLE: Final = '("deposit", "ann", 5)'


class ListedCall(NamedTuple):
    """One call, encoded. ``text`` is as a program would write it."""

    request: bytes
    is_command: bool
    text: str


def listed_calls(service: Service, calls: CallList) -> list[ListedCall]:
    """Check and encode ``calls``.

    Raises ``TypeError`` for a call that does not fit the service, and ``ValueError`` if there is no
    call.
    """
    if not callable(calls) and (
        isinstance(calls, str | Mapping) or not isinstance(calls, Iterable)
    ):
        raise TypeError(f"calls must be a list such as [{_EXAMPLE}], not {clipped(repr(calls))}")
    found: list[ListedCall] = []

    def record(name: str, /, *args: object, **kwargs: object) -> None:
        found.append(_encoded(service, name, [(args, kwargs)], len(found) + 1))

    entries: Iterable[Any] = [calls] if callable(calls) else calls
    for entry in entries:
        if callable(entry):
            methods = {name: partial(record, name) for name in service.methods}
            returned = entry(type(service.name, (SimpleNamespace,), {})(**methods))
            if inspect.iscoroutine(returned):
                returned.close()
                raise TypeError("the function that makes the calls is async. Use a plain def")
            continue
        if isinstance(entry, str) and entry in service.methods:
            entry = (entry,)  # noqa: PLW2901 - a call without arguments
        if not isinstance(entry, tuple | list) or not entry:
            raise TypeError(
                f"call {len(found) + 1} is {clipped(repr(entry))}. Write the name of a method and "
                f"its arguments, such as {_EXAMPLE}"
            )
        named = (name for name in service.methods if getattr(service.cls, name) is entry[0])
        found.append(_encoded(service, next(named, entry[0]), _readings(entry[1:]), len(found) + 1))
    if not found:
        raise ValueError(f"there are no calls to check. Give a list such as [{_EXAMPLE}]")
    return found


_Reading: TypeAlias = tuple[Sequence[Any], Mapping[str, Any]]


def _readings(values: Sequence[Any]) -> Iterator[_Reading]:
    """The ways to read the ``values`` after a method's name as arguments.

    The first reading that fits the method counts.
    """
    splits: list[_Reading] = [(values, {})]
    if values and isinstance(values[-1], dict) and all(type(key) is str for key in values[-1]):
        splits.append((values[:-1], values[-1]))
    yield from splits
    for args, kwargs in splits:
        if len(args) == 1 and isinstance(args[0], tuple):
            yield args[0], kwargs


def _encoded(
    service: Service, name: object, readings: Iterable[_Reading], number: int
) -> ListedCall:
    if not isinstance(name, str) or name not in service.methods:
        raise TypeError(
            f"call {number}: {service.cls.__name__} has no command or query {clipped(repr(name))}. "
            f"It has {', '.join(service.methods)}"
        )
    method, errors = service.methods[name], []
    for args, kwargs in readings:
        try:
            request = method.encode_call(args, kwargs)
        except TypeError as error:
            errors.append(str(error))
            continue
        texts = [*map(_shown, args), *(f"{key}={_shown(each)}" for key, each in kwargs.items())]
        return ListedCall(request, method.is_command, f"{name}({clipped(', '.join(texts))})")
    raise TypeError(f"call {number}: {'. Or, unpacked: '.join(dict.fromkeys(errors))}")


def _shown(value: object) -> str:
    try:
        return repr(value)
    except ValueError:  # an integer with thousands of digits
        return "…"
