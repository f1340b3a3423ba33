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
from repair.on_server.host import cluster_id_in
from repair.on_server.paths import exists

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

HOME: Final = Path.home() / "trex"
CLUSTER: Final = HOME / "cluster"
CREDENTIALS: Final = CLUSTER / "credentials"
LIFE_SEED: Final = CLUSTER / "life.seed"
"""The initial data of a cluster from `trex init --seed`. Other clusters have no such file."""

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


def cluster_id() -> str:
    """The id of the operator's cluster."""
    return cluster_id_in(CLUSTER)


def _plan_file(name: str) -> Path:
    return CLUSTER / "plans" / f"{name}.json"


def refuse_old_plan() -> None:
    """Stop if version 0.14.0 is halfway through replacing the cluster with a new one."""
    plan = _plan_file("recovery")
    is_switching = exists(HOME / "cluster.next") and not exists(CLUSTER)
    if is_switching or (exists(plan) and '"is_running": true' not in plan.read_text()):
        raise RepairError(
            f"A recovery by TRex 0.14.0 or earlier is unfinished in {HOME}, so nothing was "
            "changed. Install that version on this machine, and finish or cancel the recovery."
        )


def load_plan(name: str, kind: type[_Plan]) -> _Plan | None:
    """The recorded plan of an unfinished command, if there is one."""
    path = _plan_file(name)
    try:
        return kind(**json.loads(path.read_text()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError) as error:
        raise RepairError(f"{path} is unreadable: {error}. Move it away to start over.") from None


def save_plan(name: str, plan: DataclassInstance) -> None:
    """Record a plan durably."""
    path = _plan_file(name)
    path.parent.mkdir(exist_ok=True)
    _sync(path.parent.parent)
    write(path, json.dumps(dataclasses.asdict(plan), indent=2))


def drop_plan(name: str) -> None:
    """Forget the plan of a command that has finished."""
    _plan_file(name).unlink(missing_ok=True)
