"""What has changed since a commit, by git. Changes that are not committed count too."""

from __future__ import annotations

import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

TIER_LISTS = ("tests/mutants/catalogue/", "tests/tooling/features.py", "tests/tooling/tiers.py")
"""All tests import these, through ``conftest.py``. They say when a test runs, not what it does."""
MODULE = re.compile(r"\b(tests(?:\.\w+)+|tests(?= import))(?: import (\([^)]*\)|.*))?")
"""A module of the tests, and the names that are imported from it. Unlike a parser, this also finds
the modules that a test runs in another process."""


class UnknownChangesError(Exception):
    """git cannot tell what has changed."""


class Changes:
    """The difference between ``commit`` and the files in ``root``."""

    def __init__(self, commit: str, root: Path) -> None:
        self.commit, self.root = commit, root
        # Without --no-renames, git would leave out the old place of a file that has moved.
        listed = self._git("diff", "-z", "--name-only", "--no-renames", commit, "--")
        listed += self._git("ls-files", "-z", "--others", "--exclude-standard")
        self.paths = sorted(set(listed.split("\0")) - {""})
        """The files that were edited, added or removed."""

    def _git(self, *words: str) -> str:
        command = ["git", *words]
        try:
            return subprocess.check_output(
                command, cwd=self.root, text=True, stderr=subprocess.DEVNULL
            )
        except (OSError, subprocess.CalledProcessError) as error:
            raise UnknownChangesError(
                f"git cannot tell what has changed since {self.commit}. Check the name of the "
                "commit. A shallow clone needs `git fetch --unshallow`"
            ) from error

    def before(self, path: str) -> str:
        """The text of a file in the commit. It is empty if the file is new."""
        if not self._git("ls-tree", self.commit, "--", path):
            return ""
        return self._git("show", f"{self.commit}:{path}")

    def now(self, path: str) -> str:
        """The text of a file today. It is empty if the file is gone."""
        file = self.root / path
        return file.read_text() if file.exists() else ""

    @cached_property
    def test_code(self) -> list[str]:
        """All Python files in ``tests/``."""
        files = self.root.glob("tests/**/*.py")
        return sorted(file.relative_to(self.root).as_posix() for file in files)

    @cached_property
    def users(self) -> dict[str, set[str]]:
        """For a file in ``tests/``, the others that name it, or that get its fixtures."""
        users = defaultdict(set)
        for path in self.test_code:
            for used in _files_used_by(path, self.now(path)):
                users[used].add(path)
        return dict(users)

    @cached_property
    def changed_tests(self) -> dict[str, str]:
        """Each file in ``tests/`` that has changed, or that uses such a file, however indirectly.
        Its value is the file that has changed."""
        waiting = [path for path in self.paths if path.startswith("tests/")]
        waiting = [path for path in waiting if not path.startswith(TIER_LISTS)]
        causes = {path: path for path in waiting}
        while waiting:
            used = waiting.pop()
            for user in sorted(self.users.get(used, ())):
                if user not in causes:
                    causes[user] = causes[used]
                    waiting.append(user)
        return causes


def _files_used_by(path: str, text: str) -> Iterator[str]:
    """The files that would be loaded with this one. Not all of them exist."""
    if Path(path).name.startswith("test_"):
        for folder in Path(path).parents:
            yield (folder / "conftest.py").as_posix()
    for module, names in MODULE.findall(text):
        path = module.replace(".", "/")
        for each in (path, *(f"{path}/{name}" for name in re.findall(r"\w+", names))):
            yield from (f"{each}.py", f"{each}/__init__.py", f"{each}/__main__.py")
