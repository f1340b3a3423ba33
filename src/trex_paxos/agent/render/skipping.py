"""Finds all the members that make a loop or a filter fail, in a single run of the template.

A member that causes an error, for example by ``member.attributes.missing | int``, is left out, and
the template runs again. If the error ended the run immediately, there would be one run for each
such member. So after such an error, a rewritten copy of the template runs, in which a loop, or a
filter over a list, first tries its remaining items, and fails afterwards. The output of that copy
is never used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any, Final

from jinja2 import nodes

from trex_paxos.agent.render.members import Roster

# ruff: noqa: ANN401 - a template can pass any value

LIST_CHANGES: Final = ("append", "clear", "extend", "insert", "pop", "remove", "reverse", "sort")
_STATE_CHANGES: Final = (*LIST_CHANGES, "changed", "next", "setdefault", "update")
_LAZY: Final = ("map", "select", "reject", "selectattr", "rejectattr")
_EAGER: Final = ("sort", "groupby", "min", "max", "sum")
_SKIPS: Final = "_trex_skips"
_TEST: Final = "_trex_test"
_OF_A_MACRO: Final = ("caller", "varargs", "kwargs")
"""Each macro and call block has its own variables of these names, unless they are parameters."""


class _SkippedError(Exception):
    """A loop has skipped members, so the template must run again."""


class _ShiftedLoop:
    """A template's ``loop`` as it will be in the next run, without ``skipped`` earlier items."""

    def __init__(self, loop: Any, skipped: int) -> None:
        self._loop, self._skipped = loop, skipped
        self.index0: int = loop.index0 - skipped
        self.index, self.first = self.index0 + 1, self.index0 == 0

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._loop, name)
        return value - self._skipped if name == "length" else value

    def cycle(self, *values: object) -> object:
        return values[self.index0 % len(values)]


class Skips:
    """The errors in one pass over a list."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._known = len(roster.left_out)
        self._has_skipped = False
        self._vacated = 0
        """How many places in the loop go to later members in the next run."""

    def skip(self, error: Exception) -> bool:
        """True if the pass should continue, because ``error`` has left another member out."""
        if not self._roster.explains(error, self._known):
            return False
        self._known, self._has_skipped = len(self._roster.left_out), True
        return True

    def body(self, loop: object, *args: object, caller: Callable[..., str]) -> str:
        """The text of a loop's body ``caller``, which is empty for a member that makes it fail."""
        try:
            return caller(_ShiftedLoop(loop, self._vacated), *args)
        except Exception as error:
            if not self.skip(error):
                raise
            self._vacated += not isinstance(error, _SkippedError)
            return ""

    def passes(self, test: Callable[..., str], *args: object) -> bool:
        """The result of a loop's ``if``, which is false for a member that makes it fail."""
        try:
            return bool(test(*args))
        except Exception as error:
            if not self.skip(error):
                raise
            return False

    def finish(self) -> None:
        """End the run if a member was skipped. The rest of the template would work with an
        outdated list, and might leave out the wrong members."""
        if self._has_skipped:
            raise _SkippedError


def skip_in_loops(parent: nodes.Node) -> None:
    """Rewrite the loops below ``parent``, so that each goes through its own :class:`Skips`."""
    for child in parent.iter_child_nodes():
        skip_in_loops(child)
    for _, field in parent.iter_fields():
        for at, each in enumerate(field if isinstance(field, list) else ()):
            if isinstance(each, nodes.For) and not (each.recursive or _may_branch_on_state(each)):
                field[at] = _skipping_loop(each).set_lineno(each.lineno)


def _may_branch_on_state(loop: nodes.For) -> bool:
    """True if a skipped member may change what the loop reads from later ones, as it does through
    ``loop.changed`` or a namespace. Those would then be left out for a field they do not need."""
    changes_state = loop.find(nodes.NSRef) or any(
        each.attr in _STATE_CHANGES for each in loop.find_all(nodes.Getattr)
    )
    return bool(changes_state and (loop.test or any(loop.find_all((nodes.If, nodes.CondExpr)))))


def _skipping_loop(loop: nodes.For) -> nodes.Node:
    """Jinja2 cannot catch an error, so the loop's body and test become macros that Python calls."""
    before: list[nodes.Node] = []
    if loop.test:
        targets = [
            each.name
            for each in (loop.target, *loop.target.find_all(nodes.Name))
            if isinstance(each, nodes.Name)
        ]
        names = [*dict.fromkeys(targets), *_macro_names_in(loop)]
        mark = nodes.If(loop.test, [nodes.Output([nodes.Const("passed")])], [], [])
        before.append(nodes.Macro(_TEST, *_parameters(names), [mark]))
        loop.test = _call_skips("passes", _TEST, *names)
    names = ["loop", *_macro_names_in(loop)]
    loop.body = [nodes.CallBlock(_call_skips("body", *names), *_parameters(names), loop.body)]
    skips = nodes.Call(nodes.EnvironmentAttribute("skips"), [], [], None, None)
    body = [*before, loop, nodes.ExprStmt(_call_skips("finish"))]
    return nodes.With([nodes.Name(_SKIPS, "param")], [skips], body)


def _macro_names_in(loop: nodes.For) -> list[str]:
    return sorted({each.name for each in loop.find_all(nodes.Name) if each.name in _OF_A_MACRO})


def _parameters(names: list[str]) -> tuple[list[nodes.Name], list[nodes.Const]]:
    """A macro's parameters and their defaults. Jinja2 requires a default for ``caller``."""
    return [nodes.Name(name, "param") for name in names], [nodes.Const(None) for _ in names]


def _call_skips(method: str, *names: str) -> nodes.Call:
    function = nodes.Getattr(nodes.Name(_SKIPS, "load"), method, "load")
    return nodes.Call(function, [nodes.Name(name, "load") for name in names], [], None, None)


def skipping_filters(filters: dict[str, Any], roster: Callable[[], Roster]) -> dict[str, Any]:
    """Replacements for those ``filters`` that work on lists. ``roster`` returns the current one."""

    def wrapped(function: Any, strategy: Callable[..., Any]) -> Any:
        @wraps(function)
        def apply(context: Any, value: Any, *args: Any, **options: Any) -> Any:
            def apply_to(items: Any) -> Any:
                return function(context, items, *args, **options)

            if value.__class__ is list or isinstance(value, Iterator):
                return strategy(apply_to, value, roster()) if value else apply_to(value)
            return apply_to(value)

        return apply

    strategies = dict.fromkeys(_LAZY, _resuming) | dict.fromkeys(_EAGER, _probing)
    return {name: wrapped(filters[name], strategy) for name, strategy in strategies.items()}


def _resuming(apply_to: Callable[[Any], Any], value: Any, roster: Roster) -> Iterator[Any]:
    """Apply a filter that takes one item at a time, and restart it after an item that fails."""
    skips, remaining = Skips(roster), iter(value)
    while True:
        try:
            yield from apply_to(remaining)
            break
        except Exception as error:
            if not skips.skip(error):
                raise
    skips.finish()


def _probing(apply_to: Callable[[Any], Any], value: Any, roster: Roster) -> Any:
    """Apply a filter that combines all items. If a member makes it fail, try the other items alone
    and in pairs, which leaves out each member that has the same fault."""

    def fails(*places: int) -> bool:
        try:
            apply_to([items[place] for place in sorted(places)])
        except Exception:  # noqa: BLE001 - the next run reports an error that no member causes
            return True
        return False

    items = list(value)
    known = len(roster.left_out)
    try:
        return apply_to(items)
    except Exception:
        if len(roster.left_out) == known:
            raise
        places = range(len(items))
        culprit = next((place for place in places if roster.may_be_newest(items[place])), 0)
        if sum(map(fails, places)):
            raise
        # Two missing values count as equal, so a comparison may fail only with a present one.
        others = [place for place in places if place != culprit]
        partner = next((place for place in others if fails(culprit, place)), None)
        for place in others:
            if partner is not None and place != partner:
                fails(partner, place)
        raise
