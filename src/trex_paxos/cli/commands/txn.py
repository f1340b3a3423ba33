"""``trex txn``: run a transaction from a file, and print the results."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer
lazy from msgspec.structs import asdict

from trex_paxos.cli.common import (
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    reader_may_leave,
)
lazy from trex_paxos.cli.edits import refusals
lazy from trex_paxos.cli.keyfiles.formats import FileFaultError, read_text
lazy from trex_paxos.client import Client, Rejected
lazy from trex_paxos.client.driver.connection_state import now_ms
lazy from trex_paxos.client.txnfile import TXN_FILE_BYTES_MAX, FileError, TxnFile, read_txn, rows_of
lazy from trex_paxos.core.metadata.commands import (
    ConfigEntry,
    ConfigPage,
    Member,
    MemberPage,
    TxnDone,
)
lazy from trex_paxos.health.fmt import entry_row, pairs
lazy from trex_paxos.health.judge.ring_words import status_cells

app = typer.Typer()


@app.command()
@on_cluster()
def txn(
    call: Call,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="`-`: read standard input.")],
) -> None:
    """Change several keys and members in one atomic transaction, with optional conditions.

    FILE is JSON, or the same in TOML: {"compare": [{"config": "a", "slot": 12}], "then": [{"put":
    {"key": "a", "value": "1"}}], "else": [{"get": {"key": "a"}}]}. See docs/keys.md.

    Exit code 0: the comparison held; 1: it did not, and `else` was run; 2: nothing was
    changed, because the transaction was refused or a file cannot be used.
    """
    try:
        name, text = read_text(file, TXN_FILE_BYTES_MAX)
        asked = read_txn(text, name)
    except (FileError, FileFaultError) as error:
        end(USAGE, f"{error}. Nothing was sent")
    held = False

    async def work(client: Client) -> None:
        nonlocal held
        try:
            done = await client.txn(
                compare=asked.compare,
                then=[operation for _, operation in asked.then],
                otherwise=[operation for _, operation in asked.otherwise],
            )
        except Rejected as error:
            end(USAGE, f"{error}. Nothing was changed")
        held = done.held
        with reader_may_leave():
            call.show(list(_rows(asked, done, as_json=call.as_json)))

    with refusals(USAGE):
        call.run(work)
    if not held:
        raise typer.Exit(REFUSED)


def _rows(asked: TxnFile, done: TxnDone, *, as_json: bool) -> Iterator[dict[str, object]]:
    """A row of output for the transaction's comparison, and one for each operation that was
    done."""
    for row, result in zip(map(asdict, rows_of(asked, done)), (done, *done.results), strict=True):
        if as_json:
            yield row
        elif result is done:
            yield row | {"result": "held" if done.held else "did not hold"}
        elif isinstance(result, ConfigPage | MemberPage):
            yield row | {"result": _lines(result)}
        elif isinstance(result, ConfigEntry):
            yield row | {"result": entry_row(result, as_json)}
        elif isinstance(result, Member) and result.node:
            yield row | {"result": _fields(result)}
        else:
            yield row


def _lines(page: ConfigPage | MemberPage) -> str:
    """A page of results as the text of one table cell, with a line for each row."""
    if isinstance(page, ConfigPage):
        fields = [entry_row(entry, as_json=False) for entry in page.entries]
    else:
        fields = [_fields(member) for member in page.members]
    return "\n".join(map(pairs, fields))


def _fields(member: Member) -> dict[str, object]:
    """The fields of a member, for a table. For a node of a data store, the node's status replaces
    the raw field ``node``."""
    fields = asdict(member)
    if fields.pop("node", None):
        fields |= status_cells(member, now_ms(), as_json=False)
    return fields
