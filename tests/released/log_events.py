"""The log events of all releases, and the events that today's source can log.

Users' alerts name these events, so one may leave ``log_events.list`` only with a step in the
changelog. For a release, add what ``python -m tests.released.log_events`` prints to that list, and
by hand each new event whose name the code puts together.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.helpers.product import ROOT, sources

LIST = Path(__file__).with_suffix(".list")
PREFIXED = {
    "Expiry": ("certificate.ends", "certificate.invalid"),
    "FolderWriter": ("credentials.read", "credentials.refused", "credentials.missing"),
    "reload": ("credentials.read", "credentials.refused"),
    "run_child": ("start.refused",),
    "serve": ("start.waits", "stop.asked", "run.crashed", "run.ended"),
    "Supervisor": ("ready", "ended"),
    "__init__": ("ready", "ended"),
}
"""The callables that take the beginning of their events as an argument, with the endings."""
_NAME = r"[a-z_]+(\.[a-z_]+)+"
_LOGS = r"_?log(_\w+)?|_report|debug|info|warning|error|exception"


def released() -> set[str]:
    return set(LIST.read_text().split())


def _modules(root: Path) -> Iterator[ast.Module]:
    return (ast.parse(path.read_text()) for path in sources(root=root))


def _texts(tree: ast.AST) -> set[str]:
    values = (each.value for each in ast.walk(tree) if isinstance(each, ast.Constant))
    return {each for each in values if isinstance(each, str)}


def _calls(tree: ast.AST) -> Iterator[tuple[str, ast.Call]]:
    for each in ast.walk(tree):
        if isinstance(each, ast.Call):
            yield getattr(each.func, "attr", getattr(each.func, "id", "")), each


def survey(root: Path = ROOT) -> tuple[set[str], set[str]]:
    """The events in calls that log, and all names in the source that may be events."""
    logged, names = set(), set()
    for module in _modules(root):
        names |= {text for text in _texts(module) if re.fullmatch(_NAME, text)}
        for callee, call in _calls(module):
            if re.fullmatch(_LOGS, callee):
                logged |= {text for text in _texts(call) if re.fullmatch(_NAME, text)}
            elif callee in PREFIXED:
                prefixes = {text.removeprefix("trex-") for text in _texts(call)}
                names |= {f"{each}.{ending}" for each in prefixes for ending in PREFIXED[callee]}
    return logged, names | logged


if __name__ == "__main__":
    print("\n".join(sorted(survey()[0] - released())))
