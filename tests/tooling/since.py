"""What ``just full --since COMMIT`` adds to the gate: the changed parts' stories and simulators,
the upgrades from the last release, and the mutants that the changes concern.

It prints what it has chosen and why. It goes on after a failure, and fails at the end.
"""

from __future__ import annotations

import argparse
import ast
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from tests.helpers.releases import ROOT, VERSIONS
from tests.tooling import add_ons
from tests.tooling.changes import TIER_LISTS, Changes, UnknownChangesError
from tests.tooling.parts import PARTS, TABLE_OF_FORMATS, UNDER_ALL_PARTS

Command = list[str]
"""The arguments of ``just``."""

EVERY_PART = [
    ["coverage"],
    ["test-stories"],
    ["test-add-ons", *add_ons.NAMES],
    ["test-image-python"],
    ["test-lowest"],
    ["test-readme"],
    ["soak", "short"],
]
UPGRADES = ("tests/e2e/operations/test_upgrade_with_agent.py", "tests/engine/test_upgrade.py")
"""These have a case for each version. The gate has the upgrade of voters and listeners."""
FORKING = ("tests/voters/", "tests/client/", "tests/add_ons/service/voter/")
"""These stories get processes of their own. The recipe ``test-stories`` says why."""
CHECKERS = ("mypy", "ruff")
"""The tools in ``pyproject.toml`` whose settings matter only to ``just check``."""


@dataclass
class Choice:
    reasons: list[str] = field(default_factory=list)
    commands: list[Command] = field(default_factory=list)


def matches(path: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)


def is_test(path: str) -> bool:
    return path.startswith("tests/") and fnmatchcase(Path(path).name, "test_*.py")


def part_of(path: str) -> str | None:
    return next((name for name, part in PARTS.items() if matches(path, part.files)), None)


def substance(path: str, text: str) -> object:
    """What all parts rest on in such a file. So a better comment does not select them."""
    if path == TABLE_OF_FORMATS:
        # An older commit without this page has no rows, so it selects every part.
        return text.count("\n|")
    if path == "pyproject.toml":
        settings = tomllib.loads(text)
        tools = settings.pop("tool", {})
        return settings, {name: tools[name] for name in tools if name not in CHECKERS}
    if path.endswith(".py"):
        tree = ast.parse(text)
        for node in ast.walk(tree):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                node.value.value = "a docstring"
        return ast.dump(tree)
    return text


def reason_for_every_part(path: str, changes: Changes) -> str | None:
    for what, patterns in UNDER_ALL_PARTS.items():
        if matches(path, patterns) and not path.startswith("tests/"):
            if substance(path, changes.before(path)) != substance(path, changes.now(path)):
                return f"{what} has changed ({path})"
            return None
    if part_of(path) or is_test(path) or path.startswith(TIER_LISTS) or path in changes.users:
        return None
    return f"tests/tooling/parts.py does not know {path}"


def choose(changes: Changes) -> Choice:
    reasons = [reason_for_every_part(path, changes) for path in changes.paths]
    if any(reasons):
        choice = Choice([f"Every part, because {each}." for each in reasons if each])
        choice.commands += EVERY_PART
    else:
        choice = choose_parts(changes)
    choice.reasons.append("The mutants whose source or test has changed.")
    choice.commands.append(["mutants", "--since", changes.commit])
    return choice


def choose_parts(changes: Changes) -> Choice:
    choice = Choice()
    tests = list(filter(is_test, changes.test_code))
    stories = {path for path in tests if path in changes.changed_tests}
    for cause in sorted({changes.changed_tests[path] for path in stories}):
        choice.reasons.append(f"The stories that are in {cause} or use it, because it has changed.")

    soak: set[str] = set()
    recipes: set[str] = set()
    for name, part in PARTS.items():
        # A test that has changed needs no other test of its part.
        paths = [path for path in changes.paths if part_of(path) == name and not is_test(path)]
        if paths:
            choice.reasons.append(f"The part '{name}', because {paths[0]} has changed.")
            stories |= {each for each in tests if matches(each, in_tests(part.stories))}
            soak.update(part.soak)
            recipes.update(part.recipes)
    if any(fnmatchcase(path, "tests/core/*") for path in changes.paths):
        recipes.add("coverage")  # an edited test may take fewer branches

    choice.commands += [[recipe] for recipe in sorted(recipes)]
    forking = {path for path in stories if path.startswith(FORKING)}
    for files in filter(None, (forking, stories - forking)):
        choice.commands.append(["test-stories", *sorted(files)])
    add_upgrades(choice, stories)
    add_add_ons(choice, changes)
    if soak:
        choice.commands.append(["soak", "short", *sorted(soak)])
    return choice


def in_tests(patterns: Iterable[str]) -> list[str]:
    return [f"tests/{pattern}" for pattern in patterns]


def add_upgrades(choice: Choice, stories: set[str]) -> None:
    last = list(VERSIONS)[-1]
    choice.reasons.append(f"The upgrades from {last}, as always.")
    if missing := [path for path in UPGRADES if path not in stories]:
        choice.commands.append(["test-stories", *missing, "-k", last])


def add_add_ons(choice: Choice, changes: Changes) -> None:
    names = []
    for name in add_ons.NAMES:
        # A change of the core's code has selected every part, so only its comments can be here.
        paths = [path for path in changes.paths if part_of(path) != "what the gate checks"]
        if path := add_ons.first_at_risk(name, [*paths, *changes.changed_tests]):
            cause = changes.changed_tests.get(path, path)
            folder = f"tests/add_ons/{name}"
            choice.reasons.append(f"All stories of {folder}, because {cause} has changed.")
            names.append(name)
    if names:
        choice.commands.append(["test-add-ons", *names])


def passes(command: Command, root: Path) -> bool:
    print("\n== just", shlex.join(command), flush=True)
    just = Path(sys.executable).with_name("just")
    code = subprocess.run([just, *command], cwd=root).returncode
    has_no_story = command[0] == "test-stories" and code == pytest.ExitCode.NO_TESTS_COLLECTED
    return code == 0 or has_no_story


def main(arguments: list[str] | None = None, root: Path = ROOT) -> int:
    parser = argparse.ArgumentParser("just test-since", description=__doc__)
    parser.add_argument("commit", metavar="COMMIT")
    parser.add_argument("--list", action="store_true", help="only say what would run, and why")
    given = parser.parse_args(arguments)
    try:
        choice = choose(Changes(given.commit, root))
    except UnknownChangesError as error:
        parser.error(str(error))
    print(f"Chosen for the changes since {given.commit}:", *choice.reasons, sep="\n  ")
    print("The commands:", *(f"just {shlex.join(each)}" for each in choice.commands), sep="\n  ")
    if given.list:
        return 0
    failed = [command for command in choice.commands if not passes(command, root)]
    for command in failed:
        print("FAILED just", shlex.join(command))
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
