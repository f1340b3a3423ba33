"""Getting an hourly backup from the machine that makes them: ``fetch_backup``."""

from __future__ import annotations

import filecmp
import os
from pathlib import Path, PurePosixPath
from typing import Final

from repair import files, on_server, server, trex
from repair.console import RepairError, say, to_do

FETCHED: Final = files.HOME / "fetched.backup"
_NAMES_SHOWN: Final = 5


def fetch_backup(name: str | None) -> None:
    """Copy the newest backup, or the one called ``name``, to ~/trex/fetched.backup."""
    draft = files.HOME / ".fetching.backup"
    download(name, draft)
    if FETCHED.exists() and not filecmp.cmp(draft, FETCHED, shallow=False):
        files.set_aside(FETCHED)
    files.rename(draft, FETCHED)
    trex.run("snapshot", "verify", FETCHED)
    to_do(f"If you want to restore this backup, run: restore_backup {FETCHED}")


def download(name: str | None, target: Path) -> trex.Snapshot:
    """Copy a backup to ``target``, and verify it."""
    if not (app := os.environ.get("APP")):
        raise RepairError("APP is not set. Set it in ~/trex/settings.sh, and load that file again.")
    server.require_reachable(app, "Use a backup that you have copied to another site.")
    paths = {
        PurePosixPath(path).name: path for path in server.take_step(app, on_server.list_backups)
    }
    if not paths:
        raise RepairError(f"{app} has no backups in {on_server.BACKUPS}.")
    newest = f"The newest backups are {', '.join(sorted(paths, reverse=True)[:_NAMES_SHOWN])}."
    chosen = PurePosixPath(name).name if name else max(paths)
    if chosen not in paths:
        raise RepairError(f"{app} has no backup called {chosen}. {newest}")
    say(f"Fetching {paths[chosen]} from {app}.")
    server.download(app, paths[chosen], target)
    try:
        return trex.verify(target)
    except RepairError as error:
        raise RepairError(f"{error}\nPass another name than {chosen}. {newest}") from None
