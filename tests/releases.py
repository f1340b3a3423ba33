"""The files of earlier releases, from the history of this repository."""

from __future__ import annotations

import io
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
RELEASES = (
    "f5d6e4b", "e69f46a", "d46dd87", "9c56882", "bc410d5",
    "2dc971b", "ebc0ea4", "1edd57f", "e4389e0", "dfedbdb",
)  # fmt: skip
"""The releases before the last one."""
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH, TENTH = RELEASES
"""THIRD is version 0.2.0, which knows feature levels up to 6. FOURTH is 0.3.0, which knows 7.
FIFTH is 0.4.0, which knows 8. SIXTH is 0.5.0, which knows 9. SEVENTH is 0.6.0. EIGHTH is 0.7.0,
the first with the agent and the engine. NINTH is 0.8.0. TENTH is 0.9.0."""
ELEVENTH = "20a1d86"
"""Version 0.10.0."""
LAST = ELEVENTH
"""The last release."""
WITH_SERVICES = "f08f2ac"
"""A release that runs services, and knows feature levels up to 5."""


def check_out(commit: str, folder: Path) -> Path:
    """Write the files of ``commit`` into ``folder``. Skips the test if the clone lacks it."""
    archive = subprocess.run(("git", "archive", commit), cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this clone has no commit {commit}: git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        unpack(files, folder)
    return folder


def unpack(archive: tarfile.TarFile, folder: Path) -> None:
    archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
    archive.extractall(folder)


def environment_of(checkout: Path) -> dict[str, str]:
    """The environment in which ``python -m voters`` and the like run the code of ``checkout``."""
    return {"PYTHONPATH": str(checkout / "src" if (checkout / "src").is_dir() else checkout)}
