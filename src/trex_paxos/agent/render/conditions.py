"""Finds out what each test in a template is for, so that ``flags`` can judge text such as ``false``
by the block that the test guards, and not by unrelated parts of the template.

Values are recognized by their *words*: the name of a variable, or the constant name of a key or an
attribute. If the source does not show whether a block uses a value, the template's run decides.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from jinja2 import nodes
from jinja2.visitor import NodeTransformer

from trex_paxos.agent.render.flags import DEFAULTS, OR_CONSTANT, TESTED_AS, Purpose

_LOOKUPS: Final = ("config", "var", "keys", "attributes")


def mark_tests(tree: nodes.Template) -> None:
    """Pass each value that ``tree`` tests through a filter that states the test's purpose."""
    _ConstantDefaults().visit(tree)
    source = _Source(tree)
    purposes = {id(value): source.purpose(value, block) for value, block in _conditions(tree)}
    for node in tree.find_all((nodes.And, nodes.Or, nodes.Filter)):
        match node:
            case nodes.Or(left=value):
                purposes.setdefault(id(value), Purpose.DEFAULT)
            case nodes.And(left=value):  # its result may guard any block
                is_guard = source.purpose(value, node) is Purpose.PRESENCE
                purposes.setdefault(id(value), Purpose.PRESENCE if is_guard else Purpose.UNKNOWN)
            case nodes.Filter() if _replaces_false(node):
                purposes[id(node.node)] = Purpose.DEFAULT
            case _:
                pass
    _Marker(purposes).visit(tree)


class _ConstantDefaults(NodeTransformer):
    """Rewrites ``value or "text"`` and ``value | default(CONSTANT, true)``, which test no flag."""

    def generic_visit(self, node: nodes.Node, *_args: object, **_options: object) -> nodes.Node:
        match node := super().generic_visit(node):
            case nodes.Or(left=value, right=nodes.Const(value=str(text))) if _word_of(value):
                return _filtered(value, OR_CONSTANT, text)
            case nodes.Filter(
                node=nodes.Expr() as value, args=[nodes.Const(value=constant), *_]
            ) if _replaces_false(node):
                return _filtered(_filtered(value, "default", constant), OR_CONSTANT, constant)
            case _:
                return node


class _Marker(NodeTransformer):
    def __init__(self, purposes: dict[int, Purpose]) -> None:
        self._purposes = purposes

    def generic_visit(self, node: nodes.Node, *_args: object, **_options: object) -> nodes.Node:
        super().generic_visit(node)
        purpose = self._purposes.get(id(node))
        if purpose is None or isinstance(node, nodes.Compare | nodes.Test):
            return node
        return _filtered(node, TESTED_AS, purpose.value)


class _Source:
    """What a template's source shows about the uses of its values."""

    def __init__(self, tree: nodes.Template) -> None:
        self._tested = {id(value) for value, _ in _conditions(tree)}
        self._definitions: defaultdict[str, list[nodes.Node]] = defaultdict(list)
        for target, definition in _definitions(tree):
            for name in filter(None, map(_word_of, _walk(target))):
                self._definitions[name].append(definition)

    def purpose(self, value: nodes.Node, block: nodes.Node) -> Purpose:
        """Why ``value`` is tested in the condition of ``block``."""
        if not (word := _word_of(value)):
            return Purpose.UNKNOWN
        value = _without_default(value)
        sources = self._definitions[word] if isinstance(value, nodes.Name) else [value]
        words = {word, *filter(None, map(_word_of, sources))}
        is_anonymous = not sources or not all(map(_is_plain_lookup, sources))
        reached = list(self._reached_from(block))
        if any(_word_of(part) in words for each in reached for part in _interpreted_by(each)):
            return Purpose.PRESENCE
        may_use = any(_may_read(each, words, is_anonymous=is_anonymous) for each in reached)
        return Purpose.UNKNOWN if may_use else Purpose.FLAG

    def _reached_from(self, block: nodes.Node) -> Iterator[nodes.Node]:
        """The parts of ``block``, and of the variables and macros that it uses. Other tests of a
        value do not count, because each has its own block."""
        pending, followed = [block], set()
        while pending:
            node = pending.pop()
            if id(node) in self._tested and _word_of(node):
                continue
            yield node
            is_loop = isinstance(node, nodes.For)
            pending += node.iter_child_nodes(exclude=("target",) if is_loop else None)
            if isinstance(node, nodes.Name) and node.name not in followed:
                followed.add(node.name)
                pending += self._definitions[node.name]


def _conditions(tree: nodes.Template) -> Iterator[tuple[nodes.Node, nodes.Node]]:
    """Each value that a condition tests, with the statement or expression that it decides."""
    chains = {id(each): node for node in tree.find_all(nodes.If) for each in node.elif_}
    for node in tree.find_all((nodes.If, nodes.CondExpr, nodes.For)):
        pending = list(node.iter_child_nodes(only=("test",)))
        while pending:
            if isinstance(test := pending.pop(), nodes.And | nodes.Or | nodes.Not):
                pending += test.iter_child_nodes()
            else:
                yield test, chains.get(id(node), node)


def _definitions(tree: nodes.Template) -> Iterator[tuple[nodes.Node, nodes.Node]]:
    """Each variable, parameter or macro, with what it is made of."""
    macros = {each.name: each for each in tree.find_all(nodes.Macro)}
    for node in _walk(tree):
        match node:
            case nodes.Assign(target=target, node=value) | nodes.For(target=target, iter=value):
                yield target, value
            case nodes.AssignBlock(target=target):
                yield target, node
            case nodes.With():
                yield from zip(node.targets, node.values, strict=True)
            case nodes.Macro():
                yield nodes.Name(node.name, "store"), node
            case nodes.Call(node=nodes.Name(name=name)) if name in macros:
                yield from ((parameter, node) for parameter in macros[name].args)
            case _:
                pass


def _interpreted_by(node: nodes.Node) -> Iterable[nodes.Node]:
    """The values that ``node`` parses, compares or looks up, or passes on for that purpose."""
    match node:
        case nodes.Filter(name="bool") | nodes.Compare() | nodes.Operand() | nodes.Assign():
            return node.iter_child_nodes()
        case nodes.Test(args=[_, *_]):
            return node.iter_child_nodes()
        case nodes.CondExpr():
            return node.iter_child_nodes(exclude=("test",))
        case nodes.Getitem(arg=key) | nodes.Call(node=nodes.Getattr(attr="get"), args=[key, *_]):
            return [key]
        case _:
            return []


def _may_read(node: nodes.Node, words: set[str], *, is_anonymous: bool) -> bool:
    """True if ``node`` may read the value that has ``words``. With ``is_anonymous``, that value may
    be any key or attribute."""
    if (word := _word_of(node)) in (*words, "caller", "self"):
        return True
    if is_anonymous and word in _LOOKUPS:
        return True
    match node:
        case nodes.Call(node=nodes.Name(name="keys"), args=[nodes.Const(value=str(prefix))]):
            return any(each.startswith(prefix) for each in words)
        case nodes.Call(node=nodes.Name(name="keys")):
            return True
        case nodes.Getitem(arg=key) | nodes.Call(node=nodes.Getattr(attr="get"), args=[key, *_]):
            return not isinstance(key, nodes.Const | nodes.Slice)
        case nodes.Getattr(attr=name) if name not in ("items", "values"):
            return False
        case nodes.Const(value=str(path)):  # as in map(attribute="attributes.shard")
            return any(f"attributes.{each}" in path for each in words)
        case _:  # as in `config | tojson`
            return any(_word_of(part) in _LOOKUPS for part in node.iter_child_nodes())


def _is_plain_lookup(node: nodes.Node) -> bool:
    """True if the word of ``node`` is the whole name of a key, a ``var`` or an attribute."""
    match _without_default(node):
        case (
            nodes.Getattr(node=whole)
            | nodes.Getitem(node=whole)
            | nodes.Call(node=nodes.Getattr(node=whole))
        ):
            return bool(_word_of(node)) and _word_of(whole) in _LOOKUPS
        case _:
            return False


def _word_of(node: nodes.Node) -> str:
    """The word of the value that ``node`` reads; empty if it has none."""
    match _without_default(node):
        case (
            nodes.Name(name=word)
            | nodes.NSRef(name=word)
            | nodes.Getattr(attr=word)
            | nodes.Getitem(arg=nodes.Const(value=str(word)))
            | nodes.Call(node=nodes.Getattr(attr="get"), args=[nodes.Const(value=str(word)), *_])
        ):
            return word
        case _:
            return ""


def _without_default(node: nodes.Node) -> nodes.Node:
    match node:
        case nodes.Filter(node=nodes.Expr() as value, args=[nodes.Const()]) if node.name in (
            *DEFAULTS,
            OR_CONSTANT,
        ):
            return _without_default(value)
        case _:
            return node


def _replaces_false(node: nodes.Filter) -> bool:
    """True for ``default(..., true)``."""
    flags = [*node.args[1:], *(each.value for each in node.kwargs if each.key == "boolean")]
    return node.name in DEFAULTS and any(isinstance(f, nodes.Const) and f.value for f in flags)


def _filtered(value: nodes.Node, name: str, constant: object) -> nodes.Filter:
    return nodes.Filter(value, name, [nodes.Const(constant)], [], None, None, lineno=value.lineno)


def _walk(node: nodes.Node) -> list[nodes.Node]:
    return [node, *node.find_all(nodes.Node)]
