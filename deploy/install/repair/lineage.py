"""Which clusters count as the operator's own: the current one, and those that it has replaced."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from repair import files
from repair.on_server.host import cluster_id_in
from repair.on_server.paths import exists, matching

_PREDECESSORS: Final = "predecessors"
"""A file in the cluster's directory with one id per line, newest first. ``trex-recover`` has the
same file."""

confirmed: Final[set[str]] = set()
"""The other clusters whose machines the operator has agreed to take over."""


def _set_aside() -> list[Path]:
    return matching(files.HOME, "old-*-cluster*")[::-1]


def predecessors() -> list[str]:
    """The ids of the clusters that recoveries have replaced with this one, newest first."""
    if exists(path := files.CLUSTER / _PREDECESSORS):
        return path.read_text().split()
    # Version 0.13.0 wrote no list, but it set the directory of each replaced cluster aside.
    directories = _set_aside() if exists(files.LIFE_SEED) else ()
    return [each for each in map(cluster_id_in, directories) if each]


def own() -> list[str]:
    """The ids of this cluster and its predecessors."""
    return [cluster_id_in(files.CLUSTER), *predecessors()]


def accepted() -> list[str]:
    """The ids of the clusters whose servers a step may change."""
    return [*own(), *sorted(confirmed)]


def pass_on(new: Path) -> None:
    """Record that the cluster in the directory ``new`` replaces this one."""
    files.write(new / _PREDECESSORS, "".join(f"{each}\n" for each in own()))


def previous_directory() -> Path | None:
    """Where the recovery has put the directory of the cluster that it replaces."""
    found = (*_set_aside(), files.NEXT_CLUSTER)
    return next((each for each in found if [cluster_id_in(each)] == predecessors()[:1]), None)
