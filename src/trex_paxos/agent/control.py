"""How ``trex agent`` commands talk to the agent: a control socket and marker files, in the agent's
directory under ``/run``.

Only the directory's owner and root can enter it. On the socket, each request and each response is
one line of JSON. The JSON keys must not change, because after an upgrade a new command talks to an
old agent.

A *marker* is a file that records that a member, or the whole machine, is unlisted (taken out of
service). It has two forms:

- An empty file means that someone requested the unlisting.
- A symbolic link means that the server's systemd unit has stopped. The link's target is not a path,
  but the word "ended" or a description of how the server failed.

The second form is a link because an agent of any version can see that it exists, and because it is
readable regardless of the writer's umask.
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
from trex_paxos.runtime.system.durable import link_whole, write_whole
from trex_paxos.runtime.system.paths import matching
from trex_paxos.version import VERSION

SOCKET: Final = "agent.sock"
MARKER: Final = "unlisted"
ENDED: Final = "ended"
ATTEMPTS: Final = 5
GOOD_RESULTS: Final = ("success", "exec-condition")
"""The values of systemd's SERVICE_RESULT that are no failure."""

Answer: TypeAlias = dict[str, Any]


def check_name(name: str) -> None:
    """Raise :class:`ConfigError` unless ``name`` can be part of a marker's file name."""
    if not re.fullmatch(r"[\w@.-]{1,60}", name):
        raise ConfigError(
            f"{name!r} is not a valid NAME for [members.NAME]. Use up to 60 letters, digits, and "
            "any of _ - . @"
        )


def make_private(folder: Path) -> None:
    """Make ``folder`` if it is missing. Raises :class:`ConfigError` if others can change it."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise ConfigError(
            f"other users can write to {folder}, and so could unlist members. Set --run-dir to a "
            "dedicated directory with mode 700"
        )


def _marker_path(folder: Path, name: str | None) -> Path:
    if name is None:
        return folder / MARKER
    check_name(name)
    return folder / f"{MARKER}.{name}"


def is_unlisted(folder: Path, name: str) -> bool:
    """True if the member ``name`` is unlisted, alone or with all others."""
    return any(os.path.lexists(_marker_path(folder, owner)) for owner in (None, name))


def read_marker(folder: Path, name: str | None) -> str | None:
    """The marker's target if it is a link, "" if it is a file, and None if there is none."""
    marker = _marker_path(folder, name)
    try:
        return str(marker.readlink())
    except OSError:
        return "" if os.path.lexists(marker) else None


def failure_of(folder: Path, name: str) -> str:
    """How the server of ``name`` has failed; "" if it has not, or if its unlisting was planned."""
    texts = [each for owner in (name, None) if (each := read_marker(folder, owner)) is not None]
    return texts[0] if texts and ENDED not in texts and all(texts) else ""


def unlist(folder: Path, name: str | None, target: str = "") -> None:
    """Write the marker of the member ``name``, or with None that of the whole machine."""
    marker = _marker_path(folder, name)
    make_private(folder)
    # Both replace the marker: root must not follow a link that the agent's user has made.
    if target:
        link_whole(marker, target)
    else:
        write_whole(marker, [], synced=False)


def note_stop(folder: Path, name: str | None, variables: Mapping[str, str]) -> None:
    """Unlist, by hand or from a unit's ExecStop, which also runs if a server ends by itself."""
    failure = _failure_in(variables)
    if "SERVICE_RESULT" not in variables or (variables.get("MAINPID") and not failure):
        unlist(folder, name)
    elif read_marker(folder, name) != "":
        # Without a failure, the server has exited with 0, or the unit never had a main process.
        # The agent tells these apart by a health check.
        unlist(folder, name, failure or ENDED)


def note_end(folder: Path, name: str | None, variables: Mapping[str, str]) -> None:
    """Unlist from a unit's ExecStopPost, which also runs after a failed start. After a planned
    stop, this exit is no failure, whatever its result. A later exit can be one."""
    before = read_marker(folder, name)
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
    """Remove the marker of the member ``name``, or with None all markers."""
    _marker_path(folder, name).unlink(missing_ok=True)
    if name is None:
        for each in matching(folder, f"{MARKER}.*"):
            each.unlink(missing_ok=True)


def ask(
    folder: Path, verb: str, name: str | None, deadline_s: float, **more: object
) -> Answer | None:
    """Send a request, and return the answer; None if no agent runs. Raises ``TimeoutError``."""
    for _ in range(ATTEMPTS):  # a reload ends the open connections
        with socket.socket(socket.AF_UNIX) as connection, suppress(ConnectionError):
            connection.settimeout(deadline_s)
            try:
                connection.connect(str(folder / SOCKET))
            except FileNotFoundError, ConnectionRefusedError:
                return None
            request = {"verb": verb, "name": name, **more, "sender_version": VERSION}
            connection.sendall(json.dumps(request).encode() + b"\n")
            with connection.makefile("rb") as lines:
                if (line := lines.readline()).endswith(b"\n"):
                    return dict(json.loads(line))
    raise TimeoutError
