"""The HTTP routes by which a server keeps itself registered as a member, and reports its health.

The server runs its own check, so no request makes TRex run a command or fetch a URL. The writes are
those of ``client.holding.decisions``, so drains, takeovers and grace periods work as they do
for a member in Python.
"""

from __future__ import annotations

import time
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.client.holding import decisions
from trex_paxos.client.holding.health import STOPPED, Health, cause_before_pass
from trex_paxos.client.marked import check_room
from trex_paxos.core.addresses import host_and_port
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import Member, MemberJoin, MemberLeave, Txn, text_bytes
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import NAMES, Cause, Marks, marks_of
from trex_paxos.core.metadata.nodes.status import why_taken
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.request_errors import Rejected
from trex_paxos.listeners.http.app import Answer
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import DEFAULT_RING, asked
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.writes.holders import Holders, fields_in, lease_in_use
from trex_paxos.listeners.writes.orders import Order, check_name
from trex_paxos.listeners.writes.parameters import LeaseWrite
from trex_paxos.runtime.http.errors import JSON, RefusedError
from trex_paxos.runtime.output.durations import SECONDS_MAX

ERROR_LENGTH_MAX: Final = 200
"""A longer error is cut, because rejecting the report would leave a failing member up."""
ATTRIBUTE_BYTES_MAX: Final = limits.ATTRIBUTE_BYTES_MAX - 2048
"""The rest is kept for the ``trex.*`` attributes, so that a report of a failure always fits."""
_REPORTED: Final = "reported: "
"""Begins a server's own error, so that its text cannot be read as a :class:`Cause`."""
_STARTING: Final = Health("stopped", "no report has passed yet")


class RegistrationWrite(LeaseWrite, frozen=True, kw_only=True):
    """The parameters of a request by the server that is the member `id`."""

    id: Annotated[str, Meta(min_length=1, description="The id of the member, percent-encoded.")]


class RegistrationFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A member. With `grace_ms`, it stays in its ring for that long after its lease has ended.
    A `strict` member never gets requests while it is down. With `ring`, the request fails unless
    the id belongs to that ring. A field that is null counts as absent."""

    address: Annotated[str, Meta(min_length=1)] | None = None
    zone: Annotated[str, Meta(min_length=1)] | None = None
    weight: Annotated[int, Meta(ge=1, le=limits.WEIGHT_MAX)] = 1
    attributes: dict[str, str] = {}
    grace_ms: Annotated[int, Meta(ge=0, lt=SECONDS_MAX * 1000)] = 0
    strict: bool = False
    ring: Annotated[str, Meta(min_length=1)] | None = None


class HealthReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A `failing` member still gets requests if most of its ring fails, and a `stopped` member
    never does. Nor does a strict member, for which `failing` without an `error` means that it is a
    healthy standby. Operators see the first 200 characters of the `error` that began the failure.
    Cut a long error, because a body over 128 KiB is rejected. A null `error` counts as absent."""

    status: Literal["passing", "failing", "stopped"]
    error: str = ""


class StateAnswer(msgspec.Struct, frozen=True):
    """The member's `state`, and `why` it is not up, such as `starting` or `drained`."""

    state: str
    why: str | None


class RegistrationRoutes:
    """Answers registrations and health reports."""

    def __init__(self, holders: Holders) -> None:
        self._holders = holders
        self._listener = holders.listener

    def served(self) -> list[tuple[Operation, Answer]]:
        """All operations. They are not below ``/v1/members/``, because ids contain slashes."""
        routes = (
            ("/v1/registrations/{id}", self._register, RegistrationFields),
            ("/v1/health/{id}", self._report, HealthReport),
        )
        return [
            (Operation("PUT", path, each.__doc__, RegistrationWrite, StateAnswer, JSON, body), each)
            for path, each, body in routes
        ]

    async def _admit(self, request: Request) -> tuple[RegistrationWrite, bytes]:
        about = asked(request, RegistrationWrite)
        check_name("id", about.id, limits.NAME_BYTES_MAX)
        return about, await self._holders.admit(request, about.id, MemberLeave(about.id))

    async def _member(self, about: RegistrationWrite) -> Member | None:
        """The member, as it is in a current state in which the request's lease is alive."""
        await self._holders.catch_up(about)
        self._holders.check_lease(about.lease)
        return self._listener.state.members.get(about.id)

    async def _register(self, _watch: Watch, request: Request) -> Response:
        """Register a member that reports its own health, and renew its lease.

        The member is down until its first `passing` report. After 409 `exists`, another process has
        the id: repeat the request until the id is free.
        """
        about, body = await self._admit(request)
        new, lease = fields_in(body, RegistrationFields), about.lease
        sender = self._holders.sender
        _check_fields(new, sender.agent)
        fields = MemberJoin(about.id, new.address, new.zone, new.weight, "up", new.attributes)
        found = await self._member(about)
        state = self._listener.state
        if lease in state.claims.on_lease:
            raise lease_in_use(lease)
        _check_ring(about.id, new.ring, ring_name_of(state.rings, about.id) or DEFAULT_RING)

        if found and (marks := _own_marks(found, lease, sender.agent)):
            _check_repeat(found, marks, new)
            await sender.renew(lease, about.wait_s)
            if _has_stopped(marks):
                marks = decisions.with_health(marks, _STARTING, _time_ms())
            return await self._write(
                request, about, found, replace(fields, tokens=found.tokens), marks
            )

        await sender.renew(lease, about.wait_s)  # also for a caller that waits for the id
        marks = Marks(grace_ms=0)
        if found:
            holder = decisions.holder_of(found)
            if holder == lease:  # waiting would never end
                how = "from elsewhere" if marks_of(found) else "as a plain member"
                why = f"lease: {about.id!r} is already on it {how}. Grant a new lease"
                raise RefusedError(409, "lease_in_use", why)
            if holder in state.leases or not decisions.can_be_taken_over(found):
                raise RefusedError(409, "exists", why_taken(replace(found, lease=holder)))
            if sender.agent and not is_of_agent(found, sender.agent):  # or the caller could end it
                why = (
                    f"member {about.id!r} is in its grace period, and was not registered at this "
                    "agent's socket. To free the id sooner, run `trex members leave`"
                )
                raise RefusedError(409, "exists", why)
            marks = decisions.marks_to_keep(found, None, lease, serves=False)
        elif new.grace_ms:
            await sender.check_grace_period(about.id, about.wait_s)
        marks = replace(marks, grace_ms=new.grace_ms, lease=lease if new.grace_ms else 0)
        marks = replace(marks, strict=new.strict, agent=sender.agent)
        marks = decisions.with_health(marks, _STARTING, _time_ms())
        return await self._write(request, about, found, fields, marks)

    async def _report(self, _watch: Watch, request: Request) -> Response:
        """Report the health of a registered member, and renew its lease.

        After 404 `lease_not_found`, register again with a new lease. After 404 `not_found`, an
        operator has removed the member, so do not register again. After a `stopped` report, other
        reports get 409 `not_held` until you repeat the registration.
        """
        about, body = await self._admit(request)
        report = fields_in(body, HealthReport)
        found = await self._member(about)
        if found is None:
            why = f"There is no member {about.id!r}. It was removed, or has not been registered"
            raise RefusedError(404, "not_found", why)
        agent = self._holders.sender.agent
        marks = _own_marks(found, about.lease, agent)
        if marks is None:
            where = " at this agent" if agent else ""
            why = (
                f"lease: {about.id!r} is not registered with {about.lease}{where}. Use the lease "
                "of your request to /v1/registrations"
            )
            raise RefusedError(409, "not_held", why)
        if report.status != "stopped" and _has_stopped(marks):  # it may be an older report
            why = (
                f"Member {about.id!r} has reported `stopped`. To serve again, first repeat your "
                "request to /v1/registrations. You can use the same lease"
            )
            raise RefusedError(409, "not_held", why)
        await self._holders.sender.renew(about.lease, about.wait_s)
        now_ms = _time_ms()
        marks = decisions.with_health(marks, health_after(report, marks, now_ms), now_ms)
        return await self._write(request, about, found, decisions.fields_of(found), marks)

    async def _write(
        self,
        request: Request,
        about: RegistrationWrite,
        found: Member | None,
        fields: MemberJoin,
        marks: Marks,
    ) -> Response:
        """Give ``found`` these ``fields`` and ``marks``, unless it has them, and answer."""
        old, sender = marks_of(found) if found else None, self._holders.sender
        # Only the member's agent knows when its machine is relisted, so a listener keeps the mark.
        keeps_mark = marks.agent != sender.agent and old and old.unlisted
        if sender.is_unlisted() or keeps_mark:
            marks = as_unlisted(marks, old)
        if write := decisions.write_for(found, fields, marks, about.lease):
            compare = tuple(decisions.comparisons(about.id, found, about.lease))
            unmet = f"Member {about.id!r} or its lease has changed during the request"
            await self._holders.write(request, about, Order(Txn(compare, (write,)), unmet=unmet))
            found = self._listener.state.members.get(about.id)
        if found is None:
            self._holders.check_lease(about.lease)
            raise RefusedError(404, "not_found", f"Member {about.id!r} has just been removed")
        return self._holders.answer(StateAnswer(found.state, condition_of(found).why))


def health_after(report: HealthReport, marks: Marks, now_ms: int) -> Health:
    """The health of a member with ``marks`` after ``report``, by the rules of
    ``client.holding.health``."""
    if report.status == "passing":
        return Health()
    if report.status == "stopped":
        return STOPPED
    old, cause = Health(marks.down, marks.error, marks.cause), marks.cause
    if marks.strict and not report.error:
        cause = Cause.STANDBY
    elif marks.down != "stopped" or cause in (Cause.STANDBY, Cause.BROKEN):
        cause = Cause.BROKEN if marks.strict else None
    elif cause is not Cause.OVERDUE:
        cause = cause_before_pass(
            (now_ms - marks.since_ms) / 1000 if cause is Cause.STARTING else 0
        )
    error = _REPORTED + (report.error[:ERROR_LENGTH_MAX] or "failing")
    new = Health("stopped", cause.value + error, cause) if cause else Health("failing", error)
    is_first_report = _REPORTED not in old.error
    return new if is_first_report or old.takes_new_error(new) else old


def _has_stopped(marks: Marks) -> bool:
    """True after a `stopped` report. A member that is starting is stopped too, but has a cause."""
    return marks.down == "stopped" and marks.cause is None and not marks.unlisted


def as_unlisted(marks: Marks, old: Marks | None) -> Marks:
    """What is written for ``marks``, in place of ``old``, while the member's machine is unlisted.
    After a plain `stopped`, the packages would register on a new lease, which ends a drain."""
    if _has_stopped(marks):
        return marks
    since_ms = old.since_ms if old and old.unlisted else _time_ms()
    return replace(marks, down="stopped", error="", since_ms=since_ms, unlisted=True)


def is_of_agent(member: Member, agent: str) -> bool:
    """True if ``member`` is registered at the socket of the agent with the name ``agent``."""
    marks = marks_of(member)
    return marks is not None and marks.agent == agent


def _own_marks(found: Member, lease: int, agent: str) -> Marks | None:
    """The marks of ``found``; None unless it is registered with ``lease``. At an ``agent``, knowing
    the lease is not enough, because its callers can read the leases of all machines."""
    if marks_of(found) is None or decisions.holder_of(found) != lease:
        return None
    if agent and not is_of_agent(found, agent):
        return None
    return decisions.marks_to_keep(found, None, lease, serves=False)


def _check_ring(member_id: str, wanted: str | None, actual: str) -> None:
    if wanted not in (None, actual):
        why = (
            f"ring: member {member_id!r} would be in the ring {actual!r}, not in {wanted!r}. "
            "Create that ring, or begin the id with its prefix, which GET /v1/rings shows"
        )
        raise RefusedError(400, "invalid", why)


def _check_fields(new: RegistrationFields, agent: str) -> None:
    check_name("address", new.address or "", limits.NAME_BYTES_MAX)
    if new.address and not host_and_port(new.address)[0]:
        why = (
            f"address: other machines cannot connect to {new.address!r}. Use this machine's name "
            "or IP address, such as 10.0.0.7:8080 or [fd00::7]:8080"
        )
        raise RefusedError(400, "invalid", why)
    if new.strict and new.grace_ms:
        why = (
            "strict: a member with a grace period could get requests after its lease has expired. "
            "Remove either strict or grace_ms"
        )
        raise RefusedError(400, "invalid", why)
    check_name("zone", new.zone or "", limits.NAME_BYTES_MAX)
    if reserved := sorted(NAMES & new.attributes.keys()):
        raise RefusedError(400, "invalid", f"attributes: TRex sets {reserved[0]!r}. Remove it")
    size = sum(text_bytes(name) + text_bytes(value) for name, value in new.attributes.items())
    if size > ATTRIBUTE_BYTES_MAX:
        why = f"attributes: they have over {ATTRIBUTE_BYTES_MAX} bytes. Shorten them"
        raise RefusedError(400, "invalid", why)
    try:
        check_room(new.attributes, agent)
    except Rejected as error:
        raise RefusedError(400, "invalid", f"attributes: {error.detail}") from None


def _check_repeat(found: Member, marks: Marks, new: RegistrationFields) -> None:
    """Reject what a repeated registration cannot change. For example, the reports so far say
    nothing about a server at another address."""
    fixed = {"address": found.address, "grace_ms": marks.grace_ms, "strict": marks.strict}
    for field, old in fixed.items():
        if getattr(new, field) != old:
            why = (
                f"{field}: this lease has registered {found.id!r} with {old!r}. To change that, "
                "delete the lease, and register with a new one"
            )
            raise RefusedError(400, "invalid", why)


def _time_ms() -> int:
    return round(time.time() * 1000)
