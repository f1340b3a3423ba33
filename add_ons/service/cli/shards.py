"""Commands for the groups of a sharded service: ``trex shards``."""

from __future__ import annotations

import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.cli.common import (
    INTERRUPTED,
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    end,
    on_cluster,
    output,
    reader_may_leave,
    say,
)
from trex_paxos.service.cli.groups import read_groups

if TYPE_CHECKING:
    from trex_paxos.service.shards.groups import GroupFile
    from trex_paxos.service.shards.mover import Mover

shards_app = typer.Typer()

MOVE_S: Final = 3600.0
"""Default deadline of the commands that change something, in seconds."""
REACH_S: Final = 15.0
"""Without ``--deadline``, a change begins only if all groups answer within this many seconds."""
AGAIN: Final = "Give the same command again to go on. Until then, calls for a moving bucket wait"


@shards_app.callback(invoke_without_command=True)
@on_cluster(groups=True)
def shards(call: Call) -> None:
    """Show or move the shards of a replicated Python class that spans several clusters.

    The table has estimated sizes, and the moves under way. A reader's certificate is enough.

    Exit code 1: two groups claim a bucket, or none serves it. 4: a group does not answer.
    """
    import asyncio

    from trex_paxos.service.cli.shard_views import survey

    found = asyncio.run(survey(read_groups(call), call.deadline_s))
    with reader_may_leave():
        call.show(found.rows(as_json=call.as_json))
    for line in found.problems():
        say(f"trex: {line}")
    if found.faults or found.errors:
        raise typer.Exit(REFUSED if found.faults or found.is_refused else NO_QUORUM)


@shards_app.command("init")
@on_cluster(deadline=MOVE_S, groups=True)
def init(call: Call) -> None:
    """Give the 256 buckets their first owners: an equal share for each group.

    A second run changes nothing. To add a group later, use `balance`.
    """

    async def work(mover: Mover) -> tuple[str, int]:
        await mover.init()
        return "The groups have their buckets", 0

    _run(call, read_groups(call), work)


@shards_app.command("balance")
@on_cluster(deadline=MOVE_S, groups=True)
def balance(call: Call) -> None:
    """Spread the buckets evenly over the groups, one bucket at a time.

    Name all groups. One may be new and empty: give its cluster file to the clients first.
    """

    async def work(mover: Mover) -> tuple[str, int]:
        return "Moved {}", await mover.balance()

    _run(call, read_groups(call), work, lambda counts: _excess(sorted(counts)))


def _excess(counts: list[int]) -> int:
    """How many buckets must move to even out ``counts``, which are in ascending order."""
    total, groups = sum(counts), len(counts)
    return sum(max(0, count - (total + at) // groups) for at, count in enumerate(counts))


@shards_app.command("drain")
@on_cluster(deadline=MOVE_S, groups=True)
def drain(
    call: Call,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The group's cluster file.")],
) -> None:
    """Move all buckets of one group to the others. The group can then be shut down."""
    from trex_paxos.runtime.identity.cluster_file import read_cluster

    wanted, found = read_cluster(file)[0].cluster_id_bytes, read_groups(call)
    ids = [each.cluster.cluster_id_bytes for each in found]
    if wanted not in ids and (call.folders or not call.groups):
        end(USAGE, f"{file} is not among the groups. Name all groups with --group, also this one")
    if wanted not in ids:
        found = read_groups(call._replace(groups=(*call.groups, file)))
    at = [*ids, wanted].index(wanted)

    async def work(mover: Mover) -> tuple[str, int]:
        return "Moved {}", await mover.drain(mover.groups[at])

    _run(call, found, work, lambda counts: counts[at])


@shards_app.command("cancel")
@on_cluster(deadline=REACH_S, groups=True)
def cancel(call: Call) -> None:
    """Undo the moves under way. A bucket that has arrived already stays at its new group.

    Both groups of a move must answer: only the new one knows whether the bucket has arrived.
    """

    async def work(mover: Mover) -> tuple[str, int]:
        return "Undid the move of {}", await mover.cancel()

    _run(call, read_groups(call), work, needs_all=False)


@shards_app.command("repair")
@on_cluster(deadline=MOVE_S, groups=True)
def repair(
    call: Call,
    yes: Annotated[
        bool, typer.Option("--yes", envvar="TREX_SHARDS_REPAIR_YES", help="Do not ask.")
    ] = False,
    lost: Annotated[
        str | None,
        typer.Option(
            envvar="TREX_SHARDS_REPAIR_LOST",
            metavar="ID",
            help="The id of a group that is gone for good, without a usable backup. Name a "
            "new, empty group to replace the lost one.",
        ),
    ] = None,
) -> None:
    """After a group was restored from an old backup, give each bucket one owner again. This loses
    data, so the command shows its plan, and asks.

    Of two copies of a bucket, the one with the lower epoch is deleted. A bucket of which no copy is
    left starts empty.
    """
    from trex_paxos.service.cli.shard_views import repair_plan

    found, plan = read_groups(call), list[str]()

    async def look(mover: Mover) -> None:
        plan.extend(await repair_plan(mover))

    async def work(mover: Mover) -> tuple[str, int]:
        if await repair_plan(mover) != plan:
            end(REFUSED, "The groups have changed meanwhile. Nothing was repaired. Run it again")
        return "Repaired {}", len(await mover.repair())

    if lost is not None:
        _replace(call, found, lost, yes=yes)
    _run(call, found, look)
    _confirm(plan, yes=yes)
    _run(call, found, work)


def _replace(call: Call, found: list[GroupFile], lost: str, *, yes: bool) -> None:
    plan = list[str]()

    async def look(mover: Mover) -> None:
        await mover.look()
        # Otherwise the group has been replaced already.
        if all(group.table.group != lost for group in mover.groups):
            plan.append(
                f"{(await mover.successor_of(lost)).name} takes the place of the group {lost}, "
                "whose data is given up. Never start that group again"
            )

    _run(call, found, look)
    _confirm(plan, yes=yes)
    if plan:
        _run(call, found, lambda mover: mover.replace(lost))


def _confirm(plan: list[str], *, yes: bool) -> None:
    for line in plan:
        say(line)
    if plan and not yes:
        if not (sys.stdin and sys.stdin.isatty()):
            end(REFUSED, "Nothing was changed, because this loses data. To do it, add --yes")
        say("This cannot be undone. Type yes to do it:")
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            end(REFUSED, "Nothing was changed")


def _run(
    call: Call,
    found: list[GroupFile],
    work: Callable[[Mover], Awaitable[tuple[str, int] | None]],
    to_move: Callable[[list[int]], int] = lambda _: 0,
    *,
    needs_all: bool = True,
) -> None:
    """Run ``work`` on the groups ``found``, and print their table and a summary.

    ``work`` returns the summary's template and the number of buckets to fill in, or None to print
    neither. ``to_move`` computes how many buckets will move, from the number that each group
    serves. With ``needs_all``, every group must answer before the work begins. Exits if the work is
    interrupted or not finished in time.
    """
    import asyncio

    from trex_paxos.core.machine import SERVICE_PREFIX
    from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unavailable
    from trex_paxos.health.fmt import plural
    from trex_paxos.service.cli.shard_views import ProgressLine, ShardSurvey
    from trex_paxos.service.shards.groups import open_groups
    from trex_paxos.service.shards.mover import Mover

    progress = ProgressLine()

    async def run() -> None:
        async with open_groups(found, SERVICE_PREFIX, call.deadline_s) as groups:
            with progress:
                mover = Mover(groups, call.deadline_s, progress.note)
                if needs_all:
                    await (mover if call.has_deadline else Mover(groups, REACH_S)).look()
                progress.total = to_move([len(mover.served_by(group)) for group in groups])
                done = await work(mover)
        if done is not None:
            rows = ShardSurvey(groups).rows(as_json=call.as_json, sizes=False)
            call.show([row | {"changed": done[1]} for row in rows] if call.as_json else rows)
            if not call.as_json:
                with output():
                    print("\n" + done[0].format(plural(done[1], "bucket")))

    try:
        asyncio.run(run())
    except KeyboardInterrupt:
        end(INTERRUPTED, f"interrupted. {AGAIN}")
    except (Unavailable, NoQuorum, OutcomeUnknown) as error:  # any step may be repeated
        why = str(error).partition("; resolve()")[0]
        if time.monotonic() - progress.step_s < 1:  # no group is to blame
            why = f"the deadline of {call.deadline_s:g} s has passed"
        end(NO_QUORUM, f"not finished: {why}. {AGAIN}")
