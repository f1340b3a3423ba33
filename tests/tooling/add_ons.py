"""The add-ons' stories in the full run: ``python -m tests.tooling.add_ons [NAME...]``.

An add-on is frozen, so its stories run only if something that they rest on has changed since the
last release. They run one at a time, since competing workers would starve their processes.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.helpers.releases import LAST, ROOT
from tests.tooling.changes import Changes, UnknownChangesError
from tests.tooling.tiers import ADD_ONS

NAMES = tuple(Path(folder).name for folder in ADD_ONS)
PASSED = (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)


def folders_at_risk(name: str) -> list[str]:
    """A change in one of these folders makes the add-on's stories run."""
    return [
        f"add_ons/{name}",
        f"tests/add_ons/{name}",
        "trex_core",
        "voters",
        "src/trex_paxos/client",
    ]


def first_at_risk(name: str, paths: Iterable[str]) -> str | None:
    """The first of these changed files that makes the add-on's stories run."""
    folders = tuple(f"{folder}/" for folder in folders_at_risk(name))
    return next((path for path in paths if path.startswith(folders)), None)


def reason_to_run(name: str, release: str, root: Path) -> str | None:
    """Why the add-on's stories must run, or None."""
    try:
        path = first_at_risk(name, Changes(release, root).paths)
    except UnknownChangesError:
        return f"git cannot tell what has changed since the last release ({release})"
    return path and f"{path} has changed since the last release ({release})"


def run_stories(name: str, root: Path) -> bool:
    """Run the add-on's stories, and return whether all have passed. Each folder gets a new process:
    a service's voters fork the test's own, which is slow once other stories have grown it."""
    codes = []
    for folder in sorted({file.parent for file in root.glob(f"tests/add_ons/{name}/**/test_*.py")}):
        files = sorted(folder.glob("test_*.py"))
        command = [sys.executable, "-m", "pytest", "-m", "add_on", *files]
        codes.append(subprocess.run(command, cwd=root).returncode)
    return all(code in PASSED for code in codes)


def main(named: list[str], release: str = LAST, root: Path = ROOT) -> int:
    has_failed = False
    for name in named or NAMES:
        reason = "it was named" if named else reason_to_run(name, release, root)
        if reason:
            print(f"The stories of tests/add_ons/{name} run, because {reason}.", flush=True)
            has_failed |= not run_stories(name, root)
        else:
            print(
                f"SKIPPED the stories of tests/add_ons/{name}: nothing in "
                f"{', '.join(folders_at_risk(name))} has changed since the last release "
                f"({release}). To run them anyway: just test-add-ons {name}",
                flush=True,
            )
    return int(has_failed)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.tooling.add_ons", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(NAMES))
    names = parser.parse_args().names
    if not set(names) <= set(NAMES):
        parser.error(f"the add-ons are {', '.join(NAMES)}")
    sys.exit(main(names))
