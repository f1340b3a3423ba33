"""The environment variables that the code reads itself, and not through a flag."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

from tests.helpers import product

ENVIRONMENTS = {"os.environ", "environ"}
READERS = {"os.environ.get", "environ.get", "os.getenv", "getenv"}


def sources(checkout: Path) -> Iterator[str]:
    """The text of each module of the product."""
    return (path.read_text() for path in product.sources(root=checkout))


def lines(checkout: Path) -> Iterator[str]:
    for source in sources(checkout):
        if "os.environ" in source or "getenv" in source or "import environ" in source:
            yield from (f"variable {name}" for name in _read(ast.parse(source)))


def _read(module: ast.Module) -> Iterator[str]:
    constants = dict(_constants(module))
    for node in ast.walk(module):
        match _name_that_is_read(node):
            case ast.Constant(value=str(name)):
                yield name
            case ast.Name(id=constant) if constant in constants:
                yield constants[constant]


def _name_that_is_read(node: ast.AST) -> ast.expr | None:
    match node:
        case ast.Call(func=function, args=[name, *_]) if ast.unparse(function) in READERS:
            return name
        case ast.Subscript(value=owner, ctx=ast.Load()) if ast.unparse(owner) in ENVIRONMENTS:
            return node.slice
        case ast.Compare(comparators=[owner]) if ast.unparse(owner) in ENVIRONMENTS:
            return node.left
    return None


def _constants(module: ast.Module) -> Iterator[tuple[str, str]]:
    for node in module.body:
        match node:
            case (
                ast.AnnAssign(target=ast.Name(id=name), value=ast.Constant(value=str(text)))
                | ast.Assign(targets=[ast.Name(id=name)], value=ast.Constant(value=str(text)))
            ):
                yield name, text
