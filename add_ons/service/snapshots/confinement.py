"""Keeps a fork from acting on the world, since the program's code runs in the fork too.

This guards against accidents, such as a log that is rotated twice. Native code is not seen.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

_CHANGING: Final = frozenset(("open", "os.rename", "os.remove", "os.truncate"))
_TEMPORARY: Final = frozenset(("tempfile.mkstemp", "tempfile.mkdtemp"))
_EVENTS: Final = _CHANGING | _TEMPORARY | {"exec", "import"}


def is_deployed(file: str, since_s: float) -> bool:
    """True if ``file`` was changed or deleted after the time ``since_s``."""
    try:
        return Path(file).stat().st_ctime > since_s
    except OSError as error:  # a module may also be in a zip file
        return isinstance(error, FileNotFoundError)


def confine(
    since_s: float, on_write: Callable[[str], None], on_import: Callable[[str], None]
) -> None:
    """From now on, report what this process must not do to the two callbacks.

    ``on_write`` is called before the process changes a file, except a temporary file that the
    process has created. ``on_import`` is called before the process runs a file that was deployed
    after ``since_s``. Both get the file's path. The operation goes ahead if the callback returns.
    """
    pid, own = os.getpid(), [os.devnull]
    sys.dont_write_bytecode = True
    with suppress(OSError):  # if memory runs out, Linux shall kill this process and not the voter
        Path("/proc/self/oom_score_adj").write_text("1000")

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event not in _EVENTS or os.getpid() != pid:
            return
        if event in _TEMPORARY:
            own.append(os.fsdecode(args[0]))
        elif event not in _CHANGING:
            file = getattr(args[0], "co_filename", "") if event == "exec" else args[1]
            if file and os.path.isfile(file) and is_deployed(file, since_s):  # noqa: PTH113
                on_import(file)
        elif (file := _changed_file(event, args)) and not file.startswith(tuple(own)):
            on_write(file)

    sys.addaudithook(audit)


def _changed_file(event: str, args: tuple[Any, ...]) -> str:
    """The file that an audited event changes; "" if there is none, or ``tempfile`` is at work."""
    is_read = event == "open" and not args[2] & (os.O_WRONLY | os.O_RDWR)
    is_in_tree = event == "os.remove" and args[1] != -1  # as a temporary folder is removed
    is_temporary = sys._getframe(2).f_globals is vars(tempfile)  # noqa: SLF001
    if isinstance(args[0], int) or is_read or is_in_tree or is_temporary:
        return ""
    return os.fsdecode(args[0])
