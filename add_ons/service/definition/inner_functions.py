"""The names of lambdas and inner functions, which Python does not tell apart.

Each function has two names. The *source checksum* is recognized whichever version of Python has
written it, and takes precedence. The *code name* contains a checksum of the bytecode. Release 0.3.0
stores and reads only the code name, and a module without source has only code names. The position
of a function cannot serve as a name, because an edit could swap two functions.
"""

from __future__ import annotations

import ast
import copy
import dis
import gc
import hashlib
import inspect
import re
import types
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from itertools import islice, permutations
from typing import Any, Final, TypeAlias
from zlib import crc32

from trex_paxos.runtime.interpreter.code_fingerprint import syntax_of
from trex_paxos.runtime.interpreter.older_pythons import spellings
from trex_paxos.service.definition.old_lambdas import CONSTANT_STEPS, Function, named_as_on_3_11

_Codes: TypeAlias = dict[str, types.CodeType]

_ONLY: Final = " only"
"""The suffix of a code name if no other function has the same qualified name."""
_COMPREHENSION: Final = re.compile(r"<(list|set|dict)comp>\.")
"""A step of a qualified name that Python 3.12 has dropped."""
_TABLE_MAX: Final = 1000
"""A larger container in a module is data, and is not searched for functions."""
_ORDERS_MAX: Final = 720
"""How many orders of a function's outer variables are tried to detect a swap.

720 covers all orders of six variables.
"""
_WRAPPED: Final = ("__func__", "__wrapped__", "fget", "fset", "func", "default_factory")
"""The attributes in which decorators and fields keep a function."""


class InnerFunctions:
    """The lambdas and inner functions of ``module``, which was imported from ``source``."""

    def __init__(self, module: types.ModuleType, source: bytes) -> None:
        self._source = source
        self._swapped: dict[int, set[str]] = {}
        # Functions that 0.3.0 did not find are named last, so that the others keep their names.
        first = sorted(_codes_in(module, ()), key=_position)
        known = set(map(id, first))
        more = [it for it in _codes_in(module, (tuple, list)) if id(it) not in known]
        self._codes = [*first, *sorted(more, key=_position)]
        self._by_name = _named((_path(it), _code_checksum(it), it) for it in self._codes)
        self._names = {id(code): name for name, code in self._by_name.items()}

    def names_of(self, code: types.CodeType) -> tuple[str, str] | None:
        """The two names under which a snapshot stores the function ``code``, or None if not found.

        The first is the qualified name with a checksum of the bytecode. The second is a checksum of
        the source, or "" if the source is unknown.
        """
        name = self._names.get(id(code))
        return None if name is None else (name, self._checksums.get(id(code), [""])[-1])

    def has_source(self, code: types.CodeType, checksum: str) -> bool:
        """True if some version of Python gives the source of ``code`` this ``checksum``."""
        return checksum in self._checksums.get(id(code), ())

    def find(self, name: str, checksum: str) -> types.CodeType | None:
        """Find the code that does the same as the stored function with ``name`` and ``checksum``.

        If the stored function was the only one with its qualified name, an edited successor is
        accepted too, as for a method. Returns None if nothing matches, or if the match is
        ambiguous.
        """
        path = _COMPREHENSION.sub("", name.rpartition(" #")[0])
        alike = [it for it in self._codes if _COMPREHENSION.sub("", _path(it)) == path]
        if checksum and all(id(it) in self._checksums for it in alike):
            same = [it for it in alike if self.has_source(it, checksum)]
            if same:  # any of them would do
                return next((it for it in same if it is _exactly(name, self._by_name)), same[0])
            if any(checksum in self._checksums_if_swapped(it) for it in alike):
                return None
        else:
            # The name does not say which version of Python wrote the snapshot.
            found = [_exactly(name, it) for it in (self._by_name, self._by_name_on_3_11)]
            if meant := {id(it): it for it in found if it}:
                return meant.popitem()[1] if len(meant) == 1 else None
        start = f"{name.rpartition(' #')[0]} #"
        named = (*self._by_name.items(), *self._by_name_on_3_11.items())
        edited = {id(code): code for known, code in named if known.startswith(start)}
        return edited.popitem()[1] if name.endswith(_ONLY) and len(edited) == 1 else None

    def _checksums_if_swapped(self, code: types.CodeType) -> set[str]:
        """The checksums that ``code`` would have if the names of the outer variables were permuted.

        A rename may have swapped the names, and then the stored values would get each other's
        roles.
        """
        if id(code) not in self._swapped:
            node, variables = copy.deepcopy(self._parsed[1][id(code)]), code.co_freevars
            names = (it for it in ast.walk(node) if isinstance(it, ast.Name))
            uses = [(it, variables.index(it.id)) for it in names if it.id in variables]
            found = set()
            for order in islice(permutations(variables), _ORDERS_MAX):
                for use, at in uses:
                    use.id = order[at]
                found.update(_source_checksums(node))
            self._swapped[id(code)] = found
        return self._swapped[id(code)]

    @cached_property
    def _parsed(self) -> tuple[ast.Module | None, dict[int, Function]]:
        """The syntax tree of the source, and the node for each code object, by the object's id.

        Code that differs from the source has no node: the file may have been replaced since the
        import.
        """
        try:
            tree = ast.parse(self._source)
            nodes = _nodes_by_code(tree)
        except SyntaxError, ValueError, RecursionError:
            return None, {}
        return tree, {id(it): nodes[it] for it in self._codes if it in nodes}

    @cached_property
    def _checksums(self) -> dict[int, list[str]]:
        return {key: _source_checksums(node) for key, node in self._parsed[1].items()}

    @cached_property
    def _by_name_on_3_11(self) -> _Codes:
        tree, nodes = self._parsed
        known = [(nodes[id(it)], it) for it in self._codes if id(it) in nodes]
        return (
            _named(named_as_on_3_11(tree, known, partial(_code_checksum, python=0))) if tree else {}
        )


def source_of(module: types.ModuleType) -> bytes:
    """The current content of a module's source file, or b"" if there is none to read."""
    file, loader = vars(module).get("__file__"), vars(module).get("__loader__")
    read: Callable[[str], bytes] | None = getattr(loader, "get_data", None)
    try:
        return read(file) if read and file and file.endswith(".py") else b""
    except OSError:
        return b""


def _codes_in(module: types.ModuleType, sequences: tuple[type, ...]) -> Iterator[types.CodeType]:
    """The code of each function that ``module`` defines, at any depth.

    ``sequences`` are the classes, such as tuple, whose items are searched too.
    """
    todo: list[Any] = list(vars(module).values())
    met: set[int] = set()
    for each in todo:  # the list grows meanwhile
        if id(each) in met:
            continue
        met.add(id(each))
        if isinstance(each, types.CodeType):
            yield each
            todo += [inner for inner in each.co_consts if isinstance(inner, types.CodeType)]
        elif isinstance(each, types.FunctionType):
            todo += [each.__code__] if each.__globals__ is vars(module) else []
            todo += [*(each.__defaults__ or ()), *gc.get_referents(*(each.__closure__ or ()))]
        elif isinstance(each, type):
            todo += vars(each).values() if each.__module__ == module.__name__ else ()
        elif type(each) is dict and len(each) <= _TABLE_MAX:  # such as the fields of a dataclass
            todo += each.values()
        elif type(each) in sequences and len(each) <= _TABLE_MAX:
            todo += [it for it in each if type(it) in (types.FunctionType, *sequences)]
        else:
            todo += _functions_in(each)


def _functions_in(holder: object) -> list[object]:
    names = [name for name in _WRAPPED if inspect.getattr_static(holder, name, None) is not None]
    return [each for name in names if callable(each := getattr(holder, name, None))]


# --- by the source --------------------------------------------------------------------------


def _nodes_by_code(tree: ast.Module) -> dict[types.CodeType, Function]:
    """The syntax node for each function's code object.

    A code object knows only its first line, which several lambdas may share. So the source is
    compiled a second time, with a separate line for each function.
    """
    codes = list(_compiled(tree))
    nodes = [node for node in ast.walk(tree) if isinstance(node, Function)]
    start = 2 + max((getattr(node, "end_lineno", 0) or 0 for node in ast.walk(tree)), default=0)
    for line, node in enumerate(nodes, start):
        for each in (node, *getattr(node, "decorator_list", ())):
            each.lineno = each.end_lineno = line
            each.col_offset = each.end_col_offset = 0
    pairs = zip(codes, _compiled(tree), strict=True)
    found = ((it, nodes[at]) for it, twin in pairs if (at := twin.co_firstlineno - start) >= 0)
    return {it: node for it, node in found if it.co_name == getattr(node, "name", "<lambda>")}


def _compiled(tree: ast.Module) -> Iterator[types.CodeType]:
    todo = [compile(tree, "<source>", "exec", dont_inherit=True)]
    for code in todo:  # the list grows meanwhile
        yield code
        todo += [each for each in code.co_consts if isinstance(each, types.CodeType)]


def _source_checksums(node: Function) -> list[str]:
    """The checksums of a function's parameter names and body in each Python, this one last.

    The defaults are left out, because the state stores them, and so are the parameters'
    annotations.
    """
    given = node.args
    groups = given.posonlyargs, given.args, [given.vararg], given.kwonlyargs, [given.kwarg]
    names = [[each.arg for each in group if each] for group in groups]
    texts = dict.fromkeys(spellings(ascii([names, syntax_of(node.body)])))
    return [hashlib.blake2b(text.encode(), digest_size=8).hexdigest() for text in texts]


# --- by the bytecode ------------------------------------------------------------------------


def _named(codes: Iterable[tuple[str, int, types.CodeType]]) -> _Codes:
    """Code objects by unique names, which are made of the qualified name and the checksum.

    Each item of ``codes`` is (qualified name, checksum of the bytecode, code).
    """
    alike: dict[str, list[tuple[int, types.CodeType]]] = {}
    for path, checksum, code in codes:
        alike.setdefault(path, []).append((checksum, code))
    named: _Codes = {}
    for path, group in alike.items():
        for checksum, code in group:
            name = f"{path} #{checksum:08x}"
            while name in named:
                name += "+"
            named[name + _ONLY * (len(group) == 1)] = code
    return named


def _exactly(name: str, codes: _Codes) -> types.CodeType | None:
    exact = name.removesuffix(_ONLY)
    return codes.get(exact) or codes.get(exact + _ONLY)


def _path(code: types.CodeType) -> str:
    return f"{code.co_qualname}({', '.join(code.co_freevars)})"


def _position(code: types.CodeType) -> tuple[int, int]:
    columns = (column or 0 for _, _, column, _ in code.co_positions())
    return code.co_firstlineno, max(columns, default=0)


def _code_checksum(code: types.CodeType, python: int = -1) -> int:
    """A checksum of the names, constants and operators in ``code``. ``python`` is the index of the
    version in :func:`spellings` whose ``repr`` counts."""
    found: list[object] = [code.co_varnames, code.co_names]
    for step in dis.get_instructions(code):
        is_constant = step.opname in CONSTANT_STEPS and type(step.argval) in (int, float, str)
        if isinstance(step.argval, types.CodeType):
            found.append(_code_checksum(step.argval, python))
        elif is_constant or step.opname in ("COMPARE_OP", "IS_OP", "CONTAINS_OP"):
            found.append(step.argval)
        elif step.opname == "BINARY_OP" and step.argrepr != "[]":
            found.append(step.argrepr)
        elif step.opname.startswith("UNARY_"):
            found.append(step.opname)
    return crc32(spellings(repr(found))[python].encode())
