"""The commands that show and change groups of workers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    Key,
    Rows,
    end,
    on_cluster,
    output,
    say,
    say_read_limit,
)
from trex_paxos.partitions.cli.advice import command_line

if TYPE_CHECKING:
    from trex_paxos.client import Client

partitions_app = typer.Typer(
    help="Divide work among workers, as in a Kafka consumer group.\n\n"
    "Without a subcommand, list the groups. With --json, each has the keys group, count (0 for "
    "named partitions), workers, partitions, unowned, kept, moving, failing, overdue and returned."
)

Group = Annotated[str, typer.Argument(metavar="GROUP")]
Names = Annotated[list[str], typer.Argument(metavar="NAME")]
WorkerName = Annotated[str, typer.Argument(metavar="WORKER")]


@contextmanager
def _checking_names() -> Iterator[None]:
    """Turn the client's ``ValueError`` for an invalid name into a usage error."""
    try:
        yield
    except ValueError as error:
        end(USAGE, str(error))


@contextmanager
def _saying_warnings() -> Iterator[None]:
    """Print the client's warnings about groups of workers as sentences, unless the user wants a
    log."""
    import logging

    from trex_paxos.partitions.client.waiting import LOG
    from trex_paxos.runtime.output.logs import event_of, fields_of, logs_to_stderr

    def say_instead(record: logging.LogRecord) -> bool:
        is_creation = event_of(record) == "client.group.created"
        say(f"{'The group was created' if is_creation else 'Warning'}: {fields_of(record)['why']}")
        return False

    if not logs_to_stderr():
        LOG.addFilter(say_instead)
    try:
        yield
    finally:
        LOG.removeFilter(say_instead)


@partitions_app.callback(invoke_without_command=True)
@on_cluster(only_reads=True)
async def partitions(client: Client, call: Call) -> None:
    """List the groups of workers. The workers of a group share its partitions, so that each
    partition has one owner.

    A partition without an owner counts as kept if it waits for a worker in its grace time, and
    else as unowned.
    """
    from trex_paxos.core.metadata.partitions.layout import PREFIX
    from trex_paxos.partitions.cli import views
    from trex_paxos.partitions.client.groups import read_groups

    groups = await read_groups(client, is_overview=True)
    rows = [views.group_row(each, as_json=call.as_json) for each in groups]
    say_read_limit(client, PREFIX)
    call.show(rows, "There are no groups")


@partitions_app.command("show")
@on_cluster(only_reads=True)
async def partitions_show(client: Client, call: Call, group: Group) -> None:
    """Show the workers of GROUP, who owns what and since when, and what is being handed over.

    Partitions that are alike share a line. Of a large group, what needs attention comes first, and
    only --json has all.

    The JSON output is a list with one GroupInfo, as in the Python API.
    """
    import msgspec

    from trex_paxos.client.driver.connection_state import now_ms
    from trex_paxos.partitions.cli import views

    with _checking_names():
        info = await client.partitions.info(group)
    if call.as_json:
        call.show([msgspec.to_builtins(info)])
        return
    workers, shares = views.worker_rows(info), views.partition_rows(info, now_ms())
    for at, rows in enumerate(filter(None, (workers, shares))):
        if at:
            with output():
                print()
        call.show(rows[: views.ROWS_MAX])
    is_cut = max(len(workers), len(shares)) > views.ROWS_MAX
    call.explain(views.paragraphs(info, now_ms(), is_cut=is_cut))


@partitions_app.command("owner")
@on_cluster(only_reads=True)
async def partitions_owner(client: Client, group: Group, key: Key) -> Rows:
    """Show the partition of KEY, and its owner, address and fencing token.

    In a group with named partitions, KEY is the name of the partition.

    The JSON keys are group, partition, owner, address and token (0 if there is no owner).
    """
    import msgspec

    from trex_paxos.core.metadata.partitions.layout import Keys
    from trex_paxos.partitions.core.view import route_of

    entries = await client.list(Keys(group).prefix)
    route = route_of({entry.key: entry for entry in entries}, group, key)
    if route is None:
        with _checking_names():
            # Raises with the reason if the group cannot be read.
            await client.partitions.info(group)
        add = command_line("add", group, key)
        end(REFUSED, f"the group {group!r} has no partition {key!r}. {add} adds it")
    return [msgspec.structs.asdict(route)]


@partitions_app.command("add")
@on_cluster()
async def partitions_add(client: Client, group: Group, names: Names) -> Rows:
    """Add named partitions to a group of workers, which is created if necessary.

    Workers begin the partitions at once. A name that is there already is not counted.

    The JSON keys are group and added.
    """
    with _checking_names(), _saying_warnings():
        return [{"group": group, "added": await client.partitions.add(group, names)}]


@partitions_app.command("remove")
@on_cluster()
async def partitions_remove(client: Client, group: Group, names: Names) -> Rows:
    """Remove named partitions from a group of workers.

    The owners of the partitions are asked to stop; the command does not wait for them. A name that
    is not there is not counted.

    The JSON keys are group and removed.
    """
    with _checking_names():
        return [{"group": group, "removed": await client.partitions.remove(group, names)}]


@partitions_app.command("delete")
@on_cluster()
async def partitions_delete(client: Client, group: Group) -> Rows:
    """Delete GROUP with all its partitions. This is refused while one of its workers runs."""
    with _checking_names():
        await client.partitions.delete(group)
    return [{"group": group, "deleted": True}]


@partitions_app.command("drain")
@on_cluster(deadline=None)
def partitions_drain(
    call: Call,
    group: Group,
    worker: WorkerName,
    deadline: Annotated[
        float | None,
        typer.Option(
            "--deadline",
            envvar="TREX_PARTITIONS_DRAIN_DEADLINE",
            min=0,
            help="Maximum seconds to wait for the worker (default: no limit).",
        ),
    ] = None,
    undo: Annotated[
        bool,
        typer.Option(
            "--undo", envvar="TREX_PARTITIONS_DRAIN_UNDO", help="Give the worker its share again."
        ),
    ] = False,
) -> None:
    """Move all partitions away from WORKER, and wait until it has released them.

    WORKER gets no partitions until --undo, also after a restart. Only a default name (host and
    process id) is forgotten, when no worker has run under it for a day. Exit code 4: WORKER still
    owned partitions at the deadline, and stays drained.

    The JSON keys are group, worker and drained.
    """
    from trex_paxos.core.request_errors import Behind

    async def drain(client: Client) -> None:
        try:
            with _checking_names():
                await client.partitions.drain(group, worker, deadline_s=deadline)
        except Behind as error:
            end(NO_QUORUM, str(error))
        call.show([{"group": group, "worker": worker, "drained": True}])
        call.explain([(f"Worker {worker!r} owns no partitions now", _stays_drained(group, worker))])

    async def undrain(client: Client) -> Rows:
        with _checking_names():
            await client.partitions.undrain(group, worker)
        return [{"group": group, "worker": worker, "drained": False}]

    if undo:
        call.run(undrain)
    else:
        call.run(drain, lambda _: _may_be_drained(group, worker))


@partitions_app.command("end-hold")
@on_cluster()
def partitions_end_hold(call: Call, group: Group, worker: WorkerName) -> None:
    """Take all partitions from WORKER, which hangs.

    WORKER is drained, and gets the time to stop that it has asked for. Then its lease is ended.
    Work that still runs there is kept from writing only by its fencing token.

    The JSON keys are group, worker, drained and taken.
    """
    from trex_paxos.health.fmt import plural

    async def end_hold(client: Client) -> None:
        with _checking_names():
            taken = await client.partitions.end_hold(group, worker)
        call.show([{"group": group, "worker": worker, "drained": True, "taken": taken}])
        what = f"Worker {worker!r} owns no partitions now. None had to be taken from it"
        if taken:
            what = (
                f"Worker {worker!r} had not released {plural(taken, 'partition')}, so its lease "
                "was ended. Its work may still run, and only the fencing token keeps that from "
                "writing. End its process"
            )
        call.explain([(what, _stays_drained(group, worker))])

    call.run(end_hold, lambda _: _may_be_drained(group, worker))


def _stays_drained(group: str, worker: str) -> str:
    undo = command_line("drain", group, worker, "--undo")
    return f"It stays drained, also after a restart with that name. To give it work again: {undo}"


def _may_be_drained(group: str, worker: str) -> str:
    undo = command_line("drain", group, worker, "--undo")
    return f"The worker may be drained. To undo that: {undo}"
