"""Commands for snapshots: make a voter write one, and save, verify or restore a backup."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Annotated

import typer
lazy import msgspec

from trex_paxos.cli.common import (
    BROKEN,
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    Json,
    ListenerDirectory,
    Rows,
    end,
    on_cluster,
    reports_errors,
    show,
    signals_as_interrupts,
)
lazy from trex_paxos.admin import backup
lazy from trex_paxos.cli.edits import refusals
lazy from trex_paxos.cli.restore import Restore
lazy from trex_paxos.client import Client, NoQuorum
lazy from trex_paxos.core.snapshot import SnapshotError
lazy from trex_paxos.runtime.identity.credentials import Credentials
lazy from trex_paxos.runtime.system import files
lazy from trex_paxos.runtime.system.durable import write_whole
lazy from trex_paxos.runtime.system.files import input_name
lazy from trex_paxos.voters.recovery.seed_file import read_seed_file

snapshot_app = typer.Typer(help="Take a snapshot, or save, verify or restore a backup.")

File = Annotated[
    Path, typer.Argument(metavar="FILE", dir_okay=False, help="`-`: standard input or output.")
]
Voter = Annotated[
    int,
    typer.Option("--voter", envvar="TREX_VOTER", min=0, help="Id of the voter (0: the leader)."),
]


@snapshot_app.callback(invoke_without_command=True)
@on_cluster(deadline=30.0)
async def snapshot(client: Client, voter: Voter = 0) -> Rows:
    """Have a voter write a snapshot into its own folder. `save` downloads one as a backup."""
    chosen = voter or (await client.driver.find_leader()).voter
    slot = await client.driver.snapshot_now(chosen)
    return [{"voter": chosen, "slot": slot}]


@snapshot_app.command()
@on_cluster(deadline=30.0, groups=True, cluster_wins=True)
def save(
    call: Call,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="`-`: standard output.")],
    voter: Voter = 0,
    stored: Annotated[
        str | None,
        typer.Option(
            "--from-listener",
            envvar="TREX_FROM_LISTENER",
            metavar="NAME",
            help="Back up the state of this listener, if no voter is left. It may be running. Its "
            "store is copied temporarily, beside itself or else into TMPDIR.",
        ),
    ] = None,
    directory: ListenerDirectory = None,
) -> None:
    """Save a backup of the cluster, with every write that was acknowledged before this command.

    FILE is written atomically, and replaced if it exists. Only you can read it. FILE may also be a
    pipe, or `-` for standard output. `trex snapshot restore FILE` puts the backup's keys back, and
    `trex-voter recover --seed FILE` uses it after the voters' disks are lost.

    With --group, or with TREX_GROUP and no other cluster file, the command covers each group of a
    sharded service. Then FILE is a new folder, which gets a backup of each group.
    """
    if call.groups and (stored or str(file) == "-"):
        end(
            USAGE,
            "Groups are saved from their voters into a folder. To save a single group, pass its "
            "cluster file with --config instead",
        )
    elif call.groups:
        from trex_paxos.add_ons import load_add_on

        save_groups: Callable[[Call, Path, Callable[[Call, Path], None]], None]
        save_groups = load_add_on("service.cli.backups").save_groups
        save_groups(call, file, lambda one, its_file: _save(one, its_file, voter))
    elif str(file) != "-" and os.path.isdir(file):  # noqa: PTH112 - it never raises
        end(
            USAGE,
            f"{file} is a directory. Pass a file name, or --group for each group of a sharded "
            "service",
        )
    else:
        _save(call, file, voter, stored, directory)


def _save(
    call: Call, file: Path, voter: int, stored: str | None = None, directory: Path | None = None
) -> None:
    cluster, base = call.read_cluster()
    name, data = files.output_name(file), b""

    async def work(client: Client) -> None:
        nonlocal data
        folder = call.credentials_folder(base)
        credentials = Credentials(folder, cluster.cluster_id_bytes)
        data = await backup.take(client.driver, credentials, voter, call.deadline_s)

    if stored is None:
        try:
            call.run(work, lambda _: f"{name} was not written")
        except NoQuorum as error:
            end(
                NO_QUORUM,
                f"no quorum: {error}. {name} was not written. To save a surviving voter's data "
                "without a majority, stop that voter and run `trex-voter salvage --id ID --out "
                "FILE` on its machine",
            )
    else:
        with signals_as_interrupts():
            data = backup.take_stored(cluster, directory or base / stored, stored, call.deadline_s)
    try:
        found = backup.contents(file, data)
    except SnapshotError as error:
        end(BROKEN, f"{name} was not written, because the snapshot is damaged: {error}")
    report = sys.stderr if files.is_standard_output(file) else sys.stdout
    try:
        files.write_file(file, [data], write_whole)
    except OSError as error:
        end(BROKEN, f"{name} cannot be written: {files.reason_of(error, file.parent)}")
    with redirect_stdout(report):
        call.show([msgspec.structs.asdict(found)])


@snapshot_app.command()
@on_cluster(deadline=30.0)
def restore(
    call: Call,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="`-`: standard input.")],
    prefix: Annotated[
        str | None,
        typer.Option(
            "--prefix",
            metavar="PREFIX",
            help="Only the keys and members whose names begin with PREFIX.",
        ),
    ] = None,
    members: Annotated[
        bool,
        typer.Option(
            "--members",
            help="Also restore permanent members and ring settings. This never ends a drain.",
        ),
    ] = False,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run",
            help="Only show what would change. Exit code: 0 if nothing would, 1 if something "
            "would, 2 or higher after an error, like `diff`.",
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Accept a backup of another cluster. With a backup of this cluster, also restore "
            "names that --prefix matches only in part, such as app-dev/a for the prefix app.",
        ),
    ] = False,
) -> None:
    """Give the running cluster's permanent keys the values in a backup, and delete newer keys.

    The command shows the difference and asks. Values are shown only on a terminal or with --json.
    Before it writes, it saves before-restore-SLOT.backup in the current directory. Restoring that
    file undoes this run, and all later writes. To undo a restore that took several runs, use the
    first run's file.

    Leases, locks, whatever is on a lease, members that a process holds, and the cluster's own
    records stay as they are. So do groups of workers, keys that somebody writes meanwhile, and
    rings with a store or a plan, which the command lists.

    A large restore takes several transactions, so readers can see it half done. If it is
    interrupted, run the same command again. If the majority is lost, use `trex-voter recover`.
    """
    if prefix == "":
        end(USAGE, "--prefix is empty, so it would match every key. Pass a non-empty prefix")
    with refusals(USAGE if dry_run else REFUSED):
        work = Restore(
            call, file, prefix or "", members=members, dry_run=dry_run, yes=yes, force=force
        )
        call.run(work.run, work.interrupted)


@snapshot_app.command()
@reports_errors
def verify(file: File, as_json: Json = False) -> None:
    """Check a snapshot file, byte for byte, and show what is in it. Needs no cluster.

    Exit code 3: the file is damaged, or is not a snapshot.
    """
    try:
        found = backup.contents(file, read_seed_file(file))
    except OSError as error:
        end(BROKEN, f"{input_name(file)} cannot be read: {error.strerror}")
    except SnapshotError as error:
        end(BROKEN, f"{input_name(file)} is damaged, or is not a snapshot: {error}")
    show([msgspec.structs.asdict(found)], as_json)
