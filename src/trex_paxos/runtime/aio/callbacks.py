"""Lets an event-loop callback use anyio.

A callback runs outside any task, where anyio may be unable to detect that it is running on asyncio.
"""

from __future__ import annotations

import sys


def allow_anyio_in_callback() -> None:
    """Let the running callback, and the callbacks scheduled from there, make scopes and start
    tasks.

    If the package sniffio is installed, anyio asks sniffio which loop runs. Outside a task, sniffio
    knows that only under ``anyio.run``, and not in a program that ``asyncio.run`` has started.
    """
    if sniffio := sys.modules.get("sniffio"):
        sniffio.current_async_library_cvar.set("asyncio")
