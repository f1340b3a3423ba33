"""The tagged rules of the repository: their definitions, their page, and faulty citations."""

from __future__ import annotations

import ast
import itertools
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.helpers import product
from tests.helpers.product import ROOT

FOLDERS = (*product.FOLDERS, "tests", "benchmarks", "docs", "examples", "deploy")
SUFFIXES = {".py", ".md", ".json"}

# A pattern that begins with \b or ^ is tried at every character. These begin with a character and
# then look back, which keeps the check of the whole repository quick.
TAG = r"[A-Z](?<!\w.)[A-Z]?\d\d?\b"
CITATION = re.compile(TAG)
DEFINITION = re.compile(rf"\n(?:- ({TAG})\. |(?=[A-Z]\d. \S)({TAG}) +)(.+(?:\n +\S.*)*)")
"""A list item ``- R5. Text``, or a tag with text from the fifth column on. Further lines indent."""
BARE_NUMBER = re.compile(r"ule(?<=\b[Rr]ule)s?[\s#]+\d+\b")
DOCUMENT = re.compile(r"[A-Z](?<!\w.)[A-Z]{2,}(?:(?<!PMS)(?= §)|\.md\b)")
"""A name in capitals, cited by a section or as a file. PMS is a paper, and an RFC has a number."""

NOT_TAGS = {
    "F2",  # a key
    "B7", "DB1", "DC1", "I99", "L7", "L8", "TF7", "X2", "X3", "X5", "X9",  # the data of tests
    "FD00", "FF15",  # IPv6 addresses
    "O1", "PS1", "Z0",  # parts of a compiler's flag, a prompt and a pattern
}  # fmt: skip


class Rule(NamedTuple):
    """One definition."""

    tag: str
    file: str
    text: str


def read_texts(root: Path = ROOT) -> dict[str, str]:
    """The product, the tests and the docs, by their paths from ``root``."""
    paths = [*root.glob("*.md"), *(path for name in FOLDERS for path in (root / name).rglob("*"))]
    return {
        path.relative_to(root).as_posix(): path.read_text()
        for path in sorted(paths)
        if path.suffix in SUFFIXES
    }


def definitions(texts: dict[str, str]) -> list[Rule]:
    """The rules that ``texts`` define, in the order of their tags."""
    rules = [
        Rule(found[1] or found[2], file, " ".join(found[3].split()))
        for file, text in texts.items()
        for found in DEFINITION.finditer(text)
    ]
    return sorted(rules, key=lambda rule: (rule.tag.rstrip("0123456789"), len(rule.tag), rule.tag))


def faults(texts: dict[str, str]) -> Iterator[str]:
    """Each tag that is defined twice, and each citation that a reader cannot look up."""
    homes: dict[str, str] = {}
    for rule in definitions(texts):
        if rule.tag in homes:
            yield f"{rule.file}: {rule.tag} is also defined in {homes[rule.tag]}. Take another tag"
        homes.setdefault(rule.tag, rule.file)
    tags = NOT_TAGS.union(homes)
    documents = {Path(file).name for file in texts}
    for file, text in texts.items():
        for at, fault in _faulty_citations(text, tags, documents):
            line = text.count("\n", 0, at) + 1
            yield f"{file}:{line}: {fault}"


def _faulty_citations(text: str, tags: set[str], documents: set[str]) -> Iterator[tuple[int, str]]:
    for found in CITATION.finditer(text):
        if found[0] not in tags:
            yield found.start(), f"{found[0]} is not defined. Define it, or add it to NOT_TAGS"
    for found in BARE_NUMBER.finditer(text):
        yield found.start(), "a number alone does not say which rule is meant. Cite its tag"
    if "§" in text or ".md" in text:
        for found in DOCUMENT.finditer(text):
            if found[0] not in documents:
                yield found.start(), f"{found[0]} is not in the repository. State the rule"


def listing(root: Path = ROOT) -> str:
    """The generated part of the page: the rules of each module, below that module's topic."""
    texts = read_texts(root)
    sections = []
    for file, group in itertools.groupby(definitions(texts), key=lambda rule: rule.file):
        rules = list(group)
        docstring = ast.get_docstring(ast.parse(texts[file])) or ""
        topic = " ".join(docstring.partition("\n\n")[0].split())
        items = "".join(f"- **{rule.tag}** {rule.text}\n" for rule in rules)
        heading = f"## {rules[0].tag} to {rules[-1].tag}"
        sections.append(f"{heading}\n{topic} [Source](../../{file})\n\n{items}")
    return re.sub(r"(?::\w+:)?`+([^`]+)`+", r"`\1`", "\n".join(sections))
