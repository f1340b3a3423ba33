"""Getting an hourly backup from the machine that makes them: ``fetch_backup``."""

from __future__ import annotations

import filecmp
import json
import os
from pathlib import Path, PurePosixPath
from typing import Final

from repair import files, server, ssh, trex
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
    to_do(f"If you want to restore this backup, run: restore_backup {FETCHED}")


def download(
    name: str | None, target: Path, timeout_s: float | None = server.DOWNLOAD_S
) -> trex.Snapshot:
    """Copy the backup called ``name``, by default the newest intact one, to ``target``."""
    if not (app := os.environ.get("APP")):
        raise RepairError("APP is not set. Set it in ~/trex/settings.sh, and load that file again.")
    ssh.require_reachable(app, "Use a backup that you have copied to another site.")
    listed = json.loads(ssh.exchange(app, list_backups, {}, timeout_s=LIST_S))
    paths = {PurePosixPath(path).name: path for path in listed}
    if not (names := sorted(paths, reverse=True)):
        raise RepairError(f"{app} has no backups in {BACKUPS}.")
    newest = f"The newest backups are {', '.join(names[:_NAMES_SHOWN])}."
    if name and (name := PurePosixPath(name).name) not in paths:
        raise RepairError(f"{app} has no backup called {name}. {newest}")
    for each in [name] if name else names:
        say(f"Fetching {paths[each]} from {app}.")
        if found := server.fetch_intact(app, paths[each], target, timeout_s):
            return found
    if name:
        raise RepairError(f"{name} cannot be used. Pass another name. {newest}")
    raise RepairError(f"None of the backups on {app} is intact.")
