"""Finding the Python interpreter with which TRex starts its child processes."""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from pathlib import Path

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.runtime.system.paths import exists


class NoInterpreterError(OSError, BaseTrexError):
    """This program has no Python interpreter that could run a child process."""


def python_executable() -> str:
    """Return ``sys.executable``, unless that is a program that embeds Python, such as uWSGI. In
    that case, return the interpreter below ``sys.prefix``. Raises :class:`NoInterpreterError` if
    there is none, or if the program is frozen."""
    path = Path(sys.executable or "")
    if re.fullmatch(r"python[\d.]*", path.name):
        return sys.executable
    if getattr(sys, "frozen", False):
        raise NoInterpreterError(
            "this program is frozen, for example by PyInstaller, so it has no Python interpreter "
            "for TRex's child processes. Run the program from a normal Python installation"
        )
    if path.name and not _embeds_python(path):
        return sys.executable
    found = Path(sys.prefix, "bin", "python{}.{}".format(*sys.version_info))
    if not exists(found):
        raise NoInterpreterError(
            f"sys.executable ({sys.executable!r}) is not Python, and {found} does not exist. Set "
            "sys.executable to the interpreter of the environment in which TRex is installed"
        )
    return str(found)


def _embeds_python(path: Path) -> bool:
    """True if ``path`` is uWSGI, or is the running program and had no Python command line."""
    if path.name.startswith("uwsgi"):
        return True
    with suppress(OSError):  # only Linux has /proc
        return not sys.orig_argv and path.samefile("/proc/self/exe")
    return False
