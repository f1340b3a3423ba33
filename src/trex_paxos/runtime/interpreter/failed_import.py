"""Detects whether an exception was raised while a module was being imported.

A library can be briefly missing or half written, for example while pip is replacing it, and an
import can then raise any kind of error. A restart may fix that, so the process must exit with a
code after which systemd restarts it.
"""

from __future__ import annotations

from traceback import walk_tb


def is_failed_import(error: BaseException) -> bool:
    """True if ``error``, or an error that caused it, was raised while a module was imported."""
    cause: BaseException | None = error
    while cause is not None:
        # The body of a module, or the code that reads its file. A traceback begins where the error
        # was caught, so the program's own main module is not in it.
        for frame, _ in walk_tb(cause.__traceback__):
            code = frame.f_code
            if code.co_name == "<module>" or code.co_filename.startswith("<frozen importlib"):
                return True
        cause = cause.__cause__
    return False
