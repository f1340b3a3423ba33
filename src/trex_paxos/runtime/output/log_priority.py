"""Marks log lines with their priority, so that ``journalctl -p err`` finds TRex's errors.

systemd's journal takes a line's priority from a prefix, which it then removes (see sd-daemon(3)).
For example, ``<3>`` marks an error. A line without a prefix is recorded as mere information.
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
    except OSError, ValueError, AttributeError:  # closed, or no file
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
