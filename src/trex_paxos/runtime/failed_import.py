"""Telling a failed import from other errors.

A library may be away for a moment, or half written, as while pip replaces it. An import then raises
any kind of error. A restart can help, so the exit code must be one after which systemd restarts.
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
