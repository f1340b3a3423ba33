"""Verbs on snapshots: have a voter write one, save one as a backup, check a file."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from trex_paxos.dashboard.cli.common import (
    BROKEN,
    Config,
    Deadline,
    Json,
    ListenerDirectory,
    alone,
    end,
    reports_errors,
    show,
    with_client,
)
from trex_paxos.runtime.cluster_file import ADMIN, credentials_folder, read_cluster
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.voters.client import Client

snapshot_app = typer.Typer(
    help="Have a voter write a snapshot, save one to a file, or check such a file."
)

File = Annotated[Path, typer.Argument(metavar="FILE", dir_okay=False)]
Voter = Annotated[
    int, typer.Option("--voter", envvar="TREX_VOTER", min=0, help="Its id (0: the leader).")
]


@snapshot_app.callback(invoke_without_command=True)
@reports_errors
def snapshot(
    context: typer.Context,
    voter: Voter = 0,
    config: Config = None,
    deadline: Deadline = 30.0,
    as_json: Json = False,
) -> None:
    """Have a voter write a snapshot into its own folder. `save` brings one here, as a backup."""
    if not alone(context):
        return

    async def work(client: Client) -> None:
        chosen = voter or (await client.driver.find_leader()).voter
        slot = await client.driver.snapshot_now(chosen)
        show([{"voter": chosen, "slot": slot}], as_json)

    with_client(config, deadline, work)


@snapshot_app.command()
@reports_errors
def save(
    file: File,
    voter: Voter = 0,
    stored: Annotated[
        str | None,
        typer.Option(
            "--from-listener",
            envvar="TREX_FROM_LISTENER",
            metavar="NAME",
            help="Take it from the store of this stopped listener, if no voter is left.",
        ),
    ] = None,
    directory: ListenerDirectory = None,
    config: Config = None,
    deadline: Deadline = 30.0,
    as_json: Json = False,
) -> None:
    """Save a backup of the cluster: every write that was acknowledged before.

    FILE is written whole or not at all, and replaced if it exists. Only you can read it.
    `trex init DIR --seed FILE` makes a new cluster from it.
    """
    from trex_paxos.dashboard.admin import backup
    from trex_paxos.voters.storage.snapshots import write_whole

    cluster, base = read_cluster(config)
    data = b""

    async def work(client: Client) -> None:
        nonlocal data
        folder = credentials_folder(base, None, ADMIN)
        credentials = Credentials(folder, cluster.cluster_id_bytes)
        data = await backup.take(client.driver, credentials, voter, deadline)

    if stored is None:
        with_client(config, deadline, work, lambda _: f"{file} was not written")
    else:
        data = backup.take_stored(cluster, directory or base / stored, stored)
    try:
        write_whole(file, [data])
    except OSError as error:
        end(BROKEN, f"{file} cannot be written: {error.strerror}")
    show([msgspec.structs.asdict(backup.contents(file, data))], as_json)


@snapshot_app.command()
@reports_errors
def verify(file: File, as_json: Json = False) -> None:
    """Check a snapshot file, byte for byte, and show what is in it. Needs no cluster.

    Exit code 3: it is damaged, or no snapshot.
    """
    from trex_paxos.core.snapshot import SnapshotError
    from trex_paxos.dashboard.admin import backup

    try:
        found = backup.contents(file, file.read_bytes())
    except OSError as error:
        end(BROKEN, f"{file} cannot be read: {error.strerror}")
    except SnapshotError as error:
        end(BROKEN, f"{file} is damaged, or no snapshot: {error}")
    show([msgspec.structs.asdict(found)], as_json)
