"""Programs that give up their start quickly if something is missing, for tests of that failure."""

from __future__ import annotations

import sys
from typing import Final

WAIT_S: Final = 0.5
IMPATIENT: Final = f"""
import runpy, sys
from trex_paxos.runtime.processes import process
process.START_WAIT_S = {WAIT_S}
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""


def impatient(module: str, *arguments: object, flags: tuple[str, ...] = ()) -> list[str]:
    """The command that runs ``module`` in this way."""
    return [sys.executable, *flags, "-c", IMPATIENT, module, *map(str, arguments)]
