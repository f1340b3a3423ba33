"""The agent's folder below ``/run``: the marks of unlisted members, and a socket for commands.

Only the folder's owner and root can enter it. A request and its answer are one line of JSON each.
After an install, a new command asks an old agent, so the keys of both stay.

A mark is a file if somebody has asked for the unlisting. It is a link once the server's unit has
ended, and the link's text is ENDED, or says how the server has failed. Any agent sees that a link
exists, and can read it whatever the umask of its writer.
"""

from __future__ import annotations

import json
import os
import re
import socket
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.durable import link_whole, write_whole

SOCKET: Final = "agent.sock"
MARK: Final = "unlisted"
ENDED: Final = "ended"
ATTEMPTS: Final = 5
GOOD_RESULTS: Final = ("success", "exec-condition")
"""The values of systemd's SERVICE_RESULT that are no failure."""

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


def ending_of(folder: Path, name: str | None) -> str | None:
    """The text of a mark that is a link, "" for a file, and None if there is no mark."""
    mark = _mark(folder, name)
    try:
        return str(mark.readlink())
    except OSError:
        return "" if os.path.lexists(mark) else None


def failure_of(folder: Path, name: str) -> str:
    """How the server of ``name`` has failed; "" if it has not, or if its unlisting was planned."""
    endings = [each for of in (name, None) if (each := ending_of(folder, of)) is not None]
    return endings[0] if endings and ENDED not in endings and all(endings) else ""


def unlist(folder: Path, name: str | None, ending: str = "") -> None:
    """Mark the member ``name``, or with None the whole machine."""
    mark = _mark(folder, name)
    make_private(folder)
    # Both replace the mark: root must not follow a link that the agent's user has made.
    if ending:
        link_whole(mark, ending)
    else:
        write_whole(mark, [], synced=False)


def note_stop(folder: Path, name: str | None, variables: Mapping[str, str]) -> None:
    """Unlist, by hand or from a unit's ExecStop, which also runs if a server ends by itself."""
    failure = _failure_in(variables)
    if "SERVICE_RESULT" not in variables or (variables.get("MAINPID") and not failure):
        unlist(folder, name)
    elif ending_of(folder, name) != "":
        # Without a failure, the server has exited with 0, or the unit never had a main process.
        # The agent tells these apart by a check.
        unlist(folder, name, failure or ENDED)


def note_end(folder: Path, name: str | None, variables: Mapping[str, str]) -> None:
    """Unlist from a unit's ExecStopPost, which also runs after a failed start. A planned stop
    excuses this end, however it went, but no later one."""
    before = ending_of(folder, name)
    unlist(folder, name, ENDED if before == "" else _failure_in(variables) or before or ENDED)


def _failure_in(variables: Mapping[str, str]) -> str:
    """The failure that systemd reports, such as "signal (killed KILL)"; "" if there is none."""
    result = variables.get("SERVICE_RESULT", "success")
    if result in GOOD_RESULTS:
        return ""
    if status := variables.get("EXIT_STATUS"):
        return f"{result} ({variables.get('EXIT_CODE')} {status})"
    return result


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
