"""Fingerprints a user's code, so that a replay of the log can tell whether the code has changed.

The fingerprint covers the modules that define a class and its base classes, and those of the user's
own modules that they import. It ignores comments, docstrings, layout, installed libraries, and the
order of functions, classes and imports.

Snapshots use a second form of the fingerprint, :func:`portable_code_of`. The first form must never
change, because voters have already stored fingerprints in that form. In both forms, an older Python
has other checksums for some code, so pass a stored fingerprint through :func:`in_this_python`.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import FunctionType
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

import msgspec

from trex_paxos.runtime.interpreter.older_pythons import spellings

MODULES_MAX: Final = 100
"""Only this many modules are read, the nearest first, because a start waits for the reading."""
PARTS_NAMED: Final = 5
"""Maximum number of changed parts that a message names."""

Code: TypeAlias = dict[str, int]
"""A checksum of each module, class and function, by a name such as ``shop.Shop.pay``."""
_Run: TypeAlias = tuple[int, Code]

_FOREIGN: Final = sys.stdlib_module_names | {"trex_paxos"}
_LIBRARY_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})


def code_of(cls: type) -> Code:
    """The fingerprint of ``cls``, from the source files as they are now. A module without a file
    adds nothing."""
    code: Code = {}
    for _, module in _modules_of(cls):
        code |= module.code
    return code


def portable_code_of(cls: type) -> tuple[Code, list[str]]:
    """Like :func:`code_of`, but the same for each name of the module of ``cls``. Also returns the
    modules whose source could not be read.

    A part has a name such as ``fees:Fee.amount``. The module is left out of the name if it is the
    module of ``cls``. Each variable is a part, and the order of a module's definitions counts."""
    code: Code = {}
    unread = []
    for name, module in _modules_of(cls, with_packages=True):
        title = "" if _file_of(name) == _file_of(cls.__module__) else name
        code |= {f"{title}:{part}": checksum for part, checksum in module.portable.items()}
        if not module.portable:
            unread.append(name)
    return code, unread


@functools.lru_cache(maxsize=64)
def older_checksums(cls: type) -> dict[int, int]:
    """Maps the checksums that older Pythons give to the parts of ``cls`` to this Python's. The
    first call reads the source files."""
    modules = (module for _, module in _modules_of(cls, with_packages=True))
    return {old: new for module in modules for old, new in module.older.items()}


def in_this_python(stored: Code, cls: type) -> Code:
    """The ``stored`` fingerprint of ``cls``, with this Python's checksums for unchanged parts."""
    older = older_checksums(cls)
    return {part: older.get(checksum, checksum) for part, checksum in stored.items()}


def syntax_of(part: object) -> object:
    """Like ``ast.dump``, but without empty fields, because each version of Python adds such
    fields."""
    if isinstance(part, list):
        return list(map(syntax_of, part))
    if isinstance(part, ast.JoinedStr):
        return ["f", *(syntax_of(it) for it in part.values if getattr(it, "value", None) != "")]
    if not isinstance(part, ast.AST):
        return part
    fields = [(name, syntax_of(it)) for name, it in ast.iter_fields(part) if it not in (None, [])]
    return type(part).__name__, sorted(fields)


def part_of(function: FunctionType) -> str:
    """The name under which :func:`code_of` records ``function``."""
    module = function.__module__
    title = Path(function.__code__.co_filename).stem if module == "__main__" else module
    return f"{title}.{function.__qualname__}"


def changed_parts(old: Code, new: Code) -> set[str]:
    """The names of the parts that were edited, added or removed."""
    return {name for name, _ in old.items() ^ new.items()}


def parts_in_words(parts: set[str]) -> str:
    """Some of ``parts``, for a message."""
    more = len(parts) - PARTS_NAMED
    return ", ".join(sorted(parts)[:PARTS_NAMED]) + (f" and {more:,} more" if more > 0 else "")


class CodeHistory:
    """The code under which a voter first ran each slot. ``data`` is the result of :meth:`continued`
    at the voter's last start, and ``cls`` is the class of this start. Damaged data is ignored."""

    def __init__(self, cls: type, data: bytes) -> None:
        self._cls, self._mine = cls, code_of(cls)
        self._runs: list[_Run] = [(0, self._mine)]
        """Each version of the code with the first slot that it ran, ascending."""
        self._last: Code = {}
        """The code of the voter's last start, if known."""
        with suppress(ValueError):
            if runs := msgspec.msgpack.decode(data, type=list[_Run]):
                self._runs = [(slot, in_this_python(code, cls)) for slot, code in runs]
                self._last = self._runs[-1][1]
        self._replayed: set[tuple[int, str]] = set()
        """For the replayed calls: the index of the run that first ran them, and their method."""

    def replayed(self, slot: int, method: str = "") -> None:
        """Note that the call of ``method`` in ``slot`` has run again."""
        self._replayed.add((self._index_of(slot), method))

    @property
    def changes(self) -> set[str]:
        """The parts of the code that have changed since the replayed calls first ran."""
        olds = (self._runs[index][1] for index in {index for index, _ in self._replayed})
        return {part for old in olds for part in changed_parts(old, self._mine)}

    def new_edits(
        self, parts_of: Callable[[str, Code], Iterable[str]], more: Iterable[tuple[Code, str]] = ()
    ) -> set[str]:
        """The parts that replayed calls use, and that differ both from the code that first ran
        those calls and from that of the last start. Older edits were accepted at an earlier start.

        ``parts_of`` returns the parts of the present code that a method uses. ``more`` has further
        replayed methods, each with the code that first ran it.
        """
        mine, last = self._mine, self._last
        if mine == last:
            return set()
        replayed = ((self._runs[index][1], method) for index, method in self._replayed)
        more = ((in_this_python(code, self._cls), method) for code, method in more)
        return {
            part
            for first, method in (*replayed, *more)
            for part in parts_of(method, mine)
            if mine[part] not in (first.get(part, mine[part]), last.get(part))
        }

    def forget(self) -> None:
        """Let all calls count as first run under this code."""
        self._runs, self._replayed = [(0, self._mine)], set()

    def continued(self, snapshot_slot: int, applied: int) -> bytes:
        """The encoded history of code versions, to be stored for the voter's next start. The
        present code is recorded as running the slots after ``applied``. Versions that ran only
        slots up to ``snapshot_slot`` are dropped."""
        needed = self._runs[self._index_of(snapshot_slot + 1) :]
        runs = [run for run in needed if run[0] <= applied]
        if not runs or runs[-1][1] != self._mine:
            runs.append((applied + 1, self._mine))
        return msgspec.msgpack.encode(runs)

    def _index_of(self, slot: int) -> int:
        return max(0, bisect_right(self._runs, slot, key=lambda run: run[0]) - 1)


# --- reading a module -----------------------------------------------------------------------


class _Module(NamedTuple):
    code: Code
    portable: Code
    """Empty if the module has no source that could be read."""
    imports: list[str]
    """The names that the module imports. Not all of them are modules."""
    older: dict[int, int]
    """The module's share of :func:`older_checksums`."""


_UNREAD: Final = _Module({}, {}, [], {})


def _modules_of(cls: type, *, with_packages: bool = False) -> Iterator[tuple[str, _Module]]:
    """The modules of ``cls`` and of the base classes, and the user's own modules that these import,
    by name. ``with_packages``: also the ``__init__.py`` of the packages that they are in."""
    bases = list(dict.fromkeys(base.__module__ for base in cls.__mro__))
    own_package = cls.__module__.partition(".")[0]
    names, read = bases.copy(), 0
    for name in names:  # the list grows during the loop
        package = name.partition(".")[0]
        if package in _FOREIGN:
            continue
        if (file := _file_of(name)) is None:
            is_loaded = name in sys.modules and not hasattr(sys.modules[name], "__path__")
            if name in bases or (is_loaded and package in (name, own_package)):
                yield name, _UNREAD
            continue
        is_own = package == own_package or _LIBRARY_FOLDERS.isdisjoint(file.parts)
        if not is_own and name not in bases:
            continue
        module = _UNREAD
        if read < MODULES_MAX:
            with suppress(OSError):
                module = _parsed(name, file, file.read_bytes())
        read += 1
        yield name, module
        names += [each for each in module.imports if is_own and each not in names]
        outer = name.rpartition(".")[0]
        if with_packages and is_own and outer and outer not in names:
            names.append(outer)


def _file_of(name: str) -> Path | None:
    """The file of the module ``name``. This function imports nothing: a command may import a module
    later."""
    file = getattr(sys.modules.get(name), "__file__", None)
    if file is None and (spec := _spec_of(name)) is not None and spec.has_location:
        file = spec.origin
    return Path(file) if isinstance(file, str) else None


def _spec_of(name: str) -> ModuleSpec | None:
    parent = name.rpartition(".")[0]
    with suppress(ImportError, ValueError, KeyError):
        if not parent:
            return importlib.util.find_spec(name)
        outer = _spec_of(parent)
        if outer is not None and outer.submodule_search_locations:
            return PathFinder.find_spec(name, outer.submodule_search_locations)
    return None


@functools.lru_cache(maxsize=2 * MODULES_MAX)
def _parsed(name: str, file: Path, source: bytes) -> _Module:
    title = file.stem if name == "__main__" else name  # as `--service` names a script
    package = name if file.stem == "__init__" else name.rpartition(".")[0]
    try:
        tree = _WithoutTexts().visit(ast.parse(source))
        code, older = _checksums(_parts(title, tree.body))
        portable, older_portable = _checksums(_portable_parts("", tree.body))
    except SyntaxError, ValueError, RecursionError:  # such as a compiled module
        return _Module({title: crc32(source)}, {}, [], {})
    return _Module(
        code, portable, list(dict.fromkeys(_imports(tree, package))), older | older_portable
    )


def _checksums(parts: Iterator[tuple[str, str]]) -> tuple[Code, dict[int, int]]:
    """The checksum of each part, and a map to these from the checksums in older Pythons."""
    texts: dict[str, list[str]] = {}
    for part, text in parts:
        texts.setdefault(part, []).append(text)
    code: Code = {}
    older: dict[int, int] = {}
    for part, pieces in texts.items():
        *olds, new = (crc32(it.encode(errors="replace")) for it in spellings("".join(pieces)))
        code[part] = new
        older |= {old: new for old in olds if old != new}
    return code, older


class _WithoutTexts(ast.NodeTransformer):
    """Removes docstrings, and other statements that are only a constant."""

    def visit_Expr(self, node: ast.Expr) -> ast.Expr | None:
        return None if isinstance(node.value, ast.Constant) else node


def _parts(owner: str, body: list[ast.stmt]) -> Iterator[tuple[str, str]]:
    """The source text of each statement in ``body``, with the name under which the fingerprint
    records it: ``owner.NAME`` for a function or class, else ``owner``."""
    imports = []
    for node in body:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                yield f"{owner}.{node.name}", ast.unparse(node)
            case ast.ClassDef():
                head = [*node.decorator_list, *node.bases, *node.keywords]
                yield f"{owner}.{node.name}", " ".join(map(ast.unparse, head))
                yield from _parts(f"{owner}.{node.name}", node.body)
            case ast.Import() | ast.ImportFrom():
                imports.append(ast.unparse(node))
            case _:
                yield owner, ast.unparse(node)
    yield owner, "".join(sorted(imports))


def _portable_parts(owner: str, body: list[ast.stmt]) -> Iterator[tuple[str, str]]:
    """Like :func:`_parts`, but with syntax trees, which vary less between Pythons than source texts
    do. The ``owner`` "" is the module."""
    imports = []
    for node in body:
        match node:
            case ast.Import() | ast.ImportFrom():
                imports.append(ast.unparse(node))
                continue
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                pass
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                pass
            case _:
                yield owner, ascii(syntax_of(node))
                continue
        part = f"{owner}.{name}".lstrip(".")
        if not owner or not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield owner, f"{name} "  # only the order of methods has no meaning
        if isinstance(node, ast.ClassDef):
            yield part, ascii(syntax_of([node.decorator_list, node.bases, node.keywords]))
            yield from _portable_parts(part, node.body)
        else:
            yield part, ascii(syntax_of(node))
    yield owner, "".join(sorted(imports))


def _imports(tree: ast.AST, package: str) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # a relative import outside of a package
                written = "." * node.level + (node.module or "")
                module = importlib.util.resolve_name(written, package)
                yield module
                yield from (f"{module}.{alias.name}" for alias in node.names)
