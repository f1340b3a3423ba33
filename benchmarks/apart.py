"""Playing scenes in namespaces of their own, with the code of a chosen release."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from benchmarks.links.__main__ import UNSHARE
from tests.helpers.releases import LAST, ROOT, VERSIONS, check_out, environment_of

Figures = dict[str, object]
COMMITS = {"last": LAST, **VERSIONS}


def code_of(release: str, scratch: Path) -> str:
    """The folder from which Python imports "this" release, or one of COMMITS."""
    folder = ROOT if release == "this" else scratch / release
    if not folder.exists():
        check_out(COMMITS[release], folder)
    return environment_of(folder)["PYTHONPATH"]


def lines_from(
    module: str, inside: Mapping[str, object], code: str, folder: str
) -> Iterator[tuple[str, Figures]]:
    """Run ``module`` with the option ``--inside`` in new namespaces and in ``folder``. Yields each
    scene with its figures, as soon as the program has printed them."""
    # A variable such as TREX_DEADLINE would change what the programs do.
    environment = {name: text for name, text in os.environ.items() if not name.startswith("TREX_")}
    environment |= {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": f"{code}:{ROOT}",
        "PYTHONDONTWRITEBYTECODE": "",
    }
    with subprocess.Popen(
        [*UNSHARE, sys.executable, "-m", module, "--inside", json.dumps(inside)],
        cwd=folder,
        env=environment,
        stdout=subprocess.PIPE,
    ) as process:
        for line in process.stdout:
            scene, figures = json.loads(line, parse_float=lambda text: round(float(text), 3))
            yield scene, figures
