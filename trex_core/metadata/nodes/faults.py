"""Takes a data store's node out of service when it is still running but does not work (rule ST14 in
``__init__``).

The fault is recorded in a configuration key, as a *report*. (An unconfirmed complaint is not a
report. The module ``words`` handles those complaints.) A node that has all acknowledged writes may
be answering reads by itself, relying only on its lease. Other processes must not mark such a node
as down, so the node has to read the report and step down voluntarily. They may mark a node as down
only if it cannot be answering reads in this way.

The report remains after the node's lease has ended. If the node returns with a new lease while the
report exists, the node is *on probation*. A node on probation never relies on its lease alone to
answer a read. If it fails again, others can therefore mark it as down, and writes do not have to
wait for its lease to end.
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.errors import quoted
from trex_paxos.core.metadata.commands import (
    Compare,
    ConfigCompare,
    ConfigEntry,
    ConfigPut,
    Member,
    MemberCompare,
    NodesCompare,
    NodeUpdate,
    Operation,
    Txn,
)
from trex_paxos.core.metadata.nodes.asked_settings import settings_unchanged
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import FETCHED_PREFIX
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.core.metadata.rings.specs import key_of

FAULT_SUFFIX: Final = "@fault"
TEXT_CHARS_MAX: Final = 300
"""The longest reason in a report."""
PROBATION_MS: Final = 60_000
"""A node deletes the fault report on itself after being current for this long without another
report."""
PAUSES_MS: Final = (1000, 4000, 16_000, 60_000)
"""How long a node stays down after the first fault in a row, after the second, and so on."""
NEEDED_PAUSE_MS: Final = 2000
"""The longest pause of a node without which some keys cannot be written."""


class Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    """The report of ``by`` that a node on ``lease`` does not work, at ``time_ms`` by the reporter's
    clock. ``times`` counts the leases in a row on which the node was reported. If ``is_held`` is
    true, an operator keeps the node out. ``slot`` last wrote the report.

    If ``is_word`` is true, this is only one writer's complaint (see ``words``), which takes no node
    out. ``credit`` is then above 0 if the node has stored a write since. Each further complaint of
    a gateway (a writer that is not a node) lowers ``credit`` by one."""

    by: str
    why: str
    lease: int = 0
    times: int = 1
    time_ms: int = 0
    is_held: bool = False
    slot: int = 0
    is_word: bool = False
    credit: int = 0


def fault_key(name: str) -> str:
    """The configuration key of the report that the node ``name`` does not work."""
    return f"{FETCHED_PREFIX}{name}{FAULT_SUFFIX}"


def fault_of(view: NodeRing, name: str) -> Fault | None:
    """The fault report on the node ``name``, if there is one."""
    entry = view.config.get(fault_key(name))
    return None if entry is None else fault_in(entry)


def fault_in(entry: ConfigEntry) -> Fault:
    """The fault report on a node that ``entry`` holds. An unreadable value gives a report that says
    so."""
    try:
        fault = msgspec.json.decode(entry.raw, type=Fault)
    except ValueError, RecursionError:  # any writer can put any text there
        fault = Fault("somebody", "the report cannot be read")
    return msgspec.structs.replace(fault, slot=entry.slot)


def in_words(name: str, fault: Fault) -> str:
    """A sentence for operators that says who has reported ``fault`` of the node ``name``, and
    why."""
    if fault.is_held:
        let_in = f"trex ring let-in {quoted(name)}"
        return f"An operator holds {name} out: {fault.why}. `{let_in}` ends that"
    if fault.is_word:
        return f"An unconfirmed report says that {fault.by} cannot write to {name}: {fault.why}"
    if fault.by == name:
        return f"{name} has reported itself: {fault.why}"
    return f"{fault.by} has reported {name}: {fault.why}"


def shortened(text: str) -> str:
    """``text``, cut to the length of a report and made valid as UTF-8."""
    return text[:TEXT_CHARS_MAX].encode(errors="replace").decode()


def is_on_probation(view: NodeRing, member: Member) -> bool:
    """True if the live node ``member`` was reported as faulty before it got its present lease, and
    so answers no read on the strength of that lease alone. Each view in which the node is on that
    lease has the report, until the report is written again or deleted. Always false for a node that
    sends no stamps (versions of its view of the ring)."""
    entry = view.config.get(fault_key(member.id))
    return entry is not None and entry.slot < member.lease and view.carries_stamps(member)


def may_rely_on_lease(view: NodeRing, member: Member) -> bool:
    """True if the live node ``member`` may be relying on its lease to read or to acknowledge."""
    node = state_of_node(member)
    if not node.listens:
        return False
    if not view.carries_stamps(member):
        return True
    return status_of(member) == "current" and not is_on_probation(view, member)


def is_needed(view: NodeRing, name: str) -> bool:
    """True if some range of the node ``name`` has too few other current owners for a write."""
    others = view.relied_on((name,))
    ranges = view.layout.ranges_of(name)
    return any(len(others.intersection(each.replicas)) < view.min_current for each in ranges)


def can_be_spared(view: NodeRing, member: Member) -> bool:
    """True if every key that can be written now can also be written without the live node
    ``member``."""
    return status_of(member) != "current" or not is_needed(view, member.id)


def has_copies(view: NodeRing) -> bool:
    """True if some node of the ring may be copying data, which may stall the nodes that it copies
    from."""
    return bool(view.returning) or view.started is not None


def pause_ms(view: NodeRing, name: str, fault: Fault) -> int:
    """How long the node ``name`` stays down after ``fault``: longer after repeated faults, but at
    most NEEDED_PAUSE_MS if writes need the node."""
    pause = PAUSES_MS[min(max(fault.times, 1), len(PAUSES_MS)) - 1]
    return min(pause, NEEDED_PAUSE_MS) if is_needed(view, name) else pause


def report_on(view: NodeRing, member: Member, by: str, why: str, now_ms: int) -> Fault:
    """A new report by ``by`` that the node ``member`` does not work. If an operator holds the node
    out of service, that record is returned unchanged instead. ``times`` in the report counts the
    leases on which the node was reported."""
    known = fault_of(view, member.id)
    if known is not None and known.is_held:
        return known
    times = 1 if known is None else known.times + (known.lease != member.lease)
    return Fault(shortened(by), shortened(why), member.lease, times, now_ms)


# --- transactions ------------------------------------------------------------------------------


def unchanged(view: NodeRing, name: str) -> ConfigCompare:
    """The comparison that the fault report on the node ``name`` is as in ``view``."""
    return entry_unchanged(view, fault_key(name))


def entry_unchanged(view: NodeRing, key: str) -> ConfigCompare:
    """The comparison that ``key`` is as in ``view``."""
    entry = view.config.get(key)
    return ConfigCompare(key, slot=0 if entry is None else entry.slot)


def reporting(view: NodeRing, member: Member, report: Fault) -> Txn:
    """The transaction that stores the fault ``report`` on ``member``, if the node's lease and the
    previous report are unchanged."""
    text = msgspec.json.encode(msgspec.structs.replace(report, slot=0)).decode()
    compare = MemberCompare(member.id, lease=member.lease), unchanged(view, member.id)
    return Txn(compare, (ConfigPut(fault_key(member.id), text),))


def giving_up(view: NodeRing, member: Member, report: Fault) -> Txn:
    """The transaction with which the live node ``member`` stores the fault ``report`` and goes
    down, even if writes need that node."""
    step = reporting(view, member, report)
    return Txn(step.compare, (*step.then, NodeUpdate(member.id, "down")))


def taking_out(view: NodeRing, member: Member, report: Fault | None = None) -> Txn:
    """The transaction that marks the faulty node ``member`` as down, and stores ``report`` if
    given. Writes must not need that node (:func:`can_be_spared`). The transaction holds only if the
    nodes that stand in for ``member`` are unchanged, so two owners of a range never go out
    together."""
    is_current = status_of(member) == "current"
    others = view.relied_on((member.id,)) if is_current else ()
    compare: tuple[Compare, ...] = (
        MemberCompare(member.id, lease=member.lease),
        unchanged(view, member.id),
        NodesCompare((member.id, *sorted(others)), view.slot),
    )
    if is_current:  # after a plan or with a greater m, the other owners may not be enough
        compare += (entry_unchanged(view, key_of(view.name, "min_current")),)
        compare += settings_unchanged(view.name, view.slot)
        compare += tuple(places_unchanged(view.own_members, view.specs, view.name))
    then: tuple[Operation, ...] = () if report is None else reporting(view, member, report).then
    return Txn(compare, (*then, NodeUpdate(member.id, "down")))
