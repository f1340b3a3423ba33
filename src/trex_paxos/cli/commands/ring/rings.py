"""The ``trex ring`` commands that show, create and delete rings, check their health, and tell
whether members can safely be stopped.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Annotated, Final
lazy import random

import typer
lazy import anyio

from trex_paxos.cli.commands.members import (
    RingName,
    check_ring,
    no_members,
)
from trex_paxos.cli.common import (
    REFUSED,
    Call,
    Local,
    Rows,
    end,
    on_cluster,
    output,
    reader_may_leave,
    say,
)
lazy from trex_paxos.agent.dns.labels import why_label_is_taken
lazy from trex_paxos.client import Client
lazy from trex_paxos.client.driver.connection_state import now_ms
lazy from trex_paxos.client.plans.view import specs_of
lazy from trex_paxos.core.metadata.commands import NAMED_TOKENS_PER_WEIGHT_MAX
lazy from trex_paxos.core.metadata.nodes.view import NodeRing
lazy from trex_paxos.core.metadata.rings.ring import TOKENS_PER_WEIGHT_MAX
lazy from trex_paxos.core.metadata.rings.specs import key_of, ring_name_of
lazy from trex_paxos.core.pacing import Doubling
lazy from trex_paxos.core.request_errors import OutcomeUnknown, Unauthorized, Unavailable
lazy from trex_paxos.health.evidence.ring_sentences import percent
lazy from trex_paxos.health.gather.ring_probe import read_report
lazy from trex_paxos.health.judge import ring_words
lazy from trex_paxos.health.judge.ring_words import share_rows

ring_app = typer.Typer(
    help="Manage the consistent hash rings that map keys to members.\n\n"
    "Without a subcommand, show the ring's members. With --json, a storage node has the keys "
    "stores (its share of all keys, counting copies), zone, status, since_ms (Unix time) and "
    "report (null, or an object with by, why and held)."
)

NewName = Annotated[str, typer.Argument(metavar="NAME")]
EVEN: Final = 1.5
"""Up to this ratio of the largest share to the smallest, a ring counts as even."""
ADVISED_TOKENS_MAX: Final = 125_000
"""The advice on even shares gives a ring no more tokens, because all rings share a million."""
ASK_AGAIN_S: Final = 0.5
"""Seconds that `may-stop --wait` pauses after the first "no". Each further pause is twice as long,
up to ASK_AGAIN_S_MAX.
"""
ASK_AGAIN_S_MAX: Final = 4.0
WITHOUT_STORE: Final = {"degraded": "too_few_up", "unreadable": "none_up", "crowded": "crowded"}
"""The columns of `trex ring health` for a ring without nodes, where nothing is read or written."""


@ring_app.callback(invoke_without_command=True)
@on_cluster(only_reads=True)
async def ring(client: Client, call: Call, name: RingName = None) -> None:
    """Show each member with its share of all keys, its zone and its status. Below that: how many
    keys lack owners, which nodes are reported, what each plan waits for, and what the failure of a
    zone would cost.

    The subcommands create rings, and change a ring in steps, so that data can move before its
    owners change: join, leave or move prepares a plan, and run takes it through all steps. The
    nodes of a data store join by themselves, and carry out their plans without run.
    """
    report = await read_report(client, name or "")
    view = report.view
    owned = ring_words.owned_ranges(view)
    rows = ring_words.member_rows(report, owned, now_ms(), as_json=call.as_json)
    call.show(rows, "" if rows else await no_members(client, name))
    if call.as_json:
        return
    call.explain(ring_words.paragraphs(report, now_ms()))
    shares = [
        tokens / view.members[member].weight
        for member, (_, tokens) in owned.items()
        if tokens and view.members[member].tokens is None
    ]
    if len(shares) > 1:
        with output():
            typer.echo("\n" + _evenness(view, max(shares) / min(shares)))


def _evenness(view: NodeRing, ratio: float) -> str:
    """A message that says how uneven the shares of a ring are, and how to even them out. ``ratio``
    is the largest share divided by the smallest, per unit of weight."""
    name, placed = view.name, view.layout.ring
    text = f"The shares differ by up to {ratio:.1f} to 1 for equal weight."
    if view.nodes and ratio <= EVEN:
        return text
    key, now = key_of(name, "tokens_per_weight"), placed.settings.tokens_per_weight
    most = NAMED_TOKENS_PER_WEIGHT_MAX if name else TOKENS_PER_WEIGHT_MAX
    text += f" {key} is {now}"
    if now >= most:
        other = "" if name else "\nA named ring has more tokens: see `trex ring create --help`."
        return f"{text}, the most it can be.{other}"
    most = min(most, now * ADVISED_TOKENS_MAX // placed.tokens)
    if now >= most:
        return f"{text}. More would even the shares out, but leave fewer tokens for new members."
    if view.nodes:
        ring = f" --ring {name}" if name else ""
        return (
            f"{text}. To even them out:\n  trex ring set{ring} --tokens-per-weight {most}\n"
            "The nodes then move nearly all data by a plan, so each needs room for twice its share."
        )
    if ratio <= EVEN:
        return f"{text}; more would make them more even."
    return (
        f"{text}. To even them out:\n  trex config put {key} {most} --force\nMost keys then change "
        "owners immediately, instead of in steps."
    )


@ring_app.command("health")
@on_cluster(only_reads=True)
async def ring_health(client: Client, call: Call, name: RingName = None) -> None:
    """Show what share of the keys is short of working owners, both now and if a zone were to fail.

    The columns are "too few up" (fewer owners are up than wanted), "none up" (no owner is up) and
    "crowded" (one zone has more owners than necessary). For the nodes of a store, and in JSON, the
    first two are called degraded and unreadable. Only nodes have unwritable: too few current copies
    for a write. In JSON a share is a number from 0 to 1, and the first row, whose failed_zone is
    null, describes the current state.
    """
    report = await read_report(client, name or "")
    if not report.view.layout.ring.members:  # shares of 0 would say that all is well
        end(REFUSED, await no_members(client, name))
    rows: Rows = []
    for zone, shares in share_rows(report):
        if call.as_json:
            rows.append({"failed_zone": zone, **shares})
        else:
            shown = {key: None if each is None else percent(each) for key, each in shares.items()}
            if not report.view.nodes:
                shown = {title: shown[key] for key, title in WITHOUT_STORE.items()}
            rows.append({"failed_zone": zone or "(none)", **shown})
    call.show(rows)


@ring_app.command("may-stop")
@on_cluster()
async def ring_may_stop(
    client: Client,
    call: Call,
    members: Annotated[list[str], typer.Argument(metavar="MEMBER")],
    wait: Annotated[
        float,
        typer.Option(
            "--wait",
            envvar="TREX_RING_MAY_STOP_WAIT",
            min=0,
            help="Seconds to wait until the members may be stopped.",
        ),
    ] = 0.0,
    name: RingName = None,
) -> None:
    """Ask whether these members of one ring may be stopped together now.

    They may be stopped if every key that they own keeps enough owners that are up: by default a
    majority of the ring's --replicas, but 1 of 2. A store's node counts only if it shows now that
    it works. The answer reserves nothing, so let only one script stop members at a time.

    Exit code 0: yes; 1: no, or there is no such member; 4 or 5: too few voters answer.
    """
    for member in members:
        await check_ring(client, member, name)
    why = await _why_not_stop(client, members, wait)
    row: dict[str, object] = {"members": members, "may_stop": not why}
    if call.as_json:
        row["why"] = why
    with reader_may_leave():
        call.show([row])
    if why:
        end(REFUSED, why)


async def _why_not_stop(client: Client, members: list[str], wait_s: float) -> str:
    """Ask whether ``members`` may stop until the answer is yes, for at most ``wait_s``. Returns the
    last answer: the reason why they may not stop, or "" for yes. Raises Unavailable or
    OutcomeUnknown if the last question got no answer.
    """
    ends_s, said = anyio.current_time() + wait_s, ""
    pause = Doubling(ASK_AGAIN_S, ASK_AGAIN_S_MAX)
    while True:
        try:
            why = await client.plans.why_not_stop(*members)
        except (Unavailable, OutcomeUnknown) as error:  # a voter may be restarting too
            if anyio.current_time() >= ends_s:
                raise
            why = f"No answer: {error}"
        else:
            if not why or anyio.current_time() >= ends_s:
                return why
        if why != said:
            say(said := why)
        left_s = max(0, ends_s - anyio.current_time())
        await anyio.sleep(min(pause.take() * random.SystemRandom().uniform(0.75, 1), left_s))


@ring_app.command("create")
@on_cluster()
async def ring_create(
    client: Client,
    name: NewName,
    prefix: Annotated[
        str,
        typer.Option(
            "--prefix",
            envvar="TREX_RING_PREFIX",
            help="The prefix that the ids of the ring's members start with.",
        ),
    ],
    replicas: Annotated[
        int | None,
        typer.Option(
            "--replicas",
            envvar="TREX_RING_REPLICAS",
            help="How many members hold each key (default: 3).",
        ),
    ] = None,
    spread: Annotated[
        str | None,
        typer.Option(
            "--spread",
            envvar="TREX_RING_SPREAD",
            help="How the copies of a key are spread over zones: zone (default), none, or "
            "balanced, where no zone holds more copies than necessary.",
        ),
    ] = None,
    tokens_per_weight: Annotated[
        int | None,
        typer.Option(
            "--tokens-per-weight",
            envvar="TREX_RING_TOKENS_PER_WEIGHT",
            help="Ring tokens for each unit of weight (default: 384). More make the shares more "
            "even, but all rings share a limit. 1 is enough if no keys are routed, as for a proxy.",
        ),
    ] = None,
    min_current: Annotated[
        int | None,
        typer.Option(
            "--min-current",
            envvar="TREX_RING_MIN_CURRENT",
            help="For nodes: the fewest current owners that a write needs (default: a majority of "
            "the replicas, but 1 of 2).",
        ),
    ] = None,
    remove_after_s: Annotated[
        int | None,
        typer.Option(
            "--remove-after",
            envvar="TREX_RING_REMOVE_AFTER",
            help="For nodes: remove a node that has been down for this many seconds (default: "
            "never).",
        ),
    ] = None,
    report_after_ms: Annotated[
        int | None,
        typer.Option(
            "--report-after-ms",
            envvar="TREX_RING_REPORT_AFTER_MS",
            help="For nodes: take an owner out of the writes if it has not answered a write for "
            "this many milliseconds, after enough others have (default: 2000).",
        ),
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="Create the ring even if another loses its DNS name.")
    ] = False,
) -> Rows:
    """Create the ring NAME. The members whose ids begin with --prefix form this ring, and are not
    in the default ring. There must be no such member yet."""
    if not force:
        await _refuse_taken_label(client, name)
    done = await client.rings.create(
        name,
        prefix=prefix,
        replicas=replicas,
        spread=spread,
        tokens_per_weight=tokens_per_weight,
        min_current=min_current,
        remove_after_s=remove_after_s,
        report_after_ms=report_after_ms,
    )
    return [{"ring": name, "prefix": prefix, "slot": done.slot}]


async def _refuse_taken_label(client: Client, new: str) -> None:
    with suppress(Unauthorized):  # a certificate may create a ring without reading the others
        others = {each.name for each in await client.rings.list()} - {"", new}
        if why := why_label_is_taken(new, others):
            end(REFUSED, f"The ring was not created: {why}. Choose another name, or pass --force")


@ring_app.command("list")
@on_cluster(only_reads=True)
async def ring_list(client: Client, call: Call, local: Local = False) -> None:
    """List the rings with their settings, and how many of their members are up. The default ring
    has no name and no prefix."""
    infos = await client.rings.list(linearizable=not local)
    members = await client.members(linearizable=not local) if infos else ()
    specs = specs_of(infos)
    up = Counter(ring_name_of(specs, each.id) for each in members if each.state == "up")
    rows: Rows = [
        {
            "ring": info.name or ("" if call.as_json else "(default)"),
            "prefix": info.prefix,
            "members": info.members,
            "replication_factor": info.replication_factor,
            "spread": info.spread,
            "tokens_per_weight": info.tokens_per_weight,
            "up": up[info.name] if call.as_json else f"{up[info.name]} of {info.members}",
        }
        for info in infos
    ]
    call.show(rows, "There is no ring whose members this certificate may read")


@ring_app.command("delete")
@on_cluster()
async def ring_delete(client: Client, name: NewName) -> Rows:
    """Delete the ring NAME with its settings. The ring must have no members."""
    return [{"ring": name, "slot": (await client.rings.delete(name)).slot}]
