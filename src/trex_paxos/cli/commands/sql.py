"""``trex sql``: query a listener on this machine with SQL, or save a copy of its DuckDB file."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import Annotated, Final, Literal

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    SOCKET,
    USAGE,
    Call,
    ListenerDirectory,
    ListenerName,
    end,
    given_text,
    listener_socket,
    listener_sockets,
    on_cluster,
    signals_as_interrupts,
)
lazy from trex_paxos.cli import tables
lazy from trex_paxos.cli.edits import progress_bar
lazy from trex_paxos.core.cluster import ConfigError, JournalConfig
lazy from trex_paxos.core.stream.freshness import STALE_MS
lazy from trex_paxos.health.fmt import age
lazy from trex_paxos.listeners.replica import STORE_FILE
lazy from trex_paxos.listeners.sql.queries import SqlDeadlineError, SqlError
lazy from trex_paxos.listeners.sql.unix_socket import PauseRequest, Request, reply_from
lazy from trex_paxos.listeners.store.file import StoreError
lazy from trex_paxos.listeners.store.saving import save_store
lazy from trex_paxos.runtime.identity.cluster_file import read_cluster

app = typer.Typer()

UNIT_CONFIG: Final = Path("/etc/trex/cluster.toml")
UNIT_DATA: Final = Path("/var/lib/trex")
UNIT_PREFIX: Final = "listener-"
"""The listener of ``trex-listener@NAME.service`` has the cluster file UNIT_CONFIG, and a folder in
UNIT_DATA whose name is UNIT_PREFIX and then NAME.
"""


@app.command()
@on_cluster()
def sql(
    call: Call,
    query: Annotated[
        str | None,
        typer.Argument(metavar="SELECT", help="One SELECT; `-`: read it from standard input."),
    ] = None,
    listener: ListenerName = None,
    directory: ListenerDirectory = None,
    at_least: Annotated[
        int | None,
        typer.Option(
            "--at-least", envvar="TREX_AT_LEAST", min=0,
            help="Wait until the listener has stored this slot, to see your own write.",
        ),
    ] = None,
    read: Annotated[
        Literal["local", "linearizable", "stale"],
        typer.Option(
            "--read", envvar="TREX_READ",
            help="linearizable: include every write that was acknowledged before. Such a read "
            "asks a majority of the voters. stale: accept old rows from a store that has stopped.",
        ),
    ] = "local",
    save: Annotated[
        Path | None,
        typer.Option(
            "--save", metavar="FILE",
            help="Instead of a SELECT: copy the store of a running or stopped listener to this new "
            "file, which DuckDB opens without TRex.",
        ),
    ] = None,
) -> None:  # fmt: skip
    """Query the data and its history with SQL, through a listener on this machine.

    Tables: members, member_health, member_events, ring, config, leases, leased, locks, elections,
    voters, commits, history, ballots, listener; for all rings: rings, ring_members, ring_ranges,
    ring_shares. The state at an earlier slot: members_at(slot), member_health_at(slot),
    config_at(slot), ring_members_at(slot), diff(a, b); the slot of a time: slot_at(time); who was
    down, and why: members_down_at(time). For nodes of a data store: ring_nodes, ring_health,
    ring_zone_loss, ring_plans. For workers: partitions.
    """
    if (query is None) == (save is None):
        end(USAGE, "pass either one SELECT, or --save FILE")
    path = listener_socket(call, listener, directory or _folder_of_unit(call, listener))
    deadline_ms = max(1, round(call.deadline_s * 1000))
    try:
        if save is not None:
            _save(call, path, save, PauseRequest(deadline_ms, at_least, read))
            return
        text = given_text("SELECT", query) or ""
        result = reply_from(path, Request(text, deadline_ms, at_least, read))
    except SqlDeadlineError as error:
        end(NO_QUORUM, str(error))
    except SqlError as error:
        end(REFUSED, str(error).splitlines()[0])
    columns = _unique(result.columns)
    rows: list[dict[str, object]] = [
        {
            column: _nested(value, kind) if call.as_json else value
            for column, value, kind in zip(columns, row, result.types, strict=True)
        }
        for row in result.rows
    ]
    tables.show(rows, call.as_json, f"no rows ({', '.join(columns)})", verbatim=True)
    age_ms = None if read == "linearizable" else result.age_ms  # a majority has just confirmed it
    typer.echo(f"as of slot {result.slot}, {_how_old(result.lag, age_ms)}", err=True)


def _save(call: Call, socket: Path, target: Path, request: PauseRequest) -> None:
    store, progress = socket.with_name(STORE_FILE), partial(progress_bar, what="copying")
    try:
        with signals_as_interrupts():
            slot = save_store(store, socket, target, request, _journal_of(call, socket), progress)
    except StoreError as error:
        end(REFUSED, str(error))
    row = {"file": str(target), "slot": slot, "bytes": target.stat().st_size}
    tables.show([row], call.as_json, "", verbatim=True)


def _journal_of(call: Call, socket: Path) -> JournalConfig:
    """The voters' settings, by the cluster file of the listener at ``socket``. ``--dir`` needs no
    cluster file, and the defaults hold then."""
    try:
        is_of_unit = socket.parent.parent == UNIT_DATA
        return read_cluster(UNIT_CONFIG if is_of_unit else call.config)[0].journal
    except ConfigError:
        return JournalConfig()


def _how_old(lag: int, age_ms: int | None) -> str:
    """The lag of the rows, or their age: a listener that is cut off does not know its lag."""
    if age_ms is None or 0 <= age_ms < STALE_MS:
        return f"{lag} behind"
    how_old = "of unknown age" if age_ms < 0 else f"{age(age_ms)} old"
    if lag:
        how_old += f", at least {lag} behind"
    return f"{how_old}: the voters have not confirmed this listener's copy. Run `trex doctor`"


def _folder_of_unit(call: Call, name: str | None) -> Path | None:
    """The folder of the listener ``name`` that systemd runs, or, without a name, of the only such
    listener that is running. None if systemd has no listeners here, or if the user means another
    cluster or listener. Otherwise exits if ``name`` is unknown, or if there is no name and not
    exactly one listener runs.
    """
    folders = {
        folder.name.removeprefix(UNIT_PREFIX): folder
        for folder in sorted(UNIT_DATA.glob(f"{UNIT_PREFIX}*"))
    }
    if not folders or not os.path.lexists(UNIT_CONFIG):
        return None
    if call.config or os.path.lexists("cluster.toml"):
        cluster, base = call.read_cluster()
        beside = [socket.parent.name for socket in listener_sockets(base)]
        if beside if name is None else name in beside:
            return None
        if cluster.cluster_id != read_cluster(UNIT_CONFIG)[0].cluster_id:
            return None
    if name in folders:
        return folders[name]
    # Another user cannot see the socket. The query then fails, and says who may ask.
    running = [
        each
        for each, folder in folders.items()
        if os.path.lexists(folder / SOCKET) or not os.access(folder, os.X_OK)
    ]
    if name is not None or len(running) != 1:
        end(
            REFUSED,
            f"Listeners running under systemd on this machine: {', '.join(running) or 'none'}. "
            "Choose one with --listener NAME, or start one with `systemctl start "
            "trex-listener@NAME`",
        )
    return folders[running[0]]


def _unique(columns: tuple[str, ...]) -> list[str]:
    """Make the column names unique: a name that SQL has repeated gets a number."""
    names: list[str] = []
    for column in columns:
        name, number = column, 1
        while name in names or (number > 1 and name in columns):
            number += 1
            name = f"{column}_{number}"
        names.append(name)
    return names


def _nested(value: object, kind: str) -> object:
    if kind == "JSON" and isinstance(value, str):
        import msgspec

        try:
            return msgspec.json.decode(value)
        except ValueError, RecursionError:
            return value  # only DuckDB accepts this JSON, such as 1000 levels of nesting
    return value.hex() if isinstance(value, bytes) else value
