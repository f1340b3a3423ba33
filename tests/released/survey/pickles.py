"""The names under which public classes are pickled, and a pickle of each error and value class."""

from __future__ import annotations

import base64
import collections.abc
import dataclasses
import enum
import inspect
import itertools
import json
import pickle
import re
import sys
import types
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.released.survey.python_names import existing, look_up

PROTOCOL = 4
"""The default of Python 3.11. With a fixed one, equal samples of two releases are one line."""
WITHOUT_SAMPLE = {"MetadataState", "RingChange", "Ticket"}
"""These have fields, but consist of internal parts, which may change."""
CLUSTER = """
name = "sample"
cluster_id = "000102030405060708090a0b0c0d0e0f"
stream = { group = "239.1.2.3", port = 7004 }

[[voters]]
id = 1
host = "127.0.0.1"
peer_port = 7001
client_port = 7002
archive_port = 7003
directory = "voter-1"
"""


def lines(names: list[str]) -> Iterator[str]:
    """``class NAME MODULE:QUALNAME`` and ``sample PICKLE CONTENT`` for the public ``names``. If a
    release cannot load its own pickle of a class, that has ``unpicklable NAME``."""
    classes = {name: thing for name, thing in existing(set(names)) if inspect.isclass(thing)}
    for name, kind in classes.items():
        yield f"class {name} {kind.__module__}:{kind.__qualname__}"
    for kind in set(classes.values()):
        is_value = issubclass(kind, BaseException | enum.Enum) or _fields(kind)
        if is_value and kind.__name__ not in WITHOUT_SAMPLE:
            yield from _sample(kind)


def _sample(kind: type) -> Iterator[str]:
    value = _Examples().of(kind)
    try:
        data = pickle.dumps(value, PROTOCOL)
        copy = pickle.loads(data)
    except TypeError, pickle.PickleError:
        yield f"unpicklable {kind.__name__}"
        return
    yield f"sample {base64.b64encode(data).decode()} {json.dumps(content(copy))}"


def content(value: Any) -> dict[str, str]:
    """All that ``value`` holds, by paths such as ``.peers[0].voter``."""
    return dict(_leaves(value, ""))


def _leaves(value: Any, path: str) -> Iterator[tuple[str, str]]:
    kind = type(value)
    if isinstance(value, BaseException):
        parts = {f".{name}": each for name, each in vars(value).items()}
        # Some errors make their message anew, whose wording may change. The examples' values stay.
        parts[".message"] = " ".join(re.findall(r"\b[a-z]?\d+\b", repr(value.args)))
    elif _fields(kind):
        parts = {f".{name}": getattr(value, name) for name in _fields(kind)}
    elif isinstance(value, collections.abc.Mapping):
        parts = {f"[{key!r}]": each for key, each in value.items()}
    elif isinstance(value, list | tuple | set | frozenset):
        parts = {f"[{number}]": each for number, each in enumerate(value)}
    else:
        yield path, repr(value)
        return
    yield path, kind.__name__
    for step, part in parts.items():
        if not step.startswith("._"):
            yield from _leaves(part, path + step)


def _fields(kind: type) -> tuple[str, ...]:
    if dataclasses.is_dataclass(kind):
        return tuple(each.name for each in dataclasses.fields(kind))
    return getattr(kind, "__struct_fields__", None) or getattr(kind, "_fields", ())


class _Examples:
    """Makes a value for an annotation. Numbers and texts differ, so that swapped fields show."""

    def __init__(self) -> None:
        self._numbers = itertools.count(1)

    def of(self, kind: Any) -> Any:
        origin, inner = typing.get_origin(kind), typing.get_args(kind)
        if origin is typing.Literal:
            return inner[0]
        if origin in (typing.Annotated, typing.Union, types.UnionType):
            return self.of(inner[0])
        if origin is tuple:
            return tuple(self.of(each) for each in inner if each is not ...)
        if origin in (list, set, frozenset):
            return origin([self.of(inner[0])])
        if origin in (dict, collections.abc.Mapping):
            return {self.of(inner[0]): self.of(inner[1])}
        if isinstance(kind, typing.NewType):
            return self.of(kind.__supertype__)
        if isinstance(kind, typing.TypeVar):
            return self.of(str)
        return self._of_class(origin or kind)

    def _of_class(self, kind: Any) -> Any:
        number = next(self._numbers)
        plain = {bool: True, int: number, float: number / 2, bytes: b"b%d" % number}
        plain |= {str: f"t{number}", Path: Path(f"p{number}")}
        if kind in plain:
            return plain[kind]
        if kind.__name__ == "ClusterConfig":  # it checks its values
            return sys.modules[kind.__module__].parse_cluster(CLUSTER)
        if issubclass(kind, enum.Enum):
            return list(kind)[-1]
        if issubclass(kind, BaseException) and not inspect.isfunction(kind.__init__):
            return kind(plain[str])
        if issubclass(kind, BaseException) or _fields(kind):
            return kind(**{name: self.of(each) for name, each in _parameters(kind).items()})
        return None  # a live object, such as a future, or anything at all


def _parameters(kind: type) -> dict[str, Any]:
    """The type of each parameter of the constructor."""
    found = {}
    for base in reversed(kind.__mro__):
        owner = base.__init__ if issubclass(kind, BaseException) else base
        for name, text in getattr(owner, "__annotations__", {}).items():
            found[name] = owner.__module__, text
    return {name: _evaluated(*found[name]) for name in inspect.signature(kind).parameters}


def _evaluated(module: str, annotation: Any) -> Any:
    text = getattr(annotation, "__forward_arg__", annotation)
    if not isinstance(text, str):
        return annotation
    code = compile(text, module, "eval")
    names = {name: look_up(module, name) for name in code.co_names}
    return eval(code, {name: each for name, each in names.items() if each is not None})
