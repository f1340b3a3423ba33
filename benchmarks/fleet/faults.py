"""What the benchmark adds to the guide's program: a database, and faults that files switch on.

The files are in the machine's folder, which is the program's current folder.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

import anyio
from starlette.types import ASGIApp, Receive, Scope, Send

OVERLOADED_S: Final = 5.0
"""How long each answer of an overloaded machine takes. No check waits that long."""


def is_on(fault: str) -> bool:
    """True while the benchmark wants this machine to have ``fault``."""
    return Path(fault).exists()


def read_database() -> str:
    """The database's value, the worker that has read the value, and when."""
    return f"{Path('../database').read_text()} {os.getpid()} {time.monotonic()}"


async def load_profile(_user: str) -> str:
    """Takes the place of the guide's function."""
    return read_database()


def hang_if_asked() -> None:
    """Block the event loop. SIGSTOP would not do, because uvicorn replaces a stopped worker."""
    while is_on("hung"):
        time.sleep(0.1)


def wait_for_start() -> None:
    """Tell the benchmark that this worker is loaded, and be slow to start if asked."""
    print("worker is loaded", flush=True)
    while is_on("starting"):
        time.sleep(0.1)


def with_faults(app: ASGIApp) -> ASGIApp:
    """Middleware that lets ``app`` start slowly, hang, or answer slowly."""

    async def faulty(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            wait_for_start()
        hang_if_asked()
        if is_on("overloaded"):
            await anyio.sleep(OVERLOADED_S)
        await app(scope, receive, send)

    return faulty
