"""Run tests on the Python of the image and on the newest one, side by side:
``python -m tests.pythons [ARGUMENTS OF PYTEST]``.

Each Python comes from conda-forge if micromamba is on the PATH, and else from the system. One that
cannot be had is reported in a line that begins with SKIPPED, as pytest's are.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from packaging.requirements import Requirement

from tests.versions import PROJECT

ROOT = Path(__file__).parent.parent
NOT_NEEDED = {
    *("aetcd", "build", "coverage", "fastapi", "gunicorn", "import-linter", "kubernetes-validate"),
    *("mypy", "opentelemetry-sdk", "ruff", "rust-just", "schemathesis", "types-protobuf"),
}
"""The development tools that tests/service does not use. All others are installed."""
MINORS = range(30, sys.version_info.minor, -1)
"""Of the versions 3.x that are newer than this one, the newest first."""

_one_at_a_time = threading.Lock()
"""For what writes to a shared place: micromamba's cache, and the project's metadata in src."""


def image_minor() -> int:
    """The x of the Python 3.x that the image has."""
    text = (ROOT / "deploy" / "Containerfile").read_text()
    (minor,) = set(re.findall(r"^FROM python:3\.(\d+)", text, re.MULTILINE))
    return int(minor)


def packages() -> list[str]:
    tools = PROJECT["optional-dependencies"]["dev"]
    needed = [each for each in tools if Requirement(each).name not in NOT_NEEDED]
    return PROJECT["dependencies"] + needed


def has_run(*command: object) -> bool:
    """Whether the program exists, and ends well."""
    return bool(shutil.which(command[0])) and not subprocess.run(command).returncode


def make_environment(folder: Path, minor: int | None) -> bool:
    """Put Python 3.``minor``, or else the newest, into ``folder``. Returns whether there is one."""
    wanted = f"python=3.{minor}" if minor else f"python>=3.{MINORS[-1]}"
    create = "micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge"
    with _one_at_a_time:
        if has_run(*create, "--prefix", folder, wanted, "pip"):
            return True
    minors = [minor] if minor else MINORS
    return any(has_run(f"python3.{each}", "-m", "venv", "--clear", folder) for each in minors)


def run_on(title: str, minor: int | None, arguments: list[str]) -> bool:
    """Print the outcome of the tests on one Python. Returns False if they have failed."""
    with tempfile.TemporaryDirectory(prefix="trex-python-") as name:
        folder = Path(name) / "python"
        if not make_environment(folder, minor):
            print(f"SKIPPED the tests on {title}: it cannot be had. Install it, or micromamba")
            return True
        python = folder / "bin" / "python"
        install = python, "-m", "pip", "install", "-qq", "--no-compile"
        subprocess.run([*install, *packages()], check=True)
        with _one_at_a_time:
            subprocess.run([*install, "--no-deps", "--editable", ROOT], check=True)
        pytest = python, "-m", "pytest", "-p", "no:cacheprovider", "--basetemp", Path(name) / "tmp"
        ran = subprocess.run([*pytest, *arguments], cwd=ROOT, capture_output=True, text=True)
    print(f"-- {title}\n{ran.stdout}{ran.stderr}", flush=True)
    return ran.returncode == 0


def main(arguments: list[str]) -> int:
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # pip compiles nothing, so Python has to
    wanted = {
        f"the image's Python 3.{image_minor()}": image_minor(),
        f"the newest Python after 3.{sys.version_info.minor}": None,
    }
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run_on, *each, arguments) for each in wanted.items()]
    return 0 if all(each.result() for each in runs) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
