"""``trex watch``: print each change as soon as it is committed."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    ViaPorts,
    end,
    on_cluster,
    say,
)
from trex_paxos.cli.hangup import outlast_hangup_without_terminal

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from trex_paxos.client.deliveries import Delivery
    from trex_paxos.core.metadata.commands import Change

app = typer.Typer()


@app.command()
@on_cluster(only_reads=True)
def watch(
    call: Call,
    since: Annotated[
        int | None,
        typer.Option(
            "--since", envvar="TREX_SINCE", min=0,
            help=(
                "Start after this slot, or with the whole state if it is 0 (default: from now on)."
            ),
        ),
    ] = None,
    kind: Annotated[
        str | None,
        typer.Option("--kind", envvar="TREX_KIND", help=(
            "Show only changes of this kind: config, member, lease or claim."
        )),
    ] = None,
    prefix: Annotated[
        str,
        typer.Option("--prefix", envvar="TREX_WATCH_PREFIX", help="Only keys with this prefix."),
    ] = "",
    count: Annotated[
        int,
        typer.Option(
            "--count", envvar="TREX_COUNT", min=0, help="Stop after this many changes (0: never)."
        ),
    ] = 0,
    via: ViaPorts = None,
) -> None:  # fmt: skip
    """Print changes as they are committed, until Ctrl-C. With --json, each line is one object.

    The changes come from the multicast stream. Voters are only asked for what was missed. With a
    reader's or writer's certificate that cannot receive the stream, use --via to follow a listener.
    An etcd port shows only keys: no members, leases or locks, and not who wrote. Pass --kind config
    to fail over between HTTP and etcd ports. With --via and --credentials, no cluster file is
    needed.

    Exit code 4: no --via address responded within --deadline (by default 5 seconds at the start,
    and 60 later). 1: a certificate was rejected, or the changes after --since are no longer kept.

    With --via, the command resumes after a broken connection without repeating changes. It exits
    with status 4 if all the listeners stay unreachable.
    """
    if kind not in (None, "config", "member", "lease", "claim"):
        end(USAGE, "--kind must be config, member, lease or claim")
    import anyio

    from trex_paxos.client.deliveries import CompactedError

    outlast_hangup_without_terminal()
    try:
        if via:
            anyio.run(_watch_port, call, via, since, kind, prefix, count)
        else:
            _watch_stream(call, since, kind, prefix, count)
    except CompactedError as error:
        end(
            REFUSED,
            f"The changes before slot {error.first_slot} are no longer kept. Use --since 0 to "
            "begin with the whole state",
        )


async def _watch_port(
    call: Call, via: list[str], since: int | None, kind: str | None, prefix: str, count: int
) -> None:
    from trex_paxos.client.watch.follower import (
        OUTAGE_S,
        SLOT_MAX,
        PortFollower,
        WatchQuestion,
    )
    from trex_paxos.client.watch.watches import PrefixWatch

    addresses, folder = call.ports(via)
    waits = call.deadline_s, call.deadline_s if call.has_deadline else OUTAGE_S
    since = since and min(since, SLOT_MAX)
    question = WatchQuestion(addresses, prefix, since, kind, False, *waits)
    async with PrefixWatch(PortFollower(question, folder)) as changes:
        say(f"following {changes.via} from slot {changes.slot}")
        if changes.keys_only and kind is None:
            say("This is an etcd port. It shows only keys: no members, leases or locks")
        await _print(changes, call.as_json, count, "The listener's history is too short")


def _watch_stream(call: Call, since: int | None, kind: str | None, prefix: str, count: int) -> None:
    import logging

    import anyio

    from trex_paxos.listeners.following.logs import FAILURE_LOG, LOG
    from trex_paxos.listeners.listener import DeadlineError
    from trex_paxos.listeners.source.network import SourceError
    from trex_paxos.runtime.output.logs import event_of

    def is_news(record: logging.LogRecord) -> bool:
        # An error message reports these events.
        return event_of(record) not in ("listener.metadata.absent", "listener.failed")

    for log in (LOG, FAILURE_LOG):
        log.addFilter(is_news)
    try:
        anyio.run(_watch, call, since, kind, prefix, count)
    except SourceError as error:
        end(REFUSED, str(error))
    except DeadlineError:
        end(
            NO_QUORUM,
            f"Nothing was received from the cluster for {call.deadline_s:g} s. Check that the "
            "voters run (`trex status`), and that multicast reaches this machine (`[stream] "
            "interface` in the cluster file)",
        )
    finally:
        for log in (LOG, FAILURE_LOG):
            log.removeFilter(is_news)


async def _watch(call: Call, since: int | None, kind: str | None, prefix: str, count: int) -> None:
    from trex_paxos.client.deliveries import why_ahead
    from trex_paxos.core.machine import OWN_MACHINE
    from trex_paxos.core.monitoring.vitals import NO_METADATA
    from trex_paxos.listeners.listener import DeadlineError, open_listener
    from trex_paxos.listeners.options import ListenerOptions

    cluster, base = call.read_cluster()
    credentials = call.credentials_folder(base)
    options = ListenerOptions(helps=False)
    name = f"trex-watch-{os.getpid()}"
    async with open_listener(cluster, credentials, name=name, options=options) as listener:
        try:
            await listener.wait_ready(call.deadline_s)
        except DeadlineError:
            from trex_paxos.listeners.source.key_fetcher import why_no_key

            if why := why_no_key(listener.status.stream):
                end(NO_QUORUM, f"This process cannot follow the cluster: {why}")
            raise
        if listener.status.machine == OWN_MACHINE:
            end(REFUSED, f"There is nothing to watch: {NO_METADATA}")
        say(f"following {cluster.name} from slot {listener.applied}")
        if since is not None and since > listener.applied:
            say(why_ahead(since, listener.applied))
        changes = listener.changes(since, kind=kind, prefix=prefix)
        await _print(changes, call.as_json, count, "Output is too slow")


async def _print(
    deliveries: AsyncIterator[Delivery], as_json: bool, count: int, why_lagged: str
) -> None:
    """Print the changes. Stop after ``count`` changes, unless ``count`` is 0. If changes were
    skipped, say so on stderr, with the cause ``why_lagged``."""
    from trex_paxos.client.deliveries import Lagged, Reset, SlotChanges

    shown = 0
    async for delivery in deliveries:
        match delivery:
            case SlotChanges(slot=slot, changes=changes, writer=writer, caller=caller):
                pass
            case Reset(to_slot=slot, changes=changes):
                writer = caller = None
            case Lagged(from_slot=first, to_slot=last):
                typer.echo(
                    f"{why_lagged}: the changes of slots {first} to {last} were skipped",
                    err=True,
                )
                continue
            case _:
                continue
        for change in changes:
            print((_change_json if as_json else _change_words)(slot, change, writer, caller))
            shown += 1
            if shown == count:
                return
        sys.stdout.flush()


def _change_json(slot: int, change: Change, writer: str | None, caller: str | None) -> str:
    from trex_paxos.client.txnfile import member_fields
    from trex_paxos.core.metadata.commands import Member
    from trex_paxos.health.fmt import json_line, plain

    old, new = (
        member_fields(row) if isinstance(row, Member) else plain(row)
        for row in (change.old, change.new)
    )
    fields = {"slot": slot, "kind": change.kind, "key": change.key, "old": old, "new": new}
    return json_line(
        fields | {"writer": writer, "caller": caller}, for_terminal=sys.stdout.isatty()
    )


def _change_words(slot: int, change: Change, writer: str | None, caller: str | None) -> str:
    from trex_paxos.health.fmt import delimited, one_line, written_by

    rows = f"{_row(change.old)} -> {_row(change.new)}"
    key = delimited(change.key)
    return one_line(f"{slot} {change.kind} {key}: {rows}{written_by(writer, caller)}")


def _row(row: object) -> str:
    from trex_paxos.core.metadata.commands import BytesEntry, Claim, ConfigEntry, Lease, Member
    from trex_paxos.core.metadata.nodes.status import status_of
    from trex_paxos.health.fmt import not_text, pairs

    match row:
        case BytesEntry(raw=raw):
            return not_text(raw)
        case ConfigEntry(value=value):
            return repr(value)
        case Member():
            parts = [status_of(row) if row.node else row.state, f"weight {row.weight}"]
            return " ".join([*parts, pairs(row.attributes)] if row.attributes else parts)
        case Lease(ttl_ms=ttl_ms):
            return f"{ttl_ms} ms"
        case Claim():
            return f"{row.kind} {row.name!r} {f'token {row.token}' if row.token else 'waits'}"
        case _:
            return "-"
