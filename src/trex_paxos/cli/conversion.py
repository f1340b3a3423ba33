"""Speeds up the start of ``trex`` by converting ordinary command-line values without pydantic.

Typer converts every value with pydantic, which takes longer to import than the
rest of a command takes to run. This module converts values that are clearly valid and rejects
nothing: every other value goes to typer, so typer still decides what is an error and writes the
message. With a typer that converts differently, this module does nothing.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, Literal, get_args, get_origin

from typer.models import ParameterInfo

_INTEGER: Final = r"-?(0|[1-9][0-9]{0,19})"
_NUMBERS: Final = {int: _INTEGER, float: _INTEGER + r"(\.[0-9]{1,20})?"}
_BOOLEANS: Final = {"1": True, "true": True, "0": False, "false": False}
_SPECIAL: Final = ("parser", "exists", "writable", "resolve_path", "allow_dash", "path_type")
"""Settings of a parameter that only typer implements."""


class UnusualValueError(Exception):
    """The value is not clearly valid, so typer must convert it."""


def convert(value: object, kind: object, info: ParameterInfo) -> object:
    """Convert ``value`` as typer does for a parameter of type ``kind``. Raises
    :class:`UnusualValueError` if the value is invalid or no simple case, so that typer has to
    convert the value."""
    if value is None:
        return None
    if kind is Path and isinstance(value, Path):  # a default
        value = str(value)
    if get_origin(kind) is list:
        if isinstance(value, list | tuple):
            return [convert(each, get_args(kind)[0], info) for each in value]
    elif kind is int or kind is float:
        return _number(value, int if kind is int else float, info)
    elif isinstance(value, str) and not any("\ud800" <= each <= "\udfff" for each in set(value)):
        if kind is str or (get_origin(kind) is Literal and value in get_args(kind)):
            return value
        if kind is bool and value in _BOOLEANS:
            return _BOOLEANS[value]
        if kind is Path and _is_usable(value, info):
            return Path(value)
    raise UnusualValueError


def _number(value: object, kind: type[float], info: ParameterInfo) -> float:
    if re.fullmatch(_NUMBERS[kind], str(value)):
        number = kind(str(value))
        if (info.min is None or number >= info.min) and (info.max is None or number <= info.max):
            return number
    raise UnusualValueError


def _is_usable(text: str, info: ParameterInfo) -> bool:
    if not text or not text.isprintable() or not info.file_okay:
        return False
    path = str(Path(text))
    # Unlike the methods of Path, these functions never raise.
    if os.path.isdir(path) and not info.dir_okay:  # noqa: PTH112
        return False
    return os.access(path, os.R_OK) or not os.access(path, os.F_OK)


class _Converter:
    """Replaces typer's converter for one parameter, and passes unusual values on to typer."""

    def __init__(self, parameter: Any, kind: object, info: ParameterInfo) -> None:  # noqa: ANN401
        self._fallback = parameter.get_runtime_param
        self._kind = kind
        self._info = info

    def coerce(self, value: object, *args: object, **kwargs: object) -> object:
        try:
            return convert(value, self._kind, self._info)
        except UnusualValueError:
            return self._fallback().coerce(value, *args, **kwargs)

    def __getattr__(self, name: str) -> object:
        return getattr(self._fallback(), name)


def convert_without_pydantic(parameters: Iterable[Any]) -> None:
    """Make these parameters of a built command try :func:`convert` first."""
    for parameter in parameters:
        descriptor = getattr(parameter, "type_descriptor", None)
        kind = getattr(descriptor, "validation_annotation", None)
        info = getattr(descriptor, "parameter_info", None)
        if kind is None or info is None or not hasattr(parameter, "get_runtime_param"):
            continue
        if not any(getattr(info, name, None) for name in _SPECIAL):
            converter = _Converter(parameter, kind, info)
            parameter.get_runtime_param = lambda converter=converter: converter
