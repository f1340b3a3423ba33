"""The mutants that must be tried again after a change."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from tests.mutants.tree import Mutant
from tests.tooling.changes import Changes

CATALOGUE = "tests/mutants/catalogue/"
JUDGES = ("tests/mutants/judge.py", "tests/mutants/tree.py")
"""These decide for each mutant whether it was killed."""


def changed_mutants(mutants: Iterable[Mutant], changes: Changes) -> dict[Mutant, str]:
    """Those of ``mutants`` that the changes concern, each with the reason."""
    paths = set(changes.paths)
    if judges := paths.intersection(JUDGES):
        return dict.fromkeys(mutants, f"{min(judges)} has changed")
    edited = _new_or_edited(changes)
    chosen = {}
    for mutant in mutants:
        test_file = mutant.test.partition("::")[0]
        if mutant.file in paths:
            chosen[mutant] = f"{mutant.file} has changed"
        elif test_file in changes.changed_tests:
            chosen[mutant] = f"{changes.changed_tests[test_file]} has changed"
        elif mutant in edited:
            chosen[mutant] = "the catalogue has them new or edited"
    return chosen


def _new_or_edited(changes: Changes) -> set[Mutant]:
    lists = list(filter(_is_list, changes.paths))
    edited = _listed_in(map(changes.now, lists))
    with suppress(ImportError):  # an old list may import what is gone; then all count as edited
        edited -= _listed_in(map(changes.before, lists))
    # Some lists take their edits from another file.
    users = {user for path in changes.paths for user in changes.users.get(path, ())}
    return edited | _listed_in(map(changes.now, filter(_is_list, users)))


def _is_list(path: str) -> bool:
    return path.startswith(CATALOGUE) and fnmatchcase(Path(path).name, "[!_]*.py")


def _listed_in(texts: Iterable[str]) -> set[Mutant]:
    """The mutants that these texts of the catalogue's files define."""
    mutants: set[Mutant] = set()
    for text in texts:
        names: dict[str, Any] = {}
        exec(text, names)
        mutants.update(names.get("MUTANTS", ()))
    return mutants
