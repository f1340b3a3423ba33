"""Getting data from the backup machine, $APP: ``fetch_backup``, and the seeds of a recovery."""

from __future__ import annotations

import filecmp
import json
import os
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from repair import files, machines, server, ssh, trex
from repair.console import RepairError, say, to_do
from repair.on_server.followers import list_backups, list_listeners, save_listener
from repair.on_server.host import BACKUPS
from repair.on_server.paths import exists
from trex_paxos.core.recovery import sources_of
from trex_paxos.core.seed import Seed, SeedError, decode_seed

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


def _trusted_app() -> str:
    """$APP, or "" if the operator has taken it off the list, because a thief may have it."""
    app = os.environ.get("APP", "")
    return app if any(each.host == app for each in machines.read()) else ""


def newest(directory: Path) -> list[trex.Snapshot]:
    """Fetch the newest hourly backup, if there is one."""
    try:
        if _trusted_app():
            return [download(None, directory / "hourly.backup")]
    except RepairError as error:
        say(f"Continuing without an hourly backup: {error}")
    return []


def of_listeners(directory: Path, others: Sequence[trex.Snapshot]) -> list[trex.Snapshot]:
    """Fetch the state of each listener on $APP that fits the recovery's ``others`` seeds. No other
    machine is asked, because a listener's state is not signed."""
    try:
        if not (app := _trusted_app()):
            raise RepairError(f"APP is not set to a machine in {machines.PATH}.")
        ssh.require_reachable(app, "If you can repair that, do so first.")
        if not (listeners := json.loads(ssh.exchange(app, list_listeners, {}, timeout_s=LIST_S))):
            raise RepairError(f"{app} has no listener with a store.")
    except RepairError as error:
        say(f"Continuing without a listener, which could have later writes: {error}")
        return []
    saved: list[trex.Snapshot] = []
    for place, (name, has_other_results) in enumerate(listeners.items(), 1):
        target = directory / f"listener-{place}.backup"
        if has_other_results:
            say(f"Leaving out the listener {name}, which reports other results than the voters'.")
            continue
        say(f"Saving the listener {name} on {app} as {target}.")
        try:
            data = ssh.exchange(app, save_listener, {"name": name}, timeout_s=server.DOWNLOAD_S)
            target.write_bytes(data)
            saved.append(trex.verify(target))
        except RepairError as error:
            say(f"Continuing without the listener {name}, which may have later writes: {error}")
            say(f"If {app} still has TRex 0.15.0, run `install_on {app}`, and repeat this command.")
    return _fitting(saved, others) if saved else []


def _fitting(saved: list[trex.Snapshot], others: Sequence[trex.Snapshot]) -> list[trex.Snapshot]:
    """Those of ``saved`` that ``trex-voter recover`` can merge with ``others``, and each other."""
    seeds, fitting = list(map(_decoded, others)), []
    if _why_not_merged(seeds):
        return saved  # no listener is to blame, and `trex-voter recover` says which file is
    for each in sorted(saved, key=lambda each: -each.slot):
        if each.cluster_id != files.cluster_id():
            say(f"Leaving out {each.path}, which is from another cluster.")
        elif why := _why_not_merged([*seeds, seed := _decoded(each)]):
            say(f"Leaving out {each.path}, which does not fit the other data: {why}.")
        else:
            seeds.append(seed)
            fitting.append(each)
    return fitting


def _decoded(file: trex.Snapshot) -> Seed:
    return decode_seed(file.path.name, file.path.read_bytes())


def _why_not_merged(seeds: Sequence[Seed]) -> str:
    try:
        sources_of(None, seeds)
    except SeedError as error:
        return str(error).partition(". ")[0]  # the rest is advice for a recovery by hand
    return ""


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
