"""Tracks where each value in a template came from, such as a key or a member.

Invalid text in a key must fail the whole file, but invalid text in a member must only leave that
member out. A Jinja2 filter sees nothing but the value, so each value carries its *origin*.
Templates cannot read the origin, because the sandbox hides all names that begin with an underscore.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial, wraps
from types import BuiltinMethodType, MethodType
from typing import Any, NamedTuple, TypeAlias

from jinja2 import Template, Undefined, UndefinedError, nodes
from jinja2.runtime import Context
from jinja2.sandbox import SandboxedEnvironment
from jinja2.visitor import NodeTransformer

# ruff: noqa: SLF001 - the underscore is meant for templates
# ruff: noqa: ANN401 - a template can pass any value

LeaveOut: TypeAlias = Callable[[str], object]
"""Leaves one member out of the file. The argument is the reason."""


class Origin(NamedTuple):
    """A key, or with ``leave_out`` a field of a member. Messages call it ``name``."""

    name: str
    leave_out: LeaveOut | None = None

    def refuse(self, why: str) -> None:
        """Leave the member out, or fail the file. The text is not shown: it may be a secret."""
        if self.leave_out is None:
            raise ValueError(f"{self.name} {why}")
        self.leave_out(f"{self.name} {why}")


UNKNOWN = Origin("the filter's input")


class Traced:
    """A value that knows its origin."""

    _origin = UNKNOWN


class Text(Traced, str):  # noqa: SLOT000 - it has an attribute
    """A string with an origin."""

    def __getitem__(self, index: Any) -> str:  # Jinja2 takes slices without asking the sandbox
        return with_origin(Text(super().__getitem__(index)), self._origin)


class _Printed(Text):
    """Keeps its origin through the ``str()`` that Jinja2 applies to all that it prints."""

    def __str__(self) -> str:
        return self


class Integer(Traced, int):
    """An integer with an origin."""


class Absent(Traced, Undefined):
    """What a member does not have. A template may test for that, or give a default. Any other use
    leaves the member out, because an error would freeze the file for all members."""

    def __init__(self, why: str, leave_out: LeaveOut) -> None:
        def error(_message: str) -> UndefinedError:
            leave_out(why)
            return UndefinedError(why)

        super().__init__(why, exc=error)  # type: ignore[arg-type]
        self._leave_out = partial(leave_out, why)

    def __str__(self) -> str:
        self._leave_out()
        return ""

    __repr__ = __str__


def with_origin[T: Traced](value: T, origin: Origin) -> T:
    """Give the new ``value`` its ``origin``."""
    value._origin = origin
    return value


def origin_of(*values: object) -> Origin:
    """The origin of what is made of ``values``. A member comes before a key, so that no member
    can fail the file."""
    origins = [each._origin for each in values if isinstance(each, Traced)]
    return min(origins, key=lambda each: each.leave_out is None, default=UNKNOWN)


def traced(value: Any, origin: Origin) -> Any:
    """``value`` with ``origin``, if it is a string or an integer that has none yet."""
    if origin is UNKNOWN or type(value) not in (str, int):
        return value
    return with_origin(Text(value) if isinstance(value, str) else Integer(value), origin)


class TracingSandbox(SandboxedEnvironment):
    """Passes origins on through methods, operators and filters, as in ``text | upper | bool``."""

    intercepted_binops = frozenset("+%")

    def template_of(self, tree: nodes.Template) -> Template:
        """Compile ``tree``. Call this once, after all filters are added."""
        self.filters = {name: _tracing(name, each) for name, each in self.filters.items()}
        self.finalize = _printed
        return self.from_string(_TildeAsJoin().visit(tree).set_environment(self))

    def concat(self, printed: Iterable[str], /) -> Any:
        """Join what a macro or a block such as ``{% set %}`` has printed."""
        parts = list(printed)
        return traced("".join(parts), origin_of(*parts))

    def call(self, context: Context, function: Any, /, *args: Any, **options: Any) -> Any:
        """Call a method or a macro."""
        owner = getattr(function, "__self__", None)
        result, origin = super().call(context, function, *args, **options), origin_of(owner, *args)
        # Only the parts of a string are surely a new list. A template may append to any other.
        if isinstance(owner, str) and isinstance(result, list | tuple):
            return type(result)(traced(part, origin) for part in result)
        return traced(result, origin)

    def call_binop(self, context: Context, operator: str, left: Any, right: Any) -> Any:
        """Apply an operator that can make a string."""
        return traced(super().call_binop(context, operator, left, right), origin_of(left, right))


def _printed(value: object) -> object:
    # In `parsed.items`, Jinja2 prefers Python's method to a field of the JSON.
    if isinstance(value, BuiltinMethodType | MethodType):
        name = value.__name__
        origin_of(value.__self__).refuse(
            f"has a method .{name}, which Jinja2 prefers to a field of that name. To read the "
            f"field, write [{name!r}]"
        )
    return with_origin(_Printed(value), value._origin) if isinstance(value, Traced) else value


def _tracing(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def apply(*args: Any, **options: Any) -> Any:
        inputs = list(args)
        if name == "join":  # its text comes from the items, and an iterator gives those only once
            args = tuple(list(each) if isinstance(each, Iterator) else each for each in args)
            inputs += [item for each in args if isinstance(each, list) for item in each]
        result, origin = function(*args, **options), origin_of(*inputs)
        if name in ("first", "last") and isinstance(result, Undefined) and origin.leave_out:
            return Absent("has an empty list", origin.refuse)
        return traced(result, origin)

    return apply


class _TildeAsJoin(NodeTransformer):
    """Turns ``a ~ b``, which no sandbox can intercept, into ``[a, b] | join``."""

    def visit_Concat(self, node: nodes.Concat) -> nodes.Node:  # noqa: N802 - Jinja2's name
        parts = nodes.List([self.visit(each) for each in node.nodes])
        return nodes.Filter(parts, "join", [], [], None, None).set_lineno(node.lineno)
