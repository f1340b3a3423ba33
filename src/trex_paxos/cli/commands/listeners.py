"""``trex listeners``: list the listeners, or wait until a write has reached all of them."""

from __future__ import annotations

import math
from typing import Annotated, Final

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    reader_may_leave,
    say,
)
lazy from trex_paxos.client import Client
lazy from trex_paxos.client.driver.driver import newest_slot
lazy from trex_paxos.core.stream.census import Doubt
lazy from trex_paxos.health.gather.listener_survey import Survey
lazy from trex_paxos.health.show import listener_report

app = typer.Typer()

WAIT_S: Final = 30.0


@app.command()
@on_cluster(only_reads=True)
def listeners(
    call: Call,
    wait_s: Annotated[
        float | None,
        typer.Option(
            "--wait",
            min=0,
            help="Seconds to wait until all listeners have the slot "
            f"(default with --slot: {WAIT_S:g}).",
        ),
    ] = None,
    slot: Annotated[
        int | None,
        typer.Option(
            "--slot",
            min=0,
            help="The slot to wait for (default with --wait: the cluster's newest).",
        ),
    ] = None,
) -> None:
    """List the listeners, or wait until a write has reached all of them.

    Each row shows a listener's last report. The ring age says how stale the listener's data may be,
    including the time since that report.

    A wait includes every listener that has reported in the last minute and has not shut down
    cleanly, so a killed listener delays it by a minute or more, even if it has been replaced.
    A listener that has been silent for longer is named, but does not affect the exit code.

    When waiting, the exit code is 0 if all included listeners have the slot, 1 if some have not
    reported it, and 4 if the answer cannot be known. --deadline limits each request to a voter, not
    the wait.

    A name like render-HOST-... belongs to `trex render`. If it has a problem, read that process's
    log.
    """
    if wait_s is not None and not math.isfinite(wait_s):
        end(USAGE, f"--wait must be a number of seconds, not {wait_s}")
    if wait_s is None and slot is None:
        call.run(lambda client: _list(client, call))
    else:
        call.run(lambda client: _wait(client, call, slot, WAIT_S if wait_s is None else wait_s))


async def _list(client: Client, call: Call) -> None:
    survey = Survey(client.driver)
    await survey.look()
    _show(survey, call, slot=None)
    if Doubt.NO_LIST in survey.census.doubts:
        raise typer.Exit(NO_QUORUM)


async def _wait(client: Client, call: Call, slot: int | None, wait_s: float) -> None:
    survey = Survey(client.driver)
    if slot is None:
        slot = await newest_slot(client.driver)
    await survey.wait(slot, wait_s)
    _show(survey, call, slot)
    census = survey.census
    if any(census.has_slot(each, slot) is False for each in census.listeners()):
        raise typer.Exit(REFUSED)
    if not census.all_have(slot):
        raise typer.Exit(NO_QUORUM)


def _show(survey: Survey, call: Call, slot: int | None) -> None:
    rows = listener_report.rows(survey, slot, as_json=call.as_json)
    if rows or call.as_json:
        with reader_may_leave():
            call.show(rows)
    verdict = () if slot is None else listener_report.verdict(survey, slot)
    for sentence in (*verdict, *listener_report.doubts(survey), *listener_report.advice(survey)):
        say(sentence)
