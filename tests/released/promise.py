"""What a release has promised. A survey also finds internal things, which its list leaves out."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.helpers.readme import blocks
from tests.released.survey.python_names import OURS


class Promise:
    """The README, the manual and the examples of the release in ``checkout``."""

    def __init__(self, checkout: Path) -> None:
        self._pages = [checkout / "README.md"]
        self._pages += [*checkout.glob("docs/**/*.md"), *checkout.glob("examples/**/*.md")]
        self._programs = list(checkout.glob("examples/**/*.py"))
        self._text = "\n".join(path.read_text() for path in self._pages + self._programs)

    def python_names(self) -> set[str]:
        """What they import, name or list as public, as ``MODULE:NAME``."""
        programs = [path.read_text() for path in self._programs]
        programs += [block for page in self._pages for block in blocks("python", page)]
        names = {name for program in programs for name in _imported(program)}
        rows = re.findall(r"^\| `(trex_paxos[\w.]*)` \| ([^|]+) \|", self._text, re.MULTILINE)
        for module, cell in rows:
            names |= {f"{module}:{name}" for name in re.findall(r"`([a-zA-Z]\w*)`", cell)}
        # The reference is made of docstrings, which also refer to internal names.
        prose = "\n".join(page.read_text() for page in self._pages if page.name != "reference.md")
        for module, name in re.findall(r"`([a-z_][a-z_.]*)\.(\w+)`", prose):
            # Without a second dot, this may be the name of an event or a file.
            if module.partition(".")[0] in OURS and "." in module:
                names.add(f"{module}:{name}")
        return names

    def covers(self, line: str) -> bool:
        """Whether ``line`` of a survey belongs into the list."""
        match re.split(r"[ .(]", line):
            case ["attribute", *_, name] if ":" in line:
                return self._mentions(name)
            case ["attribute", owner, name]:
                return self._describes(owner) and self._mentions(name)
            case ["returned", owner, *_]:
                return self._describes(owner)
            case ["variable", name]:
                return name in self._text and not name.startswith("TREX_TEST_")
            case ["sql", table, *_]:
                return re.search(rf"`{table}[`(]|FROM {table}\b", self._text) is not None
        return True

    def _mentions(self, attribute: str) -> bool:
        return re.search(rf"\w\.{attribute}\b|`{attribute}[`:]", self._text) is not None

    def _describes(self, kind: str) -> bool:
        return f"\n### {kind}\n" in self._text


def _imported(program: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(program)):
        if isinstance(node, ast.ImportFrom) and str(node.module).partition(".")[0] in OURS:
            yield from (f"{node.module}:{alias.name}" for alias in node.names)
