"""A ring's report as rows and sentences for ``trex ring``, and as findings for ``trex doctor``."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import withholds_copies
from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.health import ALL_TOKENS, NodeWait, ShortShares
from trex_paxos.core.metadata.nodes.restoring import why_not_deleting
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import NAMES_SHOWN, NodeRing, named
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.specs import key_of
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence import ring_sentences
from trex_paxos.health.evidence.ring_report import (
    RETRIES,
    RingReport,
    RingWait,
    advice_on_report,
    command,
)
from trex_paxos.health.evidence.ring_sentences import percent
from trex_paxos.health.finding import Finding, Level, subject_of
from trex_paxos.health.fmt import age, one_line, plural

CHECK: Final = "rings"
STAMPS_PAGE: Final = "docs/add-ons/older-versions.md#a-store-of-030"
LONG_MS: Final = 600_000
"""The doctor warns of a planned change of a ring that has not taken a step for this long."""


# --- trex ring ----------------------------------------------------------------------------------


def status_cells(member: Member, now_ms: int, *, as_json: bool) -> dict[str, object]:
    """The table cells with a member's status, and the time since the status changed.

    A member that is not a node of a data store has only a state, and no time.
    """
    status = member.state if member.node is None else status_of(member)
    since_ms = None if member.node is None else member.node.since_ms
    if as_json:
        return {"status": status, "since_ms": since_ms}
    return {"status": status, "for": None if since_ms is None else age(now_ms - since_ms)}


def owned_ranges(view: NodeRing) -> dict[str, list[int]]:
    """For each member: [the number of ranges of which it is first owner, their total size in ring
    tokens].

    The result has every node of a data store, and every other member that has a place on the ring.
    """
    owned = {each.id: [0, 0] for each in view.own_members if each.node or place_of(each)}
    # A range's first owner is the member of the token at its end, so no search for replicas is
    # needed. The range above the highest token belongs to the member of the lowest.
    entries, before = view.layout.ring.entries, -1
    wrapped = [(ALL_TOKENS - 1, name, zone) for _, name, zone in islice(entries, 1)]
    for end, name, _ in chain(entries, wrapped):
        if end != before:
            sums = owned[name]
            sums[0] += 1
            sums[1] += end - before
            before = end
    return owned


def member_rows(
    report: RingReport, owned: dict[str, list[int]], now_ms: int, *, as_json: bool
) -> list[dict[str, object]]:
    """The table of ``trex ring``. ``owned`` is from :func:`owned_ranges`."""
    view, rows = report.view, []
    reported = {wait.id: wait for wait in report.reported(now_ms)}
    stored = health.stored_shares(view) if view.nodes else {}
    for name, (count, tokens) in sorted(owned.items()):
        member, share = view.members[name], f"{tokens / ALL_TOKENS:.4%}"
        row: dict[str, object] = {"member": name, "ranges": count, "share": share}
        if view.nodes:
            row["stores"] = f"{stored.get(name, 0):.4%}"
            row |= {"zone": member.zone, **status_cells(member, now_ms, as_json=as_json)}
        elif not as_json:
            row |= {"zone": member.zone, "status": member.state}
        elif not count:  # scripts from before nodes expect only owners, with three keys
            continue
        rows.append(row)
    absent = (wait for wait in reported.values() if wait.id not in view.members)
    rows += (_failed_join_row(wait, now_ms, as_json=as_json) for wait in absent)
    if reported or (as_json and view.nodes):
        for row in rows:
            row["report"] = _report_cell(reported.get(str(row["member"])), as_json=as_json)
    return rows


def _failed_join_row(wait: NodeWait, now_ms: int, *, as_json: bool) -> dict[str, object]:
    since = {"since_ms": wait.since_ms} if as_json else {"for": age(now_ms - wait.since_ms)}
    nothing = {"ranges": 0, "share": f"{0:.4%}", "stores": f"{0:.4%}", "zone": None}
    return {"member": wait.id, **nothing, "status": wait.status, **since}


def _report_cell(wait: NodeWait | None, *, as_json: bool) -> object:
    fault = None if wait is None else wait.report
    if fault is None:
        return None
    if as_json:
        mark = {"one_writers_word": True} if fault.is_word else {}
        return {"by": fault.by, "why": fault.why, "held": fault.is_held, **mark}
    if fault.is_word:
        return one_line(f"word of {fault.by}")
    return "held out" if fault.is_held else one_line(f"by {fault.by}")


def share_rows(report: RingReport) -> Iterator[tuple[str | None, dict[str, float | None]]]:
    """The rows of ``trex ring health``, as (zone, shares of the ring).

    The shares are the parts of the ring that lack copies, cannot be written, cannot be read, or
    have too many copies in one zone. The row with zone None is the present state. Each other row is
    the state if that zone failed.
    """
    view = report.view
    for zone, short in [(None, health.short_shares(view)), *health.zone_losses(view).items()]:
        yield zone, {
            "degraded": short.degraded,
            "unwritable": short.unwritable if report.knows_writes else None,
            "unreadable": short.unreadable,
            "crowded": health.crowded_share(view) if zone is None else None,
        }  # fmt: skip


def paragraphs(report: RingReport, now_ms: int) -> Iterator[tuple[str, str]]:
    """The paragraphs below the table of ``trex ring``, each paired with advice or ""."""
    view = report.view
    if view.layout.ring.members and (view.nodes or _has_down(view)):
        yield _copies(report, health.short_shares(view)), _too_few_nodes(view)
    for _, words, advice in _reports(report, now_ms):
        yield words, advice
    if down := report.down(now_ms):
        yield down
    yield from _kept(view, now_ms)
    for wait in (*report.returns, *report.plans):
        yield wait.words(now_ms), wait.advice
    for failure in report.failures():
        yield failure, RETRIES
    yield from _other_zones(view)
    if why := why_not_deleting(view):
        yield one_line(why), ""
    if report.unread:
        yield f"Plans and reports are not shown: {report.unread}", ""
    if names := report.without_stamps:
        costs = "writes need the voters, and copies wait for these nodes"
        yield f"Without stamps: {named(names)}. So {costs} ({STAMPS_PAGE})", ""
    if zones := health.zone_losses(view):
        yield ring_sentences.worst_zone(zones, report.knows_writes, percent), ""
    if crowded := health.crowded_share(view):
        yield ring_sentences.crowded_zone(crowded, bool(view.nodes), percent), _balance(view)


def _reports(report: RingReport, now_ms: int) -> Iterator[tuple[Level, str, str]]:
    """The severity, text and advice for the nodes that are reported as faulty or kept out by an
    operator."""
    view, waits = report.view, report.reported(now_ms)
    for wait in waits[:NAMES_SHOWN]:
        words, advice = health.report_words(view, wait), advice_on_report(view, wait)
        yield "bad" if health.holds_up_writes(wait) else "warn", one_line(words), one_line(advice)
    if others := [wait.id for wait in waits[NAMES_SHOWN:]]:
        words = one_line(f"Also reported or held out: {named(others)}")
        yield "warn", words, f"`{command(view.name, '--json')}` has each report."


def _kept(view: NodeRing, now_ms: int) -> Iterator[tuple[str, str]]:
    return ((one_line(words), "") for words in ring_sentences.kept(view, now_ms))


def _other_zones(view: NodeRing) -> Iterator[tuple[str, str]]:
    zones = health.other_zones(view)
    for words, name in ring_sentences.in_other_zones(view, zones):
        move = command("", "move", name, "--zone", zones[name])
        advice = f"If {name} is to stay there: `{move}`. Otherwise start it in its own zone."
        yield one_line(words), one_line(advice)


def _has_down(view: NodeRing) -> bool:
    return any(map(withholds_copies, view.own_members))


def _copies(report: RingReport, short: ShortShares) -> str:
    """How much of the ring lacks copies."""
    view = report.view
    wanted = view.layout.ring.settings.replication_factor
    needed = view.min_current if report.knows_writes else None
    return ring_sentences.copies_now(short, wanted, needed, percent)


def _too_few_nodes(view: NodeRing) -> str:
    ring = view.layout.ring
    missing = ring.settings.replication_factor - ring.members
    return f"Start {plural(missing, 'more node')}." if view.nodes and missing > 0 else ""


def _balance(view: NodeRing) -> str:
    """How to spread the copies better."""
    if view.nodes:
        return (
            "The spread of a ring with nodes cannot change. Copy the data to a new ring from `trex "
            "ring create NAME --prefix PREFIX --spread balanced`."
        )
    put = shlex.join(["trex", "config", "put", key_of(view.name, "spread"), "balanced"])
    return (
        f"`{put}` spreads them, from feature level {NODES_LEVEL} on. Keys then get "
        "other owners at once, without a plan."
    )


# --- trex doctor --------------------------------------------------------------------------------


def findings(report: RingReport, now_ms: int) -> Iterator[Finding]:
    """What is wrong with a ring, or worth knowing."""
    for level, words, advice in _problems(report, now_ms):
        yield Finding(
            CHECK,
            level,
            subject_of(report.view.name),
            words,
            advice,
            Code.RING_DETAIL,
            "needs attention",
        )


def _problems(report: RingReport, now_ms: int) -> Iterator[tuple[Level, str, str]]:
    view = report.view
    # An ordinary member may hold no data at all, so only nodes are judged by their copies.
    if view.nodes and (short := health.short_shares(view)).degraded:
        advice = _too_few_nodes(view) or f"`{command(view.name)}` shows each node."
        is_bad = ring_sentences.stops_requests(short, report.knows_writes)
        yield "bad" if is_bad else "warn", _copies(report, short), advice
    if view.nodes and not view.layout.ring.members:
        yield "bad", ring_sentences.NOT_FORMED, ""
    yield from _reports(report, now_ms)
    if down := report.down(now_ms):
        yield "warn", *down
    for words, advice in (*_kept(view, now_ms), *_other_zones(view)):
        yield "warn", words, advice
    yield from _returns(report, now_ms)
    for wait in report.plans:
        if wait.is_stuck:
            yield "warn", wait.words(now_ms), wait.advice
        elif _is_overdue(wait, now_ms):
            advice = wait.advice or "Check that the nodes that it waits for make progress."
            yield "warn", wait.words(now_ms), advice
        else:
            yield "note", wait.words(now_ms), ""
    for failure in report.failures():
        yield "warn", failure, RETRIES
    if why := why_not_deleting(view):
        yield "note", one_line(why), ""
    if report.is_damaged:
        yield "warn", report.unread, ""
    elif report.unread:
        yield (
            "note",
            "its plans and reports were not checked: this certificate may not read them",
            "",
        )


def _returns(report: RingReport, now_ms: int) -> Iterator[tuple[Level, str, str]]:
    """The severity, text and advice for the returning nodes (those that recover after being down),
    limited to a few lines.

    After an outage all nodes return, and each node may wait for a different one.
    """
    waits = sorted(report.returns, key=lambda each: not each.is_stuck)
    for wait in waits[:NAMES_SHOWN]:
        yield "warn", wait.words(now_ms), wait.advice
    if others := [name for wait in waits[NAMES_SHOWN:] for name in wait.members]:
        words = one_line(f"Also returning: {named(others)}")
        yield "warn", words, f"`{command(report.view.name)}` says what each waits for."


def _is_overdue(wait: RingWait, now_ms: int) -> bool:
    """True if a planned change of a ring has been at the same step for ``LONG_MS``.

    A plan of a data store's nodes that has not started yet is never overdue, because it may be
    waiting for its turn.
    """
    plan = wait.plan
    if plan is None or (plan.of_nodes and plan.step == "prepared"):
        return False
    return 0 < wait.since_ms <= now_ms - LONG_MS
