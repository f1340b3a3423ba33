"""Routing the calls of a sharded service to the groups that serve their buckets.

A command goes to another group only after the result *moved*, or if the command surely was not
proposed. So a command is applied once, although sessions do not move with the data.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import anyio
import msgspec

from trex_paxos.client.driver.deadlines import loop_time
from trex_paxos.client.driver.driver import check_usable, contact_of, reaches_no_voter
from trex_paxos.client.driver.pipeline import Ticket
from trex_paxos.client.driver.tracing import WRITE, tracer_in_use
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.calls import (
    BUCKETS,
    ServiceCall,
    decode_request,
    encode_request,
    moved_to,
)
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, TrexError, Unavailable
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.runtime.output.logs import command_id
from trex_paxos.service.shards.groups import (
    ShardGroup,
    all_of,
    check_together,
    newest,
    why_unserved,
)

ASK_EVERY_S: Final = 0.02
"""Minimum time between two requests for a group's table of buckets, in seconds."""
PAUSE_S_MIN: Final = 0.005
"""First pause of a call that waits for a group or a bucket. The pause grows up to PAUSE_S_MAX."""
PAUSE_S_MAX: Final = 0.2
GRACE_S: Final = 0.3
"""How many more seconds a new router waits for a silent group, once another group has answered.

The silent group may have a higher epoch. The router does not wait for a group that refuses
connections.
"""
TRY_S: Final = 1.0
"""After this many seconds without an answer, a query or an unsent command is routed again. Each
further try takes twice as long."""


@dataclass(slots=True, eq=False)
class _RoutedCommand:
    """A command on the way to the group that serves its bucket.

    ``ticket``, the handle of the submitted command, is set while ``group`` may apply, or has
    applied, the command.
    """

    data: bytes
    group: ShardGroup
    ticket: Ticket | None = None
    failure: TrexError | ConfigError | None = None
    """The error that reported the command as not applied. That report must stay true."""
    resolving: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __reduce__(self) -> tuple[object, ...]:
        return type(None), ()  # a pickled error cannot be resolved


class Router:
    """Sends each encoded call of a sharded service to the group that serves the call's bucket.

    The methods are like those of a ``Driver``, the client of one cluster. ``keys`` names the shard
    key of each method in the caller's class, if the caller has the class. Groups that cannot work
    together give ``ConfigError``, and a bucket that none of them serves gives ``Unavailable``.
    """

    def __init__(self, groups: Sequence[ShardGroup], keys: Mapping[str, str] | None = None) -> None:
        self._groups = groups
        self._keys = keys
        self._deadline_s = groups[0].driver.deadline_s
        self._tracer = tracer_in_use()
        self._asked_at: dict[ShardGroup, float] = {}
        """For each group, the start time of the newest finished request for the table."""
        self._errors: dict[ShardGroup, TrexError | ConfigError] = {}
        """For each group, the error of that request, if the request failed."""
        self._fault = ""
        """Why the groups cannot work together."""
        self._starts_at = math.inf
        """From this time on, calls do not wait for the groups that have never answered."""

    # --- commands ---------------------------------------------------------------------------

    async def submit(self, command: bytes, deadline_s: float | None = None) -> Outcome:
        """Have ``command`` applied once, by the group that serves its bucket.

        If the bucket has moved, the command follows, so the outcome is never *moved*. Errors are as
        for ``Driver.submit``.
        """
        routed, ends = _RoutedCommand(command, self._groups[0]), self._ends(deadline_s)
        if self._tracer is None:
            return await self._deliver(routed, ends)
        with self._tracer.start_as_current_span(WRITE) as span:
            outcome = await self._deliver(routed, ends)
            assert routed.ticket is not None
            span.set_attribute("trex.command", command_id(*routed.ticket.call.place))
            span.set_attribute("trex.slot", outcome.slot)
            return outcome

    async def resolve(self, error: OutcomeUnknown, deadline_s: float | None = None) -> Outcome:
        """Wait for the outcome of the command that raised ``error``, as ``Driver.resolve`` does.

        If the bucket had moved, the command goes to the new group, once, however often this is
        called.
        """
        routed: _RoutedCommand | None = vars(error).get("routed")
        if routed is None or all(routed.group.driver is not each.driver for each in self._groups):
            advice = "only the proxy and process that sent it can resolve it. Read the state"
            raise OutcomeUnknown(error.summary, None, advice)
        ends = self._ends(deadline_s)
        with anyio.move_on_after(ends - loop_time() if routed.resolving.locked() else None) as wait:
            await routed.resolving.acquire()
        if wait.cancelled_caught:
            raise error
        try:
            if routed.failure is not None:
                raise routed.failure
            return await self._deliver(routed, ends)
        except (TrexError, ConfigError) as failure:
            if routed.ticket is None:
                routed.failure = failure
            raise
        finally:
            routed.resolving.release()

    async def _deliver(self, routed: _RoutedCommand, ends: float) -> Outcome:
        bucket, try_s = _call_in(routed.data).bucket, TRY_S
        assert bucket is not None, "each command has a key"
        while True:
            if routed.ticket is None:
                routed.group = await self._server_of(bucket, ends)
            try:
                outcome = await self._outcome_at_group(routed, try_s, ends)
            except OutcomeUnknown as error:
                vars(error)["routed"] = routed
                raise routed.group.named(error) from None
            except (Unavailable, NoQuorum) as error:  # the command surely was not proposed
                routed.ticket, try_s = None, 2 * try_s
                await self._before_retry(routed.group, error, ends)
                continue
            if (place := moved_to(outcome.body)) is None:
                return outcome
            routed.ticket = None
            routed.group.note(bucket, place)

    async def _outcome_at_group(self, routed: _RoutedCommand, try_s: float, ends: float) -> Outcome:
        """Submit the command to its group, unless that has been done, and wait for the outcome.

        ``try_s`` is the time for one try, and ``ends`` is the deadline on the event loop's clock.
        Errors are as for ``Driver.submit``. A command that is still unsent after one try is given
        up.
        """
        driver = routed.group.driver
        if routed.ticket is None:
            routed.ticket = await driver.begin(routed.data, _time_for(try_s, ends))
        try:
            return await driver.finish(routed.ticket, _time_for(try_s, ends))
        except OutcomeUnknown:
            self._ask_all()  # the next call may have to go elsewhere
        return await driver.finish(routed.ticket, ends - loop_time())

    # --- queries ----------------------------------------------------------------------------

    async def query(self, query: bytes, deadline_s: float | None = None) -> Answer | list[Answer]:
        """Ask the group that serves the query's bucket, as ``Driver.query`` does.

        A query without a shard key gives the answer of each bucket, in order.
        """
        call, ends = _call_in(query), self._ends(deadline_s)
        if call.bucket is not None:
            return await self._answer(query, call.bucket, ends)
        return await all_of(
            self._answer(encode_request(msgspec.structs.replace(call, bucket=at)), at, ends)
            for at in range(BUCKETS)
        )

    async def _answer(self, query: bytes, bucket: int, ends: float) -> Answer:
        try_s = TRY_S
        while True:
            group = await self._server_of(bucket, ends)
            try:
                answer = await group.driver.query(query, deadline_s=_time_for(try_s, ends))
            except (Unavailable, NoQuorum) as error:
                try_s *= 2
                await self._before_retry(group, error, ends)
                continue
            if (place := moved_to(answer.body)) is None:
                return answer
            group.note(bucket, place)

    # --- finding the group ------------------------------------------------------------------

    def _ends(self, deadline_s: float | None) -> float:
        return loop_time() + (self._deadline_s if deadline_s is None else deadline_s)

    async def _before_retry(self, group: ShardGroup, error: TrexError, ends: float) -> None:
        """Begin to check whether buckets have moved, and pause.

        Raises ``error``, with the name of ``group``, if too little time is left before the deadline
        ``ends``.
        """
        check_usable(group.driver)
        self._ask_all()
        if ends - loop_time() <= PAUSE_S_MAX:
            raise group.named(error) from None
        await asyncio.sleep(ASK_EVERY_S)

    async def _server_of(self, bucket: int, ends: float) -> ShardGroup:
        """Wait until the group that serves ``bucket`` at the highest epoch is connected, and return
        that group.

        At the deadline ``ends``, or once waiting cannot help, raises an error that says why no
        group serves the bucket. Raises ConfigError if the groups do not belong together.
        """
        seen, began = None, loop_time()
        now = since = began
        while True:
            group, place = newest(self._groups, bucket)
            is_ready = place.status == "serving" and contact_of(group.driver).has_leader
            if is_ready and not self._fault and self._has_started(now) and now < ends:
                return group
            check_usable(group.driver)
            if place != seen:  # an older answer may lack a bucket that has arrived since
                seen, since = place, now
            asked = {each for each, at in self._asked_at.items() if at >= since}
            if self._fault and (asked or now >= ends):
                raise ConfigError(self._fault)
            final = {each for each in asked if not _may_pass(self._errors.get(each))}
            if place.status in ("serving", "frozen"):
                is_hopeless = group in final and group in self._errors
            else:
                is_hopeless = len(final) == len(self._groups)
            if is_hopeless or not now < ends:
                raise self._why_not(bucket, began)
            self._ask_all()
            await asyncio.sleep(min(PAUSE_S_MIN + (now - began) / 8, PAUSE_S_MAX, ends - now))
            now = loop_time()

    def _has_started(self, now: float) -> bool:
        if now < self._starts_at and all(
            each in self._asked_at or reaches_no_voter(each.driver) for each in self._groups
        ):
            self._starts_at = now
        return now >= self._starts_at

    def _why_not(self, bucket: int, began: float) -> TrexError:
        """The error of a call that has waited for ``bucket`` from ``began``, and is unsent."""
        holder, place = newest(self._groups, bucket)
        if place.status == "serving":
            return holder.named(contact_of(holder.driver).not_done(began))
        for group in self._groups:
            contact = contact_of(group.driver)
            is_involved = place.status != "frozen" or group is holder or group.id == place.to
            if is_involved and (group.report is None or not contact.has_leader):
                error = self._errors.get(group)
                if not isinstance(error, TrexError) or error.retry_safe:
                    error = group.named(contact.not_done(began))
                return type(error)(f"no group that answers serves bucket {bucket}. {error}")
        return Unavailable(f"{why_unserved(self._groups, bucket)}. Nothing was called")

    def _ask_all(self) -> None:
        """Ask each group for its table of buckets in the background, unless that was just done."""
        for group in self._groups:
            is_due = loop_time() >= self._asked_at.get(group, -math.inf) + ASK_EVERY_S
            is_free = group.asking is None or group.asking.done()
            if is_due and is_free and not contact_of(group.driver).closed:
                group.asking = asyncio.create_task(self._ask(group))

    async def _ask(self, group: ShardGroup) -> None:
        began = loop_time()
        try:
            await group.ask()
        except (TrexError, ConfigError) as error:
            self._errors[group], group.report = error, None
        else:
            self._errors.pop(group, None)
            grace_s = min(GRACE_S + loop_time() - began, self._deadline_s / 4)
            self._starts_at = min(self._starts_at, loop_time() + grace_s)
        self._asked_at[group] = began
        self._fault = next((str(e) for e in self._errors.values() if type(e) is ConfigError), "")
        try:
            check_together(self._groups, self._keys)
        except ConfigError as error:
            self._fault = str(error)


def _time_for(try_s: float, ends: float) -> float:
    """The seconds for one try: ``try_s``, or all the time until the deadline ``ends`` if at most
    two tries would fit.
    """
    left_s = ends - loop_time()
    return try_s if left_s > 2 * try_s else left_s


def _may_pass(error: Exception | None) -> bool:
    return isinstance(error, TrexError) and error.retry_safe


def _call_in(request: bytes) -> ServiceCall:
    call = decode_request(request)
    assert isinstance(call, ServiceCall)
    return call
