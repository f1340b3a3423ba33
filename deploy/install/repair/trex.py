"""Running ``trex`` on the operator's machine. Only its JSON and its exit codes are interpreted."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from repair import cluster_file
from repair.console import RepairError

BROKEN: Final = 3
"""The exit code of ``trex status`` for two clusters, and for an I/O error, which prints no JSON."""
STATUS_DEADLINE_S: Final = 10
CHANGE_DEADLINE_S: Final = 120
"""How long a change of the cluster may go without progress."""


def _call(
    words: tuple[object, ...], config: Path | None = None, *, captures: bool
) -> subprocess.CompletedProcess[str]:
    # The variables of the operator's shell must not point the command at another cluster.
    ignored = ("TREX_CREDENTIALS", "TREX_GROUP", "TREX_WATCH", "TREX_CERT_OUT")
    variables = {name: value for name, value in os.environ.items() if name not in ignored}
    return subprocess.run(
        ["trex", *map(str, words)],  # noqa: S607 - settings.sh puts it on the PATH
        env=variables | {"TREX_CONFIG": str(config or cluster_file.PATH)},
        capture_output=captures,
        text=True,
        check=False,
    )


def run(*words: object, config: Path | None = None) -> None:
    """Run a command on the operator's terminal. Raises :class:`RepairError` if it fails."""
    if code := _call(words, config, captures=False).returncode:
        raise RepairError(f"`trex {words[0]}` exited with {code}. The cause is shown above.")


def rows(*words: object) -> list[dict[str, Any]]:
    """Run a command silently, and return its JSON. Raises :class:`RepairError` if it fails."""
    ran = _call((*words, "--json"), captures=True)
    if ran.returncode:
        raise RepairError(f"`trex {words[0]} {words[1]}` failed: {ran.stderr.strip()}")
    return list(json.loads(ran.stdout))


@dataclass(frozen=True)
class Snapshot:
    """An intact backup, snapshot or salvaged file. A voter's snapshot has no ``cluster_id``."""

    path: Path
    cluster_id: str | None
    slot: int


def verify(path: Path) -> Snapshot:
    """Check a file. Raises :class:`RepairError` if it is missing or corrupt."""
    (row,) = rows("snapshot", "verify", path.absolute())
    return Snapshot(path, row["cluster_id"], row["slot"])


def certificate_states() -> dict[str, str]:
    """The state of each credentials directory, such as "valid" or "revoked"."""
    return {Path(row["folder"]).name: row["state"] for row in rows("cert", "show")}


@dataclass(frozen=True)
class Status:
    """What the running voters report. The sets hold ids of voters."""

    works: bool
    hosts: dict[int, str]
    """The voters according to the cluster's log, with "" for a host that the log lacks."""
    voting: frozenset[int]
    """The voters that respond, and run on the disk that has the vote."""
    learners: frozenset[int]
    """The voters that respond, but run on a new disk or are dormant."""
    may_stop: frozenset[int]
    error: str
    has_two_clusters: bool = False


def status(config: Path | None = None, *, allows_two_clusters: bool = False) -> Status:
    """Ask the voters of ``config``, by default the operator's. It succeeds if none responds. Raises
    :class:`RepairError` for two clusters, because a recovery would take that for an outage."""
    ran = _call(("status", "--json", "--deadline", STATUS_DEADLINE_S), config, captures=True)
    are_two = ran.returncode == BROKEN
    if are_two and not (allows_two_clusters and ran.stdout):
        raise RepairError(ran.stderr.strip())
    answers = [row for row in json.loads(ran.stdout or "[]") if "incarnation" in row]
    informed = [row for row in answers if row["eras"]]
    seats = max(informed, key=lambda row: row["fixed"])["eras"]["now"]["seats"] if informed else []
    disks = {(seat["id"], seat["incarnation"]) for seat in seats}
    awake = (row for row in answers if not row["dormancy"])
    voting = {row["voter"] for row in awake if (row["voter"], row["incarnation"]) in disks}
    may_stop = {row["voter"] for row in answers if row["may_stop"]}
    # A leader's `may_stop` is stricter, but it hands leadership over when systemd stops it.
    if may_stop & {row["voter"] for row in answers if not row["problems"]}:
        may_stop |= {row["voter"] for row in answers if row["leads"]}
    serves = any(row["leads"] and row["writes"] is not False for row in answers)
    return Status(
        works=serves if are_two else ran.returncode == 0,
        hosts={seat["id"]: seat["host"] for seat in seats},
        voting=frozenset(voting),
        learners=frozenset(row["voter"] for row in answers) - voting,
        may_stop=frozenset(may_stop),
        error=ran.stderr.strip(),
        has_two_clusters=are_two,
    )
