"""The priority of a line in systemd's journal: see sd-daemon(3).

The journal files a line that begins with ``<3>`` as an error, and removes that prefix. A line
without a prefix counts as information, so ``journalctl -p err`` would not show the line.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from typing import Final

ERROR_PREFIX: Final = "<3>"
PREFIXES: Final = {
    "DEBUG": "<7>",
    "INFO": "<6>",
    "WARNING": "<4>",
    "ERROR": ERROR_PREFIX,
    "CRITICAL": "<2>",
}
"""The prefix for each level of :mod:`logging`."""


def stderr_is_journal() -> bool:
    """True if standard error leads to systemd's journal. The variable JOURNAL_STREAM alone does not
    show that, because a process with a redirected output inherits the variable too."""
    try:
        stream = os.fstat(sys.stderr.fileno())
    except (OSError, ValueError, AttributeError):  # closed, or no file
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


@contextmanager
def printed_as_error() -> Iterator[None]:
    """In the journal, give the priority of an error to each line that the block prints on standard
    error. This is for the last message of a program, which is text and no log event."""
    if not stderr_is_journal():
        yield
        return
    printed = io.StringIO()
    try:
        with redirect_stderr(printed):
            yield
    finally:
        lines = filter(None, printed.getvalue().split("\n"))
        with suppress(OSError):
            sys.stderr.write("".join(f"{ERROR_PREFIX}{line}\n" for line in lines))
            sys.stderr.flush()
