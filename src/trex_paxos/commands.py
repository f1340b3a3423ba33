"""The commands that an installation has. Importing a program may take seconds on a busy machine:
Ctrl-C ends it without a traceback also then."""

import gc
import sys
from importlib import import_module
from typing import Final

INTERRUPTED: Final = 130


def _run(program: str) -> None:
    try:
        gc.disable()  # nothing that is imported is garbage
        module = import_module(f"trex_paxos.{program}")
        gc.enable()
        module.main()
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


def trex() -> None:
    """Client, administration and demo."""
    _run("dashboard.cli.__main__")


def trex_voter() -> None:
    """One voter."""
    _run("voters.__main__")


def trex_listener() -> None:
    """One listener."""
    _run("listeners.__main__")


def trex_dash() -> None:
    """The dashboard."""
    _run("dashboard.tui.main")
