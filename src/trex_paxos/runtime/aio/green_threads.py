"""Programs in which gevent or eventlet has replaced Python's threads.

There, an event loop "in a thread of its own" runs in the thread of its caller, who then waits for
ever.
"""

from __future__ import annotations

import threading


def check_threads() -> None:
    """Raise ``RuntimeError``, which says what to do, if ``threading`` starts no real threads."""
    library = threading.get_ident.__module__.partition(".")[0]
    if library != "_thread":
        patch = "monkey_patch" if library == "eventlet" else "monkey.patch_all"
        raise RuntimeError(
            f"{library} has replaced Python's threads, and TRex needs a real one for its event "
            f"loop. Call {patch}(thread=False) instead of {patch}(). With gunicorn, use the worker "
            "class gthread."
        )
