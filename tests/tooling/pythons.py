"""Run tests in a new environment: ``python -m tests.tooling.pythons WHAT``.

============  ===================================================================================
``programs``  start the four programs on the image's Python, with only the image's libraries
``readme``    the whole README in a fresh clone, with the newest libraries
============  ===================================================================================
"""

import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.e2e.docs.walks import follow_the_readme
from tests.helpers.readme import shell_blocks
from tests.tooling.versions import PROJECT

ROOT = Path(__file__).parents[2]


def image_python() -> str:
    """The command of the Python that the image has, such as python3.15."""
    text = (ROOT / "deploy" / "Containerfile").read_text()
    (version,) = set(re.findall(r"^FROM python:(3\.\d+)", text, re.MULTILINE))
    return f"python{version}"


def start_programs(folder: Path) -> None:
    if not shutil.which(image_python()):
        print(f"SKIPPED the programs on the image's Python: install {image_python()}")
        return
    subprocess.run([image_python(), "-m", "venv", folder / "python"], check=True)
    python = folder / "python" / "bin" / "python"
    install = python, "-m", "pip", "install", "-qq", "--no-compile"
    pinned = "--constraint", ROOT / "deploy" / "constraints.txt"
    needed = *PROJECT["dependencies"], "pytest", "pytest-timeout"
    subprocess.run([*install, *pinned, *needed], check=True)
    subprocess.run([*install, "--no-deps", "--editable", ROOT], check=True)
    pytest = python, "-m", "pytest", "-p", "no:cacheprovider", "--basetemp", folder / "tmp"
    subprocess.run([*pytest, "tests/e2e/test_programs.py"], cwd=ROOT, check=True)


def run_readme(folder: Path) -> None:
    """Run the README in a clone of the last commit. Its examples come before its tests, which
    install more libraries."""
    subprocess.run(["git", "clone", "--quiet", ROOT, folder], check=True)
    demo, tests = shell_blocks()[:2]
    run_timed(demo, folder)
    follow_the_readme(folder)
    run_timed(tests, folder)


def run_timed(block: str, folder: Path) -> None:
    began_s = time.monotonic()
    subprocess.run(["bash", "-c", block], cwd=folder, check=True)
    print(f"-- passed in {time.monotonic() - began_s:.0f} s: {block}", flush=True)


def main(arguments: list[str]) -> int:
    run = {"programs": start_programs, "readme": run_readme}.get(" ".join(arguments))
    if run is None:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(prefix="trex-python-") as name:
        try:
            run(Path(name))
        except subprocess.CalledProcessError as error:
            print(error, file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
