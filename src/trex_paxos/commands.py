"""Entry points of the installed commands.

Importing a program may take seconds on a busy machine. Ctrl-C during that time also ends the
program without a traceback.
"""

import gc
import sys
from importlib import import_module
from typing import Final

INTERRUPTED: Final = 130


def _run(program: str) -> None:
    try:
        try:
            import_module("trex_paxos.runtime")
        except ImportError as error:  # on Windows
            sys.exit(str(error))
        gc.disable()  # imports create almost no garbage
        module = import_module(f"trex_paxos.{program}")
        gc.enable()
        module.main()
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


def trex() -> None:
    """Run ``trex``: client, administration and demo."""
    _run("dashboard.cli.__main__")


def trex_voter() -> None:
    """Run ``trex-voter``."""
    _run("voters.__main__")


def trex_listener() -> None:
    """Run ``trex-listener``."""
    _run("listeners.__main__")


def trex_dash() -> None:
    """Run ``trex-dash``, the dashboard."""
    _run("dashboard.tui.main")
