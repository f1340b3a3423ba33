"""The uses of clocks and randomness that a profile function does not see.

A profile function sees no call that native code makes, such as pydantic's call of a
``default_factory``, and no call of a ``partial`` or of NumPy. Nor can it tell where a generator
comes from. So this module looks for such uses in the source text of each of the user's functions
that a command has run.
"""

from __future__ import annotations

import ast
import dataclasses
import linecache
from collections import ChainMap
from collections.abc import Iterator, Mapping
from functools import lru_cache, partial
from types import BuiltinFunctionType, CodeType, ModuleType
from typing import Any, Final

import msgspec

from trex_paxos.service.calls.watching.places import SourceUse, place_of
from trex_paxos.service.calls.watching.sources import (
    CLOCK_BY_DEFAULT,
    ValueSource,
    is_generator,
    native_source,
)

_MAKERS: Final[tuple[list[str], ...]] = ([], ["model_validate"], ["model_validate_json"])
"""What follows the name of a class in a call that makes an object."""
_CHANCE_IN_PYTHON: Final = ("uuid.uuid1", "uuid.uuid4", "uuid.uuid7", "secrets.token_")


def uses_in(code: CodeType, names: dict[str, Any], *, is_cut: bool) -> Iterator[SourceUse]:
    """The uses of clocks and randomness in ``code`` that a profile function cannot see.

    ``names`` are the variables of the code's module. If profiling was cut short (``is_cut``), the
    uses that full profiling would have seen are included.
    """
    its_class = names.get(code.co_qualname.partition(".")[0])
    local = dict.fromkeys((*code.co_varnames, *code.co_cellvars, *code.co_freevars))
    known = ChainMap({"cls": its_class}, local, names)
    if not is_cut and not any(map(_is_suspect, _mentioned(code, known))):
        return  # parsing takes much longer
    lines = {line for _, _, line in code.co_lines()}
    for call in _calls_in("".join(linecache.getlines(code.co_filename))):
        if call.lineno not in lines:
            continue
        place = place_of(code.co_filename, call.lineno)
        if source := _unseen_source(call, known):
            yield SourceUse(source, place)
        elif is_cut and (source := _plain_source(call, known)):
            yield SourceUse(source, place, is_sure=False)


def _mentioned(code: CodeType, known: Mapping[str, Any]) -> list[Any]:
    """All that the names in ``code`` may stand for, also as members of modules.

    ``known`` has the values of the variables, by name.
    """
    found: list[Any] = [known.get(name) for name in (*code.co_names, "cls")]
    modules: list[ModuleType] = []
    for each in found:  # the list grows meanwhile
        if issubclass(type(each), ModuleType) and each not in modules:
            modules.append(each)
            found += map(vars(each).get, code.co_names)
    return found


def _is_suspect(value: object) -> bool:
    is_seen = type(value) is BuiltinFunctionType
    return is_generator(value) or not (is_seen or _source_of(value) is None)


@lru_cache(maxsize=8)
def _calls_in(text: str) -> list[ast.Call]:
    return [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]


def _resolved(node: ast.expr, known: Mapping[str, Any]) -> tuple[Any, list[str]]:
    """The value of a dotted name, and the parts of the name that remain unresolved.

    ``known`` has the variables by name; the value is None for any other name. Only modules are
    looked into, because an attribute of another object might run the user's code.
    """
    if isinstance(node, ast.Name):
        return known.get(node.id), []
    if not isinstance(node, ast.Attribute):
        return None, []
    owner, rest = _resolved(node.value, known)
    if issubclass(type(owner), ModuleType) and not rest:
        return vars(owner).get(node.attr), []
    return owner, [*rest, node.attr]


def _unseen_source(call: ast.Call, known: Mapping[str, Any]) -> ValueSource | None:
    called, rest = _resolved(call.func, known)
    if is_generator(called):  # a variable of a module, so no part of the state
        return ValueSource(ast.unparse(call.func), is_clock=False)
    if issubclass(type(called), type):
        return _default_of(called, call) if rest in _MAKERS else None
    return _source_of(called) if _is_suspect(called) and not rest else None


def _plain_source(call: ast.Call, known: Mapping[str, Any]) -> ValueSource | None:
    called, rest = _resolved(call.func, known)
    if issubclass(type(called), type) and len(rest) == 1:
        called = getattr(called, rest[0], None)  # datetime.now
    name = f"{getattr(called, '__module__', '')}.{getattr(called, '__name__', '')}"
    if name.startswith(_CHANCE_IN_PYTHON):
        return ValueSource(name, is_clock=False)
    if is_generator(getattr(called, "__self__", None)):
        return ValueSource(ast.unparse(call.func), is_clock=False)
    return _source_of(called, len(call.args))


def _source_of(function: Any, arguments: int = 0) -> ValueSource | None:  # noqa: ANN401
    """The clock or randomness that a call of ``function`` with this number of ``arguments`` reads
    without running Python code, or None.
    """
    kind = type(function)
    if kind is partial:
        return _source_of(function.func, arguments + len(function.args))
    if kind is BuiltinFunctionType and not _is_of_numpy(function):
        needed = CLOCK_BY_DEFAULT.get(function.__name__)
        return None if needed and arguments >= needed else native_source(function)
    if issubclass(kind, type):
        return _default_of(function, None)
    if _is_of_numpy(function):
        return ValueSource(f"numpy.random.{function.__name__}", is_clock=False)
    return None


def _is_of_numpy(function: Any) -> bool:  # noqa: ANN401
    """True if ``function`` is a method of NumPy's global generator, like ``numpy.random.rand``."""
    if type(function).__name__ not in ("method", "builtin_function_or_method"):
        return False
    return type(function.__self__).__module__ == "numpy.random.mtrand"


def _default_of(cls: type, call: ast.Call | None) -> ValueSource | None:
    """The clock or randomness that a default factory of ``cls`` reads, for a field to which the
    constructor ``call`` gives no value.

    None if there is no such field. A ``call`` of None gives no values.
    """
    if (cls.__module__, cls.__name__) == ("numpy.random.mtrand", "RandomState"):
        has_seed = call is not None and (call.args or call.keywords)
        return None if has_seed else ValueSource("numpy.random.RandomState", is_clock=False)
    nodes = list(ast.walk(call)) if call else []
    given: set[object] = {node.arg for node in nodes if isinstance(node, ast.keyword)}
    given |= {node.value for node in nodes if isinstance(node, ast.Constant)}  # keys of a dict
    is_positional = call is not None and not hasattr(cls, "model_validate")
    skipped = len(call.args) if call and is_positional else 0
    for name, alias, factory in _fields_of(cls)[skipped:]:
        is_given = name in given or (alias is not None and alias in given)
        if not is_given and (source := _source_of(factory)):
            return source._replace(name=f"{source.name} as the default of {cls.__name__}.{name}")
    return None


def _fields_of(cls: Any) -> list[tuple[str, str | None, object]]:  # noqa: ANN401
    """The name, alias and default factory of each field of ``cls``.

    A factory is left out if a profile function sees its call anyway.
    """
    if fields := getattr(cls, "__pydantic_fields__", None):
        return [(name, each.alias, each.default_factory) for name, each in fields.items()]
    if issubclass(cls, msgspec.Struct):
        names, defaults = cls.__struct_fields__, cls.__struct_defaults__
        padded = (None,) * (len(names) - len(defaults)) + defaults
        pairs = zip(names, padded, strict=True)
        return [(name, None, getattr(each, "factory", None)) for name, each in pairs]
    found: list[tuple[str, object]]
    if dataclasses.is_dataclass(cls):
        found = [(each.name, each.default_factory) for each in dataclasses.fields(cls)]
    else:
        attributes = getattr(cls, "__attrs_attrs__", ())
        found = [(each.name, getattr(each.default, "factory", None)) for each in attributes]
    return [(name, None, each if _is_suspect(each) else None) for name, each in found]
