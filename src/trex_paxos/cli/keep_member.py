"""``trex members join --keep``: keeps a member registered until Ctrl-C or SIGTERM."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    UNKNOWN,
    USAGE,
    Call,
    end,
    reader_may_leave,
    say,
)
from trex_paxos.runtime.output.log_priority import PREFIXES, stderr_is_journal

if TYPE_CHECKING:
    from trex_paxos.client import Client
    from trex_paxos.client.registration import MemberEvent, Registration


WARNINGS: Final = {
    "client.member.lost": "trex: ",
    "client.member.check_passed": "trex: ",
    "client.member.check_failed": "trex: the check fails: ",
    "client.member.check_flaky": "Warning: ",
    "client.member.check_steady": "trex: ",
    "client.member.taken_over": "Warning: ",
    "client.member.waiting": "Waiting to join: ",
}
"""The events that the command prints, each with the beginning of its line."""
CROWDED: Final = "Waiting to join: the voters are busy with many clients. This may take two minutes"


async def _show_joins(call: Call, kept: Registration) -> None:
    shown_slot = 0
    while True:
        losses = kept.losses
        if kept.slot != shown_slot:  # a failed check is a loss without a new join
            shown_slot = kept.slot
            with reader_may_leave():
                call.show([{"member": kept.member, "slot": kept.slot, "lease": kept.lease}])
        await kept.wait_lost(losses)
        await kept.wait_joined()


async def keep_member(
    client: Client,
    call: Call,
    member: str,
    ttl_ms: int,
    fields: dict[str, Any],
    before_join: Callable[[], Awaitable[None]],
    after_join: Callable[[], Awaitable[None]],
) -> None:
    """Join ``member`` on a lease, and keep it in the ring until Ctrl-C or SIGTERM. The member joins
    again after a lost lease. ``fields`` are further arguments of ``client.registered``. Exits with
    an error if another client removes the member, or if leaving fails."""
    import logging
    import signal

    import anyio

    from trex_paxos.client.crowd_waits import CrowdedStart
    from trex_paxos.client.leases import LOG
    from trex_paxos.core.request_errors import Fenced, TrexError, Unauthorized

    if call.has_deadline:
        start = None
        await before_join()
    else:
        start = CrowdedStart(client.driver, lambda: say(CROWDED))
        await start.persist(before_join)

    def show(event: MemberEvent, why: str) -> None:
        is_refused = kept is not None and isinstance(kept.error, Unauthorized)
        is_last = is_refused and not outlasts_refusal  # the command's error will say why
        if event in WARNINGS and not (event == "client.member.waiting" and is_last):
            priority = PREFIXES["WARNING"] if stderr_is_journal() else ""
            say(priority + WARNINGS[event] + why)

    outlasts_refusal = "check" in fields or "grace_s" in fields
    kept: Registration | None = None
    failure: Exception | None = None

    async def stay() -> None:
        nonlocal kept, failure
        try:
            async with client.registered(
                member, ttl_ms=ttl_ms, _on_event=show, _start=start, **fields
            ) as kept:
                with staying:
                    await after_join()
                    await _show_joins(call, kept)
        except (TrexError, ValueError, OverflowError, OSError) as error:
            failure = error
        group.cancel_scope.cancel()

    staying, silence = anyio.CancelScope(), logging.NullHandler()
    LOG.addHandler(silence)  # without a handler, Python would print each event a second time
    try:
        with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with anyio.create_task_group() as group:
                group.start_soon(stay)
                await anext(signals)
                if kept is not None:
                    staying.cancel()
                    await anext(signals)  # a second signal ends the wait for the voters
                group.cancel_scope.cancel()
    finally:
        LOG.removeHandler(silence)
    if isinstance(failure, Fenced):
        raise typer.Exit(REFUSED)  # the reason has been printed
    if type(failure) is ValueError:
        end(USAGE, f"--ttl: {failure}")
    if failure is not None:
        raise failure
    if kept is not None and kept.error is not None:
        code = NO_QUORUM if kept.error.retry_safe else UNKNOWN
        code = REFUSED if isinstance(kept.error, Unauthorized) else code
        end(code, f"member {member!r} may stay until its lease ends: {kept.error}")
