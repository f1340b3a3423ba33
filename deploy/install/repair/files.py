"""The files in ~/trex, and how they are changed so that an interruption loses nothing."""

from __future__ import annotations

import dataclasses
import fcntl
import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from repair.console import RepairError, say
from repair.on_server.aside import dated_name
from repair.on_server.paths import exists

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

HOME: Final = Path.home() / "trex"
CLUSTER: Final = HOME / "cluster"
CREDENTIALS: Final = CLUSTER / "credentials"
LIFE_SEED: Final = CLUSTER / "life.seed"
"""The initial data of a restored cluster. Other clusters have no such file."""
NEXT_CLUSTER: Final = HOME / "cluster.next"

_Plan = TypeVar("_Plan", bound="DataclassInstance")


def lock() -> None:
    """Keep other commands from running until this process exits."""
    try:
        fcntl.flock(os.open(HOME, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise RepairError(f"Another command is working on {CLUSTER}. Wait for it.") from None


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rename(source: Path, target: Path) -> None:
    """Rename a file or a directory durably."""
    _sync(source)
    source.replace(target)
    _sync(target.parent)


def write(path: Path, text: str) -> None:
    """Replace a file, so that a power failure leaves either the old file or the new one."""
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    draft.write_text(text, encoding="utf-8")
    rename(draft, path)


def set_aside(path: Path) -> None:
    """Give ``path`` a dated name, if it exists."""
    if exists(path):
        target = dated_name(path.parent, path.name)
        rename(path, target)
        say(f"{path} is now {target}.")


def switch_cluster(new: Path) -> None:
    """Make the directory ``new`` the operator's cluster, and set the old one aside."""
    if new != NEXT_CLUSTER:
        set_aside(NEXT_CLUSTER)
        rename(new, NEXT_CLUSTER)
    set_aside(CLUSTER)
    finish_switch()


def finish_switch() -> None:
    """Take the last step of :func:`switch_cluster`, if an interruption has left it undone."""
    if exists(NEXT_CLUSTER) and not exists(CLUSTER):
        rename(NEXT_CLUSTER, CLUSTER)


def _plan_file(name: str, cluster: Path | None = None) -> Path:
    # Plans are kept with their cluster, so that a restore leaves the old cluster's plans behind.
    return (cluster or CLUSTER) / "plans" / f"{name}.json"


def load_plan(name: str, kind: type[_Plan], cluster: Path | None = None) -> _Plan | None:
    """The recorded plan of an unfinished command, if there is one."""
    path = _plan_file(name, cluster)
    try:
        return kind(**json.loads(path.read_text()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError) as error:
        raise RepairError(f"{path} is unreadable: {error}. Move it away to start over.") from None


def save_plan(name: str, plan: DataclassInstance, cluster: Path | None = None) -> None:
    """Record a plan durably."""
    path = _plan_file(name, cluster)
    path.parent.mkdir(exist_ok=True)
    _sync(path.parent.parent)
    write(path, json.dumps(dataclasses.asdict(plan), indent=2))


def drop_plan(name: str) -> None:
    """Forget the plan of a command that has finished."""
    _plan_file(name).unlink(missing_ok=True)
