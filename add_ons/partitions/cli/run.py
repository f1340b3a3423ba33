"""``trex partitions run``: a worker that runs one command for each partition that it owns."""

from __future__ import annotations

from typing import Annotated

import typer

from trex_paxos.cli.commands.locks import KILL_AFTER_S, Command, RunsCommand
from trex_paxos.cli.common import REFUSED, USAGE, Call, end, on_cluster
from trex_paxos.partitions.cli.groups import Group

app = typer.Typer()

Count = Annotated[
    int | None,
    typer.Option(
        "--count",
        envvar="TREX_PARTITIONS_COUNT",
        min=1,
        help="The number of partitions, which are then named from 0 on (default: the names from "
        "`trex partitions add`).",
    ),
]
Name = Annotated[
    str | None,
    typer.Option(
        "--name",
        envvar="TREX_PARTITIONS_NAME",
        help="The name of this worker (default: host and process id).",
    ),
]
Address = Annotated[
    str,
    typer.Option(
        "--address",
        envvar="TREX_PARTITIONS_ADDRESS",
        show_default=False,
        help="The address at which routers reach this worker.",
    ),
]
Weight = Annotated[
    int,
    typer.Option(
        "--weight",
        envvar="TREX_PARTITIONS_WEIGHT",
        min=1,
        help="A worker of twice the weight gets twice the partitions.",
    ),
]
Grace = Annotated[
    float,
    typer.Option(
        "--grace",
        envvar="TREX_PARTITIONS_GRACE",
        min=0,
        help="Seconds that this worker's partitions wait for a worker of the same --name, after "
        "this one has stopped or died.",
    ),
]
Ttl = Annotated[
    float,
    typer.Option(
        "--ttl",
        envvar="TREX_PARTITIONS_TTL",
        min=0.1,
        max=86_400,
        help="Seconds that other workers must wait if this machine fails.",
    ),
]
KillAfter = Annotated[
    float,
    typer.Option(
        "--kill-after",
        envvar="TREX_PARTITIONS_KILL_AFTER",
        min=0,
        help="Seconds from SIGTERM to SIGKILL when a command must end (inf: never). After a lost "
        "lease this time is at most a twelfth of --ttl.",
    ),
]
Restart = Annotated[
    bool,
    typer.Option(
        "--restart",
        envvar="TREX_PARTITIONS_RESTART",
        help="Start COMMAND again also after exit code 0, as a daemon needs.",
    ),
]
Progress = Annotated[
    float | None,
    typer.Option(
        "--progress",
        envvar="TREX_PARTITIONS_PROGRESS",
        min=0.1,
        max=86_000,
        help="Seconds within which COMMAND must touch the file $TREX_PROGRESS_FILE, again and "
        "again. Otherwise COMMAND is ended, and counts as failing.",
    ),
]


@app.command("run", cls=RunsCommand)
@on_cluster(deadline=None, json=False)
def partitions_run(
    call: Call,
    group: Group,
    command: Command,
    count: Count = None,
    name: Name = None,
    address: Address = "",
    weight: Weight = 1,
    grace: Grace = 0.0,
    ttl: Ttl = 10.0,
    kill_after: KillAfter = KILL_AFTER_S,
    restart: Restart = False,
    progress: Progress = None,
) -> None:
    """Be a worker of GROUP: run COMMAND once for each partition that this worker owns.

    COMMAND finds TREX_PARTITION, TREX_PARTITION_GROUP and TREX_FENCING_TOKEN in its environment.
    COMMAND gets SIGTERM when its partition moves, and the partition is released when all processes
    that it started have ended. If COMMAND fails, it is started again after a growing pause, and if
    it keeps failing, at another worker. After exit code 0 COMMAND is started again only with
    --restart.

    SIGTERM or Ctrl-C ends all commands, and then the worker with exit code 0.

    COMMAND becomes the parent of its orphaned descendants, and must reap them.

    Exit code 1: the worker was not allowed to join, or lost its lease while waiting for a command
    to stop. 4: it could not reach a majority of the voters to join. 118: its helper process,
    worker-keeper, was killed. 126 or 127: COMMAND is not executable or does not exist.
    """
    from trex_paxos.cli.wrapper.front import run_keeper
    from trex_paxos.cli.wrapper.job import check_startable, not_started
    from trex_paxos.core.metadata.commands import LEASE_TTL_MS_MAX
    from trex_paxos.partitions.cli.partition_keeper import (
        Join,
        PartitionJob,
        PartitionKeeper,
    )
    from trex_paxos.partitions.cli.trees import last_chance_s
    from trex_paxos.partitions.client.groups import default_name
    from trex_paxos.runtime.system.portable import IS_LINUX

    if not IS_LINUX:
        end(
            REFUSED,
            "`trex partitions run` needs Linux, to find all processes of a command. Here, use "
            "client.partitions.worker() in Python",
        )
    if grace and name is None:
        end(USAGE, "--grace keeps partitions for a worker of the same name. Give --name too")
    try:
        check_startable(command)
    except OSError as error:
        raise typer.Exit(not_started(command, error)) from None
    job, ttl_ms = PartitionJob(command, kill_after, restart, progress), round(ttl * 1000)
    # The worker's default name would have the keeper's process id, but a signal must go to this
    # process.
    worker = default_name() if name is None else name
    join: Join = lambda client, work: client.partitions.worker(  # noqa: E731
        group,
        work,
        count=count,
        name=worker,
        address=address,
        weight=weight,
        grace_s=grace,
        stop_s=min(job.stop_s, LEASE_TTL_MS_MAX // 1000),
        ttl_ms=ttl_ms,
        progress_s=job.progress_s,
        restart=restart,
    )
    code = run_keeper(
        lambda signals, front: PartitionKeeper(job, signals, front).run(call, join),
        min(kill_after, last_chance_s(ttl_ms)),
        f"the process that held the partitions of {group!r} died. Their commands were ended",
    )
    raise typer.Exit(code)
