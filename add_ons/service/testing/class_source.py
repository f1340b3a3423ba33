"""Where a class is defined, so that another process can import the class.

That also works for a test module that pytest loaded under a special name, and for a script.
"""

from __future__ import annotations
import __future__

import ast
import importlib
import importlib.util
import sys
import traceback
from contextlib import suppress
from functools import reduce
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple

from trex_paxos.service import ServiceError

_SCRIPT: Final = "__trex_main__"
"""The name under which a script is imported, so that ``if __name__ == "__main__"`` is false."""
_ADVICE: Final = "Define it at the top level of a module or script"


class StatementSkipped(BaseException):
    """Ends a statement at the top level of a module, while :func:`load_class` runs that module."""


class ClassSource(NamedTuple):
    """The class ``name`` of a module.

    ``line`` is where the module's own top level is running now, or 0. ``path`` and ``argv`` are
    ``sys.path`` and ``sys.argv``.
    """

    module: str
    package: str
    file: str
    name: str
    line: int
    path: list[str]
    argv: list[str]


def source_of(cls: type) -> ClassSource:
    """Where ``cls`` comes from. Raises ``ServiceError`` if no other process could import it."""
    cannot = f"{cls.__name__} cannot be imported by another process"
    module = sys.modules.get(cls.__module__)
    file = getattr(module, "__file__", None)
    if module is None or file is None or file == "<stdin>":
        raise ServiceError(f"{cannot}, because it is not defined in a file. {_ADVICE}")
    names = (cls.__qualname__, *(name for name, each in vars(module).items() if each is cls))
    name = next((name for name in names if _find(module, name) is cls), None)
    if name is None:
        raise ServiceError(f"{cannot}, because it is defined in a function, or twice. {_ADVICE}")
    package, path = module.__package__ or "", list(map(str, sys.path))
    return ClassSource(cls.__module__, package, file, name, _running_line(module), path, sys.argv)


def load_class(source: ClassSource) -> type:
    """Import the class, in a new process.

    Raises ``ServiceError`` if the module raises, or does not define the class.
    """
    cannot = f"{source.name} cannot be imported by another process"
    sys.path[:], sys.argv[:] = source.path, source.argv
    try:
        module = _imported(source) or _executed(source)
    except BaseException as error:
        raise ServiceError(
            f"{cannot}: {source.file} raised {type(error).__name__}: {error}. Move the class to a "
            "module that can be imported by itself"
        ) from error
    found = _find(module, source.name)
    if not isinstance(found, type):
        raise ServiceError(f"{cannot}. {_ADVICE}, outside of `if __name__ == '__main__'`")
    return found


def _running_line(module: ModuleType) -> int:
    """The line at which the top level of ``module`` is running, or 0.

    All threads are searched, because a script may run the check in a thread and wait for it.
    """
    lines = [
        line
        for top in sys._current_frames().values()  # noqa: SLF001 - documented
        for frame, line in traceback.walk_stack(top)
        if frame.f_globals is vars(module) and frame.f_code.co_name == "<module>"
    ]
    return max(lines, default=0)


def _find(module: ModuleType, name: str) -> object:
    return reduce(lambda owner, part: getattr(owner, part, None), name.split("."), module)  # type: ignore[arg-type, return-value]


def _imported(source: ClassSource) -> ModuleType | None:
    """The imported module, or None unless a plain import finds the module and may run all of it."""
    if source.line or source.module == "__main__":
        return None
    if source.package:  # pytest's mode importlib leaves the root of a package out of sys.path
        sys.path += map(str, Path(source.file).parents[source.package.count(".") + 1 :][:1])
    spec = None
    with suppress(ImportError, ValueError):
        spec = importlib.util.find_spec(source.module)
    return importlib.import_module(source.module) if spec and spec.origin == source.file else None


def _executed(source: ClassSource) -> ModuleType:
    """Run the module's top level, up to the statement at which the first process is, and return the
    module.
    """
    module = ModuleType(_SCRIPT if source.module == "__main__" else source.module)
    module.__file__, module.__package__ = source.file, source.package
    sys.modules[module.__name__] = sys.modules[source.module] = module
    flags, has_skipped = 0, False
    for statement in ast.parse(Path(source.file).read_bytes(), source.file).body:
        if source.line and (statement.end_lineno or 0) >= source.line:
            break
        code = compile(ast.Module([statement], []), source.file, "exec", flags, dont_inherit=True)
        flags |= code.co_flags & __future__.annotations.compiler_flag
        try:
            exec(code, vars(module))  # noqa: S102 - the caller's own module
        except StatementSkipped:
            has_skipped = True
        except Exception, SystemExit:
            if not has_skipped:  # else the statement may have needed the skipped one
                raise
    return module
