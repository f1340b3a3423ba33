"""The files of earlier releases, from the history of this repository."""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FIRST, SECOND = "f5d6e4b", "e69f46a"
"""The releases before 0.2.0."""
VERSIONS = {
    "0.2.0": "d46dd87",
    "0.3.0": "9c56882",
    "0.4.0": "bc410d5",
    "0.5.0": "2dc971b",
    "0.6.0": "ebc0ea4",
    "0.7.0": "1edd57f",
    "0.8.0": "e4389e0",
    "0.9.0": "dfedbdb",
    "0.10.0": "20a1d86",
    "0.11.0": "a71bf85",
    "0.12.0": "13379e3",
    "0.13.0": "cc30cd4",
    "0.14.0": "1974304",
    "0.15.0": "377c83e",
}
"""The commit of each later release, the oldest first. A new line extends the tests of upgrades.
0.2.0 knows feature levels up to 6, 0.3.0 up to 7, 0.4.0 up to 8, and all later ones up to 9."""
_COMMITS = (FIRST, SECOND, *VERSIONS.values())
RELEASES = _COMMITS[:-1]
"""The releases before the last one."""
LAST = _COMMITS[-1]
"""The last release."""
FOURTH = VERSIONS["0.3.0"]
WITH_SERVICES = "f08f2ac"
"""A release that runs services, and knows feature levels up to 5."""


def versions_from(first: str) -> list[str]:
    """The number ``first``, and those of all later releases."""
    numbers = list(VERSIONS)
    return numbers[numbers.index(first) :]


def check_out(commit: str, folder: Path) -> Path:
    """Write the files of ``commit`` into ``folder``. Skips the test if the clone lacks it."""
    archive = subprocess.run(("git", "archive", commit), cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this clone has no commit {commit}: git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder)
    if (folder / "src").is_dir() and not (folder / "add_ons").is_dir():
        shutil.copy(Path(__file__).with_name("earlier_names.py"), folder / "src/sitecustomize.py")
    if commit == FIRST:  # later releases run without that library
        install_immutables(folder)
    return folder


def install_immutables(folder: Path) -> None:
    """Compile that library, which has no wheels, into ``folder``. Skips the test if that fails."""
    pip = sys.executable, "-m", "pip", "install", "--quiet", "--target", folder, "immutables"
    if subprocess.run(pip).returncode:
        pytest.skip("immutables cannot be installed: it needs a C compiler and a package index")


def environment_of(checkout: Path) -> dict[str, str]:
    """The environment in which TRex's programs run the code of ``checkout``."""
    return {"PYTHONPATH": str(checkout / "src" if (checkout / "src").is_dir() else checkout)}
