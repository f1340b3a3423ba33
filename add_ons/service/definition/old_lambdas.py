"""The names that 0.3.0 gave to lambdas on Python 3.11, worked out from their source.

These names contain a checksum of bytecode, which a newer Python compiles differently. So this
module lists the names, constants and operators of an expression in the order of the compiler of
3.11. Where that emulation is wrong, the checksum fits no stored name.
"""

from __future__ import annotations

import ast
import dis
import types
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, Final, TypeAlias
from zlib import crc32

from trex_paxos.runtime.interpreter.older_pythons import spellings

Function: TypeAlias = ast.Lambda | ast.FunctionDef | ast.AsyncFunctionDef
_Comprehension: TypeAlias = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp

CONSTANT_STEPS: Final = ("LOAD_CONST", "LOAD_SMALL_INT", "RETURN_CONST")
_OPERATORS: Final[dict[str, object]] = {
    "Add": "+",
    "Sub": "-",
    "Mult": "*",
    "Div": "/",
    "FloorDiv": "//",
    "Mod": "%",
    "Pow": "**",
    "LShift": "<<",
    "RShift": ">>",
    "BitOr": "|",
    "BitXor": "^",
    "BitAnd": "&",
    "MatMult": "@",
    "Eq": "==",
    "NotEq": "!=",
    "Lt": "<",
    "LtE": "<=",
    "Gt": ">",
    "GtE": ">=",
    "Is": 0,
    "IsNot": 1,
    "In": 0,
    "NotIn": 1,
    "USub": "UNARY_NEGATIVE",
    "UAdd": "UNARY_POSITIVE",
    "Not": "UNARY_NOT",
    "Invert": "UNARY_INVERT",
}
_OPPOSITES: Final = {ast.Is: ast.IsNot, ast.IsNot: ast.Is, ast.In: ast.NotIn, ast.NotIn: ast.In}
_FOLDED: Final = (
    ast.Constant,
    ast.BinOp,
    ast.UnaryOp,
    ast.Tuple,
    ast.operator,
    ast.unaryop,
    ast.Load,
)


def named_as_on_3_11(
    tree: ast.Module,
    functions: Iterable[tuple[Function, types.CodeType]],
    checksum_of: Callable[[types.CodeType], int],
) -> Iterator[tuple[str, int, types.CodeType]]:
    """Yield (path, checksum, code) for each of ``functions``, as on Python 3.11.

    The path is the qualified name with the outer variables. An inner ``def`` gets the checksum of
    the current bytecode, from ``checksum_of``: such a function usually has a unique name, and is
    then found without a checksum.
    """
    qualified = dict(_qualified_names(tree, ""))
    for node, code in functions:
        path = f"{qualified[node]}({', '.join(code.co_freevars)})"
        if isinstance(node, ast.Lambda):
            yield (
                path,
                _Scope(node, code.co_freevars, _class_of(qualified[node], code)).checksum,
                code,
            )
        else:
            yield path, checksum_of(code), code


def _class_of(qualified: str, code: types.CodeType) -> str:
    """The prefix that Python puts before private names in ``code``: ``_Shop`` in ``_Shop__rate``.

    ``qualified`` is the function's qualified name. Returns "" if ``code`` uses no private name.
    """
    prefixes = [f"_{step.lstrip('_')}" for step in reversed(qualified.split("."))]
    used = (it for it in prefixes for name in code.co_names if name.startswith(f"{it}__"))
    return next(used, "")


def _qualified_names(node: ast.AST, prefix: str) -> Iterator[tuple[ast.AST, str]]:
    inner, outside = prefix, []
    if isinstance(node, Function | ast.ClassDef):
        name = prefix + getattr(node, "name", "<lambda>")
        yield node, name
        inner = f"{name}." if isinstance(node, ast.ClassDef) else f"{name}.<locals>."
        body = node.body if isinstance(node.body, list) else [node.body]
        outside = [each for each in ast.iter_child_nodes(node) if each not in body]
    elif isinstance(node, _Comprehension):
        step = type(node).__name__.lower().replace("generatorexp", "genexpr")
        inner, outside = f"{prefix}<{step}>.", [node.generators[0].iter]
    for child in ast.iter_child_nodes(node):
        yield from _qualified_names(child, inner)
    for child in outside:  # the later entry for a node counts
        yield from _qualified_names(child, prefix)


class _Scope:
    """A lambda or comprehension. ``outer`` has the variables of the enclosing functions."""

    def __init__(self, node: ast.Lambda | _Comprehension, outer: Collection[str], cls: str) -> None:
        self._names: dict[str, None] = {}
        self._found: list[object] = []
        self._class = cls
        self._captured: set[str] = set()
        if isinstance(node, ast.Lambda):
            given = node.args
            every = *given.posonlyargs, *given.args, *given.kwonlyargs, given.vararg, given.kwarg
            variables = [each.arg for each in every if each] + _stored([node.body], ast.NamedExpr)
            self._bound = {*outer, *variables}
            self._add(node.body)
        else:
            targets = _stored(node.generators, ast.comprehension)
            self._bound = {*outer, *targets}
            self._add_loops(node)
            variables = [".0", *(name for name in targets if name not in self._captured)]
        whole = [tuple(dict.fromkeys(variables)), tuple(self._names), *self._found]
        self.checksum: Final = crc32(spellings(repr(whole))[0].encode())

    def _add_loops(self, node: _Comprehension) -> None:
        for loop in node.generators:
            if loop is not node.generators[0]:
                self._add(loop.iter)
            for test in loop.ifs:
                self._add_test(test)
        self._add(*((node.key, node.value) if isinstance(node, ast.DictComp) else (node.elt,)))

    def _add(self, *nodes: Any) -> None:  # noqa: ANN401, C901 - one case for each expression
        for node in map(_simplified, nodes):
            match node:
                case ast.Constant(value):
                    self._found += [value] if type(value) in (int, float, str) else []
                case ast.Name(name):
                    self._add_name(name, is_used=name not in self._bound)
                case ast.Attribute(value, name):
                    self._add(value)
                    self._add_name(name, is_used=True)
                case ast.BinOp(left, operator, right):
                    self._add(left, right, operator)
                case ast.UnaryOp(operator, operand):
                    self._add(operand, operator)
                case ast.operator() | ast.unaryop() | ast.cmpop():
                    self._found.append(_OPERATORS[type(node).__name__])
                case ast.Compare(left, operators, others):
                    self._add(left)
                    for relation, other in zip(operators, others, strict=True):
                        is_in = isinstance(relation, ast.In | ast.NotIn)
                        self._add(None if is_in and _has_constants(other) else other, relation)
                case ast.IfExp(test, body, orelse):
                    self._add_test(test)
                    self._add(body, orelse)
                case ast.List(items) | ast.Set(items) if len(items) > 2 and _has_constants(node):
                    pass
                case ast.Dict(keys, values):
                    has_keys = len(keys) < 2 or not _has_constants(ast.List(list(keys)))  # type: ignore[arg-type]
                    for key, value in zip(keys, values, strict=True):
                        self._add(key if has_keys else None, value)
                case ast.Lambda(given):
                    self._add(ast.Tuple(given.defaults, ast.Load()), *given.kw_defaults)
                    self._add_scope(node)
                case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                    self._add_scope(node)
                    self._add(node.generators[0].iter)
                case ast.AST():
                    self._add(*ast.iter_child_nodes(node))
                case _:  # a part that is left out
                    pass

    def _add_name(self, name: str, *, is_used: bool) -> None:
        is_private = name.startswith("__") and not name.endswith("__")
        if is_used:
            self._names[self._class + name if is_private else name] = None

    def _add_scope(self, node: ast.Lambda | _Comprehension) -> None:
        self._found.append(_Scope(node, self._bound, self._class).checksum)
        self._captured.update(each.id for each in ast.walk(node) if isinstance(each, ast.Name))

    def _add_test(self, node: ast.expr) -> None:
        """Add a condition. Conditions compile to jumps, which drop ``not`` and ``is None``."""
        match _simplified(node):
            case ast.UnaryOp(ast.Not(), operand):
                self._add_test(operand)
            case ast.BoolOp(_, values):
                for value in values:
                    self._add_test(value)
            case ast.Compare(left, [ast.Is() | ast.IsNot()], [ast.Constant(None)]):
                self._add(left)
            case other:
                self._add(other)


def _stored(nodes: Iterable[ast.AST], kind: type[ast.NamedExpr | ast.comprehension]) -> list[str]:
    """The variables that the loops or the ``:=`` in ``nodes`` set.

    ``kind`` says which of the two.
    """
    within = nodes if kind is ast.comprehension else (it for one in nodes for it in ast.walk(one))
    return [name for each in within if isinstance(each, kind) for name in _names_in(each.target)]


def _names_in(target: ast.AST) -> list[str]:
    if isinstance(target, ast.Name):
        return [target.id]
    return [name for each in ast.iter_child_nodes(target) for name in _names_in(each)]


def _has_constants(node: ast.expr) -> bool:
    if not isinstance(node, ast.List | ast.Set):
        return False
    return all(isinstance(_simplified(each), ast.Constant) for each in node.elts)


def _simplified(node: Any) -> Any:  # noqa: ANN401
    """Simplify ``node`` as the compiler does, for example ``60 * 60`` and ``not a in b``."""
    match node:
        case ast.UnaryOp(ast.Not(), ast.Compare(left, [operator], others)) if (
            type(operator) in _OPPOSITES
        ):
            return ast.Compare(left, [_OPPOSITES[type(operator)]()], others)
        case ast.BinOp() | ast.UnaryOp() | ast.Tuple() if all(
            isinstance(each, _FOLDED) for each in ast.walk(node)
        ):
            if isinstance(node, ast.Tuple):
                return ast.Constant(None)
            code = compile(ast.Expression(node), "<source>", "eval")
            steps = [
                it
                for it in dis.get_instructions(code)
                if it.opname.startswith(("LOAD", "RETURN_C"))
            ]
            return ast.Constant(steps[0].argval) if len(steps) == 1 else node
    return node
