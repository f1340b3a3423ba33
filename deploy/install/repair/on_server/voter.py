"""The steps that stop, clear, format and start a voter, and the one that undoes the clearing.

Before a recovery clears a voter, it creates a *record* in /etc/trex. That directory has a copy of
the server's files, and lists each rename before it happens.
"""

from __future__ import annotations

import json
import shutil
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Final

from repair.on_server.aside import Rename, contents, dated_name, empty, is_mount_point
from repair.on_server.host import (
    DATA,
    ETC,
    UNITS,
    StepError,
    cluster_id_in,
    enabled,
    output,
    run,
    sync,
)
from repair.on_server.journal import VOTER, directories, is_running
from repair.on_server.paths import exists, is_dir, matching

_REPLACED: Final = ("credentials", "life.seed", "cluster.toml")
"""What a recovery overwrites in /etc/trex. The cluster file is put back last."""


def enabled_voters() -> list[int]:
    """The ids of the voters that start when this server boots."""
    return [int(unit.partition("@")[2].partition(".")[0]) for unit in enabled("trex-voter@")]


def stop_voter(voter: int, disables: bool) -> bool:
    """Stop a voter. If ``disables`` is set, it does not start at the next boot either. Returns True
    if the voter was running."""
    unit = f"trex-voter@{voter}"
    was_running = output("systemctl", "is-active", unit) == "active"
    if exists(UNITS / "trex-voter@.service"):
        run("systemctl", *(("disable", "--now") if disables else ("stop",)), unit)
        sync(UNITS)
    return was_running


def start_voter(voter: int, restarts: bool) -> None:
    """Start a voter, now and at every boot."""
    run("systemctl", "enable", f"trex-voter@{voter}")
    sync(UNITS)
    run("systemctl", "restart" if restarts else "start", f"trex-voter@{voter}")


def clear_voter(text: str, voter: int, neighbours: list[int], keeps_record: bool) -> None:
    """Stop a voter, and set its data aside. ``neighbours`` are the voters that belong on this
    server. Any other voter is left over from earlier, and is stopped because it may hold the ports.
    """
    for each in sorted((set(enabled_voters()) - set(neighbours)) | {voter}):
        stop_voter(each, disables=True)
    _, journal = directories(text, voter)
    if is_dir(journal) and is_running(voter, journal):
        raise StepError(f"Voter {voter} is running outside of its systemd unit. Stop it.")
    if contents(journal) and is_mount_point(journal):
        # A journal's directory must be empty, so the old files cannot stay on that disk.
        raise StepError(
            f"The journal's directory {journal} is a mount point. Move everything in it, except "
            f"lost+found, to another disk, for example to {dated_name(DATA, 'journal')}."
        )
    record = _record(text)
    if keeps_record and cluster_id_in(ETC) != tomllib.loads(text)["cluster_id"]:
        _create(record)
    # After the first clearing, the directories hold only the new cluster's data.
    cleared = record / f"cleared-{voter}"
    is_recorded = keeps_record and exists(record) and not exists(cleared)
    _empty_both(text, voter, _recording(record) if is_recorded else Path.rename)
    if is_recorded:
        cleared.touch()
        sync(record)


def _empty_both(text: str, voter: int, rename: Rename) -> None:
    directory, journal = directories(text, voter)
    if journal.parent != directory:
        empty(journal, rename)
    empty(directory, rename)


def _record(text: str) -> Path:
    return ETC / f"old-before-{tomllib.loads(text)['cluster_id']}"


def _create(record: Path) -> None:
    if not exists(record):
        draft = record.with_suffix(".draft")
        shutil.rmtree(draft, ignore_errors=True)
        draft.mkdir(0o700)
        if kept := [ETC / name for name in _REPLACED if exists(ETC / name)]:
            run("cp", "--archive", "--dereference", *kept, draft)
        sync(draft)
        draft.rename(record)


def _recording(record: Path) -> Rename:
    def rename(source: Path, target: Path) -> None:
        with (record / "renames").open("a", encoding="utf-8") as file:
            print(json.dumps([str(source), str(target)]), file=file)
        sync(record)
        source.rename(target)

    return rename


def format_voter(text: str, voter: int, has_seed: bool) -> None:
    """Create the empty journal of a voter that :func:`clear_voter` has cleared."""
    paths = directories(text, voter)
    for directory in paths:
        with suppress(FileNotFoundError):  # the root of a new disk belongs to root
            shutil.chown(directory, "trex", "trex")
    seed = ("--seed", str(ETC / "life.seed")) if has_seed else ()
    run(VOTER, "format", "--config", ETC / "cluster.toml", "--id", str(voter), *seed)
    sync(*paths)


def can_put_back(text: str) -> bool:
    """False if the server has the new cluster file ``text``, but no record of what it replaced."""
    return exists(_record(text)) or cluster_id_in(ETC) != tomllib.loads(text)["cluster_id"]


def put_back(text: str) -> None:
    """Undo what the recovery with the cluster file ``text`` has done to this server's files."""
    if not exists(record := _record(text)):
        return
    for cleared in matching(record, "cleared-*"):
        _empty_both(text, int(cleared.name.partition("-")[2]), Path.rename)
        cleared.unlink()
        sync(record)
    renames = record / "renames"
    for line in reversed(renames.read_text("utf-8").splitlines() if exists(renames) else ()):
        source, target = map(Path, json.loads(line))
        if exists(target):
            target.rename(source)
            sync(source)
    for name in _REPLACED:
        if exists(record / name):
            options = ("--archive", "--no-target-directory", "--remove-destination")
            run("cp", *options, record / name, (ETC / name).resolve())
        elif name != "credentials":
            (ETC / name).unlink(missing_ok=True)
    sync(ETC)
    record.rename(dated_name(ETC, "cancelled"))
