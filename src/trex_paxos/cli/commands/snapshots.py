"""Commands for snapshots: make a voter write a snapshot, save a backup, verify a file."""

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
    USAGE,
    Call,
    Json,
    ListenerDirectory,
    Rows,
    end,
    on_cluster,
    reports_errors,
    show,
)
lazy from trex_paxos.admin import backup
lazy from trex_paxos.client import Client
lazy from trex_paxos.core.snapshot import SnapshotError
lazy from trex_paxos.runtime.identity.credentials import Credentials
lazy from trex_paxos.runtime.system import files
lazy from trex_paxos.runtime.system.durable import write_whole
lazy from trex_paxos.runtime.system.files import input_name
lazy from trex_paxos.voters.recovery.seed_file import read_seed_file

snapshot_app = typer.Typer(help="Take a snapshot, save it as a backup, or verify a backup.")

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
            help="Back up the DuckDB file of this stopped listener, if no voter is left.",
        ),
    ] = None,
    directory: ListenerDirectory = None,
) -> None:
    """Save a backup of the cluster, with every write that was acknowledged before this command.

    FILE is written atomically, and replaced if it exists. Only you can read it. FILE may also be a
    pipe, or `-` for standard output. `trex init DIR --seed FILE` makes a new cluster from the
    backup.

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
        call.run(work, lambda _: f"{name} was not written")
    else:
        data = backup.take_stored(cluster, directory or base / stored, stored)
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
