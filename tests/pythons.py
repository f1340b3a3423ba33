"""Run tests on other Pythons: ``python -m tests.pythons WHAT``.

=============================  ===================================================================
``programs``                   start the four programs on the image's Python, with its libraries
``readme``                     the README's two commands in a fresh clone, on each newer Python
``tests ARGUMENTS OF PYTEST``  those tests on the image's Python and on the newest, side by side
=============================  ===================================================================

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
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from packaging.requirements import Requirement

from tests.readme import README, shell_blocks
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


def tested_minors() -> range:
    """The x of each Python 3.x that the README calls tested."""
    oldest, newest = re.search(r"3\.(\d+) to 3\.(\d+) are tested", README.read_text()).groups()
    return range(int(oldest), int(newest) + 1)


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


def run_on(title: str, minor: int | None, arguments: list[str], needed: list[str]) -> bool:
    """Print the outcome of the tests on one Python. Returns False if they have failed."""
    with tempfile.TemporaryDirectory(prefix="trex-python-") as name:
        folder = Path(name) / "python"
        if not make_environment(folder, minor):
            print(f"SKIPPED the tests on {title}: it cannot be had. Install it, or micromamba")
            return True
        python = folder / "bin" / "python"
        install = python, "-m", "pip", "install", "-qq", "--no-compile"
        subprocess.run([*install, *needed], check=True)
        with _one_at_a_time:
            subprocess.run([*install, "--no-deps", "--editable", ROOT], check=True)
        pytest = python, "-m", "pytest", "-p", "no:cacheprovider", "--basetemp", Path(name) / "tmp"
        ran = subprocess.run([*pytest, *arguments], cwd=ROOT, capture_output=True, text=True)
    print(f"-- {title}\n{ran.stdout}{ran.stderr}", flush=True)
    return ran.returncode == 0


def start_programs() -> bool:
    pinned = ["--constraint", str(ROOT / "deploy" / "constraints.txt")]
    needed = [*pinned, *PROJECT["dependencies"], "pytest", "pytest-timeout"]
    title = f"the image's Python 3.{image_minor()}"
    return run_on(title, image_minor(), ["tests/e2e/test_programs.py"], needed)


def run_readme_on(minor: int) -> bool:
    """Run the README's two commands in a clone of the last commit. Returns False if one fails."""
    with tempfile.TemporaryDirectory(prefix="trex-python-") as name:
        folder, clone = Path(name) / "python", Path(name) / "clone"
        if not make_environment(folder, minor):
            print(f"SKIPPED the README on Python 3.{minor}: install it, or micromamba")
            return True
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        environment = os.environ | {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}"}
        for block in shell_blocks()[:2]:
            began_s = time.monotonic()
            code = subprocess.run(["bash", "-c", block], cwd=clone, env=environment).returncode
            took_s = time.monotonic() - began_s
            print(f"-- Python 3.{minor}: exit code {code} in {took_s:.0f} s: {block}", flush=True)
            if code:
                return False
    return True


def run_readme() -> bool:
    newer = [minor for minor in tested_minors() if minor > sys.version_info.minor]
    failed = [minor for minor in newer if not run_readme_on(minor)]
    return not failed


def run_tests(arguments: list[str]) -> bool:
    wanted = {
        f"the image's Python 3.{image_minor()}": image_minor(),
        f"the newest Python after 3.{sys.version_info.minor}": None,
    }
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run_on, *each, arguments, packages()) for each in wanted.items()]
    return all(each.result() for each in runs)


def main(arguments: list[str]) -> int:
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # pip compiles nothing, so Python has to
    match arguments:
        case ["programs"]:
            has_passed = start_programs()
        case ["readme"]:
            has_passed = run_readme()
        case ["tests", *of_pytest]:
            has_passed = run_tests(of_pytest)
        case _:
            sys.exit(__doc__)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
