"""The reference of the Python API, made from the public names and their docstrings.

The table "What is public" in docs/keys.md says which names these are. The source is read, because
the docstring of a variable or a field does not exist at run time.
"""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from itertools import zip_longest
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from tests.helpers.readme import API
from trex_paxos.core.errors import BaseTrexError

Function = ast.FunctionDef | ast.AsyncFunctionDef
RETURNED = {
    "trex_paxos.client.lost_event": ["LostEvent"],
    "trex_paxos.client.recipes": ["Barrier", "Counter"],
    "trex_paxos.partitions.client.groups": ["Partitions"],
    "trex_paxos.client.plans.api": ["Plans", "BlockingPlans"],
    "trex_paxos.client.rings": ["Rings", "BlockingRings"],
    "trex_paxos.client.blocking": ["BlockingBarrier", "BlockingCounter"],
    "trex_paxos.partitions.client.blocking": ["BlockingPartitions"],
    "trex_paxos.client.driver.connection_state": ["States"],
    "trex_paxos.core.metadata.rings.ring": ["Effect", "Move", "Range", "RingDelta"],
    "trex_paxos.core.metadata.rings.balanced": ["Entry"],
    "trex_paxos.core.metadata.ordered": ["Ordered"],
    "trex_paxos.core.metadata.nodes.status": ["NodeStatus"],
    "trex_paxos.core.cluster": ["VoterEntry"],
    "trex_paxos.core.snapshot": ["Snapshot"],
    "trex_paxos.core.wire.messages": ["Eras", "Genesis", "Levels"],
    "trex_paxos.listeners.source.catchup": ["CatchupAnswer"],
    "trex_paxos.listeners.source.network": ["Archives", "Heard", "Stream"],
}
"""Types that programs get from public names, but do not import."""
PARTS_OF_TRANSACTIONS = {
    "trex_paxos.voters.do": "an operation",
    "trex_paxos.voters.when": "a condition",
}
"""Modules whose results a program only passes on. One sentence describes all their types."""
INTERNAL = {
    "BlockingClient": "client run",
    "BlockingDriver": "client run",
    "BlockingListener": "revoked vitals",
    "ClusterConfig": "cluster_id_bytes with_seats",
    "Driver": "behind change_seats connections lose opened",
    "HeldLease": "is_kept logs_loss revocations",
    "Listener": "revoked running vitals",
    "LostEvent": "end_block set",
    "Ordered": "chunks edited find merged of",
    "Plan": "effect last leavers",
    "ReadReplica": "apply_within",
    "Ring": "add_around parts places_as range_end range_ending rules",
    "ServiceError": "of_all",
    "Ticket": "call closed done since",
    "Voter": "access aclose bind inject install start turn until",
}
"""Members without an underscore that only other modules of TRex use."""
COMMON_PARAMETERS = (
    "cluster: ClusterSource = None",
    "credentials: Path | str | None = None",
    "deadline_s: float | None = None",
    "read: ReadLevel = 'linearizable'",
    "at_least: int = 0",
    "linearizable: bool = True",
    "address: str | None = None",
    "zone: str | None = None",
    "attributes: Mapping[str, str] | None = None",
    "tokens: tuple[int, ...] | None = None",
)
"""Parameters that many signatures share. The page gives their types and defaults once."""
WIDTH = 100
CONSTANT = r"\b[A-Z]+(?:_[A-Z]+)+\b"
EXAMPLE = re.compile(r"(?<=\bexample:\n\n)( {4}.*(?:\n+ {4}.*)*)")
"""The code of an example, which is indented, and follows "For example:" and a blank line."""
HOMES_OF_CONSTANTS = (
    "trex_paxos.core.metadata.commands",
    "trex_paxos.core.wire.messages",
    "trex_paxos.listeners.replica",
    "trex_paxos.client.driver.driver",
    "trex_paxos.voters.server.voter",
)
"""Where to look for a constant that a docstring names, if its own module does not have it."""
_PROPERTIES = {"property", "cached_property", "replaceable_property"}
_ERRORS = (
    "An `except` clause for a class also catches all the classes that are indented below it. "
    "Some errors are also built-in exceptions."
)
_COMMON = "Where a signature has `NAME=...`, the parameter has this type and default:"


class Entry(NamedTuple):
    """A name, with the module and the statement that define it."""

    name: str
    module: str
    node: Any
    doc: str


def public() -> dict[str, list[str]]:
    """The modules in the table "What is public", each with its public names."""
    section = API.read_text().split("## What is public\n")[1].split("\n## ")[0]
    modules = {}
    for module, cell in re.findall(r"^\| `([\w.]+)` \| ([^|]+) \|", section, re.MULTILINE):
        names = re.findall(r"`(\w+)`", cell)
        if names == ["__all__"]:
            names = import_module(module).__all__
        modules[module] = names
    return modules


@cache
def _tree(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(import_module(module)))


def _defined(module: str, body: list[ast.stmt]) -> Iterator[Entry]:
    """What ``body`` defines. The docstring of a variable is the text after it."""
    for node, after in zip_longest(body, body[1:]):
        match after:
            case ast.Expr(value=ast.Constant(value=str(text))):
                doc = inspect.cleandoc(text)
            case _:
                doc = ""
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                if not {"overload", f"{node.name}.setter"} & _decorators(node):
                    yield Entry(node.name, module, node, ast.get_docstring(node) or "")
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                yield Entry(name, module, node, doc)
            case (
                ast.Assign(targets=[ast.Attribute(attr=name)])
                | ast.AnnAssign(target=ast.Attribute(attr=name))
            ) if doc:
                yield Entry(name, module, node, doc)


def _decorators(node: Any) -> set[str]:
    return set(map(ast.unparse, node.decorator_list))


@cache
def definition(module: str, name: str) -> Entry:
    """``name`` of ``module``, followed through imports."""
    for each in _defined(module, _tree(module).body):
        if each.name == name:
            return each
    for node in ast.walk(_tree(module)):
        if isinstance(node, ast.ImportFrom) and any(each.name == name for each in node.names):
            return definition(str(node.module), name)
    raise LookupError(f"{module} neither defines nor imports {name}")


@cache
def titles() -> dict[Entry, str]:
    """Everything that the reference describes, with its heading."""
    found: dict[Entry, str] = {}
    for module, names in (*public().items(), *RETURNED.items()):
        last = module.rpartition(".")[2]
        for name in names:
            title = f"{last}.{name}" if last in {"do", "when"} else name
            found.setdefault(definition(module, name), title)
    return found


def members(entry: Entry) -> list[Entry]:
    """The members of a class, and those of its bases that have no heading of their own."""
    if entry.name == "current":
        entry = definition(entry.module, "Current")
    if not isinstance(entry.node, ast.ClassDef):
        return []
    found: dict[str, Entry] = {}
    bases = getattr(import_module(entry.module), entry.name).__mro__
    if entry.name == "Client":  # its base has put and get, which a reader looks for first
        bases = bases[::-1]
    for base in bases:
        if base.__module__.startswith("trex_paxos."):
            owner = definition(base.__module__, base.__name__)
            if owner != entry and owner in titles():
                break
            body = owner.node.body
            starts = [each.body for each in body if getattr(each, "name", "") == "__init__"]
            assigned = [each for start in starts for each in _defined(owner.module, start)]
            for each in (*(one for one in assigned if one.doc), *_defined(owner.module, body)):
                found.setdefault(each.name, each)
    return [each for name, each in found.items() if not name.startswith("_")]


def _shown(entry: Entry) -> list[Entry]:
    return [
        each for each in members(entry) if each.name not in INTERNAL.get(entry.name, "").split()
    ]


def undocumented() -> list[str]:
    """The public names, methods and properties that have no docstring."""
    names = [title for entry, title in titles().items() if not entry.doc]
    for entry, title in titles().items():
        methods = [each for each in _shown(entry) if isinstance(each.node, Function)]
        names += [f"{title}.{each.name}" for each in methods if not each.doc]
    return names


def undescribed() -> list[str]:
    """Our types that a described function or property returns, and that have no heading."""
    shown = [*titles(), *(each for entry in titles() for each in _shown(entry))]
    parts = {
        definition(module, name) for module in PARTS_OF_TRANSACTIONS for name in public()[module]
    }
    missing = set()
    for function in shown:
        if function in parts:
            continue
        if isinstance(function.node, Function) and function.node.returns:
            for name in re.findall(r"\b[A-Z]\w+", ast.unparse(function.node.returns)):
                kind = _our_definition(function.module, name)
                if kind and kind not in titles() and not _is_type_variable(kind):
                    missing.add(f"{kind.module}.{name}")
    return sorted(missing)


def _is_type_variable(entry: Entry) -> bool:
    return isinstance(getattr(import_module(entry.module), entry.name), TypeVar)


def _our_definition(module: str, name: str) -> Entry | None:
    """As ``definition``, but None for a name of Python or of a library."""
    try:
        entry = definition(module, name)
    except LookupError, OSError, TypeError:  # the last two: a module without source
        return None
    return entry if entry.module.startswith("trex_paxos.") else None


def reference() -> str:
    """All public names, by module."""
    common = "\n".join(COMMON_PARAMETERS).replace("'", '"')  # the formatter checks this block
    parts = ["## Common parameters", _COMMON, _code(common)]
    parts += ["## The tree of errors", _ERRORS, "\n".join(_errors(BaseTrexError))]
    described: set[Entry] = set()
    for module, names in public().items():
        entries = [definition(module, name) for name in sorted(names, key=str.lower)]
        if entries:
            index = ", ".join(_link(titles()[each]) for each in entries)
            parts += [f"## {module}", index]
            if part := PARTS_OF_TRANSACTIONS.get(module):
                parts.append(f"Each function returns {part}, to pass to [`txn`](#client-txn).")
            parts += [_section(each) for each in entries if each not in described]
            described |= set(entries)
    parts += ["## Returned objects", "You get these from the names above, and do not import them."]
    parts += [_section(each) for each in titles() if each not in described]
    return "\n\n".join(parts) + "\n"


def _errors(kind: type, depth: int = 0) -> Iterator[str]:
    """``kind`` and the public errors below it, as the lines of a nested list."""
    built_in = next(each for each in kind.__mro__ if each.__module__ == "builtins")
    also = "" if built_in is Exception else f", also `{built_in.__name__}`"
    yield f"{'    ' * depth}- {_link(kind.__name__)}{also}"
    for each in sorted(_public_errors(), key=lambda each: each.__name__):
        if next((base for base in each.__mro__[1:] if base in _public_errors()), None) is kind:
            yield from _errors(each, depth + 1)


@cache
def _public_errors() -> set[type]:
    things = (getattr(import_module(entry.module), entry.name) for entry in titles())
    return {each for each in things if isinstance(each, type) and issubclass(each, BaseException)}


def _section(entry: Entry) -> str:
    title = titles()[entry]
    parts = [f"### {title}"]
    if _repeats_parameters(entry, _async_form(entry)):
        parts.append(_code(_signature(entry, inside="...")))
    else:
        parts.append(_code(_heading_code(entry)))
    parts.append(_markdown(entry))
    same, plain, items, methods = [], [], [], []
    inherited: dict[str, list[str]] = {}
    for each in _shown(entry):
        owner = _first_owners()[each]
        if _only_refers(each):
            same.append(f"`{each.name}`")
        elif owner != title and each.doc:
            inherited.setdefault(owner, []).append(f"`{each.name}`")
        elif _needs_heading(each):
            methods.append(_method(title, each))
        elif _repeats_parameters(each, _async_member(entry, each.name)):
            items.append(_item(_signature(each, inside="..."), each))
        elif _is_method(each):
            methods.append(_method(title, each))
        elif each.doc:
            items.append(_item(_signature(each), each))
        else:
            plain.append(f"`{_signature(each)}`")
    if plain:
        parts.append(f"Attributes: {', '.join(plain)}.")
    if same:
        parts.append(f"As in the async class: {', '.join(same)}.")
    parts += [f"As in {_link(owner)}: {', '.join(names)}." for owner, names in inherited.items()]
    parts.append("\n".join(items))
    return "\n\n".join(filter(None, parts + methods))


@cache
def _first_owners() -> dict[Entry, str]:
    """The class that describes each member, which several classes may inherit."""
    owners: dict[Entry, str] = {}
    async_first = sorted(titles(), key=lambda entry: entry.name.startswith("Blocking"))
    for entry in async_first:
        for member in _shown(entry):
            owners.setdefault(member, titles()[entry])
    return owners


def _async_form(entry: Entry) -> Entry | None:
    """``connect`` for ``connect_blocking``, and ``Client`` for ``BlockingClient``."""
    name = entry.name.removeprefix("Blocking").removesuffix("_blocking")
    if name == entry.name:
        return None
    return next((each for each, title in titles().items() if title == name), None)


def _async_member(blocking_class: Entry, name: str) -> Entry | None:
    async_class = _async_form(blocking_class)
    if async_class is None:
        return None
    return next((each for each in _shown(async_class) if each.name == name), None)


def _repeats_parameters(blocking: Entry, twin: Entry | None) -> bool:
    """Whether ``blocking`` is a function with the same parameters as its async ``twin``."""
    if twin is None or not (_is_method(blocking) and _is_method(twin)):
        return False
    ours = _parameters(blocking.module, blocking.node.args)
    return bool(ours) and ours == _parameters(twin.module, twin.node.args)


def _needs_heading(member: Entry) -> bool:
    """Whether the docstring has an example or a list, which cannot be nested in a list's item."""
    return bool(EXAMPLE.search(member.doc)) or "\n\n- " in member.doc


def _item(name: str, member: Entry) -> str:
    text = _markdown(member).replace("\n", "\n  ").replace("\n  \n", "\n\n")
    return f"- `{name}`\\\n  {text}"


def _code(text: str) -> str:
    return f"```py\n{text}\n```" if text else ""


def _is_method(member: Entry) -> bool:
    return isinstance(member.node, Function) and not _PROPERTIES & _decorators(member.node)


def _method(title: str, method: Entry) -> str:
    """A member under a heading of its own, whose anchor is like ``client-put``.

    With a dot, ``Listener.status`` would get the anchor of a class ``ListenerStatus``.
    """
    heading = f"#### {title}: {method.name}"
    code = _heading_code(method) if isinstance(method.node, Function) else _signature(method)
    return f"{heading}\n\n{_code(code)}\n\n{_markdown(method)}"


def _only_refers(member: Entry) -> bool:
    """Whether a member of a blocking class has nothing to add to its async form."""
    if isinstance(member.node, ast.Assign):
        return bool(re.match(r"_?blocking", ast.unparse(member.node.value)))
    return bool(re.fullmatch(rf"As :\w+:`\w+\.{member.name}`\.", member.doc))


def _heading_code(entry: Entry) -> str:
    """The code below a heading: how the name is called, or what it is."""
    node = entry.node
    if isinstance(node, Function):
        line = _signature(entry)
        if len(line) <= WIDTH:
            return line
        lines = [f"    {each},\n" for each in _parameters(entry.module, node.args)]
        return _signature(entry, inside="\n" + "".join(lines))
    if re.fullmatch(CONSTANT, entry.name):
        return f"{entry.name} = {getattr(import_module(entry.module), entry.name)!r}"
    if not isinstance(node, ast.ClassDef):
        value = ast.unparse(node.value).replace("'", '"')  # the formatter checks this block
        return "" if isinstance(node.value, ast.Call) else f"{entry.name} = {value}"
    cls = getattr(import_module(entry.module), entry.name)
    if entry.name in {
        "BlockingListener",
        "Child",
        "Engine",
        "LocalCluster",
        "SqliteStorage",
        "TokenGuard",
    }:  # users make these
        (start,) = (each for each in node.body if getattr(each, "name", "") == "__init__")
        return _heading_code(entry._replace(node=start))
    if issubclass(cls, BaseTrexError):  # the tree of errors shows the bases
        return ""
    bases = [base.__name__ for base in cls.__bases__ if base.__name__ in titles().values()]
    return f"class {entry.name}({', '.join(bases)})" if bases else ""


def _signature(entry: Entry, inside: str = "") -> str:
    """A function as it is called, or an attribute with its type and default.

    ``inside`` replaces the text between the function's brackets.
    """
    node = entry.node
    if not isinstance(node, Function):
        kind = ast.unparse(node.annotation) if isinstance(node, ast.AnnAssign) else ""
        kind = re.sub(r"^(?:Final|ClassVar)(?:\[(.*)\])?$", r"\1", kind)
        is_field = isinstance(getattr(node, "target", None) or node.targets[0], ast.Name)
        value = _default(entry.module, node.value) if is_field else ""
        return entry.name + (f": {kind}" if kind else "") + value
    result = ast.unparse(node.returns) if node.returns else "None"
    if _PROPERTIES & _decorators(node):
        return f"{entry.name}: {result}"
    use = "await " if isinstance(node, ast.AsyncFunctionDef) else ""
    block = re.fullmatch(r"(\w+)\[(.*?)(?:, None)?\]", result)
    if block and (
        block[1] == "AbstractAsyncContextManager"
        or {"asynccontextmanager", "in_own_task"} & _decorators(node)
    ):
        use, result = "async with ", block[2]
    elif block and (block[1] == "AbstractContextManager" or "contextmanager" in _decorators(node)):
        use, result = "with ", block[2]
    elif block and block[1] in {"AsyncIterator", "AsyncGenerator"}:
        use = ""
    inside = inside or ", ".join(_parameters(entry.module, node.args))
    return f"{use}{entry.name}({inside})" + ("" if result == "None" else f" -> {result}")


def _parameters(module: str, args: ast.arguments) -> list[str]:
    def shown(arg: ast.arg, default: ast.expr | None = None) -> str:
        kind = f": {ast.unparse(arg.annotation)}" if arg.annotation else ""
        whole = arg.arg + kind + _default(module, default)
        return f"{arg.arg}=..." if whole in COMMON_PARAMETERS else whole

    first = [*args.posonlyargs, *args.args]
    defaults = [None] * (len(first) - len(args.defaults)) + args.defaults
    found = list(map(shown, first, defaults, strict=False))
    if args.vararg or args.kwonlyargs:
        found.append("*" + (shown(args.vararg) if args.vararg else ""))
    found += map(shown, args.kwonlyargs, args.kw_defaults, strict=False)
    if args.kwarg:
        found.append("**" + shown(args.kwarg))
    return [each for each in found if each not in {"self", "cls"} and not each.startswith("_")]


def _default(module: str, node: ast.expr | None) -> str:
    """`` = VALUE``. A named constant is shown as its value, or as the call that makes it."""
    if node is None:
        return ""
    text = ast.unparse(node)
    name = text.partition(".")[0]
    if not (name.isidentifier() and name.isupper()):
        return f" = {text}"
    value = attrgetter(text)(import_module(module))
    if type(value) in {int, float, str}:
        return f" = {value!r}"
    call = definition(module, name).node.value
    return f" = {ast.unparse(call.func)}({'...' if call.args or call.keywords else ''})"


def _constant(module: str, name: str) -> str:
    """The value of the constant ``name``, which a docstring of ``module`` mentions but may not
    import. Any other name stays, such as that of an environment variable."""
    for home in (module, *HOMES_OF_CONSTANTS):
        match vars(import_module(home)).get(name):
            case int() | float() as number:
                return f"{number:,}".removesuffix(".0")
            case str() as text:
                return f"`{text}`"
    return name


def _link(title: str, text: str = "") -> str:
    return f"[`{text or title}`](#{title.lower().replace('.', '')})"


def _markdown(entry: Entry) -> str:
    """A docstring as Markdown. The code of its examples is fenced, and otherwise unchanged."""
    parts = EXAMPLE.split(entry.doc)
    parts[::2] = [_prose(entry.module, text) for text in parts[::2]]
    parts[1::2] = [_code(textwrap.dedent(code)) for code in parts[1::2]]
    return "".join(parts)


def _prose(module: str, doc: str) -> str:
    """Text from a docstring of ``module``, with links to the names that have a heading, and with
    the values of constants in place of their names."""

    def role(found: re.Match[str]) -> str:
        text = re.sub(r"^(?:trex_paxos|trex_core|listeners)\.(?:[a-z_]+\.)*", "", found[2])
        title = text.partition(".")[0]
        is_member = found[1] in {"meth", "attr"} and "." not in text
        return _link(title, text) if title in titles().values() and not is_member else f"`{text}`"

    text = re.sub(r":(\w+):`~?([\w.]+)`", role, doc.replace("``", "`"))
    return re.sub(CONSTANT, lambda found: _constant(module, found[0]), text)
