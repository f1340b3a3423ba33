"""Writing and reading a data store from any language: the service runs the steps of ``node.core``.

A step does not wait for owners, nor for a change of the ring. The program pauses instead. So the
program can report an answer at any time, and writes that are held up do not count against the
service's limit on open requests.
"""

from __future__ import annotations

import secrets
import time
from collections import defaultdict
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import STEP_PATH, WAIT_S_MAX, OfStep, asked, json_of
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import AsOf, encode
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import DeadlineError, replica_of
from trex_paxos.node.core.calls import Barrier, Call, CallAction, Sleep, Succeeded, TimedOut
from trex_paxos.node.core.read_pace import ReadPace
from trex_paxos.node.core.reading import Read
from trex_paxos.node.core.versions import is_version
from trex_paxos.node.core.writing import TICK_MS, Lags, Write
from trex_paxos.node.http.tickets import bad_ticket, ticket_in, ticket_text
from trex_paxos.node.http.views import build_ring, nodes_asked, uncached
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess

STEP_BYTES_MAX: Final = 256 << 10
"""Maximum size of a step's body. The ticket in the body has the key, and about 400 bytes for each
owner.
"""
ANSWERS_MAX: Final = 256
VOTERS_S: Final = (0.25, 1.0, 5.0)
"""How long a step waits for the voters: the first time, the second, and from then on. The first
wait is short, because the owners may confirm a read meanwhile."""
BEHIND_MS: Final = 5
"""The pause while an owner knows a slot that is still on its way to this listener."""


class CallResult(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How the `call` has ended: with an `error`, or with the `stamp` of its answer. After a call of
    the kind `version`, `version` is the one that the owner has stored, if any."""

    call: int
    stamp: str = ""
    version: str | int | None = None
    error: str = ""


class StepReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `ticket` of the last step, and the `answers` that have come since. The first step of a
    write or a read has neither."""

    ticket: str = ""
    answers: Annotated[tuple[CallResult, ...], Meta(max_length=ANSWERS_MAX)] = ()


class CallWanted(msgspec.Struct, frozen=True):
    """Send a request of this `kind` to the node `id`, with the `stamp`. A node without stamps gets
    none: name its `lease` in the request instead, and give it the `version` of a write."""

    call: int
    kind: Literal["version", "write", "read"]
    id: str
    address: str | None
    stamp: str
    lease: int
    version: str


class StepAnswer(msgspec.Struct, frozen=True):
    """While the `status` is `running`, start the `calls`, and take the next step when any call has
    ended, or after `pause_ms`. `done`: acknowledge the write, or return the value that the call
    `result` has read. `failed`: `why` says what was missing."""

    as_of: AsOf
    status: Literal["running", "done", "failed"]
    calls: tuple[CallWanted, ...] = ()
    pause_ms: int = 0
    ticket: str = ""
    result: int = 0
    why: str = ""


class StepTicket(msgspec.Struct, omit_defaults=True):
    """The state machine of a ``write`` or a ``read`` in ``ring``, which the program carries from
    one step to the next."""

    ring: str
    write: Write | None = None
    read: Read | None = None


class RingSteps:
    """Answers the HTTP requests by which a program writes or reads a data store, one step at a
    time."""

    def __init__(self) -> None:
        self._lags: defaultdict[str, Lags] = defaultdict(dict)
        """The lags of nodes, by the caller's name, so that no caller can make another caller's
        writes report a node.
        """
        self._paces: defaultdict[str, ReadPace] = defaultdict(ReadPace)

    def operation(self) -> Operation:
        """The description of this route for the OpenAPI document."""
        text = self.answer.__doc__
        return Operation("POST", STEP_PATH, text, OfStep, StepAnswer, body=StepReport)

    async def answer(self, watch: Watch, request: Request) -> Response:
        """Take one step of a write or a read of a store: report answers, and get the next calls.

        Repeat it with the same parameters while the `status` is `running`, one step at a time. It
        changes nothing in the cluster, and as a rule needs no voter.
        """
        about, caller = asked(request, OfStep), grant_in(request.scope)
        report = json_of(await body_of(request, STEP_BYTES_MAX, BODY_S), StepReport)
        await watch.ready()
        access = ReadAccess(request.scope)
        await build_ring(watch.listener, about.ring, access)

        def view() -> NodeRing:
            return nodes_asked(watch.listener, about.ring, about.key, access)

        seen = view()
        machine = _machine_of(about, report.ticket, replica_of(watch.listener).cluster_id)
        for each in report.answers:
            _take(machine, each)
        lags = self._lags[caller.name if caller else ""]
        pace = self._paces[caller.name if caller else ""]
        *actions, last = _step(machine, seen, lags, pace)
        if barrier := next((each for each in actions if isinstance(each, Barrier)), None):
            await _ask_voters(watch, machine, barrier)
            seen = view()
            *more, last = _step(machine, seen, lags, pace)
            actions += more
            if any(isinstance(each, Barrier) for each in more):
                machine.failed(machine.voters.id, "the voters have not answered", _now_ms())
        return uncached(encode(_answer(about, machine, seen, actions, last)), seen.slot)


def _now_ms() -> int:
    """The wall-clock time in milliseconds, because the next step of a write or read may be taken on
    another host. The time affects only waiting."""
    return time.time_ns() // 1_000_000


def _machine_of(about: OfStep, text: str, cluster: bytes) -> Write | Read:
    """The state machine of a write or a read, decoded from the ticket ``text`` that the program has
    sent back; a new machine if ``text`` is empty. Raises :class:`RefusedError` if the ticket is
    invalid, or is for another kind of operation, key, ring or ``cluster`` (the cluster's id)."""
    key, kind = about.key.encode(), Write if about.do == "write" else Read
    if not text:
        ends_ms = _now_ms() + int(1000 * about.wait_s)
        new = kind(
            cluster=cluster, sender=about.sender, key=key, id=secrets.token_hex(8), ends_ms=ends_ms
        )
        if isinstance(new, Read):
            new.confirms = about.do == "confirmed_read"
        return new
    ticket = ticket_in(text, StepTicket)
    machine = ticket.write if kind is Write else ticket.read
    if machine is None or (ticket.ring, machine.key, machine.cluster) != (about.ring, key, cluster):
        raise bad_ticket("The ticket is of another write or read. Begin each without a ticket")
    attempts = (*machine.owners.values(), machine.voters)
    if any(each.failures < 0 for each in attempts):
        raise bad_ticket()
    machine.sender = about.sender
    machine.ends_ms = min(machine.ends_ms, _now_ms() + int(1000 * WAIT_S_MAX))
    return machine


def _take(machine: Write | Read, result: CallResult) -> None:
    """Give ``machine`` the outcome of a call that the program has made to a node. Raises
    :class:`RefusedError` if ``result`` has a version that is not in TRex's format."""
    if result.call == machine.voters.id:
        return  # the listener makes this call, not the program
    if result.error:
        machine.failed(result.call, shortened(result.error), _now_ms())
        return
    # A number is the version of a program without stamps, and is older than all of TRex's.
    version = result.version if isinstance(result.version, str) else ""
    if version and not is_version(version):
        why = (
            f"{version[:100]!r} is no version that TRex has given. Send the stored version "
            "unchanged, or none if the key has none"
        )
        raise RefusedError(400, "invalid", why)
    machine.answered(result.call, result.stamp, _now_ms(), version)


def _step(machine: Write | Read, view: NodeRing, lags: Lags, pace: ReadPace) -> list[CallAction]:
    try:
        if isinstance(machine, Read):
            return machine.step(view, _now_ms(), pace)
        return machine.step(view, _now_ms(), lags)
    except OverflowError as error:
        raise bad_ticket() from error


async def _ask_voters(watch: Watch, machine: Write | Read, barrier: Barrier) -> None:
    wait_s = VOTERS_S[min(machine.voters.failures, len(VOTERS_S) - 1)]
    try:
        await watch.listener.barrier(wait_s)
    except DeadlineError as error:
        machine.failed(barrier.id, str(error), _now_ms())
    else:
        machine.answered(barrier.id, "", _now_ms())


def _answer(
    about: OfStep,
    machine: Write | Read,
    view: NodeRing,
    actions: list[CallAction],
    last: CallAction,
) -> StepAnswer:
    if isinstance(last, Succeeded):
        return StepAnswer(view.slot, "done", result=last.id)
    if isinstance(last, TimedOut):
        why = last.why or "no current owner of the key has answered"
        errors = [each.error for each in machine.owners.values() if each.error]
        said = f". The last error: {errors[-1]}" if errors else ""
        return StepAnswer(view.slot, "failed", why=f"The request was not safe in time: {why}{said}")
    assert isinstance(last, Sleep)
    calls = tuple(_wanted(each, machine) for each in actions if isinstance(each, Call))
    pause_ms = min(last.ms, BEHIND_MS if last.slot else TICK_MS)
    ticket = StepTicket(about.ring)
    if isinstance(machine, Write):
        ticket.write = machine
    else:
        ticket.read = machine
    return StepAnswer(view.slot, "running", calls, pause_ms, ticket_text(ticket))


def _wanted(call: Call, machine: Write | Read) -> CallWanted:
    node = call.member
    assert call.kind != "copy"
    return CallWanted(
        call.id, call.kind, node.id, node.address, call.stamp, node.lease, machine.version
    )
