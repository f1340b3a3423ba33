"""Getting an hourly backup from the machine that makes them: ``fetch_backup``."""

from __future__ import annotations

import filecmp
import json
import os
from pathlib import Path, PurePosixPath
from typing import Final

from repair import files, machines, server, ssh, trex
from repair.console import RepairError, say, to_do
from repair.on_server.followers import list_backups
from repair.on_server.host import BACKUPS
from repair.on_server.paths import exists

FETCHED: Final = files.HOME / "fetched.backup"
LIST_S: Final = 60
"""How long listing the backups may take. A hung volume must not block a recovery."""
_NAMES_SHOWN: Final = 5


def fetch_backup(name: str | None) -> None:
    """Copy the newest intact backup, or the one called ``name``, to ~/trex/fetched.backup."""
    draft = files.HOME / ".fetching.backup"
    download(name, draft, timeout_s=None)  # the way to get a large backup over a slow link
    if exists(FETCHED) and not filecmp.cmp(draft, FETCHED, shallow=False):
        files.set_aside(FETCHED)
    files.rename(draft, FETCHED)
    trex.run("snapshot", "verify", FETCHED)
    to_do(
        f"To put its keys back into a working cluster, run `trex snapshot restore {FETCHED}`. If "
        f"all disks are lost, run `restore_backup {FETCHED}`."
    )


def newest(directory: Path) -> list[trex.Snapshot]:
    """Fetch the newest hourly backup, if there is one. A machine that the operator has taken off
    the list is not asked, because a thief may have it."""
    try:
        if any(each.host == os.environ.get("APP") for each in machines.read()):
            return [download(None, directory / "hourly.backup")]
    except RepairError as error:
        say(f"Continuing without an hourly backup: {error}")
    return []


def download(
    name: str | None, target: Path, timeout_s: float | None = server.DOWNLOAD_S
) -> trex.Snapshot:
    """Copy the backup called ``name`` to ``target``. The default is this cluster's intact backup
    with the highest slot. The date in a name comes from a clock, which may have been wrong."""
    if not (app := os.environ.get("APP")):
        raise RepairError("APP is not set. Set it in ~/trex/settings.sh, and load that file again.")
    ssh.require_reachable(app, "Use a backup that you have copied to another site.")
    listed = json.loads(ssh.exchange(app, list_backups, {}, timeout_s=LIST_S))
    paths = {PurePosixPath(path).name: path for path in listed}
    if not (names := list(paths)):
        raise RepairError(f"{app} has no backups in {BACKUPS}.")
    newest = f"The newest backups are {', '.join(names[:_NAMES_SHOWN])}."
    if name and (name := PurePosixPath(name).name) not in paths:
        raise RepairError(f"{app} has no backup called {name}. {newest}")
    for each in [name] if name else names:
        say(f"Fetching {paths[each]} from {app}.")
        found = server.fetch_intact(app, paths[each], target, timeout_s)
        if found and (name or found.cluster_id == files.cluster_id()):
            return found
    if name:
        raise RepairError(f"{name} cannot be used. Pass another name. {newest}")
    raise RepairError(f"{app} has no intact backup of this cluster. {newest}")
