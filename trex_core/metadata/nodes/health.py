"""Works out the health of a data store's ring for operators: which nodes are not current, which
shares of the ring are short of copies, and what each node or plan is waiting for.

A node is *current* if it has every acknowledged write of its ranges.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from itertools import takewhile
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import faults, notes, words
from trex_paxos.core.metadata.nodes.copying import Obstacle, no_source
from trex_paxos.core.metadata.nodes.layout import Kind
from trex_paxos.core.metadata.nodes.status import NodeStatus, state_of_node, status_of
from trex_paxos.core.metadata.nodes.steps import fetching, obstacle_of, waiting, why_not_removed
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.metadata.plans import (
    FETCHED_PREFIX,
    Plan,
    failure_key,
    lost_sources,
    unreported,
)
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.metadata.state import MetadataState

ALL_TOKENS: Final = 1 << 64
RECENT_MS: Final = 5 * faults.PAUSES_MS[-1]
"""How long the fault report on a node that is not a member is shown. If the node's program still
runs, the program has tried again by then. If not, nobody deletes the report."""


class ShortShares(msgspec.Struct, frozen=True):
    """The shares of a ring (0 to 1) that have fewer current copies than the replication factor
    (``degraded``), too few for a write (``unwritable``), and none (``unreadable``). Each share
    includes the later ones."""

    degraded: float = 0.0
    unwritable: float = 0.0
    unreadable: float = 0.0


class PlanWait(msgspec.Struct, frozen=True):
    """A plan, the ``members`` that the plan waits for, and ``why`` in words. ``is_stuck`` is true
    if no running node will end that wait."""

    plan: Plan
    members: tuple[str, ...]
    why: str
    is_stuck: bool = False


class NodeWait(msgspec.Struct, frozen=True):
    """A node that is not current, or has a fault ``report`` that matters to an operator. The node's
    status began in ``since_slot``, at ``since_ms`` (milliseconds since 1970). The node waits for
    ``members``, for the reason ``why``. ``is_stuck`` is true if no running node will end that
    wait."""

    id: str
    status: NodeStatus
    since_slot: int
    since_ms: int
    members: tuple[str, ...] = ()
    why: str = ""
    is_stuck: bool = False
    report: faults.Fault | None = None


def short_shares(view: NodeRing, without: Collection[str] = ()) -> ShortShares:
    """The shares of the ring that lack copies now, or would ``without`` these members. This also
    works for a ring that has no nodes: there a member in the state "up" counts as current."""
    ring = view.layout.ring
    current = _current(view).difference(without)
    if len(current) == ring.members >= ring.settings.replication_factor or not ring.members:
        return ShortShares()
    return _shares_of(view, _tokens_by_copies(view, current))


def zone_losses(view: NodeRing) -> dict[str, ShortShares]:
    """For each zone, ascending: the shares that would lack copies if that zone failed now."""
    zones, current = _zones(view), _current(view)
    if not zones:
        return {}
    now = _tokens_by_copies(view, current)
    tokens = {zone: now.copy() for zone in sorted(zones)}
    # One pass for all zones: a range changes only for the zones that hold a copy of the range.
    for holders, count in _tokens_by_zones(view, current).items():
        for zone, lost in _copies_by_zone(holders).items():
            tokens[zone][len(holders)] -= count
            tokens[zone][len(holders) - lost] += count
    return {zone: _shares_of(view, each) for zone, each in tokens.items()}


def stored_shares(view: NodeRing) -> dict[str, float]:
    """For each member that has ranges, the share of the ring (0 to 1) that the member stores."""
    tokens: Counter[str] = Counter()
    for owners, count in view.layout.shares.items():
        for name in owners:
            tokens[name] += count
    return {name: count / ALL_TOKENS for name, count in tokens.items()}


def _current(view: NodeRing) -> set[str]:
    return {each.id for each in view.own_members if each.state == "up"}


def _tokens_by_copies(view: NodeRing, current: set[str]) -> Counter[int]:
    """For each number of ``current`` owners, how many tokens have so many."""
    tokens: Counter[int] = Counter()
    if view.nodes:
        for owners, count in view.layout.shares.items():
            tokens[len(owners & current)] += count
    else:
        for zones, count in _tokens_by_zones(view, current).items():
            tokens[len(zones)] += count
    return tokens


def _tokens_by_zones(view: NodeRing, current: set[str]) -> Counter[tuple[str | None, ...]]:
    """How many tokens have their ``current`` owners in which zones."""
    tokens: Counter[tuple[str | None, ...]] = Counter()
    for kinds, count in _tokens_by_kinds(view, current).items():
        tokens[tuple(zone for zone, is_current in kinds if is_current)] += count
    return tokens


def _tokens_by_kinds(view: NodeRing, current: set[str]) -> dict[tuple[Kind, ...], int]:
    kind_of = {each.id: (each.zone, each.id in current) for each in view.own_members}
    return view.layout.shares_by_kinds(kind_of, keeps_shares=bool(view.nodes))


def _copies_by_zone(zones: tuple[str | None, ...]) -> Counter[str]:
    return Counter(zone for zone in zones if zone is not None)


def _shares_of(view: NodeRing, tokens: Counter[int]) -> ShortShares:
    def below(copies: int) -> float:
        return sum(tokens[have] for have in range(copies)) / ALL_TOKENS

    wanted = view.layout.ring.settings.replication_factor
    return ShortShares(below(wanted), below(view.min_current), below(1))


def crowded_share(view: NodeRing) -> float:
    """The share of the ring of which one zone holds more copies than necessary."""
    ring, zones = view.layout.ring, _zones(view)
    wanted = min(ring.settings.replication_factor, ring.members)
    sizes = [len(names) for names in zones.values()]
    zoneless = ring.members - sum(sizes)
    most = 1
    while zoneless + sum(min(most, size) for size in sizes) < wanted:
        most += 1
    if all(size <= most for size in sizes):
        return 0.0
    crowded = 0
    for kinds, count in _tokens_by_kinds(view, _current(view)).items():
        if max(_copies_by_zone(tuple(zone for zone, _ in kinds)).values(), default=0) > most:
            crowded += count
    return crowded / ALL_TOKENS


def other_zones(view: NodeRing) -> dict[str, str]:
    """The nodes that were started in another zone than the ring records for them, each with the
    zone in which the node runs."""
    zones = ((each.id, notes.other_zone_of(view, each)) for each in view.nodes)
    return {name: zone for name, zone in zones if zone}


def _zones(view: NodeRing) -> dict[str, list[str]]:
    """The members that own ranges, by zone."""
    zones: dict[str, list[str]] = {}
    for member in view.own_members:
        if member.zone is not None and place_of(member):
            zones.setdefault(member.zone, []).append(member.id)
    return zones


def why_not_stop(view: NodeRing, names: Collection[str], silent: Collection[str] = ()) -> str:
    """Why the members ``names`` must not be stopped together now; "" if every key that they own can
    still be written then. The ``silent`` members and the members reported as faulty do not count as
    owners, although they are not down yet."""
    answering = view.relied_on(names).difference(silent)
    others = {name for name in answering if report_of(view, name) is None}
    awaited: set[str] = set()
    is_short = False
    for name in names:
        for row in view.layout.ranges_of(name):
            if len(others.intersection(row.replicas)) < view.min_current:
                is_short = True
                awaited.update(each for each in row.replicas if each not in others)
    if not is_short:
        return ""
    why = f"Some keys would lack the {view.min_current} current owners that a write needs"
    if not view.nodes:  # ordinary members, such as web servers, may hold no data
        why = f"Some keys would have too few owners that are up: each needs {view.min_current}"
    if awaited := awaited.difference(names):
        reports = ((name, report_of(view, name)) for name in sorted(awaited))
        said = [faults.in_words(name, each) for name, each in reports if each and each.is_word]
        return ". ".join((why, f"Wait for {named(sorted(awaited))}", *said[:1]))
    return f"{why}. Stop fewer {'nodes' if view.nodes else 'members'} at once, or start more"


# --- who waits for whom ------------------------------------------------------------------------


def plan_waits(view: NodeRing) -> list[PlanWait]:
    """What each plan of a ring of nodes waits for, the started plan first. This includes the joins
    that have no stored plan yet."""
    plans = waiting(view) if view.started is None else [view.started, *waiting(view)]
    return [_wait_of(view, plan) for plan in plans]


def _wait_of(view: NodeRing, plan: Plan) -> PlanWait:
    if obstacle := obstacle_of(view, plan):
        return PlanWait(plan, obstacle.members, obstacle.why, obstacle.needs_operator)
    if view.runner is None:
        why = f"No node is running. Start them, or use `trex ring run {plan.member}`"
        return PlanWait(plan, (), why, is_stuck=True)
    if plan.step != "started":
        ahead = () if view.started is None else (view.started.member,)
        return PlanWait(plan, ahead, "Waiting for its turn")
    if names := fetching(view, plan):
        failure = next(_failures(view, names), "")
        return PlanWait(plan, names, failure or _fetching_words(view, names), bool(failure))
    return PlanWait(plan, (), "Waiting for all nodes to see it")


def _fetching_words(view: NodeRing, names: Collection[str]) -> str:
    text = f"Waiting for {named(names)} to copy"
    for name in names:
        if name in view.members and (note := notes.wait_of(view, view.members[name])):
            return f"{text}. {name}: {note.why}"
    return text


def ordinary_wait(plan: Plan, members: Mapping[str, Member], keys: Container[str]) -> PlanWait:
    """What the ring change ``plan`` waits for, and why. This is for a plan whose member is not a
    node of a data store, so that a client takes the plan's steps. ``keys`` has at least the keys
    below ``ring-fetched/``."""
    if plan.member not in members:
        return PlanWait(plan, (), "Its member is gone", is_stuck=True)
    if not plan.accepts_loss and (down := lost_sources(plan, members)):
        why = f"Some ranges have no source. All their owners are down: {named(down)}"
        return PlanWait(plan, down, why, is_stuck=True)
    if plan.step != "started":
        return PlanWait(plan, (), "Waiting to be started")
    if names := unreported(plan, keys):
        return PlanWait(plan, names, f"Waiting for {named(names)} to copy")
    return PlanWait(plan, (), "Waiting to be finished")


def node_waits(view: NodeRing, plans: Collection[PlanWait]) -> list[NodeWait]:
    """The nodes that are not current or are reported as faulty, by id, each with what the node
    waits for. ``plans`` is the result of :func:`plan_waits`."""
    joins = {place.id: each for each in plans for place in each.plan.places}
    found = []
    for member in view.nodes:
        node, status = state_of_node(member), status_of(member)
        head = member.id, status, node.since_slot, node.since_ms
        report = report_of(view, member.id)
        if status == "returning":
            wait = return_obstacle(view, member) or _copying(view, member)
            found.append(NodeWait(*head, wait.members, wait.why, wait.needs_operator, report))
        elif status == "joining":
            join = joins.get(member.id)
            waits = ((), "", False) if join is None else (join.members, join.why, join.is_stuck)
            found.append(NodeWait(*head, *waits, report))
        elif status == "down" or report is not None:
            found.append(NodeWait(*head, report=report))
    return found


def kept_nodes(view: NodeRing, now_ms: int) -> dict[str, list[str]]:
    """The ids of the dead nodes whose automatic removal from the ring is due but held back, grouped
    by the sentence that says why."""
    alike: dict[str, list[str]] = {}
    for member in view.nodes:
        if why := why_not_removed(view, member, now_ms):
            alike.setdefault(why, []).append(member.id)
    return alike


def return_obstacle(view: NodeRing, member: Member) -> Obstacle | None:
    """Why the returning node ``member`` cannot catch up: no running node has the newest writes of
    some of its ranges. None if there is no such range, or an operator has accepted the loss."""
    if state_of_node(member).accepts_loss:
        return None
    return no_source(view, {frozenset(row.replicas) for row in view.layout.ranges_of(member.id)})


def _copying(view: NodeRing, member: Member) -> Obstacle:
    failure = next(_failures(view, (member.id,)), "")
    if not failure and (note := notes.wait_of(view, member)):
        members = tuple(name for name in note.members if name in view.members)
        return Obstacle(members, note.why, needs_operator=False)
    return Obstacle((), failure or "Copying its ranges", bool(failure))


def _failures(view: NodeRing, names: Collection[str]) -> Iterator[str]:
    for name in names:
        if entry := view.config.get(failure_key(name)):
            yield f"{name} fails to copy: {entry.value}"


# --- nodes that do not work (ST14) -------------------------------------------------------------


def report_of(view: NodeRing, name: str) -> faults.Fault | None:
    """The fault report on the node ``name``, if the report matters to an operator. A node that has
    become current again since counts as healthy, although the old report is still stored. Without a
    report, this returns one writer's complaint against the node, or else None."""
    fault, member = faults.fault_of(view, name), view.members.get(name)
    is_current = member is not None and member.state == "up"
    if fault is None or (
        is_current and fault.lease != view.members[name].lease and not fault.is_held
    ):
        fault = words.word_of(view, name)
    if fault is None:
        return None
    # Any writer can put any text there.
    by, why = faults.shortened(fault.by), faults.shortened(fault.why)
    return msgspec.structs.replace(fault, by=by, why=why)


def reported_in(keys: Iterable[str]) -> list[str]:
    """The ids of the nodes whose fault reports are among ``keys``."""
    return [
        key.removeprefix(FETCHED_PREFIX).removesuffix(faults.FAULT_SUFFIX)
        for key in keys
        if key.startswith(FETCHED_PREFIX) and key.endswith(faults.FAULT_SUFFIX)
    ]


def reported_in_state(state: MetadataState) -> list[str]:
    """The ids of the nodes that have a fault report in ``state``. Only the keys below
    ``ring-fetched/`` are visited."""
    keys = state.keys.since(FETCHED_PREFIX)
    return reported_in(takewhile(lambda key: key.startswith(FETCHED_PREFIX), keys))


def failed_joins(view: NodeRing, reported: Iterable[str], now_ms: int) -> list[NodeWait]:
    """The ``reported`` nodes that were taken out as faulty while they joined this ring, so that
    they are not members now. Such a node is listed while an operator holds it out, or while the
    report is recent."""
    found = []
    for name in reported:
        if name in view.members or ring_name_of(view.specs, name) != view.name:
            continue
        report = report_of(view, name)
        if report is not None and (report.is_held or abs(now_ms - report.time_ms) < RECENT_MS):
            since_ms = max(0, min(report.time_ms, now_ms))
            found.append(NodeWait(name, "joining", report.slot, since_ms, report=report))
    return found


def report_words(view: NodeRing, wait: NodeWait) -> str:
    """What has become of the reported node of ``wait``, who has reported the node, and why."""
    name, report = wait.id, wait.report
    assert report is not None, f"{name} is not reported"
    if name not in view.members:
        now = "was taken out while it was joining"
    elif wait.status != "current":
        now = f"is {wait.status}"
    elif report.is_word:
        now = "stays current, and stores other writes" if report.credit else "stays current"
    elif faults.is_needed(view, name):
        now = "stays current, because writes need it"
    else:
        now = "has not stepped down yet"
    if holds_up_writes(wait):
        now += ". Writes of its keys may fail or wait"
    return f"{name} {now}. {faults.in_words(name, report)}"


def failing(view: NodeRing) -> list[str]:
    """The ids of the current nodes that are reported as not working, so that writes still wait for
    them (:func:`holds_up_writes`). This computes no ranges."""
    current = (each for each in view.nodes if status_of(each) == "current")
    reports = ((each.id, report_of(view, each.id)) for each in current)
    return [name for name, report in reports if _is_failure(report)]


def holds_up_writes(wait: NodeWait) -> bool:
    """True if writes still wait for the node of ``wait``, although that node does not work."""
    return wait.status == "current" and _is_failure(wait.report)


def _is_failure(report: faults.Fault | None) -> bool:
    return report is not None and not report.is_held and not report.credit


def disputed(view: NodeRing) -> list[str]:
    """The current nodes that store writes, although some writer says that they fail."""
    current = (each.id for each in view.nodes if status_of(each) == "current")
    return [name for name in current if (report := report_of(view, name)) and report.credit]
