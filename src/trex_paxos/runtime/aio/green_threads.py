"""Detection of gevent and eventlet, which can replace Python's threads with green threads.

An event loop in a green thread really runs in the caller's thread, so the caller would wait
forever. Even if these libraries leave the threads alone, they still replace ``queue.SimpleQueue``
with a queue that only works within one thread. So TRex's threads use the original, from this
module.
"""

from __future__ import annotations

import threading
from _queue import SimpleQueue

__all__ = ["SimpleQueue", "check_threads", "has_real_threads"]


def has_real_threads() -> bool:
    """False if ``threading`` starts green threads."""
    return threading.get_ident.__module__ == "_thread"


def check_threads() -> None:
    """Raise ``RuntimeError``, with advice, if ``threading`` does not start real threads."""
    if not has_real_threads():
        library = threading.get_ident.__module__.partition(".")[0]
        patch = "monkey_patch" if library == "eventlet" else "monkey.patch_all"
        raise RuntimeError(
            f"{library} has replaced Python's threads, and TRex needs a real one for its event "
            f"loop. Call {patch}(thread=False) instead of {patch}(). With gunicorn, use the worker "
            "class gthread."
        )
