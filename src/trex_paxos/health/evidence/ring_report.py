"""What ``trex ring`` and ``trex doctor`` know of one ring: who waits for whom, and what to do.

Pure: ``ring_probe`` reads the rings. ``core.metadata.nodes.health`` has the rules, and this module
adds the plans of ordinary members, and the commands that end a wait.

A *node* is a member that holds data of a data store, and all other members are *ordinary*. A *plan*
is a change of the ring in steps. A *return* is the recovery of a node that was down.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Final

import msgspec

from trex_paxos.core.metadata.nodes import faults, health, steps
from trex_paxos.core.metadata.nodes.health import NodeWait, PlanWait
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.metadata.plans import Plan, failure_key
from trex_paxos.health.evidence.ring_sentences import plan_title
from trex_paxos.health.fmt import age, one_line

if TYPE_CHECKING:
    from trex_paxos.client.plans.view import RingView

RETRIES: Final = "See its log, and remove the cause. It retries by itself."
"""The advice for a member of a ring that fails to copy the data of its ranges."""


class RingWait(msgspec.Struct, frozen=True):
    """Something unfinished in a ring: a ``plan`` (a change of the ring in steps) for ``members``,
    or the members' return (their recovery after being down).

    ``plan`` is None for a return. The current step began at ``since_ms`` (0: unknown). ``is_stuck``
    is True if the wait will not end without an operator.
    """

    members: tuple[str, ...]
    plan: Plan | None
    since_ms: int
    waits_for: tuple[str, ...]
    why: str
    is_stuck: bool = False
    advice: str = ""

    def words(self, now_ms: int) -> str:
        """Describe the wait in a sentence or two, without the advice."""
        text = f"Return of {named(self.members)}" if self.plan is None else plan_title(self.plan)
        if self.since_ms:
            text += f", for {age(now_ms - self.since_ms)}"
        if self.is_stuck:
            text += ", stuck"
        return one_line(f"{text}: {self.why}")


class RingReport(msgspec.Struct, frozen=True, dict=True):
    """What was read of one ring.

    ``view`` has the members. ``whole`` also has the plans (changes of the ring in progress). If the
    plans could not be read, ``whole`` is None and ``unread`` is the reason.
    """

    view: NodeRing
    whole: RingView | None
    unread: str = ""
    is_damaged: bool = False
    """True if the ring's planned changes could not be read because one is damaged, and not because
    of missing permissions."""

    @property
    def knows_writes(self) -> bool:
        """True if the number of in-sync copies that a write needs is known.

        Only the ring of a data store has such a number.
        """
        return self.whole is not None and self.whole.has_nodes

    @cached_property
    def plans(self) -> list[RingWait]:
        """What each planned change of the ring waits for, including joins of nodes that wait for
        their turn. Empty if the plans could not be read."""
        if self.whole is None:
            return []
        others = [plan for plan in self.whole.plans.values() if not plan.of_nodes]
        return [
            *(_of_nodes(self.view, wait) for wait in health.plan_waits(self.view)),
            *(_of_member(self.whole, plan) for plan in others),
        ]

    @cached_property
    def returns(self) -> list[RingWait]:
        """What the returning nodes (those that recover after being down) wait for.

        Nodes that wait for the same reason share one entry, since all nodes of a ring may return at
        once.
        """
        alike: dict[str, list[NodeWait]] = {}
        for wait in health.node_waits(self.view, ()):
            if wait.status == "returning":
                alike.setdefault(wait.why, []).append(wait)
        return [_of_returns(self.view, waits) for waits in alike.values()]

    def reported(self, now_ms: int) -> list[NodeWait]:
        """The nodes that are reported as faulty or kept out by an operator. Nodes that hold up
        writes come first."""
        view = self.view
        waits = [each for each in health.node_waits(view, ()) if each.report]
        waits += health.failed_joins(view, health.reported_in(view.config), now_ms)
        return sorted(waits, key=lambda each: not health.holds_up_writes(each))

    @property
    def without_stamps(self) -> list[str]:
        """The ids of the live nodes whose programs are known to send no stamps.

        A stamp goes with each request between nodes, and says how new the sender's view of the ring
        is.
        """
        if self.whole is None:
            return []
        # The keys were read before the members, so they say nothing of a lease that is newer.
        slot = self.whole.members_slot
        return [each.id for each in self.view.without_stamps if state_of_node(each).epoch <= slot]

    def failures(self) -> Iterator[str]:
        """Sentences on members that fail to copy or delete the data of ranges. A failure that
        :attr:`plans` or :attr:`returns` already shows is left out."""
        shown = {wait.why for wait in (*self.plans, *self.returns)}
        alike: dict[str | None, list[str]] = {}
        for member in self.view.own_members:
            note = self.view.config.get(failure_key(member.id))
            if member.node and not member.lease:
                continue  # the node has stepped down, and the note ends with its old lease
            if note is not None and not any(why.startswith(f"{member.id} fails") for why in shown):
                alike.setdefault(note.value, []).append(member.id)
        for text, names in alike.items():
            fail = "fail" if names[1:] else "fails"
            yield one_line(f"{named(names)} {fail} to move data: {text}")

    def down(self, now_ms: int) -> tuple[str, str] | None:
        """A sentence and advice on the nodes that are down but not reported as faulty; None if
        there are none."""
        rows = [
            member
            for member in self.view.nodes
            if status_of(member) == "down" and health.report_of(self.view, member.id) is None
        ]
        if not rows:
            return None
        names = tuple(member.id for member in rows)
        longest = age(now_ms - min(state_of_node(member).since_ms for member in rows))
        words = f"{names[0]} has been down for {longest}"
        if names[1:]:
            words = f"{named(names)} are down, the first for {longest}"
        return one_line(words), _bring_back(self.view, names)


def command(ring: str, *words: str) -> str:
    """A command of ``trex ring`` for ``ring``, as it is typed in a shell."""
    return shlex.join(["trex", "ring", *words, *(("--ring", ring) if ring else ())])


def _for(verb: str, *words: str) -> str:
    """A ``trex ring`` command for a member. The member's id implies the ring."""
    return f"`{command('', verb, *words)}`"


def _of_nodes(view: NodeRing, wait: PlanWait) -> RingWait:
    plan = wait.plan
    members: tuple[str, ...] = (plan.member, *plan.others)
    if plan.change == "join":
        members = tuple(place.id for place in plan.places)
    if not wait.is_stuck:
        advice = ""
    elif steps.obstacle_of(view, msgspec.structs.replace(plan, accepts_loss=True)) is not None:
        advice = f"To give up instead: {_for('cancel', plan.member)}."
    elif steps.obstacle_of(view, plan) is not None:
        advice = _past_obstacle(view, plan.member, wait.members)
    else:
        advice = RETRIES if wait.members else ""
    return RingWait(members, plan, plan.time_ms, wait.members, wait.why, wait.is_stuck, advice)


def _of_returns(view: NodeRing, waits: list[NodeWait]) -> RingWait:
    first = waits[0]
    members = tuple(wait.id for wait in waits)
    awaited = tuple(sorted({name for wait in waits for name in wait.members}))
    if not first.is_stuck:
        advice = ""
    elif health.return_obstacle(view, view.members[first.id]) is None:
        advice = RETRIES
    else:
        advice = _past_obstacle(view, "" if members[1:] else first.id, awaited)
    since_ms = min(wait.since_ms for wait in waits)
    return RingWait(members, None, since_ms, awaited, first.why, first.is_stuck, advice)


def _of_member(view: RingView, plan: Plan) -> RingWait:
    """What the planned ring change of an ordinary member (not a data store's node) waits for.

    Only ``trex ring run`` or a program advances such a plan.
    """
    wait = health.ordinary_wait(plan, view.members, view.fetched)
    run, cancel = _for("run", plan.member), _for("cancel", plan.member)
    if not wait.is_stuck:
        advice = f"Unless a program is running it: {run}, or {cancel}."
    elif wait.members:
        advice = f"Bring one of them back. {_accept_loss(view.name, plan.member)}"
    else:
        advice = f"Remove the plan: {cancel}."
    members = (plan.member,)
    return RingWait(members, plan, plan.time_ms, wait.members, wait.why, wait.is_stuck, advice)


def _past_obstacle(view: NodeRing, member: str, awaited: tuple[str, ...]) -> str:
    """Advice for a ``member`` that is stuck, because it has no node to copy from or too few owners
    are in sync.

    ``awaited`` are the nodes that the member waits for. A ``member`` of "" stands for several
    members.
    """
    loss = _accept_loss(view.name, member)
    if down := tuple(name for name in awaited if not view.members[name].lease):
        return f"{_bring_back(view, down)} {loss}"
    return loss


def _accept_loss(ring: str, member: str) -> str:
    run = command(ring, "run", "--accept-loss")
    if member:
        run = command("", "run", member, "--accept-loss")
    return f"To go on although data may be lost: `{run}`."


def _bring_back(view: NodeRing, down: tuple[str, ...]) -> str:
    """What to do about the nodes in ``down``.

    Replacing a node is advised only if there are sources from which to copy the node's ranges.
    """
    reports = {name: health.report_of(view, name) for name in down}
    held = [name for name, report in reports.items() if report and report.is_held]
    failing = [name for name, report in reports.items() if report and not report.is_held]
    stopped = [name for name, report in reports.items() if report is None]
    sentences = []
    if stopped:
        sentences.append(f"Start {named(stopped)} again.")
    if failing:
        sentences.append(f"Repair {named(failing)}. A running node then returns by itself.")
    if held:
        sentences.append(f"End the hold on {named(held)}: {_for('let-in', held[0])}.")
    planned = {plan.member for plan in view.plans}
    name = next((each for each in (*stopped, *failing) if each not in planned), None)
    if name is not None and health.return_obstacle(view, view.members[name]) is None:
        sentences.append(f"If {name} is gone for good: {_for('replace', name, 'NEW')}.")
    return " ".join(sentences)


def advice_on_report(view: NodeRing, wait: NodeWait) -> str:
    """What to do about the node of ``wait``, which is reported as faulty; "" if an operator keeps
    the node out."""
    if wait.report is not None and wait.report.is_held:
        return ""  # the description of a hold already says how to end it
    if wait.report is not None and wait.report.is_word:
        return (
            "Check its disk and its log, and the network between it and that writer. "
            "The report takes no node out, and ends by itself when no writer repeats it."
        )
    if wait.status != "current":
        return (
            "See its log, and remove the cause. It retries by itself; if its program has stopped, "
            f"start it again. To keep it out meanwhile: {_for('hold-out', wait.id)}."
        )
    if faults.is_needed(view, wait.id):
        return "See its log, and remove the cause. It steps down once enough others are current."
    return "If this lasts, stop its program. Writes go on without it when its lease has ended."
