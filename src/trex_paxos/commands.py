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
_RELOAD_AT_HANGUP: Final = ("agent run", "render")
_END_AT_ONCE: Final = ("config get", "config put", "config list", "config delete", "config cas")
"""Scripts call these often, and most of their time is spent on imports, so even the libraries'
imports are lazy. A longer command must not do that: an upgrade may replace the files meanwhile."""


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


def _is_one_of(commands: tuple[str, ...], words: list[str]) -> bool:
    """True if the arguments ``words`` of ``trex`` name one of ``commands``."""
    while words and words[0].startswith("--"):  # the global options
        words = words[1:] if "=" in words[0] else words[2:]
    return any(" ".join(words[:count]) in commands for count in (1, 2))


def trex() -> None:
    """Run ``trex``: client, administration and demo."""
    if _is_one_of(_END_AT_ONCE, sys.argv[1:]):
        sys.set_lazy_imports("all")
    if _is_one_of(_RELOAD_AT_HANGUP, sys.argv[1:]) and hasattr(signal, "SIGHUP"):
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
