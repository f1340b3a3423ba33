"""Adds a release to the list: ``python -m tests.released COMMIT``.

Its lines are made from the code of that commit. A release in the list is never written again.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.helpers.releases import ROOT, check_out
from tests.released import lists
from tests.released.promise import Promise


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__)
    parser.add_argument("commit", help="the first seven digits of the release's commit")
    commit = parser.parse_args(arguments).commit
    if commit in lists.releases():
        sys.exit(f"{commit} is in the list. What was released does not change, nor do its lines")
    found = subprocess.run(("git", "rev-parse", commit), cwd=ROOT, capture_output=True, text=True)
    if found.returncode or found.stdout[:7] != commit:
        sys.exit(f"{commit} is not the first seven digits of a commit in this clone")
    with tempfile.TemporaryDirectory(prefix="trex-") as folder:
        checkout = check_out(commit, Path(folder))
        promised = _promised(checkout)
        pickles = _survey("pickles", checkout, lists.python_names(promised["python"]))
    lists.add(commit, promised)
    lists.add(commit, {"pickles": pickles}, lists.PICKLES)
    print(f"added {commit} to {lists.LIST.name} and {lists.PICKLES.name}")


def _promised(checkout: Path) -> dict[str, set[str]]:
    promise = Promise(checkout)
    parts = {}
    for part in lists.PARTS:
        lines = _survey(part, checkout, promise.python_names())
        parts[part] = set(filter(promise.covers, _without_repeats(lines)))
    return parts


def _survey(part: str, checkout: Path, names: set[str]) -> set[str]:
    lines = lists.survey(part, checkout, names)
    if problems := lists.problems(lines):
        sys.exit("\n".join(["The release was not added, because it lacks these:", *problems]))
    return lines


def _without_repeats(lines: set[str]) -> set[str]:
    """A method or property has a line of its own, so it needs none as an attribute."""
    members = (line.partition("(")[0].split() for line in lines)
    return lines - {f"attribute {name}" for kind, name, *_ in members if kind in lists.SIGNED}


if __name__ == "__main__":
    main(sys.argv[1:])
