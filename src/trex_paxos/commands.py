"""The entry points of ``trex``, ``trex-voter``, ``trex-listener`` and ``trex-dash``. They make sure
that a program exits properly if it is interrupted, or fails, while it is still being imported.

Importing a program may take seconds on a busy machine. Ctrl-C exits without a traceback, even
during that time.

A failed import exits with code 70, like any other program error. Python's default would be 1, which
in TRex means "refused", and systemd does not restart a voter or listener after that code. So that
this also works in a broken installation, this module's top-level imports use only the standard
library.
"""

import gc
import os
import signal
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from typing import Final, NoReturn

INTERRUPTED: Final = 130
CRASHED: Final = 70
"""As ``runtime.processes.process.CRASHED``, which cannot be imported without libraries."""


def _run(program: str) -> None:
    try:
        _imported(program)()
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


def _imported(program: str) -> Callable[[], None]:
    """The function ``main`` of ``program``."""
    gc.disable()  # imports create almost no garbage
    try:
        import_module("trex_paxos.runtime")
        main: Callable[[], None] = import_module(f"trex_paxos.{program}").main
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a half-written file raises anything
        if not hasattr(os, "fork"):  # on Windows, where the error says what to do
            sys.exit(str(error))
        _end_after_failed_import(error)
    gc.enable()
    return main


def _end_after_failed_import(error: BaseException) -> NoReturn:
    import traceback

    as_error: AbstractContextManager[None]
    try:
        as_error = import_module("trex_paxos.runtime.output.log_priority").printed_as_error()
    except Exception:  # noqa: BLE001 - that file may be broken too
        as_error = nullcontext()
    with as_error:
        traceback.print_exception(error)
        sys.stderr.write(
            f"TRex cannot be imported from {sys.prefix}: a file is missing or damaged. Unless an "
            "installation is in progress, reinstall TRex.\n"
        )
    sys.exit(CRASHED)


def _reloads_at_hangup(words: list[str]) -> bool:
    """True if ``words`` name a command of ``trex`` to which SIGHUP means a reload."""
    while words and words[0].startswith("--"):  # the global options
        words = words[1:] if "=" in words[0] else words[2:]
    return words[:2] == ["agent", "run"] or words[:1] == ["render"]


def trex() -> None:
    """Run ``trex``: client, administration and demo."""
    if _reloads_at_hangup(sys.argv[1:]) and hasattr(signal, "SIGHUP"):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])  # until it has its handler
    _run("cli.__main__")


def trex_voter() -> None:
    """Run ``trex-voter``."""
    _run("voters.__main__")


def trex_listener() -> None:
    """Run ``trex-listener``."""
    _run("listeners.__main__")


def trex_dash() -> None:
    """Run ``trex-dash``, the dashboard."""
    _run("dashboard.main")
