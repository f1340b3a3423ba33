"""Build the wheel and the source archive, and run what each of them installs.

``just dist`` leaves both in ``dist/``. Each is installed in an environment of its own, outside of
the checkout, and runs the demo there.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

ROOT = Path(__file__).parents[2]
DIST = ROOT / "dist"
STRANGE = ("PYTHONPATH", "TREX_CONFIG", "TREX_CREDENTIALS")
"""The variables that could make an installation import other code than its own."""


def build(into: Path) -> list[Path]:
    """Build the two files from the checkout."""
    command = [sys.executable, "-m", "build", "--outdir", str(into), str(ROOT)]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return sorted(into.glob(f"trex_paxos-{version()}*"))


def version() -> str:
    """The version in the checkout."""
    from trex_paxos.version import VERSION

    return VERSION


def try_out(distribution: Path) -> None:
    """Install it elsewhere, and run the demo."""
    environment = {name: value for name, value in os.environ.items() if name not in STRANGE}
    with tempfile.TemporaryDirectory() as place:
        venv.create(Path(place) / "env", with_pip=True)
        programs = Path(place) / "env" / "bin"
        for command in (
            [programs / "pip", "install", "--quiet", distribution],
            [programs / "python", "-c", "import trex_paxos; print(trex_paxos.__version__)"],
            [programs / "trex", "deploy-files", "files"],
            [programs / "trex", "demo"],
        ):
            subprocess.run(command, check=True, cwd=place, env=environment)


if __name__ == "__main__":
    made = build(DIST)
    for each in made:
        print(f"== {each.name}", flush=True)
        try_out(each)
    if len(made) != 2:
        sys.exit(f"a wheel and a source archive were expected, there are {len(made)} files")
