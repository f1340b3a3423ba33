"""The agent's folder below ``/run``: the marks of unlisted members, and a socket for commands.

Only the folder's owner and root can enter it. A request and its answer are one line of JSON each.
After an install, a new command asks an old agent, so the keys of both stay.
"""

from __future__ import annotations

import json
import os
import re
import socket
import stat
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

from trex_paxos.core.cluster import ConfigError

SOCKET: Final = "agent.sock"
MARK: Final = "unlisted"
ATTEMPTS: Final = 5

Answer: TypeAlias = dict[str, Any]


def check_name(name: str) -> None:
    """Raise :class:`ConfigError` unless ``name`` can be part of a mark's file name."""
    if not re.fullmatch(r"[\w@.-]{1,60}", name):
        raise ConfigError(
            f"{name!r} cannot be the NAME of [members.NAME], which has up to 60 letters, digits, "
            "and any of _ - . @"
        )


def make_private(folder: Path) -> None:
    """Make ``folder`` if it is missing. Raises :class:`ConfigError` if others can change it."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise ConfigError(
            f"other users can write to {folder}, and so could unlist members. Give --run-dir a "
            "folder of its own, with the mode 700"
        )


def _mark(folder: Path, name: str | None) -> Path:
    if name is None:
        return folder / MARK
    check_name(name)
    return folder / f"{MARK}.{name}"


def is_unlisted(folder: Path, name: str) -> bool:
    """True if the member ``name`` is unlisted, alone or with all others."""
    return os.path.lexists(_mark(folder, None)) or os.path.lexists(_mark(folder, name))


def unlist(folder: Path, name: str | None) -> None:
    """Mark the member ``name``, or with None the whole machine."""
    make_private(folder)
    with suppress(FileExistsError):  # root must not follow a link that the agent's user has made
        _mark(folder, name).touch(exist_ok=False)


def relist(folder: Path, name: str | None) -> None:
    """Remove the mark of the member ``name``, or with None all marks."""
    _mark(folder, name).unlink(missing_ok=True)
    if name is None:
        for each in folder.glob(f"{MARK}.*"):
            each.unlink(missing_ok=True)


def ask(
    folder: Path, verb: str, name: str | None, deadline_s: float, **more: object
) -> Answer | None:
    """The agent's answer; None if no agent runs. An older agent ignores ``more``. Raises
    ``TimeoutError``."""
    for _ in range(ATTEMPTS):  # a reload ends the open connections
        with socket.socket(socket.AF_UNIX) as link, suppress(ConnectionError):
            link.settimeout(deadline_s)
            try:
                link.connect(str(folder / SOCKET))
            except (FileNotFoundError, ConnectionRefusedError):
                return None
            link.sendall(json.dumps({"verb": verb, "name": name, **more}).encode() + b"\n")
            with link.makefile("rb") as lines:
                if (line := lines.readline()).endswith(b"\n"):
                    return dict(json.loads(line))
    raise TimeoutError
